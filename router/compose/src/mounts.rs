//! Decides which mounts can hold lasting data.

use std::path::Path;

/// Directories of the host that containers mount for other purposes than to store data.
const SYSTEM_DIRECTORIES: [&str; 16] = [
    "/dev",
    "/etc",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/sbin",
    "/usr/share",
    "/usr/src",
    "/var/run",
];
/// Directory in which udisks mounts disks.
const MOUNTED_DISKS: &str = "/run/media";

/// Whether a bind of this path can hold data, for a project in the directory `project`. Docker
/// creates a directory for a path that does not exist. Blocks.
pub fn is_data_directory(path: &Path, project: &Path) -> bool {
    is_data_path(path, project) && path.metadata().map_or(true, |found| found.is_dir())
}

/// Whether a directory at this path can hold data.
pub fn is_data_path(path: &Path, project: &Path) -> bool {
    // People keep projects in places such as /etc/docker/compose.
    let is_of_project = |dir: &str| {
        project.parent().is_some_and(|above| above.starts_with(dir)) && path.starts_with(project)
    };
    let is_of_system = SYSTEM_DIRECTORIES
        .iter()
        .any(|dir| path.starts_with(dir) && !is_of_project(dir));
    path.starts_with(MOUNTED_DISKS) || (!is_of_system && path != Path::new("/"))
}

/// The engine names an anonymous volume by a random id.
pub fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|b| b.is_ascii_hexdigit())
}
