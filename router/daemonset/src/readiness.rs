//! Files that tell the readiness probe and the CNI plugin whether this node works.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use weft_host::config::DEFAULT_RUN_DIR;
use weft_host::system::whole_file;
use weft_model::control::PODS_REFUSED_FILE;

/// Contains [`READY`], or the reason why this pod is not ready. It is in the container, because the
/// node's daemon may still be that of the previous pod.
const STATE_FILE: &str = "/tmp/weft-state";
const READY: &str = "ready";
const UNINSTALLED: &str = "uninstalled";

fn refusal_file() -> PathBuf {
    Path::new(DEFAULT_RUN_DIR).join(PODS_REFUSED_FILE)
}

pub(super) fn set_ready() -> io::Result<()> {
    write(Path::new(STATE_FILE), READY).map(drop)
}

/// Satisfies the readiness probe without a daemon.
pub(super) fn set_uninstalled() -> io::Result<()> {
    remove(&refusal_file())?;
    write(Path::new(STATE_FILE), UNINSTALLED).map(drop)
}

/// Fails the readiness probe, and logs the reason if it is new.
pub(super) fn set_unready(reason: &str) -> io::Result<()> {
    if write(Path::new(STATE_FILE), reason)? {
        eprintln!("weft: not ready: {reason}");
    }
    Ok(())
}

/// Like [`set_unready`], and the plugin attaches no further pods. It still detaches them.
pub(super) fn refuse_pods(reason: &str) -> io::Result<()> {
    write(&refusal_file(), reason)?;
    set_unready(reason)
}

pub(super) fn accept_pods() -> io::Result<()> {
    remove(&refusal_file())
}

pub(super) fn refuses_pods() -> bool {
    refusal_file().exists()
}

/// Returns whether the content has changed.
fn write(path: &Path, line: &str) -> io::Result<bool> {
    let text = format!("{line}\n");
    if fs::read_to_string(path).is_ok_and(|present| present == text) {
        return Ok(false);
    }
    whole_file::replace(path, text.as_bytes(), 0o644).map(|()| true)
}

/// Removes a file that may not exist.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}
