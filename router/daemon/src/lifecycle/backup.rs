//! Backups of a node: a tar archive of the files of its state directory.
//!
//! The daemon builds it from what it has open or in memory, so that it also works after the
//! directory was deleted.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use tar::{Archive, Builder, Header};
use weft_core::node;
use weft_core::roster::mark_restored;
use weft_core::store::Stored;
use weft_host::config::Options;
use weft_host::store::database;
use weft_host::system::whole_file;
use weft_host::warning::DaemonWarning;
use weft_model::NodeId;

use super::machine::{BOARD, MACHINE};
use super::membership;
use super::membership::MEMBER;
use super::state::{DATABASE, IDENTITY, REPLACED, RESTORED, StateDir, parse_identity};
use crate::service;

/// Files of a backup besides the database.
const SMALL_FILES: [&str; 5] = [IDENTITY, MEMBER, MACHINE, BOARD, service::FLAGS];
/// Limit for the size of a backup, in bytes.
const MAX_BACKUP: u64 = 1 << 30;

type Files = BTreeMap<&'static str, Vec<u8>>;

/// The state directory as the daemon found it.
pub(crate) struct Original {
    directory: PathBuf,
    files: Files,
    /// Device and inode of the open database.
    database: Option<(u64, u64)>,
}

fn read_small_files(directory: &Path) -> Files {
    SMALL_FILES
        .into_iter()
        .filter_map(|name| Some((name, fs::read(directory.join(name)).ok()?)))
        .collect()
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(path).map(|file| (file.dev(), file.ino()))
}

impl Original {
    pub(crate) fn read(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            files: read_small_files(directory),
            database: inode(&directory.join(DATABASE)).ok(),
        }
    }

    /// Returns a warning if the next start would not find this node.
    pub(crate) fn loss(&self) -> Option<DaemonWarning> {
        let lost = [DATABASE, IDENTITY]
            .into_iter()
            .find(|name| self.is_lost(name))?;
        let file = self.directory.join(lost);
        Some(DaemonWarning::StateDeleted { file })
    }

    fn is_lost(&self, name: &str) -> bool {
        match inode(&self.directory.join(name)) {
            Ok(found) => name == DATABASE && self.database.is_some_and(|open| open != found),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// `requested`: the daemon's flags and environment variables.
    pub(crate) fn archive(&self, rows: Stored, requested: &Options) -> Result<Vec<u8>> {
        let mut files = self.files.clone();
        files.insert(
            service::FLAGS,
            serde_json::to_vec(&portable(requested.clone()))?,
        );
        files.insert(DATABASE, database::to_bytes(rows)?);

        let mut archive = Builder::new(Vec::new());
        for (name, bytes) in files {
            let mut header = Header::new_ustar();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(
                std::time::UNIX_EPOCH
                    .elapsed()
                    .map_or(0, |time| time.as_secs()),
            );
            archive.append_data(&mut header, name, bytes.as_slice())?;
        }
        Ok(archive.into_inner()?)
    }
}

/// Removes the options that say where and how one process runs, and those that the database has.
fn portable(options: Options) -> Options {
    Options {
        name: None,
        range: None,
        state_dir: None,
        run_dir: None,
        foreground: false,
        ..options
    }
}

/// Returns the options of a backup that was restored since the last start.
pub fn restored_options(directory: &Path) -> Option<Options> {
    let is_restored = directory.join(RESTORED).exists();
    is_restored.then(|| portable(service::stored_flags(directory)))
}

/// Notes that a daemon has started, and passes its options on as usual.
pub(super) fn end_restore(directory: &Path) {
    let _ = fs::remove_file(directory.join(RESTORED));
}

/// Reads and checks a backup. Returns the files to restore, and its node.
fn unpack(backup: impl Read) -> Result<(Files, NodeId)> {
    let mut files = Files::new();
    for entry in Archive::new(backup.take(MAX_BACKUP)).entries()? {
        // The library's error quotes the file's bytes.
        let mut entry = entry.ok().context("it is no tar archive, or incomplete")?;
        let mut known = SMALL_FILES.into_iter().chain([DATABASE]);
        if let Some(name) = known.find(|name| *entry.path_bytes() == *name.as_bytes()) {
            let mut bytes = Vec::new();
            let length = entry.read_to_end(&mut bytes)?;
            files.insert(name, bytes);
            ensure!(length as u64 == entry.size(), "it is incomplete");
        }
    }

    let file = |name| files.get(name).with_context(|| format!("it has no {name}"));
    let id = parse_identity(file(IDENTITY)?)
        .context("its key is damaged")?
        .id();
    let member = membership::parse(file(MEMBER)?).map(|(_, node)| node);
    ensure!(member == Some(id), "its key is damaged");

    let mut rows = database::from_bytes(file(DATABASE)?).context("its database is damaged")?;
    ensure!(node::cluster_of(&rows)?.is_some(), "its database is empty");

    rows.apply(&mark_restored());
    files.insert(DATABASE, database::to_bytes(rows)?);
    Ok((files, id))
}

/// Puts a backup into a state directory that no daemon uses. Returns the node's id.
pub fn restore(backup: &Path, directory: &Path) -> Result<NodeId> {
    let shown = backup.display();
    let file = File::open(backup).with_context(|| format!("can't read {shown}"))?;
    let (files, id) = unpack(file)
        .with_context(|| format!("{shown} is no usable backup, so nothing was changed"))?;

    let state = StateDir::open(directory)?;
    if let Ok(present) = state.identity_id()
        && present != id
    {
        bail!(
            "{} belongs to node {}, and the backup to node {}. Nothing was changed. If this \
             host's present node is not needed any more, first run: weft reset",
            directory.display(),
            present.short(),
            id.short()
        );
    }

    match fs::rename(state.database(), directory.join(REPLACED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }

    if files.contains_key(service::FLAGS) {
        whole_file::replace(&directory.join(RESTORED), b"", 0o600)?;
    }
    for (name, bytes) in files {
        whole_file::replace(&directory.join(name), &bytes, 0o600)?;
    }
    Ok(id)
}
