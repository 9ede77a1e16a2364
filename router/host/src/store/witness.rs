//! Detects whether the database was restored from a backup since this host's last daemon. A
//! restored one may lack recent records, so that the node would overwrite its own records and
//! assign addresses twice. In that case, it must first ask other members.
//!
//! The witness is a file in the run directory. It contains the kernel's boot id, and the database's
//! device, inode and change time (`st_ctime`, which only the kernel can set). Restoring the
//! database changes one of them, whether the file is replaced or overwritten. The witness must be
//! on another file system, because it would otherwise be restored together with the database.
//!
//! This can't detect an older disk image after a reboot, or a virtual machine that was reset
//! together with its memory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::debug;

use crate::system::deadlines::Deadline;

const FILE: &str = "witness";

pub struct Witness {
    file: PathBuf,
    database: PathBuf,
    /// The database holds all records that the node ever wrote.
    is_enabled: AtomicBool,
}

impl Witness {
    /// Witness for the database of the daemon with this run directory.
    pub fn new(run_dir: &Path, database: &Path) -> Self {
        Self {
            file: run_dir.join(FILE),
            database: database.to_owned(),
            is_enabled: AtomicBool::new(false),
        }
    }

    /// Whether the database is unchanged since a daemon with all records closed it. Must be called
    /// before it is opened.
    pub fn is_unchanged(&self) -> bool {
        let recorded = fs::read_to_string(&self.file).ok();
        recorded.is_some() && recorded == self.database_state()
    }

    /// Wraps a callback of the disk thread, so that each write is noted first.
    pub fn record_after<T, F: Fn(T) + Send>(
        self: &Arc<Self>,
        written: F,
    ) -> impl Fn(T) + Send + use<T, F> {
        let witness = self.clone();
        move |outcome| {
            witness.record();
            written(outcome);
        }
    }

    /// From now on, the database holds all records that the node ever wrote.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Release);
    }

    /// Notes the database's state after it was written or closed. If this fails, the next start
    /// asks other members.
    pub fn record(&self) {
        if !self.is_enabled.load(Ordering::Acquire) {
            return;
        }
        let Some(database_state) = self.database_state() else {
            return;
        };

        let _deadline = Deadline::of_write(&self.file);
        if let Err(error) = fs::write(&self.file, database_state) {
            debug!(
                %error,
                "can't write the witness; the next start will ask other nodes for this one's \
                 records"
            );
        }
    }

    fn database_state(&self) -> Option<String> {
        let boot = weft_kernel::boot_id()?;
        let database = fs::metadata(&self.database).ok()?;
        let is_on_other_file_system =
            fs::metadata(self.file.parent()?).ok()?.dev() != database.dev();
        is_on_other_file_system.then(|| {
            format!(
                "{} {} {} {}.{:09}\n",
                boot,
                database.dev(),
                database.ino(),
                database.ctime(),
                database.ctime_nsec()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Run directory on a memory file system, database on another one.
    fn scene() -> (tempfile::TempDir, tempfile::TempDir, PathBuf) {
        let run = tempfile::tempdir_in("/dev/shm").unwrap();
        let state = tempfile::tempdir().unwrap();
        let database = state.path().join("weft.redb");
        fs::write(&database, "all that was written").unwrap();
        (run, state, database)
    }

    fn knows(run: &tempfile::TempDir, database: &Path) -> bool {
        Witness::new(run.path(), database).is_unchanged()
    }

    /// Waits until the kernel's clock for change times advances, which happens every few
    /// milliseconds.
    fn wait_for_a_tick(since: &Path) {
        let changed = |path: &Path| fs::metadata(path).map(|m| (m.ctime(), m.ctime_nsec()));
        let clock = since.with_file_name("clock");
        while {
            fs::write(&clock, "").unwrap();
            changed(&clock).unwrap() <= changed(since).unwrap()
        } {}
    }

    #[test]
    fn unchanged_database_is_recognized() {
        let (run, _state, database) = scene();
        let witness = Witness::new(run.path(), &database);
        assert!(!witness.is_unchanged(), "no witness yet");
        witness.record();
        assert!(!witness.is_unchanged(), "noted by an incomplete node");
        witness.enable();
        witness.record();
        assert!(knows(&run, &database));
        let same = database.with_file_name("moved");
        fs::rename(&database, &same).unwrap();
        assert!(!knows(&run, &database), "missing");
    }

    #[test]
    fn restored_database_is_detected() {
        let (run, state, database) = scene();
        let backup = state.path().join("backup");
        let witness = Witness::new(run.path(), &database);
        witness.enable();
        fs::copy(&database, &backup).unwrap();
        witness.record();
        wait_for_a_tick(&database);
        // Overwrites the existing file.
        fs::copy(&backup, &database).unwrap();
        assert!(!knows(&run, &database), "overwritten");
        witness.record();
        fs::rename(&backup, &database).unwrap();
        assert!(!knows(&run, &database), "replaced");
    }

    #[test]
    fn witness_on_the_same_file_system_is_ignored() {
        let (_run, state, database) = scene();
        let witness = Witness::new(state.path(), &database);
        witness.enable();
        witness.record();
        assert!(!witness.is_unchanged());
    }
}
