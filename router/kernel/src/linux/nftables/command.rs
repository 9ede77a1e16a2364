//! Runs nft(8). The rules are passed on standard input, without a shell or environment variables. A
//! table is replaced in one transaction.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::error::NftError;

/// Fixed paths, because the process that starts the daemon controls `PATH`.
const BINARIES: [&str; 5] = [
    "/usr/sbin/nft",
    "/sbin/nft",
    "/usr/bin/nft",
    "/usr/local/sbin/nft",
    // NixOS.
    "/run/current-system/sw/bin/nft",
];

/// In weft's container image, runs the host's nft. Older versions crash while they read sets that
/// 1.1.3 has created, also in other programs' tables (kubernetes/kubernetes#136786). The image's
/// own comes first, so that weft does not cause this for others.
const HOST_BINARY: &str = "/usr/libexec/host/nft";
static USES_HOST_BINARY: AtomicBool = AtomicBool::new(false);

/// Returns the commands that delete a table, whether or not it exists.
pub(crate) fn removing(table: &str) -> String {
    format!("table {table}\ndelete table {table}\n")
}

/// Returns the commands that replace a table, whether or not it exists.
pub(crate) fn replacing(table: &str, body: impl Display) -> String {
    format!("{}table {table} {{\n{body}\n}}\n", removing(table))
}

/// Returns the path of the nft binary.
pub fn binary() -> Option<&'static str> {
    BINARIES.into_iter().find(|path| Path::new(path).exists())
}

/// Runs nft on `text` in the calling thread's namespace.
///
/// # Errors
/// nft is missing or refuses the text. Nothing has changed then.
pub fn feed(text: &str) -> Result<(), NftError> {
    let uses_host_binary = USES_HOST_BINARY.load(Relaxed);
    let path = if uses_host_binary {
        HOST_BINARY
    } else {
        binary().ok_or(NftError::Missing)?
    };

    let Output { status, stderr, .. } = run(path, text)?;
    match status.signal() {
        None if status.success() => Ok(()),
        None => Err(NftError::Refused(first_lines(&stderr))),
        Some(libc::SIGSEGV) if !uses_host_binary && has_host_binary() => {
            USES_HOST_BINARY.store(true, Relaxed);
            feed(text)
        }
        Some(libc::SIGSEGV) => Err(NftError::Refused(
            "it crashed, perhaps on another program's rules from a newer nft; install a newer \
             nftables on the host"
                .to_owned(),
        )),
        Some(_) => Err(NftError::Refused(format!("it was ended by {status}"))),
    }
}

fn has_host_binary() -> bool {
    run(HOST_BINARY, "").is_ok_and(|output| output.status.success())
}

fn run(path: &'static str, text: &str) -> Result<Output, NftError> {
    let failed = |source| NftError::Run { path, source };
    let mut child = Command::new(path)
        .args(["-f", "-"])
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;

    if let Some(mut input) = child.stdin.take() {
        // A broken pipe means that nft gave up. Its error message says why.
        match input.write_all(text.as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(failed(error)),
            _ => {}
        }
    }
    child.wait_with_output().map_err(failed)
}

/// Returns the beginning of nft's error message. nft repeats the text of each line that it refuses.
fn first_lines(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    let lines: Vec<&str> = text.lines().take(3).map(str::trim).collect();
    lines.join(" | ").chars().take(400).collect()
}
