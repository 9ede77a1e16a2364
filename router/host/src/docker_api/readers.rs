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

#[derive(Default)]
struct Reader {
    subscriptions: usize,
    /// `None` for a client that only follows events.
    read: Option<(Instant, Arc<List>)>,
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
        self.by_process.entry(pid).or_default().read = Some((now, list));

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
        let oldest = subscribers
            .filter_map(|reader| Some(reader.read.as_ref()?.1.revision))
            .min();

        // A subscriber that has not reconnected yet may have read any list.
        let may_reconnect = now - self.started < RECONNECTION;
        Readers {
            current,
            oldest: oldest.or(may_reconnect.then_some(0)),
        }
    }
}
