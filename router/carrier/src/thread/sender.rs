//! Reads frames from the TAP, and passes them to [`Outbound`].

use std::io;
use std::time::Instant;

use crate::load::{Depth, Load};
use crate::path::bulk::BulkQueue;
use crate::path::outbound::Outbound;
use crate::path::shared::Shared;
use crate::path::table::Table;
use crate::socket::underlay::Underlay;
use crate::thread::tap::Tap;

/// Maximum number of frames read before batches are sent, so that a small packet does not wait
/// indefinitely.
const FRAMES_PER_ROUND: usize = 64;
/// Milliseconds between checks of packets that wait for a session.
const WAITING_TICK: i32 = 100;

/// Rounds up. Otherwise a thread would spin until the deadline.
pub(crate) fn millis_until(deadline: Instant) -> i32 {
    let left = deadline.saturating_duration_since(Instant::now());
    i32::try_from(left.as_millis() + 1).unwrap_or(i32::MAX)
}

/// State of a thread that reads the TAP.
pub(crate) struct Sender<'a> {
    shared: &'a Shared,
    tap: &'a Tap,
    underlay: &'a Underlay,
    outbound: Outbound,
    bulk: BulkQueue,
}

impl<'a> Sender<'a> {
    pub(crate) fn new(shared: &'a Shared, tap: &'a Tap, underlay: &'a Underlay) -> Self {
        Self {
            shared,
            tap,
            underlay,
            outbound: Outbound::new(),
            bulk: BulkQueue::new(),
        }
    }

    /// Returns the milliseconds until there is work even if nothing arrives.
    pub(crate) fn timeout(&self) -> Option<i32> {
        if !self.bulk.is_empty() {
            return Some(0);
        }
        let parity = self.outbound.parity_due().map(millis_until);
        parity.or(self.outbound.has_waiting().then_some(WAITING_TICK))
    }

    /// Sends the frames in these queues of the TAP. Fails if the TAP is gone.
    pub(crate) fn round(
        &mut self,
        queues: impl IntoIterator<Item = usize>,
        depth: Depth,
    ) -> io::Result<Load> {
        let shared = self.shared;
        let underlay = self.underlay;
        let table = shared.table();
        if self.outbound.has_waiting() {
            self.outbound.release_waiting(&table, shared, underlay);
        }

        let queued = if self.bulk.is_empty() {
            Load::Light
        } else {
            Load::Heavy
        };
        let result = queues.into_iter().try_fold(queued, |load, queue| {
            self.read(&table, queue, depth).map(|read| load.max(read))
        });
        match self.bulk.pop() {
            Some(frame) => self.outbound.handle_frame(&table, shared, underlay, frame),
            None if shared.threads.is_single() => self.bulk.shrink(),
            None => {}
        }

        self.outbound.flush(&table, shared, underlay);
        result
    }

    /// Sends all frames that were read, before another thread or daemon reads the next ones.
    pub(crate) fn drain(&mut self) {
        while !self.bulk.is_empty() {
            let round = self.round(None, Depth::Full);
            if round.is_err() {
                break;
            }
        }
    }

    fn read(&mut self, table: &Table, queue: usize, depth: Depth) -> io::Result<Load> {
        let limit = match depth {
            Depth::Shallow => 1,
            Depth::Full => FRAMES_PER_ROUND,
        };

        let mut frames = 0;
        let mut bytes = 0;
        for _ in 0..limit {
            let Some(buffer) = self.bulk.buffer() else {
                break;
            };
            let len = match self.tap.read(queue, buffer) {
                Ok(len) => len,
                Err(err) if err.kind() == io::ErrorKind::WouldBlock => break,
                Err(err) if err.kind() == io::ErrorKind::Interrupted => continue,
                Err(err) => return Err(err),
            };
            frames += 1;
            bytes += len;

            if let Some(frame) = self.bulk.push(len) {
                self.outbound
                    .handle_frame(table, self.shared, self.underlay, frame);
            }
        }
        Ok(Load::of(frames, bytes))
    }
}
