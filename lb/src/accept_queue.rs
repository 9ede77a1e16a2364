//! Decides from the queue of a listener whether its program has stopped accepting connections. The
//! kernel completes handshakes by itself, so clients notice nothing until they wait for an answer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A queue may be full or stand still for this long.
const PATIENCE: Duration = Duration::from_secs(1);

/// The listeners of one port at one moment.
#[derive(Clone, Debug, Default)]
pub struct QueueReading {
    /// Also counts connections that their clients have reset, which no listing shows.
    pub length: u32,
    /// The kernel drops further SYNs.
    pub is_full: bool,
    /// Ids of the sockets in the queue.
    pub waiting: BTreeSet<u64>,
    /// Ids of the sockets that the program has accepted.
    pub accepted: BTreeSet<u64>,
}

#[derive(Debug, Default)]
pub struct AcceptQueue {
    last: QueueReading,
    /// Since when the queue has been full or has not moved.
    stuck_since: Option<Instant>,
    is_stalled: bool,
}

impl AcceptQueue {
    /// Takes the next reading, and returns whether the program has stalled.
    pub fn update(&mut self, reading: QueueReading, now: Instant) -> bool {
        let has_accepted =
            reading.length < self.last.length || !self.last.waiting.is_disjoint(&reading.accepted);
        // A busy program has often closed a connection by the next reading. But a socket also
        // vanishes when its client gives up, which is no sign of recovery.
        let has_lost_one =
            self.last.waiting.is_empty() || !self.last.waiting.is_subset(&reading.waiting);
        let may_have_accepted = !self.is_stalled && has_lost_one;
        let stays_full = reading.is_full && self.last.is_full;

        if reading.length == 0 {
            self.stuck_since = None;
        } else if self.stuck_since.is_none() || ((has_accepted || may_have_accepted) && !stays_full)
        {
            self.stuck_since = Some(now);
        }
        self.is_stalled = self
            .stuck_since
            .is_some_and(|since| now >= since + PATIENCE);
        self.last = reading;
        self.is_stalled
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Returns the verdict after each reading, at intervals of half a second. A reading has the
    /// queue's length and its visible sockets. Ten fill it.
    fn verdicts(readings: &[(u32, Range<u64>)]) -> String {
        let start = Instant::now();
        let mut queue = AcceptQueue::default();
        let verdicts = (0..).zip(readings).map(|(step, (length, waiting))| {
            let reading = QueueReading {
                length: *length,
                is_full: *length >= 10,
                waiting: waiting.clone().collect(),
                accepted: BTreeSet::new(),
            };
            match queue.update(reading, start + Duration::from_millis(500 * step)) {
                true => 'x',
                false => '.',
            }
        });
        verdicts.collect()
    }

    #[test]
    fn a_frozen_program_is_stalled_until_it_accepts_although_its_clients_give_up() {
        let readings = [
            (1, 0..1),
            (3, 0..3),
            (5, 0..5),
            (5, 3..5),
            (5, 5..5),
            (0, 5..5),
        ];
        assert_eq!(verdicts(&readings), "..xxx.");
    }

    #[test]
    fn a_busy_program_is_stalled_only_while_its_queue_stays_full() {
        assert_eq!(
            verdicts(&[(4, 0..4), (4, 1..5), (5, 2..7), (6, 3..9)]),
            "...."
        );
        let overflowing = [(10, 0..10), (10, 2..12), (10, 4..14), (8, 6..14)];
        assert_eq!(verdicts(&overflowing), "..x.");
    }
}
