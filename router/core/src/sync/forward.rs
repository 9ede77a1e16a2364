//! Passes new records of other writers on. Records that arrive in quick succession share datagrams.

use std::time::Duration;

use super::frame::Frame;
use super::{MAX_DIRECT_PEERS, Sync, SyncEvent, push_records};
use crate::membership::batch_window;
use crate::record::Record;
use weft_model::{NodeId, Now};

/// Number of peers that get the records.
const FORWARD_TO: usize = 3;
/// Shortest time between two pushes in a large cluster, where each record passes through all nodes
/// several times.
const PUSH_GAP: Duration = Duration::from_millis(20);
/// Number of waiting records that are pushed without a pause.
const MAX_WAITING: usize = 64;

/// Records that wait for the next push.
#[derive(Debug)]
pub(super) struct Outbox {
    records: Vec<Record>,
    next_push: Now,
    gap: Duration,
}

impl Default for Outbox {
    fn default() -> Self {
        Self {
            records: Vec::new(),
            next_push: Now::default(),
            gap: PUSH_GAP,
        }
    }
}

impl Outbox {
    pub(super) fn deadline(&self) -> Option<Now> {
        (!self.records.is_empty()).then_some(self.next_push)
    }
}

impl Sync {
    /// Sets this node's own slowness. A slow node sends fewer and fuller datagrams.
    pub(crate) fn set_stretch(&mut self, stretch: u32) {
        self.outbox.gap = batch_window(PUSH_GAP, stretch);
    }

    pub(super) fn forward(
        &mut self,
        now: Now,
        from: NodeId,
        updates: Vec<Record>,
        out: &mut Vec<SyncEvent>,
    ) {
        self.announcements
            .note(now, updates.iter().map(Record::writer));

        if !self.neighbours.is_empty() {
            self.outbox.records.extend(updates);
            return self.push_outbox(now, out);
        }

        let others = self.audience_besides(from);
        // In a small cluster the writer has sent the records to all peers itself.
        if others.len() >= MAX_DIRECT_PEERS {
            self.push_to_few(others, &updates, out);
        }
    }

    /// Pushes the waiting records, if that is due.
    pub(super) fn push_outbox(&mut self, now: Now, out: &mut Vec<SyncEvent>) {
        let outbox = &mut self.outbox;
        if outbox.deadline().is_some_and(|at| at <= now) || outbox.records.len() >= MAX_WAITING {
            outbox.next_push = now.plus(outbox.gap);
            let records = std::mem::take(&mut outbox.records);
            self.push_to_few(self.audience(), &records, out);
        }
    }

    fn push_to_few(&mut self, peers: Vec<NodeId>, records: &[Record], out: &mut Vec<SyncEvent>) {
        let to = self.choose(peers, FORWARD_TO);
        push_records(records.iter().map(Record::bytes), &to, Frame::Records, out);
    }
}
