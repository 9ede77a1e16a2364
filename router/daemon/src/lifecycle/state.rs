//! The state directory with the node's identity and database. Only root can read it, and a copy on
//! another machine is refused.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::{Flock, FlockArg};
use tracing::info;
use weft_core::crypto::Random;
use weft_core::identity::Identity;
use weft_core::node;
use weft_host::esp;
use weft_host::reconcile::history;
use weft_host::store::database;
use weft_host::store::disk::Disk;
use weft_host::system::whole_file;
use weft_host::warning::DaemonWarning;
use weft_inspect::events;
use weft_model::{NodeId, Secret, command};

use super::machine::{BOARD, MACHINE, Machine};
use super::membership;
use super::membership::MEMBER;
use super::upgraded::UPGRADED;
use crate::service;

/// File that only one daemon can lock.
const LOCK: &str = "lock";
/// The node's keys.
pub(super) const IDENTITY: &str = "identity.key";
/// Keys of a node that is not yet a member of a cluster.
pub(super) const PENDING: &str = "identity.pending";
/// Records, roster and everything else that the core stores.
pub(super) const DATABASE: &str = "weft.redb";
/// The database that `weft restore` has replaced.
pub(super) const REPLACED: &str = "replaced.redb";
/// Exists from `weft restore` until the next start, which takes the options of the backup.
pub(super) const RESTORED: &str = "restored";
/// Original settings of the host that weft has changed.
pub(crate) const HOST_STATE: &str = "host-state.json";

/// All files that weft keeps in its state directory.
const FILES: [&str; 19] = [
    RESTORED,
    REPLACED,
    LOCK,
    IDENTITY,
    PENDING,
    MACHINE,
    BOARD,
    MEMBER,
    UPGRADED,
    DATABASE,
    HOST_STATE,
    weft_host::external::DEVICES_FILE,
    esp::MEASURED,
    service::FLAGS,
    service::DOWN,
    events::FILE,
    events::OLDER,
    history::FILE,
    weft_kubernetes::saved::FILE,
];
/// Files with the node's identity and data, which `weft reset` removes.
const FORGOTTEN: [&str; 17] = [
    RESTORED,
    REPLACED,
    IDENTITY,
    PENDING,
    MACHINE,
    BOARD,
    MEMBER,
    UPGRADED,
    DATABASE,
    HOST_STATE,
    weft_host::external::DEVICES_FILE,
    service::FLAGS,
    service::DOWN,
    events::FILE,
    events::OLDER,
    history::FILE,
    weft_kubernetes::saved::FILE,
];
/// Exists in the root directory of every ext file system.
const LOST_AND_FOUND: &str = "lost+found";

/// How long an earlier daemon that is stopping may hold the lock and ports.
pub(crate) const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(2);

/// The opened and locked state directory.
pub(crate) struct StateDir {
    path: PathBuf,
    /// Held while the daemon lives: two daemons with one state directory would be two nodes with
    /// the same key.
    _lock: Flock<File>,
}

impl StateDir {
    /// Opens or creates the directory, checks its owner and mode, and locks it.
    pub(super) fn open(path: &Path) -> Result<Self> {
        create_directory(path)?;
        make_private(path)?;
        let lock = private_file(&path.join(LOCK))?;
        let lock = lock_patiently(lock, path)?;
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.path.join(DATABASE)
    }

    /// Returns the node's id from its key, or from the file `member` if the key can't be read.
    pub(crate) fn identity_id(&self) -> Result<NodeId> {
        let pending = self.path.join(PENDING);
        let path = if pending.exists() {
            pending
        } else {
            self.path.join(IDENTITY)
        };

        match read_identity(&path) {
            Ok(identity) => Ok(identity.id()),
            Err(error) => membership::saved_node(&self.path).ok_or(error),
        }
    }

    /// Whether an earlier start created an identity.
    pub(crate) fn has_identity(&self) -> bool {
        self.path.join(IDENTITY).exists()
    }

    /// Finishes a first start that was interrupted. The key becomes the node's identity if the node
    /// became a member. Otherwise it remains pending, so that the same invitation can be used
    /// again: members count uses by key.
    pub(super) fn settle_identity(&self) -> Result<()> {
        let pending = self.path.join(PENDING);
        if !pending.exists() {
            return Ok(());
        }

        let database = self.database();
        if database.exists() {
            let (disk, stored) = Disk::open(&database, |_| {})?;
            disk.close();
            if !matches!(node::cluster_of(&stored), Ok(None)) {
                return store_identity(&self.path);
            }
        }
        remove_files(&[database])
    }

    /// Returns the key of an earlier attempt to join, unless the state directory was copied from
    /// another machine.
    fn pending_identity(&self, machine: &Machine) -> Option<Identity> {
        let identity = read_identity(&self.path.join(PENDING)).ok()?;
        let is_ours = machine.check(&self.path, &identity.id()).is_ok();
        is_ours.then_some(identity)
    }

    /// Loads the identity, or creates a pending one on the first start. Refuses a state directory
    /// from another machine unless `rebind` is set. Also returns a warning if a file was damaged.
    pub(crate) fn identity(
        &self,
        random: &mut Random,
        machine: &Machine,
        rebind: bool,
    ) -> Result<(Identity, Option<DaemonWarning>)> {
        let path = self.path.join(IDENTITY);
        let identity = if self.has_identity() {
            read_identity(&path)?
        } else {
            check_key_is_not_lost(&self.path)?;
            match self.pending_identity(machine) {
                Some(identity) => identity,
                None => self.new_identity(random)?,
            }
        };

        if !rebind {
            machine.check(&self.path, &identity.id())?;
        }
        let warning = machine.bind(&self.path, &identity.id());
        Ok((identity, if rebind { None } else { warning }))
    }

    fn new_identity(&self, random: &mut Random) -> Result<Identity> {
        remove_files(&[self.path.join(MACHINE), self.path.join(BOARD)])?;
        let identity = Identity::generate(random);
        whole_file::replace(
            &self.path.join(PENDING),
            identity.to_bytes().expose(),
            0o600,
        )
        .context("can't save this node's key")?;
        Ok(identity)
    }

    /// Removes the node's identity and data.
    pub(super) fn forget(&self) -> Result<()> {
        for name in FORGOTTEN {
            let path = self.path.join(name);
            remove_files(&[whole_file::beside(&path), path])?;
        }
        Ok(())
    }
}

/// Creates the state directory if it does not exist.
pub(super) fn create_directory(path: &Path) -> Result<()> {
    // Succeeds for an existing directory, and does not change its mode.
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .with_context(|| format!("can't create the state directory {}", path.display()))
}

fn remove_files(paths: &[PathBuf]) -> Result<()> {
    for path in paths {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("can't remove {}", path.display()));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Makes the pending key permanent, once the node is a member.
pub(super) fn store_identity(directory: &Path) -> Result<()> {
    let pending = directory.join(PENDING);
    if pending.exists() {
        whole_file::put_in_place(&pending, &directory.join(IDENTITY))
            .context("can't save this node's key")
    } else {
        Ok(())
    }
}

/// Returns whether the directory holds a node, or an error if a start would refuse it. Changes
/// nothing.
pub fn examine(path: &Path) -> Result<bool> {
    if !path.join(IDENTITY).exists() {
        check_key_is_not_lost(path)?;
        return Ok(false);
    }

    let identity = read_identity(&path.join(IDENTITY))?;
    Machine::at(Path::new("/")).check(path, &identity.id())?;

    let database = path.join(DATABASE);
    membership::check_database(&database, &identity.id())?;
    if !database.exists() {
        return Ok(false);
    }

    let read = fs::read(&database).map_err(anyhow::Error::from);
    let rows = read.and_then(|bytes| database::from_bytes(&bytes));
    rows.map(|_| true)
        .with_context(|| database::way_back(&database))
}

/// Returns an error if only the key is missing. A new key would make this host another node.
fn check_key_is_not_lost(path: &Path) -> Result<()> {
    let is_there = |name| fs::metadata(path.join(name)).is_ok_and(|file| file.len() > 0);
    if is_there(DATABASE) && is_there(MACHINE) && !is_there(PENDING) {
        bail!(
            "{}, this node's key, is missing, but its database exists. Nothing was changed. \
             Restore the key from a backup, or join as a new node: weft reset, then weft up \
             --join TOKEN",
            path.join(IDENTITY).display()
        );
    }
    Ok(())
}

/// Waits for the lock, because a daemon that was just killed may hold it a moment longer.
fn lock_patiently(mut file: File, path: &Path) -> Result<Flock<File>> {
    let begun = Instant::now();
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((back, _)) if begun.elapsed() < PREDECESSOR_TIMEOUT => file = back,
            Err(_) => bail!(
                "another weft daemon uses {}; see `weft status`, or start this one with its own \
                 --state-dir and --run-dir",
                path.display()
            ),
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Reads the key. A damaged one is never replaced: this host would become another node, while its
/// records and addresses remain with the old one.
fn read_identity(path: &Path) -> Result<Identity> {
    let bytes = fs::read(path).with_context(|| format!("can't read {}", path.display()))?;
    check_key(path)?;
    match parse_identity(&bytes) {
        Some(identity) => Ok(identity),
        None => bail!(
            "{}, this node's key, is damaged. Nothing was changed. Restore it from a backup, or \
             join as a new node: weft reset, then weft up --join TOKEN",
            path.display()
        ),
    }
}

pub(super) fn parse_identity(bytes: &[u8]) -> Option<Identity> {
    let key = <[u8; 64]>::try_from(bytes).ok()?;
    let is_whole = key.chunks(32).all(|half| whole_file::is_whole(half, 32));
    is_whole.then(|| Identity::from_bytes(&Secret::new(key)))
}

/// Removes other users' access to the directory, if it is empty or contains only weft's files.
fn make_private(path: &Path) -> Result<()> {
    let meta = check_owner(path)?;
    let mode = meta.mode() & 0o777;
    if mode & 0o077 == 0 {
        return Ok(());
    }

    let entries = fs::read_dir(path)
        .and_then(Iterator::collect::<io::Result<Vec<_>>>)
        .with_context(|| format!("can't read {}", path.display()))?;
    let names = entries.into_iter().map(|entry| entry.file_name());
    if let Err(found) = may_close(names.collect(), mode) {
        let path = path.display();
        match found {
            Found::Foreign(name) => bail!(
                "other users can access {path} (mode {mode:o}), and it contains {name:?}, which \
                 is not weft's: give weft a directory of its own with --state-dir, or close this \
                 one: {}",
                command!("chmod 700 {}", path)
            ),
            Found::Writable => bail!(
                "other users may have changed files in {path} (mode {mode:o}); if you are sure \
                 that they have not: {}",
                command!("chmod 700 {}", path)
            ),
        }
    }

    fs::set_permissions(path, fs::Permissions::from_mode(0o700))
        .with_context(|| format!("can't change the mode of {}", path.display()))?;
    info!(directory = %path.display(), "removed other users' access (mode was {mode:o})");
    Ok(())
}

/// Reason not to change a directory's mode automatically.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// A file that weft did not create: the directory has another purpose.
    Foreign(OsString),
    /// Other users could have replaced weft's files.
    Writable,
}

fn is_own_file(name: &OsString) -> bool {
    FILES
        .iter()
        .map(Path::new)
        .any(|file| file.as_os_str() == name || whole_file::beside(file).as_os_str() == name)
}

fn may_close(names: Vec<OsString>, mode: u32) -> Result<(), Found> {
    let names = names.into_iter().filter(|name| name != LOST_AND_FOUND);
    let (own, foreign): (Vec<_>, Vec<_>) = names.partition(is_own_file);

    if let Some(name) = foreign.into_iter().min() {
        return Err(Found::Foreign(name));
    }
    if own.is_empty() || mode & 0o022 == 0 {
        Ok(())
    } else {
        Err(Found::Writable)
    }
}

/// Returns the metadata of a file, or an error if it belongs to another user.
fn check_owner(path: &Path) -> Result<fs::Metadata> {
    let meta = fs::metadata(path).with_context(|| format!("can't read {}", path.display()))?;
    ensure!(
        meta.uid() == nix::unistd::geteuid().as_raw(),
        "{} belongs to user {}, but weft's keys must be accessible only for its own user",
        path.display(),
        meta.uid()
    );
    Ok(meta)
}

fn check_key(path: &Path) -> Result<()> {
    let mode = check_owner(path)?.mode() & 0o777;
    ensure!(
        mode & 0o077 == 0,
        "other users can read {} (mode {mode:o}); to fix this: {}",
        path.display(),
        command!("chmod 600 {}", path.display())
    );
    Ok(())
}

fn private_file(path: &Path) -> Result<File> {
    OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("can't open {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<OsString> {
        names.iter().map(OsString::from).collect()
    }

    #[test]
    fn accessible_directory_is_closed_if_it_is_empty_or_wefts() {
        assert_eq!(may_close(Vec::new(), 0o777), Ok(()));
        assert_eq!(may_close(names(&["lost+found"]), 0o775), Ok(()));
        let own = names(&["lock", "identity.key", "weft.redb", "machine.new"]);
        assert_eq!(may_close(own.clone(), 0o755), Ok(()));
        assert_eq!(may_close(own, 0o775), Err(Found::Writable));
        let foreign = may_close(names(&["lock", "mysql"]), 0o755);
        assert_eq!(foreign, Err(Found::Foreign("mysql".into())));
    }

    #[test]
    fn directory_with_other_files_is_not_changed() {
        let dir = tempfile::tempdir().unwrap();
        let mode = || fs::metadata(dir.path()).unwrap().mode() & 0o777;
        let open = || fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        open();
        drop(StateDir::open(dir.path()).unwrap());
        assert_eq!(mode(), 0o700);
        open();
        fs::write(dir.path().join("notes.txt"), b"").unwrap();
        let refused = StateDir::open(dir.path()).map(drop).unwrap_err();
        assert!(refused.to_string().contains("notes.txt"), "{refused}");
        assert!(refused.to_string().contains("--state-dir"), "{refused}");
        assert_eq!(mode(), 0o755);
    }
}
