//! Finds containers whose secrets or configs have changed on the host. Compose compares only the
//! paths. No hash is stored, because it would let its readers test guesses of a password.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use weft_compose::model::Model;
use weft_compose::watch::{Container, Mounted, MountedFile};

use crate::compose::docker;

/// Returns those of `services` that have a running container with an outdated file.
pub(super) fn with_outdated_files<'s>(
    model: &Model,
    services: &[&'s String],
) -> Result<Vec<&'s String>> {
    let mut outdated = Vec::new();
    for &name in services {
        let files = model.files_of(name);
        if files.is_empty() {
            continue;
        }

        let containers = docker::inspect(&docker::containers(&model.name, name)?)?;
        let mut running = containers.iter().filter(|one| one.started().is_some());
        let changed = running.find_map(|one| {
            let mut mounts = one
                .mounts
                .iter()
                .filter(|mount| files.contains(&&*mount.source));
            mounts.find(|mount| compare(one, mount).is_some_and(|file| one.has_outdated(file)))
        });
        if let Some(mount) = changed {
            eprintln!(
                "weft: {name} needs new containers, because {} has changed",
                mount.source.display()
            );
            outdated.push(name);
        }
    }
    Ok(outdated)
}

/// Returns `None` unless the host has a regular file there.
fn compare(container: &Container, mount: &Mounted) -> Option<MountedFile> {
    let outside = fs::metadata(&mount.source)
        .ok()
        .filter(fs::Metadata::is_file)?;
    let Ok((inside, metadata)) = open_inside(container, mount) else {
        // Unlike the time of modification, this one also changes when a file is moved into place.
        let changed = Duration::new(
            outside.ctime().try_into().ok()?,
            outside.ctime_nsec().try_into().ok()?,
        );
        return Some(MountedFile::Changed(SystemTime::UNIX_EPOCH + changed));
    };
    if (metadata.dev(), metadata.ino()) == (outside.dev(), outside.ino()) {
        return outside.modified().ok().map(MountedFile::Changed);
    }

    let mut old = Vec::new();
    let has_same_content = inside.take(outside.len() + 1).read_to_end(&mut old).is_ok()
        && fs::read(&mount.source).is_ok_and(|new| new == old);
    Some(MountedFile::Replaced { has_same_content })
}

/// Opens the container's file. Its symbolic links don't lead out of the container.
fn open_inside(container: &Container, mount: &Mounted) -> io::Result<(File, fs::Metadata)> {
    let root = File::open(format!("/proc/{}/root", container.state.pid))?;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT);
    let path = File::from(openat2(&root, &mount.destination, how)?);
    let metadata = path.metadata()?;
    // Opening a device or a pipe could block, or have effects.
    if !metadata.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    Ok((
        File::open(format!("/proc/self/fd/{}", path.as_raw_fd()))?,
        metadata,
    ))
}
