//! weft as a system service, under systemd or OpenRC. `weft up` hands the daemon to the service if
//! that is enabled. The service keeps the flags for each boot.

pub mod openrc;
pub mod systemd;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::sys::signal::SigSet;
use serde::{Deserialize, Serialize};
use weft_host::config::settings::Key;
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR, Options, UpConfig};
use weft_host::system::whole_file;

use crate::background;

/// File in the state directory with the last flags of `weft up`.
pub const FLAGS: &str = "flags.json";
/// File in the state directory that marks a service that `weft down` disabled, so that `weft up`
/// enables it again.
pub(crate) const DOWN: &str = "down";

/// Whether this configuration is the service's, and the service is enabled or was disabled by
/// `weft down`.
pub fn is_for(config: &UpConfig) -> bool {
    is_usual(&config.run_dir, &config.state_dir) && (is_enabled() || is_down())
}

/// Whether the service starts at boot.
pub fn is_enabled() -> bool {
    if systemd::runs_here() {
        systemd::is_enabled()
    } else {
        openrc::runs_here() && openrc::is_enabled()
    }
}

fn is_usual(run_dir: &Path, state_dir: &Path) -> bool {
    run_dir == Path::new(DEFAULT_RUN_DIR) && state_dir == Path::new(DEFAULT_STATE_DIR)
}

/// Whether `weft down` disabled the service.
pub(crate) fn is_down() -> bool {
    mark().exists()
}

fn mark() -> PathBuf {
    Path::new(DEFAULT_STATE_DIR).join(DOWN)
}

/// Disables the service until [`leave_down`], if it runs the daemon with these directories.
pub fn stay_down(run_dir: &Path, state_dir: &Path) -> anyhow::Result<()> {
    if !is_usual(run_dir, state_dir) || !state_dir.exists() || !is_enabled() {
        return Ok(());
    }

    // The mark comes first: a disabled service without it would never be enabled again.
    whole_file::replace(&mark(), b"", 0o600).context("can't keep weft from starting at boot")?;
    disable();
    Ok(())
}

/// Enables the service again if [`stay_down`] disabled it.
pub fn leave_down() -> anyhow::Result<()> {
    if is_down() {
        enable()?;
        fs::remove_file(mark()).context("can't remove the mark of weft down")?;
    }
    Ok(())
}

/// Whether this process belongs to the service.
pub fn runs(pid: u32) -> bool {
    if systemd::runs_here() {
        systemd::runs(pid)
    } else {
        openrc::runs_here() && openrc::runs(pid)
    }
}

fn enable() -> anyhow::Result<()> {
    if openrc::runs_here() {
        openrc::enable()
    } else {
        systemd::enable()
    }
}

/// Errors are ignored, because the service may not exist.
fn disable() {
    if openrc::runs_here() {
        openrc::disable()
    } else {
        systemd::disable()
    }
}

/// Enables the service after its files were installed, unless the host is [down](stay_down).
pub fn install() -> anyhow::Result<()> {
    if !is_down() {
        enable()?;
    }
    if openrc::runs_here() {
        Ok(())
    } else {
        systemd::answer_docker()
    }
}

/// Disables the service before its files are removed.
pub fn remove() {
    disable();
    if !openrc::runs_here() {
        systemd::ignore_docker();
    }
}

/// Hands a running daemon to the service manager, and returns when the service is ready.
pub fn start(config: &UpConfig) -> anyhow::Result<()> {
    leave_down()?;
    if !systemd::runs_here() {
        return openrc::start(&config.requested);
    }
    store_flags(config)?;
    systemd::start()
}

/// Replaces the running daemon, and keeps the flags for each boot. `None` keeps its present flags.
pub fn restart(config: Option<&UpConfig>) -> anyhow::Result<()> {
    let Some(config) = config else {
        return systemd::restart();
    };
    if systemd::runs_here() {
        store_flags(config)?;
        return systemd::restart();
    }

    let next = UpConfig {
        take_over: true,
        ..config.clone()
    };
    start_in_background(&next).context("the running daemon continues")?;

    if is_usual(&config.run_dir, &config.state_dir) {
        openrc::store_flags(&config.requested)
    } else {
        Ok(())
    }
}

fn store_flags(config: &UpConfig) -> anyhow::Result<()> {
    let flags = Options {
        foreground: false,
        ..config.requested.clone()
    };
    FlagsFile {
        of_service: flags,
        last: None,
    }
    .write(&config.state_dir)
}

/// Content of `flags.json`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct FlagsFile {
    #[serde(flatten)]
    of_service: Options,
    /// Flags of a later daemon that systemd did not start. No start applies them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last: Option<Options>,
}

impl FlagsFile {
    pub fn read(state_dir: &Path) -> Self {
        Self::parse(&fs::read(state_dir.join(FLAGS)).unwrap_or_default())
    }

    /// A damaged file has no flags.
    pub fn parse(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_default()
    }

    /// Returns the flags of the last daemon, however it was started.
    pub fn into_last(self) -> Options {
        self.last.unwrap_or(self.of_service)
    }

    /// Undoes all changes of the file since it was read.
    pub fn restore(&self, state_dir: &Path) -> anyhow::Result<()> {
        if Self::read(state_dir) == *self {
            return Ok(());
        }
        self.write(state_dir)
    }

    fn write(&self, state_dir: &Path) -> anyhow::Result<()> {
        whole_file::replace(&state_dir.join(FLAGS), &serde_json::to_vec(self)?, 0o600)
            .context("can't save the flags")
    }
}

/// Returns the saved flags. If they can't be read, the daemon starts without any.
pub fn stored_flags(state_dir: &Path) -> Options {
    FlagsFile::read(state_dir).of_service
}

/// Returns the flags of the last daemon, however it was started.
pub fn last_flags(state_dir: &Path) -> Options {
    FlagsFile::read(state_dir).into_last()
}

/// Returns the flags for the next boot, if the service starts a daemon with these directories.
pub fn boot_flags(run_dir: &Path, state_dir: &Path) -> Option<Options> {
    let read = if systemd::runs_here() {
        stored_flags
    } else {
        last_flags
    };
    (is_usual(run_dir, state_dir) && is_enabled()).then(|| read(state_dir))
}

/// Unblocks all signals. Blocked ones are inherited, and a daemon that blocks SIGTERM can't be
/// stopped.
pub fn unblock_signals() -> anyhow::Result<()> {
    SigSet::all()
        .thread_unblock()
        .context("can't unblock signals")
}

/// Starts a daemon in the background, and records its flags for [`last_flags`].
pub fn start_in_background(config: &UpConfig) -> anyhow::Result<background::Summary> {
    unblock_signals()?;
    let summary = background::start(config, |step| eprintln!("{step}"))?;

    let flags = Options {
        state_dir: None,
        run_dir: None,
        ..config.requested.clone()
    };
    if flags.flags() != last_flags(&config.state_dir).flags() {
        let file = FlagsFile {
            last: Some(flags),
            ..FlagsFile::read(&config.state_dir)
        };
        if let Err(error) = file.write(&config.state_dir) {
            eprintln!("weft: note: {error:#}");
        }
    }
    Ok(summary)
}

/// Removes a flag from the saved ones. Returns whether they had it.
pub fn forget_flag(config: &UpConfig, key: Key) -> anyhow::Result<bool> {
    let before = FlagsFile::read(&config.state_dir);
    let after = FlagsFile {
        of_service: key.removed_from(&before.of_service),
        last: before.last.as_ref().map(|last| key.removed_from(last)),
    };
    if after == before {
        return Ok(false);
    }

    after.write(&config.state_dir)?;
    if let Some(last) = &after.last
        && openrc::runs_here()
        && is_for(config)
    {
        openrc::store_flags(last)?;
    }
    Ok(true)
}

/// Whether a service manager waits for notifications of this process (sd_notify(3)).
pub fn is_above() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn flags_saved_by_an_older_weft_are_read() {
        for line in crate::vectors::lines(FLAGS) {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(FLAGS), &line).unwrap();
            let read = serde_json::to_value(stored_flags(dir.path())).unwrap();
            let stored: Value = serde_json::from_str(&line).unwrap();
            for (flag, value) in stored.as_object().unwrap() {
                assert_eq!(read.get(flag), Some(value), "{flag}");
            }
        }
    }

    #[test]
    fn last_flags_keep_their_format() {
        let golden = include_str!("../../../tests/vectors/0.6.0/last-flags.json");
        let dir = tempfile::tempdir().unwrap();
        let file: FlagsFile = serde_json::from_str(golden).unwrap();
        file.write(dir.path()).unwrap();

        assert_eq!(stored_flags(dir.path()).flags(), ["--port 6800"]);
        assert_eq!(
            last_flags(dir.path()).flags(),
            ["--port 6801", "--respect-firewall"]
        );
    }
}
