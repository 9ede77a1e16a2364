//! Decides which of weft's pods on a node is in charge. During a rolling update there are two.
//!
//! Each pod replaces a file with one that it has locked. The previous pod sees the other file, and
//! does nothing for as long as that one is locked.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};

const FILE: &str = "pod.lock";

pub(super) struct Succession {
    run_dir: PathBuf,
    lock: Flock<File>,
}

impl Succession {
    /// Puts this process in charge.
    pub(super) fn claim(run_dir: &Path) -> Result<Self> {
        let new = run_dir.join(format!("{FILE}.{}", std::process::id()));
        let file = File::create(&new).with_context(|| format!("can't create {}", new.display()))?;
        let lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno)?;
        fs::rename(new, run_dir.join(FILE))?;
        Ok(Self {
            run_dir: run_dir.to_owned(),
            lock,
        })
    }

    /// Whether this process is in charge. It is again when its successor has ended.
    pub(super) fn is_in_charge(&mut self) -> Result<bool> {
        if let Ok(file) = File::open(self.run_dir.join(FILE)) {
            if file.metadata()?.ino() == self.lock.metadata()?.ino() {
                return Ok(true);
            }
            if Flock::lock(file, FlockArg::LockSharedNonblock).is_err() {
                return Ok(false);
            }
        }

        *self = Self::claim(&self.run_dir)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_pod_is_in_charge_again_when_its_successor_ends() {
        let run_dir = tempfile::tempdir().unwrap();
        let mut first = Succession::claim(run_dir.path()).unwrap();
        assert!(first.is_in_charge().unwrap());

        let mut second = Succession::claim(run_dir.path()).unwrap();
        assert!(second.is_in_charge().unwrap());
        assert!(!first.is_in_charge().unwrap());

        drop(second);
        assert!(first.is_in_charge().unwrap());
    }
}
