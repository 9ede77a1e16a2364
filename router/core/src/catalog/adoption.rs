//! Keeps the cluster-wide objects that the removal of their writer would void.
//!
//! A removal names the last record up to which the log is complete, and voids later ones. These
//! have often replaced the earlier record of their object, so the remover writes them again.

use std::collections::BTreeSet;

use weft_model::objects::{Kind, Scope, WriteError};
use weft_model::warning::Named;
use weft_model::{NodeId, WallMicros};

use super::log::slot_of;
use super::read::decode;
use super::{Catalog, Written};
use crate::identity::Identity;
use crate::record::{Draft, Record};

/// Result of [`Catalog::adopt`].
#[derive(Default)]
pub(crate) struct Adopted {
    pub(crate) written: Written,
    /// Records for which the own log has no room.
    pub(crate) left_out: Vec<Record>,
}

impl Catalog {
    /// Records of cluster-wide objects that `writer` has in force after its record `last`.
    pub(crate) fn objects_after(&self, writer: &NodeId, last: u64) -> Vec<Record> {
        let mut records = self.records_after(writer, last);
        records.retain(|record| {
            let is_object = record.kind().scope() == Scope::Shared && record.kind() != Kind::SECRET;
            is_object && !record.is_tombstone() && self.winner(&slot_of(record)) == Some(record)
        });
        records
    }

    /// Copies these records into the own log. A full log must not prevent the removal of a stolen
    /// host, so it is no error.
    pub(crate) fn adopt(
        &mut self,
        mut records: Vec<Record>,
        identity: &Identity,
        wall: WallMicros,
    ) -> Adopted {
        // Companions come first, and have the key of their object. A service or network must not
        // exist without its restrictions.
        records.sort_by_key(|record| !record.kind().is_later());
        let mut incomplete = BTreeSet::new();

        let mut adopted = Adopted::default();
        for record in records {
            let is_copied = !incomplete.contains(record.key())
                && self
                    .copy(&record, identity, wall, &mut adopted.written)
                    .is_ok();
            if !is_copied {
                incomplete.insert(record.key().to_vec());
                adopted.left_out.push(record);
            }
        }
        adopted
    }

    fn copy(
        &mut self,
        record: &Record,
        identity: &Identity,
        wall: WallMicros,
        written: &mut Written,
    ) -> Result<(), WriteError> {
        let draft = Draft {
            generation: self.generation,
            sequence: self.next_sequence()?,
            // With a new timestamp, the copy would undo changes that this node has not seen yet.
            stamp: record.stamp(),
            network: record.network(),
            kind: record.kind(),
            key: record.key(),
            value: Some(record.value()),
        };
        self.append_draft(&draft, identity, wall, written)
    }
}

/// The distinct objects of these records, with the named ones first.
pub(crate) fn names_of(records: &[Record]) -> Vec<Named> {
    let objects = records.iter().filter_map(decode);
    let names: BTreeSet<Named> = objects.map(|(object, _)| Named::from(object)).collect();
    names.into_iter().collect()
}
