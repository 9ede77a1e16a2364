//! Remembers when this host was upgraded from a release before 0.8.0. `weft status` lists the paths
//! that this has closed, for the containers from before that time.

use std::fs;
use std::path::Path;

use tracing::warn;
use weft_host::system::whole_file;

use super::membership::MEMBER;

/// Seconds since 1970, as text. 0 for a host that has had no earlier release.
pub(super) const UPGRADED: &str = "upgraded";

/// Writes the file at the first start of this release. Must precede the saving of the membership,
/// by which it recognizes a host that has run before.
pub(super) fn save(state_dir: &Path, now: u64) {
    let path = state_dir.join(UPGRADED);
    if path.exists() {
        return;
    }

    let time = if state_dir.join(MEMBER).exists() {
        now
    } else {
        0
    };
    if let Err(error) = whole_file::replace(&path, format!("{time}\n").as_bytes(), 0o600) {
        warn!(%error, "can't save the time of the upgrade");
    }
}

/// Returns 0 if the file is unreadable: only notes depend on it.
pub(super) fn load(state_dir: &Path) -> u64 {
    let text = fs::read_to_string(state_dir.join(UPGRADED)).unwrap_or_default();
    text.trim().parse().unwrap_or_default()
}
