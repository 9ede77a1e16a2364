//! Decides which mounts of a container hold its data.

use std::path::Path;

use super::inspected::Mount;
use crate::engine::summary::DataMount;

/// Directories of the host that containers mount for other purposes than to store data.
const SYSTEM_DIRECTORIES: [&str; 9] = [
    "/dev", "/etc", "/lib", "/proc", "/run", "/sys", "/tmp", "/usr", "/var/run",
];

/// Whether a bind of this path can hold data. Docker creates a directory for a path that does not
/// exist. Blocks.
pub fn is_data_directory(path: &Path) -> bool {
    let is_of_system = SYSTEM_DIRECTORIES.iter().any(|dir| path.starts_with(dir));
    !is_of_system && path != Path::new("/") && path.metadata().map_or(true, |found| found.is_dir())
}

/// Blocks.
pub(super) fn with_data(mounts: Vec<Mount>) -> Vec<DataMount> {
    let writable = mounts.into_iter().filter(|mount| mount.is_writable);
    let found = writable.filter_map(|mount| {
        let volume = match mount.r#type.as_str() {
            "volume" => Some(mount.name),
            "bind" if is_data_directory(mount.source.as_ref()) => None,
            _ => return None,
        };
        Some(DataMount {
            path: mount.source,
            volume,
        })
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_writable_volumes_and_directories_hold_data() {
        for (kind, source, is_writable, has_data) in [
            ("volume", "/var/lib/docker/volumes/db/_data", true, true),
            ("bind", "/srv/immich/postgres", true, true),
            ("bind", "/srv/immich/postgres", false, false),
            ("bind", "/var", true, true),
            ("bind", "/bin/sh", true, false),
            ("bind", "/var/run/docker.sock", true, false),
            ("tmpfs", "", true, false),
        ] {
            let mounts = json!([{"Type": kind, "Source": source, "RW": is_writable}]);
            let found = with_data(serde_json::from_value(mounts).unwrap());
            assert_eq!(!found.is_empty(), has_data, "{source}");
        }
    }
}
