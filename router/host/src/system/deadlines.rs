//! Work of this process that is overdue. A thread that hangs can't report that, so it announces its
//! work beforehand. The list is global, because the log and the watchdog outlive a daemon's parts.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::unistd::{Pid, gettid};
use parking_lot::Mutex;

use super::threads::{State, Thread};

static ANNOUNCED: Mutex<Vec<Arc<Entry>>> = Mutex::new(Vec::new());

enum Work {
    Write(PathBuf),
    /// The next iteration of the loop with this name.
    Loop(&'static str),
}

struct Entry {
    work: Work,
    thread: Pid,
    due: Mutex<Instant>,
}

/// Announces work of the calling thread until it is dropped.
pub struct Deadline(Arc<Entry>);

impl Deadline {
    pub(crate) fn of_write(file: &Path) -> Self {
        Self::new(Work::Write(file.to_owned()))
    }

    pub fn of_loop(name: &'static str) -> Self {
        Self::new(Work::Loop(name))
    }

    fn new(work: Work) -> Self {
        let entry = Arc::new(Entry {
            work,
            thread: gettid(),
            due: Mutex::new(Instant::now()),
        });
        ANNOUNCED.lock().push(entry.clone());
        Self(entry)
    }

    /// Reports progress, and for how long the thread may sleep now.
    pub fn renew(&self, sleep: Duration) {
        *self.0.due.lock() = Instant::now() + sleep;
    }
}

impl Drop for Deadline {
    fn drop(&mut self) {
        ANNOUNCED
            .lock()
            .retain(|entry| !Arc::ptr_eq(entry, &self.0));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LateLoop {
    pub name: &'static str,
    pub thread: Pid,
    /// Changes whenever the loop makes progress.
    pub due: Instant,
}

fn overdue(by: Duration) -> Vec<Arc<Entry>> {
    let mut entries = ANNOUNCED.lock().clone();
    entries.retain(|entry| entry.due.lock().elapsed() > by);
    entries
}

/// Returns the loop that is most overdue, if it is later than `by`.
pub fn late_loop(by: Duration) -> Option<LateLoop> {
    overdue(by)
        .iter()
        .filter_map(|entry| match entry.work {
            Work::Loop(name) => Some(LateLoop {
                name,
                thread: entry.thread,
                due: *entry.due.lock(),
            }),
            Work::Write(_) => None,
        })
        .min_by_key(|late| late.due)
}

/// Returns the files whose write has lasted longer than `limit`, the oldest write first. A writer
/// that waits for a processor says nothing about its disk, and is left out.
pub(crate) fn stalled_writes(limit: Duration) -> Vec<PathBuf> {
    overdue(limit)
        .iter()
        .filter(|entry| Thread::read(entry.thread).is_none_or(|t| t.state != State::Runnable))
        .filter_map(|entry| match &entry.work {
            Work::Write(file) => Some(file.clone()),
            Work::Loop(_) => None,
        })
        .collect()
}
