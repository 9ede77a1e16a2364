//! Keeps the cluster-wide objects that the removal of their writer would void.
//!
//! A removal names the last record up to which the log is complete, and voids later ones. These
//! have often replaced the earlier record of their object, so the remover writes them again.

use std::collections::BTreeSet;

use weft_model::objects::{Kind, Object, Scope, WriteError};
use weft_model::warning::Named;
use weft_model::{NodeId, WallMicros};

use super::log::{Slot, slot_of};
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
        // Companions come first: a service or network must not exist without its restrictions.
        records.sort_by_key(|record| !record.kind().is_later());
        let mut incomplete = BTreeSet::new();

        let mut adopted = Adopted::default();
        for record in records {
            let is_copied = !incomplete.contains(&object_of(&record))
                && self
                    .copy(&record, identity, wall, &mut adopted.written)
                    .is_ok();
            if !is_copied {
                incomplete.insert(object_of(&record));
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

/// The slot of the object that a record belongs to.
fn object_of(record: &Record) -> Slot {
    let kind = match record.kind() {
        Kind::SERVICE_EXTRAS => Kind::SERVICE,
        Kind::NETWORK_EXTRAS => Kind::NETWORK,
        Kind::MORE_ADDRESSES => Kind::NAME,
        kind => kind,
    };
    (kind, record.key().to_vec())
}

/// Describes the distinct objects of these records.
pub(crate) fn names_of(records: &[Record]) -> Vec<String> {
    let objects = records.iter().filter_map(decode);
    let names = objects.map(|(object, _)| match object {
        Object::RevokedKey(key) => format!("revocation of the key {key}"),
        Object::NetworkExtras(extras) => format!("settings of network \"{}\"", extras.name),
        object => Named::of(object).map_or("an object".to_owned(), |named| named.to_string()),
    });
    let names: BTreeSet<String> = names.collect();
    names.into_iter().collect()
}
