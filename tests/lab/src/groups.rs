//! Control groups that a container engine created. If it is killed, they remain.

use std::fs;
use std::path::{Path, PathBuf};

use crate::host::Host;

/// Locations: cgroup version 2, or a directory per controller in version 1.
const ROOT: &str = "/sys/fs/cgroup";

/// Name of the parent group of all groups of a host. It starts with the name of the lab's
/// directory.
pub(crate) fn of(host: &Host) -> String {
    let lab = host.dir().parent().and_then(Path::file_name);
    let lab = lab.expect("a host's directory is in the lab's");
    format!("{}-{}", lab.to_string_lossy(), host.name())
}

/// Removes the groups with such names, whose processes have ended.
pub(crate) fn remove(is_meant: impl Fn(&str) -> bool) {
    let mut all = directories(Path::new(ROOT));
    let of_controllers: Vec<_> = all.iter().flat_map(|dir| directories(dir)).collect();
    all.extend(of_controllers);
    let is_meant = |dir: &&PathBuf| {
        let name = dir.file_name().unwrap_or_default();
        is_meant(&name.to_string_lossy())
    };
    all.iter()
        .filter(is_meant)
        .for_each(|dir| remove_whole(dir));
}

fn remove_whole(dir: &Path) {
    let inner = directories(dir);
    inner.iter().for_each(|dir| remove_whole(dir));
    let _ = fs::remove_dir(dir);
}

fn directories(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let is_directory = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    entries
        .filter(is_directory)
        .map(|entry| entry.path())
        .collect()
}
