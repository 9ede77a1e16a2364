//! A thread of its own writes the database, so that a slow, full or broken disk delays nothing
//! else.
//!
//! * Batches reach the disk whole and in order. Waiting batches share one transaction.
//! * A batch is reported only after it and all earlier ones are committed.
//! * The rows of a failed write are queued again. Only the last write before closing is not
//!   repeated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::{Condvar, Mutex, MutexGuard};
use redb::Database;
use tokio::sync::watch;
use tracing::{info, warn};
use weft_core::store::{Batch, Key, Stored};

use super::database::{commit, open_or_create, read_all, reopen, way_back};
use super::witness::Witness;
use crate::system::deadlines::{Deadline, stalled_writes};
use crate::warning::DaemonWarning;

/// Delay before a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Age of an unwritten row from which this host acts on its changes before other hosts learn them.
const LAG: Duration = Duration::from_secs(1);
/// Duration of a write that causes a warning.
const STALL: Duration = Duration::from_secs(5);
/// Duration of a write after which changes are refused. A busy SD card takes several seconds, and
/// clients give up after a minute.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Handle to the disk thread.
pub struct Disk {
    path: PathBuf,
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
    witness: Option<Arc<Witness>>,
}

#[derive(Default)]
struct Shared {
    /// `None` after a failure, after which redb refuses further writes, and once it is closed.
    database: Mutex<Option<Database>>,
    state: Mutex<State>,
    changed: Condvar,
    /// When the oldest unfinished write was requested. Changes only while `state` is locked.
    oldest: watch::Sender<Option<Instant>>,
}

#[derive(Default)]
struct State {
    waiting: Queue,
    /// Error of the last write.
    refusal: Option<DaemonWarning>,
    closing: bool,
}

/// Rows to write. Only the last value of each row is kept, so the queue for a disk that refuses
/// writes is never larger than the data itself.
#[derive(Default)]
struct Queue {
    rows: BTreeMap<Key, Option<Vec<u8>>>,
    /// Highest number of the batches.
    last: Option<u64>,
    /// When a write was first requested. `None` if none is needed.
    since: Option<Instant>,
}

impl Queue {
    fn add(&mut self, id: Option<u64>, batch: Batch) {
        self.rows.extend(batch.0);
        self.last = id.or(self.last);
    }

    /// Queues the rows of a failed write again. Rows that were queued during the write replace
    /// them.
    fn put_back(&mut self, older: Queue) {
        let newer = std::mem::replace(self, older);
        self.rows.extend(newer.rows);
        self.last = newer.last.or(self.last);
    }
}

/// Event of the disk thread.
pub enum DiskEvent {
    /// All rows that were queued are on disk, including all numbered batches up to this one.
    Written(Option<u64>),
    /// The disk started or stopped refusing writes.
    Refusal,
}

impl Disk {
    /// Opens or creates `path`, reads its content and starts the thread, which calls `notify`.
    pub fn open(
        path: &Path,
        notify: impl Fn(DiskEvent) + Send + 'static,
    ) -> Result<(Self, Stored)> {
        let database = open_or_create(path).with_context(|| way_back(path))?;
        let stored = read_all(&database).with_context(|| way_back(path))?;

        let shared = Arc::new(Shared {
            database: Mutex::new(Some(database)),
            ..Shared::default()
        });
        let writer = Writer {
            path: path.to_owned(),
            shared: shared.clone(),
            notify,
        };
        let thread = std::thread::Builder::new()
            .name("weft-disk".to_owned())
            .spawn(move || writer.run())
            .context("can't start the disk thread")?;

        let thread = Mutex::new(Some(thread));
        let disk = Self {
            path: path.to_owned(),
            shared,
            thread,
            witness: None,
        };
        Ok((disk, stored))
    }

    /// Has `witness` note the state in which the file is closed.
    pub fn with_witness(mut self, witness: Arc<Witness>) -> Self {
        self.witness = Some(witness);
        self
    }

    /// From now on, the file holds all records that the node ever wrote.
    pub fn confirm_complete(&self) {
        if let Some(witness) = &self.witness {
            witness.enable();
            witness.record();
        }
    }

    /// Queues a batch. Numbers increase, and are reported once the batch is on disk.
    pub fn write(&self, id: Option<u64>, batch: Batch) {
        let mut state = self.shared.lock();
        state.waiting.add(id, batch);
        if !state.waiting.rows.is_empty() {
            self.shared.request_write(&mut state);
        }
    }

    /// Tests the disk with a write. Returns the reason if the write does not succeed soon.
    pub async fn probe(&self) -> Option<DaemonWarning> {
        if let Some(refusal) = self.refusal() {
            return Some(refusal);
        }

        self.shared.request_write(&mut self.shared.lock());
        if tokio::time::timeout(STALL, self.written()).await.is_ok() {
            return None;
        }
        self.refusal().or_else(|| Some(stalled(&self.path)))
    }

    /// Waits until the rows that are queued now are on disk.
    pub async fn written(&self) {
        let now = Instant::now();
        let mut oldest = self.shared.oldest.subscribe();
        let _ = oldest
            .wait_for(|since| since.is_none_or(|since| since > now))
            .await;
    }

    /// Whether a row has waited for longer than a working disk takes.
    pub(crate) fn lags(&self) -> bool {
        self.shared
            .oldest
            .borrow()
            .is_some_and(|since| since.elapsed() >= LAG)
    }

    /// Waits until the disk [lags](Self::lags).
    pub(crate) async fn lagging(&self) {
        let mut oldest = self.shared.oldest.subscribe();
        while !self.lags() {
            let since = *oldest.borrow_and_update();
            match since {
                Some(since) => tokio::time::sleep_until((since + LAG).into()).await,
                None => drop(oldest.changed().await),
            }
        }
    }

    /// Returns all rows as of the last write. Blocks.
    pub fn snapshot(&self) -> Result<Stored> {
        let database = self.shared.database.try_lock_for(WRITE_TIMEOUT);
        let database = database.with_context(|| stalled(&self.path))?;
        read_all(
            database
                .as_ref()
                .context("the database is closed after a failed write; see: weft status")?,
        )
    }

    /// Returns the error because of which nothing can be written at the moment.
    pub(crate) fn refusal(&self) -> Option<DaemonWarning> {
        if self.lags() && stalled_writes(WRITE_TIMEOUT).contains(&self.path) {
            return Some(stalled(&self.path));
        }
        self.shared.lock().refusal.clone()
    }

    /// Returns the database's error, and one warning for each directory in which writes hang.
    pub fn warnings(&self) -> Vec<DaemonWarning> {
        let mut files = stalled_writes(STALL);
        files.sort_by(|a, b| a.parent().cmp(&b.parent()));
        files.dedup_by(|a, b| a.parent() == b.parent());

        let refusal = self.shared.lock().refusal.clone();
        files
            .iter()
            .map(|file| stalled(file))
            .chain(refusal)
            .collect()
    }

    /// Writes what is queued and closes the file, so that another process can open it. Later writes
    /// are ignored.
    pub fn close(&self) {
        self.shared.lock().closing = true;
        self.shared.changed.notify_one();

        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            let _ = thread.join();
            *self.shared.database() = None;
            if let Some(witness) = &self.witness {
                witness.record();
            }
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn database(&self) -> MutexGuard<'_, Option<Database>> {
        self.database.lock()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn request_write(&self, state: &mut State) {
        let since = *state.waiting.since.get_or_insert_with(Instant::now);
        if self.oldest.borrow().is_none() {
            self.oldest.send_replace(Some(since));
        }
        self.changed.notify_one();
    }

    /// Notes a successful write. Returns whether the previous write had failed.
    fn on_written(&self) -> bool {
        let mut state = self.lock();
        self.oldest.send_replace(state.waiting.since);
        state.refusal.take().is_some()
    }

    /// Returns the next rows to write, and whether they are the last. `None` at the end. Waits
    /// after a failed write.
    fn next(&self) -> Option<(Queue, bool)> {
        let mut state = self.lock();
        if state.refusal.is_none() {
            let is_idle = |state: &mut State| !state.closing && state.waiting.since.is_none();
            self.changed.wait_while(&mut state, is_idle);
        } else {
            self.changed
                .wait_while_for(&mut state, |state| !state.closing, RETRY_DELAY);
        }

        let waiting = std::mem::take(&mut state.waiting);
        if waiting.since.is_none() {
            None
        } else {
            Some((waiting, state.closing))
        }
    }
}

struct Writer<F> {
    path: PathBuf,
    shared: Arc<Shared>,
    notify: F,
}

impl<F: Fn(DiskEvent)> Writer<F> {
    fn run(self) {
        while let Some((waiting, is_last)) = self.shared.next() {
            match self.commit(&waiting.rows) {
                Ok(()) => {
                    let has_recovered = self.shared.on_written();
                    if has_recovered {
                        info!(file = %self.path.display(), "the disk can be written again");
                        (self.notify)(DiskEvent::Refusal);
                    }
                    (self.notify)(DiskEvent::Written(waiting.last));
                }
                Err(error) if is_last => {
                    let error = format!("{error:#}");
                    warn!(
                        %error,
                        "the last changes are not on disk; the other nodes have those that were \
                         sent to them"
                    );
                    return;
                }
                Err(error) => self.fail(waiting, &error),
            }
        }
    }

    fn commit(&self, rows: &BTreeMap<Key, Option<Vec<u8>>>) -> Result<()> {
        let mut open = self.shared.database();
        let _deadline = Deadline::of_write(&self.path);
        let database = match open.take() {
            Some(database) => database,
            None => reopen(&self.path)?,
        };

        commit(&database, rows)?;
        *open = Some(database);
        Ok(())
    }

    fn fail(&self, waiting: Queue, error: &anyhow::Error) {
        let cause = refusal(&self.path, error);
        let mut state = self.shared.lock();
        state.waiting.put_back(waiting);
        let is_new = state.refusal.replace(cause.clone()).is_none();
        drop(state);

        if is_new {
            warn!("{cause}");
        }
        (self.notify)(DiskEvent::Refusal);
    }
}

fn stalled(file: &Path) -> DaemonWarning {
    DaemonWarning::DiskStalled {
        file: file.to_owned(),
    }
}

fn refusal(path: &Path, error: &anyhow::Error) -> DaemonWarning {
    let free = path
        .parent()
        .and_then(|directory| nix::sys::statvfs::statvfs(directory).ok());
    DaemonWarning::DiskRefuses {
        file: path.to_owned(),
        why: error.root_cause().to_string(),
        free_mib: free.map(|disk| (disk.blocks_available() * disk.fragment_size()) >> 20),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_file_is_refused_and_not_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("weft.redb");
        let mut batch = Batch::new();
        batch.put(vec![4, 1], *b"a row");
        let (disk, stored) = Disk::open(&path, |_| {}).unwrap();
        assert!(stored.0.is_empty());
        disk.write(Some(1), batch);
        disk.close();
        let whole = std::fs::read(&path).unwrap();
        for length in [1, 4096, whole.len() / 2, whole.len() - 1] {
            std::fs::write(&path, &whole[..length]).unwrap();
            let refused = Disk::open(&path, |_| {}).map(drop).unwrap_err();
            assert!(refused.to_string().contains("weft up --join TOKEN"));
            assert_eq!(std::fs::metadata(&path).unwrap().len(), length as u64);
        }
        std::fs::write(&path, &whole).unwrap();
        let (_disk, stored) = Disk::open(&path, |_| {}).unwrap();
        assert_eq!(stored.0.len(), 1);
    }
}
