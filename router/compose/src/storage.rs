//! Finds the volumes and directories of a file on this host, and in the records of others.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::Path;

use weft_model::objects::StorageId;
use weft_model::placement::Layouts;

use crate::model::{Model, Mount};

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

pub fn has_files(directory: &Path) -> bool {
    match directory.read_dir() {
        Ok(mut entries) => {
            entries.any(|entry| !entry.is_ok_and(|entry| is_placeholder(&entry.file_name())))
        }
        // Databases close their directories to other users.
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

/// Repositories and new file systems have these in directories that are otherwise empty.
fn is_placeholder(name: &OsStr) -> bool {
    let all = [".gitignore", ".gitkeep", ".keep", "lost+found"];
    all.iter().any(|one| name == *one)
}

/// Returns the ids of a service's data for its record.
pub fn storage_ids(model: &Model, name: &str) -> BTreeSet<StorageId> {
    // A project can be in another directory on each host.
    let project = std::env::current_dir().unwrap_or_default();
    let ids = model
        .data_mounts(name)
        .filter_map(|mount| match mount.directory() {
            Some(path) => Some(StorageId::of_directory(
                path.strip_prefix(&project).unwrap_or(path).to_str()?,
            )),
            None => model.volume_name(mount).map(StorageId::of_volume),
        });
    ids.collect()
}

/// Returns the ids that a mount can have in a record.
fn possible_ids(model: &Model, mount: &Mount) -> Vec<StorageId> {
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

/// Returns the name of a service that the file no longer has, and that had all data of this one.
pub(crate) fn former_name<'a>(model: &Model, name: &str, layouts: &'a Layouts) -> Option<&'a str> {
    let mounts = model
        .data_mounts(name)
        .map(|mount| possible_ids(model, mount));
    let mounts: Vec<Vec<StorageId>> = mounts.filter(|ids| !ids.is_empty()).collect();

    let mut dropped = layouts
        .iter()
        .filter(|(former, _)| !model.services.contains_key(*former));
    let found = dropped.find(|(_, layout)| {
        let listed = layout.listed();
        let mut records = listed.iter().filter_map(|site| site.placement.as_ref());
        !mounts.is_empty()
            && records.any(|one| {
                mounts
                    .iter()
                    .all(|ids| ids.iter().any(|id| one.storage.contains(id)))
            })
    });
    found.map(|(former, _)| former.as_str())
}
