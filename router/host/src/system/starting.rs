//! Reports the progress of a starting daemon to other commands, in a file in the run directory. The
//! daemon keeps the file locked until its control socket answers. However the daemon ends, the
//! kernel releases the lock.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};

const FILE: &str = "starting";
/// Limit for the length of a step's text, in bytes.
const MAX_STEP: u64 = 4096;

/// The daemon's side.
#[derive(Debug)]
pub struct Notice {
    path: PathBuf,
    file: Flock<File>,
}

impl Notice {
    /// Returns `None` on errors, which don't stop the start.
    pub fn put_up(run_dir: &Path) -> Option<Self> {
        let path = run_dir.join(FILE);
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .ok()?;
        let file = Flock::lock(file, FlockArg::LockExclusiveNonblock).ok()?;

        let mut notice = Self { path, file };
        notice.say("preparing");
        Some(notice)
    }

    /// Reports the next step.
    pub fn say(&mut self, step: &str) {
        let text = format!("{} {step}\n", std::process::id());
        // An error is not worth failing the start.
        let _ = self
            .file
            .set_len(0)
            .and_then(|()| self.file.seek(SeekFrom::Start(0)))
            .and_then(|_| self.file.write_all(text.as_bytes()));
    }
}

impl Drop for Notice {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns the process id of a starting daemon and its present step, or `None` if no daemon is
/// starting.
pub fn read(run_dir: &Path) -> Option<(u32, String)> {
    let file = File::open(run_dir.join(FILE)).ok()?;
    let Err((file, _)) = Flock::lock(file, FlockArg::LockSharedNonblock) else {
        return None;
    };

    let mut text = String::new();
    file.take(MAX_STEP).read_to_string(&mut text).ok()?;
    let (pid, step) = text.trim_end().split_once(' ')?;
    Some((pid.parse().ok()?, step.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_readable_until_the_start_is_over() {
        let dir = tempfile::tempdir().unwrap();
        let me = std::process::id();
        assert_eq!(read(dir.path()), None);
        let mut notice = Notice::put_up(dir.path()).unwrap();
        notice.say("asking the cluster's members to let this host in");
        notice.say("setting up routes");
        assert_eq!(read(dir.path()), Some((me, "setting up routes".to_owned())));
        drop(notice);
        assert_eq!(read(dir.path()), None);
        fs::write(dir.path().join(FILE), "12 left by one that was killed").unwrap();
        assert_eq!(read(dir.path()), None);
    }
}
