//! Full and frozen disks: separate file systems for a host's state and run directories.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::command::{Out, run_command};
use crate::host::{Host, path_text};

/// Name of the file that fills the disk.
const FILLER: &str = "filler";

/// An ext4 file system on a loop device. It is thawed when this is dropped.
#[derive(Debug)]
pub struct Disk(PathBuf);

impl Disk {
    /// Mounts a new file system over a directory of a lab, before a daemon uses the directory.
    pub fn mount(dir: &Path) -> Self {
        fs::create_dir_all(dir).expect("making a host's directory");
        let image = path_text(&dir.with_extension("img"));
        run(&["mkfs.ext4", "-q", &image, "32M"]).ok();
        run(&["mount", "-o", "loop", &image, &path_text(dir)]).ok();
        Self(dir.to_owned())
    }

    /// Lets all writes hang.
    pub fn freeze(&self) {
        assert!(mounts_in(&self.0).contains(&self.0), "the disk is gone");
        run(&["fsfreeze", "--freeze", &path_text(&self.0)]).ok();
    }

    pub fn thaw(&self) {
        run(&["fsfreeze", "--unfreeze", &path_text(&self.0)]).ok();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        thaw_all(&self.0);
    }
}

fn run(args: &[&str]) -> Out {
    let argv: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    run_command(&argv, &[], &[], Duration::from_secs(60))
}

impl Host {
    /// Puts the state directory on a disk that can be frozen. Call it before the daemon starts.
    pub fn own_disk(&self) -> Disk {
        Disk::mount(&self.state_dir())
    }

    /// Mounts a file system of this many KiB each over the state and run directories. Call it
    /// before the daemon starts.
    pub fn small_disks(&self, kib: u32) {
        for dir in self.disks() {
            fs::create_dir_all(&dir).expect("making a host's directory");
            let options = format!("size={kib}k,mode=700");
            let tmpfs = Some("tmpfs");
            mount(tmpfs, &dir, tmpfs, MsFlags::empty(), Some(options.as_str()))
                .unwrap_or_else(|e| panic!("can't mount on {}: {e}", dir.display()));
        }
    }

    /// Fills the disks completely.
    pub fn fill_disks(&self) {
        for dir in self.disks() {
            let mut filler = File::create(dir.join(FILLER)).expect("making a file to fill a disk");
            let full = std::iter::repeat_with(|| filler.write_all(&[0; 4096]))
                .find_map(Result::err)
                .expect("a disk has an end");
            assert_eq!(full.kind(), ErrorKind::StorageFull, "{full}");
        }
    }

    /// Frees the space again.
    pub fn free_disks(&self) {
        for dir in self.disks() {
            fs::remove_file(dir.join(FILLER)).expect("removing what filled a disk");
        }
    }

    fn disks(&self) -> [PathBuf; 2] {
        [self.state_dir(), self.run_dir()]
    }
}

fn mounts_in(dir: &Path) -> Vec<PathBuf> {
    // The fifth field is the mount point (proc(5)).
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let places = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    places
        .map(PathBuf::from)
        .filter(|place| place.starts_with(dir))
        .collect()
}

/// Thaws each [`Disk`] in a directory. A process that writes to a frozen disk can't be killed.
pub(crate) fn thaw_all(dir: &Path) {
    for place in mounts_in(dir) {
        if place.with_extension("img").exists() {
            // Fails if the disk is not frozen.
            let _ = run(&["fsfreeze", "--unfreeze", &path_text(&place)]);
        }
    }
}

/// Removes a lab's directory and the file systems in it.
pub(crate) fn remove_all(dir: &Path) {
    thaw_all(dir);
    for place in mounts_in(dir) {
        let _ = umount2(&place, MntFlags::MNT_DETACH);
    }
    let _ = fs::remove_dir_all(dir);
}
