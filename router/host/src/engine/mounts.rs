//! Decides which mounts of a container hold its data.

use std::path::Path;

use serde::Deserialize;
use weft_compose::mounts::{is_data_directory, is_data_path};

use super::summary::DataMount;

/// A mount as Docker and podman report it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Mount {
    pub r#type: String,
    pub source: String,
    /// Name of a volume.
    pub name: String,
    #[serde(rename = "RW")]
    pub is_writable: bool,
}

/// Blocks.
pub fn with_data(mounts: Vec<Mount>, project: &Path) -> Vec<DataMount> {
    let writable = mounts.into_iter().filter(|mount| mount.is_writable);
    let found = writable.filter_map(|mount| {
        let volume = match mount.r#type.as_str() {
            "volume" => Some(mount.name),
            "bind" if is_data_directory(mount.source.as_ref(), project) => None,
            _ => return None,
        };
        Some(DataMount {
            path: mount.source,
            volume,
        })
    });
    found.collect()
}

/// Whether a container outside of a Compose project stores data on its host. Blocks.
pub fn has_data(mounts: Vec<Mount>) -> bool {
    !with_data(mounts, Path::new("")).is_empty()
}

/// Like [`has_data`], for a container of another machine. `is_file` says whether a path exists
/// there, and is no directory.
pub fn has_remote_data(
    mounts: &[Mount],
    is_file: impl Fn(&str) -> anyhow::Result<bool>,
) -> anyhow::Result<bool> {
    for mount in mounts.iter().filter(|mount| mount.is_writable) {
        let holds_data = match mount.r#type.as_str() {
            "volume" => true,
            "bind" => {
                is_data_path(mount.source.as_ref(), Path::new("")) && !is_file(&mount.source)?
            }
            _ => false,
        };
        if holds_data {
            return Ok(true);
        }
    }
    Ok(false)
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
            ("bind", "/etc/compose/shop/data", true, true),
            ("bind", "/etc/ssl", true, false),
            ("bind", "/usr/share/zoneinfo", true, false),
            ("bind", "/usr/local/mysql/data", true, true),
            ("bind", "/run/media/ann/disk/postgres", true, true),
            ("bind", "/var", true, true),
            ("bind", "/bin/sh", true, false),
            ("bind", "/var/run/docker.sock", true, false),
            ("tmpfs", "", true, false),
        ] {
            let mounts = json!([{"Type": kind, "Source": source, "RW": is_writable}]);
            let found = with_data(
                serde_json::from_value(mounts).unwrap(),
                "/etc/compose/shop".as_ref(),
            );
            assert_eq!(!found.is_empty(), has_data, "{source}");
        }
    }

    #[test]
    fn the_other_machine_says_whether_its_bind_is_a_directory() {
        for (source, is_file) in [("/bin/sh", false), ("/var", true)] {
            let mounts = json!([{"Type": "bind", "Source": source, "RW": true}]);
            let mounts: Vec<Mount> = serde_json::from_value(mounts).unwrap();
            assert_eq!(has_remote_data(&mounts, |_| Ok(is_file)).unwrap(), !is_file);
        }
    }
}
