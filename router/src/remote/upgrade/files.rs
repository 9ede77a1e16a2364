//! Compares, copies and renames the programs of a host.

use weft_model::shell::quoted;

use super::progress::Digests;
use crate::remote::copies::Copies;
use crate::remote::host::{Host, Status};

const REPORT_FILE: &str = r#"if test -e "$0"; then echo file=present; fi"#;
const COPY: &str = r#"cp -p "$0" "$1" && sync "$1""#;

fn running_program(daemon: &Status) -> String {
    format!("/proc/{}/exe", daemon.pid)
}

/// Fails if the host does not answer.
pub(super) fn exists(host: &Host<'_>, path: &str) -> anyhow::Result<bool> {
    let test = format!("sh -c {} {}", quoted(REPORT_FILE), quoted(path));
    Ok(host.as_root(&test, &[])?.contains("file=present"))
}

/// Returns `None` if the file is missing or unreadable, or the host lacks `sha256sum`.
pub(super) fn digest(host: &Host<'_>, path: &str) -> Option<String> {
    let output = host.as_root(&format!("sha256sum {}", quoted(path)), &[]);
    output.ok()?.split_whitespace().next().map(str::to_owned)
}

/// Returns the version of a program, or `None` if it does not run.
pub(super) fn version(host: &Host<'_>, path: &str) -> Option<String> {
    let printed = host
        .as_root(&format!("{} --version", quoted(path)), &[])
        .ok()?;
    printed.split_whitespace().nth(1).map(str::to_owned)
}

/// Reads the digests of the installed program, the running one, and the copy `saved`.
pub(super) fn digests(host: &Host<'_>, copies: &Copies, daemon: &Status, saved: &str) -> Digests {
    Digests {
        installed: digest(host, &copies.installed),
        running: digest(host, &running_program(daemon)),
        saved: digest(host, saved),
    }
}

/// Copies the daemon's program. After an interruption, another one can be installed.
pub(super) fn save_running(
    host: &Host<'_>,
    copies: &Copies,
    daemon: &Status,
    to: &str,
) -> anyhow::Result<()> {
    // Without CAP_SYS_PTRACE, even root can't read the running program.
    copy(host, copies, &running_program(daemon), to)
        .or_else(|_| copy(host, copies, &copies.installed, to))
}

/// Ends an upgrade, if one has begun: the program that it has replaced becomes the way back.
pub(super) fn conclude(host: &Host<'_>, copies: &Copies, daemon: &Status) -> anyhow::Result<()> {
    if !exists(host, &copies.replaced)? {
        return Ok(());
    }

    if digests(host, copies, daemon, &copies.replaced).is_unchanged() {
        // Nothing was replaced, so the way back stays the same.
        return host.remove(&copies.replaced);
    }
    rename(host, &copies.replaced, &copies.previous)
}

/// Copies a program atomically, also if the power fails.
pub(super) fn copy(host: &Host<'_>, copies: &Copies, from: &str, to: &str) -> anyhow::Result<()> {
    let (source, partial) = (quoted(from), quoted(&copies.partial));
    let copy = format!("sh -c {} {source} {partial}", quoted(COPY));
    if let Err(error) = host.as_root(&copy, &[]) {
        // Half a copy would keep a full disk full.
        let _ = host.remove(&copies.partial);
        return Err(error);
    }
    rename(host, &copies.partial, to)
}

/// Gives a program a second name.
pub(super) fn link(host: &Host<'_>, from: &str, to: &str) -> anyhow::Result<()> {
    let link = format!("ln -f {} {}", quoted(from), quoted(to));
    host.as_root(&link, &[]).map(drop)
}

fn rename(host: &Host<'_>, from: &str, to: &str) -> anyhow::Result<()> {
    let rename = format!("mv -f {} {}", quoted(from), quoted(to));
    host.as_root(&rename, &[]).map(drop)
}
