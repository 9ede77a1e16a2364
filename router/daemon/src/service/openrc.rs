//! weft as an OpenRC service, which starts the daemon at boot and stops it. The daemon runs in the
//! background by itself, as it does without a service manager.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use weft_host::config::Options;
use weft_host::system::whole_file;
use weft_model::shell::quoted;

use crate::background;

/// Name of the service.
const NAME: &str = "weft";
/// Init script.
pub const SCRIPT: &str = "/etc/init.d/weft";
/// Settings of the init script: the flags of `weft up`.
pub const SETTINGS: &str = "/etc/conf.d/weft";

/// Whether this host runs OpenRC, which keeps its state in this directory.
pub fn runs_here() -> bool {
    Path::new("/run/openrc").is_dir()
}

fn run(program: &str, words: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program).args(words).output();
    let output = output.with_context(|| format!("can't run {program}"))?;
    if !output.status.success() {
        let why = [output.stdout, output.stderr].concat();
        let why = String::from_utf8_lossy(&why);
        bail!("{program} {}: {}", words.join(" "), why.trim());
    }
    Ok(())
}

pub(super) fn is_enabled() -> bool {
    Path::new("/etc/runlevels/default").join(NAME).exists()
}

/// Whether the process is a daemon in the background, and the service is enabled.
pub fn runs(pid: u32) -> bool {
    let argv = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let command = argv.split(|byte| *byte == 0).nth(1);
    is_enabled() && command == Some(background::COMMAND.as_bytes())
}

pub(super) fn enable() -> anyhow::Result<()> {
    if !is_enabled() {
        run("rc-update", &["--quiet", "add", NAME, "default"])?;
    }
    // OpenRC updates its list of services only for scripts that are newer by whole seconds, so it
    // would miss a script that was written in the same second as the list.
    run("rc-update", &["--update"])
}

pub(super) fn disable() {
    let _ = run("rc-update", &["--quiet", "--all", "delete", NAME]);
}

/// Tells OpenRC that the service is started, because it stops only services that it has started.
pub fn start(flags: &Options) -> anyhow::Result<()> {
    store_flags(flags)?;
    // OpenRC may still consider weft started since before a `weft down`.
    run("rc-service", &[NAME, "zap"])?;
    run("rc-service", &[NAME, "start"])
}

/// Saves the flags for each boot.
pub(super) fn store_flags(flags: &Options) -> anyhow::Result<()> {
    let text = format!(
        "# The flags of the last `weft up`, for each boot.\nweft_flags={}\n",
        quoted(&flags.flags().join(" "))
    );

    let directory = Path::new(SETTINGS).parent().unwrap_or(Path::new("/"));
    std::fs::create_dir_all(directory)?;
    whole_file::replace(Path::new(SETTINGS), text.as_bytes(), 0o644).context("can't save the flags")
}
