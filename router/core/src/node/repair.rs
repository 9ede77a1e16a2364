//! Writes this node's records again when other records with the same sequences came back: the node
//! lost them with an old disk, or another copy of the node wrote them. The new records get higher
//! sequences. A copy does the same in turn, so repairs are delayed more and more: otherwise both
//! copies would flood the cluster with all of their records until one is stopped.

use std::time::Duration;

use crate::catalog::Catalog;
use weft_model::{Backoff, Now};

/// Delay between two repairs. It doubles with each repair that follows soon.
const PAUSE: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(PAUSE, Duration::from_secs(16));

#[derive(Default)]
pub(super) struct Repairs {
    /// Earliest time of the next repair.
    due: Now,
    pause: Duration,
}

impl Repairs {
    pub(super) fn deadline(&self, catalog: &Catalog) -> Option<Now> {
        catalog.needs_repair().then_some(self.due)
    }

    pub(super) fn put_off(&mut self, now: Now) {
        self.pause = if now.since(self.due) < self.pause {
            BACKOFF.after(self.pause)
        } else {
            PAUSE
        };
        self.due = now.plus(self.pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_copies_of_a_node_rewrite_their_records_less_and_less_often() {
        let mut repairs = Repairs::default();
        let start = Now::default().plus(Duration::from_secs(100));
        let mut times = Vec::new();
        let mut now = start;
        while now.since(start) < Duration::from_secs(120) {
            if now >= repairs.due {
                repairs.put_off(now);
                times.push(now.since(start).as_secs());
            }
            now = now.plus(Duration::from_millis(80));
        }
        assert_eq!(times[..6], [0, 1, 3, 7, 15, 31]);
        assert_eq!(times.len(), 11, "{times:?}");
        // After a long time without repairs the delay is short again.
        now = now.plus(Duration::from_secs(60));
        repairs.put_off(now);
        assert_eq!(repairs.due, now.plus(PAUSE));
    }
}
