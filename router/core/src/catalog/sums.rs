//! Summaries of logs, by which two nodes find out whether they have the same records.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use super::Catalog;
use super::log::{Log, Slot};
use crate::record::be_u64;
use weft_model::NodeId;
use weft_model::digest::sha256_parts;

/// Id that stands for the cluster-wide objects of all writers.
pub const SHARED: NodeId = NodeId([0; 32]);

/// Summary of one writer's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriterState {
    /// All valid records up to this sequence are known.
    pub complete: u64,
    /// XOR of the records' hashes.
    pub sum: u64,
}

impl Log {
    /// Contribution of this log to the digest.
    fn hash(&self, writer: &NodeId) -> u64 {
        let state = WriterState {
            complete: self.complete,
            sum: self.sum,
        };
        if let Some((hashed_state, hash)) = self.hashed.get()
            && hashed_state == state
        {
            return hash;
        }

        let complete = self.complete.to_be_bytes();
        let sum = self.sum.to_be_bytes();
        let hash = be_u64(&sha256_parts(&[&writer.0, &complete, &sum])[..8]);
        self.hashed.set(Some((state, hash)));
        hash
    }
}

impl Catalog {
    /// Digest of the catalog: equal for equal catalogs, and almost certainly different for others.
    pub fn digest(&self) -> u64 {
        self.roll_ups(1).iter().fold(0, |all, one| all ^ one)
    }

    /// The digest in `count` parts, a power of two. Part n covers the writers whose ids begin with
    /// n. The first part also covers all cluster-wide objects.
    pub(crate) fn roll_ups(&self, count: usize) -> Vec<u64> {
        let mut parts = vec![0; count.max(1)];
        parts[0] = self.shared_sum;
        for (writer, log) in &self.logs {
            if log.complete > 0 || log.sum > 0 {
                let index = usize::from(writer.0[0]) * count / 256;
                parts[index] ^= log.hash(writer);
            }
        }
        parts
    }

    /// Summary of each log, and for [`SHARED`] of the cluster-wide objects.
    pub fn writer_state(&self) -> BTreeMap<NodeId, WriterState> {
        self.states_in(..)
    }

    /// [`Self::writer_state`] for a range of writers.
    pub(crate) fn states_in(&self, ids: impl RangeBounds<NodeId>) -> BTreeMap<NodeId, WriterState> {
        let shared = ids.contains(&SHARED).then_some(SHARED);
        let all = self.logs.range(ids).map(|(id, _)| *id).chain(shared);
        all.map(|writer| (writer, self.state_of(&writer))).collect()
    }

    /// Number of states in [`Self::writer_state`].
    pub(crate) fn state_count(&self) -> usize {
        self.logs.len() + 1
    }

    pub fn state_of(&self, writer: &NodeId) -> WriterState {
        if *writer == SHARED {
            return WriterState {
                complete: 0,
                sum: self.shared_sum,
            };
        }
        self.logs
            .get(writer)
            .map_or(WriterState::default(), |log| WriterState {
                complete: log.complete,
                sum: log.sum,
            })
    }

    /// Contribution of a cluster-wide slot to the digest. It covers all records, also those not in
    /// force, and doesn't depend on whether a tombstone was deleted already.
    pub(super) fn slot_sum(&self, slot: &Slot) -> u64 {
        if !slot.0.counts_for_all() || self.is_old_tombstone(slot) {
            return 0;
        }
        let all = self.all_in(slot);
        all.fold(0, |sum, record| sum ^ record.short_hash())
    }
}
