//! Decides which of several members' records for one cluster-wide name is in force.
//!
//! With timestamps alone, a clock that is ahead would make an object impossible to change, and no
//! host can tell whether a timestamp is ahead or its own clock is behind. So each record names the
//! records that its writer knew ([`Lineage::covers`]), and replaces those whatever the clocks said.
//! Timestamps only decide among the others. The result depends on no clock, and hosts with the same
//! records agree.

use std::cmp::Reverse;

use crate::mutation;
use crate::mutation::Mutation;
use crate::record::Record;
use weft_model::objects::Lineage;
use weft_model::{Generation, NodeId, Stamp};

use super::Catalog;
use super::log::Slot;
use super::read::decode;

impl Catalog {
    /// The record in force: the last one that no other replaces.
    pub(super) fn winner(&self, slot: &Slot) -> Option<&Record> {
        let mut records = self.all_in(slot);
        let first = records.next()?;
        // The common case: most names have one writer, and there may be very many names.
        let Some(second) = records.next() else {
            return Some(first);
        };

        let mut stored: Vec<&Record> = [first, second].into_iter().chain(records).collect();
        stored.sort_by_key(|record| Reverse(self.order(record, slot)));
        let unreplaced = stored
            .iter()
            .find(|record| !stored.iter().any(|by| self.replaces(by, record)));

        // Only a misbehaving member writes records that all replace each other.
        unreplaced.or(stored.first()).copied()
    }

    /// The record with the latest timestamp.
    pub(super) fn latest(&self, slot: &Slot) -> Option<&Record> {
        self.all_in(slot).max_by_key(|record| rank(record))
    }

    fn order(&self, record: &Record, slot: &Slot) -> (u64, Rank) {
        if mutation::is_on(Mutation::LastComerWins) {
            (self.since(record, slot), rank(record))
        } else {
            (0, rank(record))
        }
    }

    /// Whether the writer of `by` knew `record`, and replaced it.
    fn replaces(&self, by: &Record, record: &Record) -> bool {
        let writer = record.writer();
        if by.writer() == writer || mutation::is_on(Mutation::StampsAlone) {
            return false;
        }

        // A claim to know future records is void, or it would replace everything that follows.
        let top = self.last_sequence(&writer);
        let known = decode(by).and_then(|(_, lineage)| last_covered(&writer, lineage));
        known.is_some_and(|last| (record.sequence()..=top).contains(&last))
    }

    /// Revision of the catalog when the record arrived.
    pub(super) fn since(&self, record: &Record, slot: &Slot) -> u64 {
        let log = self.logs.get(&record.writer());
        let stored = log.and_then(|log| log.slots.get(slot));
        stored.map_or(0, |stored| stored.since)
    }
}

/// First bytes of a writer's id, which suffice to tell writers apart in a lineage.
pub(super) fn short(id: &NodeId) -> [u8; 8] {
    let mut short = [0; 8];
    short.copy_from_slice(&id.0[..8]);
    short
}

/// Order of cluster-wide records with the same name. The first field that differs decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    stamp: Stamp,
    removes_all: bool,
    writer: NodeId,
    place: (Generation, u64),
    hash: [u8; 32],
}

/// Orders cluster-wide records by timestamp. At the highest possible timestamp, a tombstone counts
/// as later than the record that it removes.
pub(super) fn rank(record: &Record) -> Rank {
    Rank {
        stamp: record.stamp(),
        removes_all: record.stamp() == Stamp::MAX && record.is_tombstone(),
        writer: record.writer(),
        place: record.place(),
        hash: *record.hash(),
    }
}

/// Whether the writer of `lineage` knew this record.
pub(super) fn is_covered(record: &Record, lineage: &Lineage) -> bool {
    let last = last_covered(&record.writer(), lineage);
    last.is_some_and(|last| record.sequence() <= last)
}

/// The last record of `writer` that the writer of `lineage` knew.
fn last_covered(writer: &NodeId, lineage: &Lineage) -> Option<u64> {
    let writer = short(writer);
    let covers = lineage.covers.iter().filter(|(of, _)| *of == writer);
    covers.map(|(_, sequence)| *sequence).max()
}
