//! The number of this process's open file descriptors.

use std::fs;

const DESCRIPTORS: &str = "/proc/self/fd";

/// Returns `None` if they can't be listed, as when no descriptor is left.
pub fn count() -> Option<u64> {
    // Since Linux 6.2 this is the directory's size (Documentation/filesystems/proc.rst).
    // Listing it takes milliseconds with hundreds of containers.
    match fs::metadata(DESCRIPTORS).ok()?.len() {
        0 => Some(fs::read_dir(DESCRIPTORS).ok()?.count() as u64),
        count => Some(count),
    }
}
