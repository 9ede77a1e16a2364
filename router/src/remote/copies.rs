//! The copies that upgrades keep beside an installed program.

use std::path::PathBuf;

/// Their paths. Of the copies, only `previous` outlasts a command that is not interrupted.
pub(crate) struct Copies {
    pub(super) installed: String,
    /// The program for `weft upgrade --back`.
    pub(super) previous: String,
    /// The program that an upgrade replaces, until the new one has passed its checks.
    pub(super) replaced: String,
    /// The program that `--back` replaces, until the previous one has passed its checks.
    pub(super) present: String,
    /// A copy that is being written.
    pub(super) partial: String,
}

impl Copies {
    pub(crate) fn of(installed: &str) -> Self {
        Self {
            installed: installed.to_owned(),
            previous: format!("{installed}.before"),
            replaced: format!("{installed}.replaced"),
            present: format!("{installed}.present"),
            partial: format!("{installed}.new"),
        }
    }

    /// Returns all paths except that of the installed program.
    pub(crate) fn paths(self) -> [PathBuf; 4] {
        [self.previous, self.replaced, self.present, self.partial].map(PathBuf::from)
    }
}
