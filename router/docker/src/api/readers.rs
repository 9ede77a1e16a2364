//! Remembers which list each client has read. A client uses several connections, so it is
//! identified by its process. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_model::diagnostics::Readers;

use super::list::List;

/// Most clients without a subscription that are remembered.
const MAX_UNSUBSCRIBED: usize = 16;
/// Time after the daemon's start in which the subscribers of the previous one connect again.
const RECONNECTION: Duration = Duration::from_secs(5);

/// A client that reads the list again after events does so within this time.
const REREAD_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Reader {
    subscriptions: usize,
    /// `None` for a client that only follows events.
    read: Option<(Instant, Arc<List>)>,
    /// Revision of the last list whose events it was sent.
    sent: u64,
    /// When it was sent its first event.
    first_event: Option<Instant>,
    /// It has read a list since then, as Traefik does after each event.
    rereads: bool,
}

impl Reader {
    /// Returns the revision that the client knows, unless it has never read a list.
    fn known(&self, now: Instant) -> Option<u64> {
        let (_, list) = self.read.as_ref()?;
        let follows_events =
            !self.rereads && self.first_event.is_none_or(|at| now - at >= REREAD_TIMEOUT);
        Some(if follows_events {
            self.sent.max(list.revision)
        } else {
            list.revision
        })
    }
}

pub(super) struct ReaderTable {
    started: Instant,
    by_process: BTreeMap<i32, Reader>,
    pub(super) last_request: Option<Instant>,
}

impl ReaderTable {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            started,
            by_process: BTreeMap::new(),
            last_request: None,
        }
    }

    pub(super) fn on_list(&mut self, pid: i32, list: Arc<List>, now: Instant) {
        self.last_request = Some(now);
        let reader = self.by_process.entry(pid).or_default();
        reader.read = Some((now, list));
        reader.rereads = reader.first_event.is_some();

        let unsubscribed = self
            .by_process
            .iter()
            .filter(|(_, reader)| reader.subscriptions == 0);
        if unsubscribed.clone().count() > MAX_UNSUBSCRIBED
            && let Some((&oldest, _)) =
                unsubscribed.min_by_key(|(_, reader)| reader.read.as_ref().map(|(at, _)| *at))
        {
            self.by_process.remove(&oldest);
        }
    }

    /// Returns the list that the client has read. Traefik reads it before it subscribes, and must
    /// not miss changes in between.
    pub(super) fn subscribe(&mut self, pid: i32) -> Option<Arc<List>> {
        let reader = self.by_process.entry(pid).or_default();
        reader.subscriptions += 1;
        reader.read.as_ref().map(|(_, list)| list.clone())
    }

    /// Notes that a subscriber is up to date with a list. `has_events` is false if its filters have
    /// left none.
    pub(super) fn on_events(&mut self, pid: i32, revision: u64, has_events: bool, now: Instant) {
        if let Some(reader) = self.by_process.get_mut(&pid) {
            reader.sent = revision;
            if has_events {
                reader.first_event.get_or_insert(now);
            }
        }
    }

    pub(super) fn unsubscribe(&mut self, pid: i32) {
        match self.by_process.get_mut(&pid) {
            Some(reader) if reader.subscriptions > 1 => reader.subscriptions -= 1,
            _ => drop(self.by_process.remove(&pid)),
        }
    }

    pub(super) fn progress(&self, current: u64, now: Instant) -> Readers {
        let subscribers = self
            .by_process
            .values()
            .filter(|reader| reader.subscriptions > 0);
        let oldest = subscribers.filter_map(|reader| reader.known(now)).min();

        // A subscriber that has not reconnected yet may have read any list.
        let may_reconnect = now - self.started < RECONNECTION;
        Readers {
            current,
            oldest: oldest.or(may_reconnect.then_some(0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_lists_after_events_is_waited_for() {
        let list = |revision| {
            Arc::new(List {
                revision,
                ..List::default()
            })
        };
        for (rereads, known) in [(false, 3), (true, 2)] {
            let start = Instant::now();
            let mut table = ReaderTable::new(start);
            table.on_list(7, list(1), start);
            table.subscribe(7);
            table.on_events(7, 2, true, start);
            assert_eq!(table.progress(2, start).oldest, Some(1));

            if rereads {
                table.on_list(7, list(2), start);
            }
            table.on_events(7, 3, true, start);
            assert_eq!(
                table.progress(3, start + REREAD_TIMEOUT).oldest,
                Some(known)
            );
        }
    }
}
