//! The copies that upgrades keep beside an installed program.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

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

    /// Makes the installed program the way back, unless it equals `successor`. An upgrade that is
    /// under way does that itself, after its checks.
    pub(crate) fn keep_way_back(&self, successor: &Path) -> anyhow::Result<()> {
        let exists = |path: &String| Path::new(path).exists();
        if !exists(&self.installed)
            || exists(&self.replaced)
            || exists(&self.present)
            || fs::read(&self.installed)? == fs::read(successor)?
        {
            return Ok(());
        }

        let _ = fs::remove_file(&self.previous);
        fs::hard_link(&self.installed, &self.previous)
            .with_context(|| format!("can't keep the installed program as {}", self.previous))
    }

    /// Returns all paths except that of the installed program.
    pub(crate) fn paths(self) -> [PathBuf; 4] {
        [self.previous, self.replaced, self.present, self.partial].map(PathBuf::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installation_keeps_another_program_as_the_way_back_unless_an_upgrade_does() {
        let dir = tempfile::tempdir().unwrap();
        let copies = Copies::of(dir.path().join("weft").to_str().unwrap());
        let install = |program: &str| {
            let received = Path::new(&copies.partial);
            fs::write(received, program).unwrap();
            copies.keep_way_back(received).unwrap();
            fs::rename(received, &copies.installed).unwrap();
            fs::read_to_string(&copies.previous).unwrap_or_default()
        };
        assert_eq!(["6", "7", "8", "8"].map(install), ["", "6", "7", "7"]);

        fs::write(&copies.replaced, "8").unwrap();
        assert_eq!(install("9"), "7");
    }
}
