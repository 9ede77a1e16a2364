//! Writes a file or pipe on a thread of its own, so that callers never wait for it.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::deadlines::Deadline;
use super::priority::prefer_this_thread;

/// How long a stopping daemon waits for each spool.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// A bounded queue in front of a writer. When it is full, the oldest item is dropped. So with a
/// capacity of 1, only the latest version of a file is written.
pub struct Spool<T> {
    shared: Arc<Shared<T>>,
    capacity: usize,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
}

struct State<T> {
    items: VecDeque<T>,
    dropped: u64,
    is_writing: bool,
    is_closed: bool,
}

impl<T: Send + 'static> Spool<T> {
    /// Starts the thread. `write` gets each item, and the number of items dropped just before it.
    /// Warnings name `file` if a write hangs.
    pub fn start(
        file: PathBuf,
        capacity: usize,
        mut write: impl FnMut(T, u64) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                items: VecDeque::new(),
                dropped: 0,
                is_writing: false,
                is_closed: false,
            }),
            changed: Condvar::new(),
        });

        let queue = shared.clone();
        std::thread::Builder::new()
            .name("weft-spool".to_owned())
            .spawn(move || {
                prefer_this_thread();
                while let Some((item, dropped)) = queue.next() {
                    let _deadline = Deadline::of_write(&file);
                    write(item, dropped);
                }
            })?;
        Ok(Self { shared, capacity })
    }

    pub fn push(&self, item: T) {
        let mut state = self.shared.state.lock();
        if state.items.len() >= self.capacity {
            state.items.pop_front();
            state.dropped += 1;
        }
        state.items.push_back(item);
        self.shared.changed.notify_all();
    }

    /// Waits until all items are written, but only for a few seconds. Returns whether they are.
    pub fn flush(&self) -> bool {
        let mut state = self.shared.state.lock();
        let waited = self.shared.changed.wait_while_for(
            &mut state,
            |state| state.is_writing || !state.items.is_empty(),
            FLUSH_TIMEOUT,
        );
        !waited.timed_out()
    }
}

impl<T> Drop for Spool<T> {
    /// Lets the thread end after the queued items.
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.changed.notify_all();
    }
}

impl<T> Shared<T> {
    fn next(&self) -> Option<(T, u64)> {
        let mut state = self.state.lock();
        state.is_writing = false;
        self.changed.notify_all();

        self.changed.wait_while(&mut state, |state| {
            state.items.is_empty() && !state.is_closed
        });
        let item = state.items.pop_front()?;
        state.is_writing = true;
        Some((item, std::mem::take(&mut state.dropped)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn hanging_writer_gets_the_newest_items_and_the_number_of_lost_ones() {
        let (sender, written) = channel();
        let (resume, resumed) = channel::<()>();
        let spool = Spool::start("file".into(), 2, move |item, dropped| {
            sender.send((item, dropped)).unwrap();
            let _ = resumed.recv();
        })
        .unwrap();
        spool.push(0);
        assert_eq!(written.recv(), Ok((0, 0)));

        (1..=5).for_each(|item| spool.push(item));
        drop(spool);
        drop(resume);
        assert_eq!(written.iter().collect::<Vec<_>>(), [(4, 3), (5, 0)]);
    }
}
