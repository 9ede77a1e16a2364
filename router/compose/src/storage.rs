//! Finds the volumes and directories of a file on this host, and in the records of others.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use weft_model::compose::{GlobalServices, HomesState};
use weft_model::homes::HostCopy;
use weft_model::objects::StorageId;

use crate::constraints::is_global;
use crate::model::{Model, Mount};

/// The home of a service under its former name.
#[derive(Debug)]
pub(crate) struct Former {
    pub name: String,
    pub home: HostCopy,
}

/// Returns the sources of the mounts that may have data on this host. `volumes` are the engine's.
pub fn filled_sources(model: &Model, volumes: &BTreeSet<String>) -> BTreeSet<String> {
    let mounts = model.services.values().flat_map(|service| &service.volumes);
    let filled = mounts.filter(|mount| match mount.directory() {
        Some(path) => !mount.read_only && has_files(path),
        None => model
            .volume_name(mount)
            .is_some_and(|name| volumes.contains(name)),
    });
    filled.map(|mount| mount.source.clone()).collect()
}

fn has_files(directory: &Path) -> bool {
    match directory.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        // Databases close their directories to other users.
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

/// Returns the ids that a mount can have in a record.
fn ids(model: &Model, mount: &Mount) -> Vec<StorageId> {
    let Some(path) = mount.directory() else {
        return model
            .volume_name(mount)
            .map(StorageId::of_volume)
            .into_iter()
            .collect();
    };

    // Compose does not say which of the directories above it is the project's.
    let relative = path
        .ancestors()
        .skip(1)
        .filter_map(|above| path.strip_prefix(above).ok());
    let paths = relative.chain([path]).filter_map(Path::to_str);
    paths.map(StorageId::of_directory).collect()
}

/// Returns the homes that a service has under other names. It is renamed if it has taken another
/// one's place since a host's last command, and mounts only data of that one.
pub(crate) fn former_homes(model: &Model, name: &str, homes: &HomesState) -> Vec<Former> {
    let mounts = model.data_mounts(name).map(|mount| ids(model, mount));
    let mounts: Vec<Vec<StorageId>> = mounts.filter(|ids| !ids.is_empty()).collect();
    let is_renamed = |former: &str, home: &HostCopy| {
        let file = homes.files.get(&home.node).into_iter().flatten();
        let had = |service: &str| file.clone().any(|one| one.name == service);
        let is_there = |ids: &Vec<StorageId>| ids.iter().any(|id| home.traits.storage.contains(id));
        had(former) && !had(name) && !mounts.is_empty() && mounts.iter().all(is_there)
    };

    let all = homes.copies.iter();
    let dropped = all.filter(|(name, _)| !model.services.contains_key(*name));
    let found = dropped.flat_map(|(name, copies)| {
        let with_data = copies.primaries().filter(|home| is_renamed(name, home));
        with_data.map(|home| Former {
            name: name.clone(),
            home: home.clone(),
        })
    });
    found.collect()
}

/// Whether a service has data only on file servers. Its `homes` know the volumes of its image.
pub(crate) fn is_on_file_servers<'a>(
    model: &Model,
    name: &str,
    mut homes: impl Iterator<Item = &'a HostCopy>,
) -> bool {
    let mut mounts = model.data_mounts(name);
    let in_file: BTreeSet<StorageId> = mounts.clone().flat_map(|mount| ids(model, mount)).collect();
    !in_file.is_empty()
        && mounts.all(|mount| model.is_on_file_server(mount))
        && homes.all(|one| one.traits.storage.is_subset(&in_file))
}

pub(crate) fn global_services(model: &Model) -> GlobalServices {
    let global = model
        .services
        .iter()
        .filter(|(_, service)| is_global(service));
    let entries = global.map(|(name, _)| {
        let on_servers = model
            .data_mounts(name)
            .filter(|mount| model.is_on_file_server(mount));
        let volumes = on_servers.filter_map(|mount| model.volume_name(mount));
        (name.clone(), volumes.map(str::to_owned).collect())
    });
    entries.collect()
}
