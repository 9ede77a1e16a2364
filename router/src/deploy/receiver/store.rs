//! A host's store for a deployed project. Only root may enter the directory.
//!
//! | path | content |
//! |---|---|
//! | `record.json` | the versions, and the result of the last deployment |
//! | `compose.yaml` | the file of the last deployment that has begun |
//! | `files/NAME` | a copy of a file or directory, which containers mount |
//! | `incoming/` | a copy that is arriving |

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io::{BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use weft_deploy::history::History;
use weft_deploy::host::{Deployed, Inventory, Record};
use weft_deploy::images::prefix_of;
use weft_deploy::store_of;

use super::directory::{self, create_private, replace};
use crate::deploy::engine;
use crate::deploy::tree::{self, ROOT, Tree, copy_name};

/// Directory of the locks. It is not in the store, so that a dry run leaves nothing on the disk.
const LOCKS: &str = "/run/weft-deploy";
const RECORD: &str = "record.json";

pub(super) struct Store {
    pub(super) project: String,
    path: PathBuf,
    _lock: File,
}

fn is_project_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
    !name.is_empty() && name.chars().all(is_allowed)
}

fn read_record(store: &Path) -> Result<Record> {
    let path = store.join(RECORD);
    let failure = || format!("can't read {}", path.display());
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Record::default()),
        bytes => serde_json::from_slice(&bytes.with_context(failure)?).with_context(failure),
    }
}

/// Returns the directory of a project that was deployed to this host.
pub(in crate::deploy) fn directory_of(project: &str) -> Option<PathBuf> {
    let record = is_project_name(project).then(|| read_record(&store_of(project)).ok());
    record
        .flatten()?
        .directory
        .filter(|directory| directory.is_dir())
}

/// Removes a file or a directory, if there is one.
fn remove(path: &Path) -> Result<()> {
    let removed = match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    };
    removed.with_context(|| format!("can't remove {}", path.display()))
}

impl Store {
    /// Calls `waiting` if another deployment has the lock.
    pub(super) fn lock(project: &str, waiting: impl FnOnce()) -> Result<Self> {
        ensure!(
            is_project_name(project),
            "{project:?} is not a valid name of a project"
        );
        create_private(LOCKS.as_ref())?;
        let lock = File::create(Path::new(LOCKS).join(project))?;
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            waiting();
        }
        lock.lock()?;
        Ok(Self {
            project: project.to_owned(),
            path: store_of(project),
            _lock: lock,
        })
    }

    fn files(&self) -> PathBuf {
        self.path.join("files")
    }

    pub(super) fn attempt_file(&self) -> PathBuf {
        self.path.join("compose.yaml")
    }

    pub(super) fn record(&self) -> Result<Record> {
        read_record(&self.path)
    }

    fn write(&self, record: &Record) -> Result<()> {
        replace(&self.path.join(RECORD), &serde_json::to_vec(record)?)
    }

    /// Returns a file without a name. `/tmp` may be too small for an image.
    pub(super) fn scratch(&self) -> Result<File> {
        create_private(&self.path)?;
        Ok(tempfile::tempfile_in(&self.path)?)
    }

    fn copies(&self) -> BTreeSet<String> {
        let entries = self.files().read_dir().into_iter().flatten().flatten();
        entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect()
    }

    pub(super) fn inventory(&self) -> Result<Inventory> {
        Ok(Inventory {
            record: self.record()?,
            containers: engine::containers_of(&self.project)?,
            copies: self.copies(),
            images: engine::names(&prefix_of(&self.project))?,
        })
    }

    /// A copy gets its name only once it is complete and on the disk.
    pub(super) fn add_copy(&self, from: &mut dyn Read, name: &str, salt: &str) -> Result<()> {
        let incoming = self.path.join("incoming");
        remove(&incoming)?;
        create_private(&incoming)?;
        create_private(&self.files())?;
        tree::unpack(from, &incoming)?;

        let copy = incoming.join(ROOT);
        let hash = Tree::read(&copy, &BTreeSet::new())?.hash()?;
        ensure!(
            copy_name(salt, &hash) == name,
            "it has changed while it was sent; repeat the command"
        );
        nix::unistd::syncfs(File::open(&incoming)?)?;
        fs::rename(copy, self.files().join(name))?;
        remove(&incoming)
    }

    pub(super) fn packed_copy(&self, name: &str) -> Result<File> {
        ensure!(self.copies().contains(name), "there is no copy {name}");
        let mut file = BufWriter::new(self.scratch()?);
        Tree::read(&self.files().join(name), &BTreeSet::new())?.write(&mut file)?;
        file.flush()?;
        Ok(file.into_inner()?)
    }

    pub(super) fn begin(&self, directory: PathBuf, history: History) -> Result<()> {
        let text = history
            .latest()
            .context("the history has no version")?
            .text();
        replace(&self.attempt_file(), text.as_bytes())?;
        directory::prepare(&directory, &text, history.versions.is_empty())?;
        self.write(&Record {
            directory: Some(directory),
            history,
            ..self.record()?
        })
    }

    /// Returns notes for the user.
    pub(super) fn finish(
        &self,
        history: History,
        services: &BTreeSet<String>,
        superseded: BTreeMap<PathBuf, String>,
        compose_files: &BTreeSet<PathBuf>,
    ) -> Result<Vec<String>> {
        let inventory = self.inventory()?;
        let mut record = inventory.record.clone();
        let version = history.latest().context("the history has no version")?;
        let directory = record
            .directory
            .as_ref()
            .context("no deployment has begun")?;
        let mut notes = directory::install(directory, &version.text(), compose_files)?;

        record.deployed.retain(|name, _| version.has_service(name));
        for (name, definition) in version.definitions() {
            if services.contains(&name) {
                let containers = inventory.states(&name);
                record.deployed.insert(
                    name,
                    Deployed {
                        definition,
                        containers,
                    },
                );
            }
        }
        record.superseded.extend(superseded);
        record.history = history;
        self.write(&record)?;

        if let Err(error) = self.clean_up(&record.history, &inventory) {
            notes.push(format!(
                "can't remove the files and images of old versions: {error:#}"
            ));
        }
        Ok(notes)
    }

    /// Removes the copies and the names of images that neither a version nor a container uses.
    fn clean_up(&self, history: &History, inventory: &Inventory) -> Result<()> {
        let mut copies = inventory.copies.clone();
        let mut images = inventory.images.clone();
        for version in history.all() {
            copies.retain(|name| !version.copies.contains(name));
            images.retain(|name| version.pins.values().all(|pin| pin.name != *name));
        }
        if copies.is_empty() && images.is_empty() {
            return Ok(());
        }

        for container in engine::all_containers()? {
            let is_mounted = |name: &String| {
                container
                    .binds
                    .values()
                    .any(|path| path.iter().any(|part| part == name.as_str()))
            };
            copies.retain(|name| !is_mounted(name));
            images.remove(&container.image);
        }
        for name in copies {
            // A copy that is half removed must not keep its name.
            let incoming = self.path.join("incoming");
            remove(&incoming)?;
            fs::rename(self.files().join(name), &incoming)?;
            remove(&incoming)?;
        }
        for name in images {
            // Docker keeps the last name of an image that a container uses under another one.
            let _ = engine::run(&["image", "rm", "--", &name]);
        }
        Ok(())
    }
}
