//! Deletes the records of removed objects, by the writer's [`Sweep`].
//!
//! The catalog still depends only on the set of records. The writer waits until the members have
//! its tombstones.

use std::collections::BTreeSet;

use super::gaps::Gaps;
use super::log::{Entry, Log, MAX_LATER_BYTES, Slot, slot_of};
use super::order::is_covered;
use super::read::decode;
use super::{Catalog, Written};
use crate::identity::Identity;
use crate::record::Record;
use crate::store::Batch;
use crate::thresholds::Thresholds;
use weft_model::objects::{Kind, Lineage, Object, Sweep, WriteError};
use weft_model::{NodeId, WallMicros};

/// Number of parts that the longest sweep stays below.
const MAX_PARTS: u64 = 64;

/// Records that all members are known to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    /// All records up to this revision of the catalog.
    pub revision: u64,
    /// This node's own log up to this sequence.
    pub sequence: u64,
}

fn as_sweep(record: &Record) -> Option<&Sweep> {
    match decode(record)? {
        (Object::Sweep(sweep), _) if sweep.covered.end <= record.sequence() => Some(sweep),
        _ => None,
    }
}

/// A later start may use the same sequences again, if its disk has lost the sweep.
fn voids(sweep: &Record, record: &Record) -> bool {
    !record.kind().is_voidable()
        && record.generation() <= sweep.generation()
        && as_sweep(sweep).is_some_and(|sweep| sweep.voids(record.sequence()))
}

/// Returns the number of a sweep's first part. A gap may hide a lost sweep. A part with the same
/// number would replace that sweep, and the objects that it deleted would exist again.
fn first_part(gaps: &Gaps) -> u8 {
    gaps.end()
        .map_or(0, |end| (MAX_PARTS + end % (2 * MAX_PARTS - 1)) as u8)
}

impl Log {
    pub(super) fn has_swept(&self, record: &Record) -> bool {
        self.of_kind(Kind::SWEEP).any(|sweep| voids(sweep, record))
    }
}

impl Catalog {
    pub(super) fn apply_sweep(&mut self, sweep: &Record, batch: &mut Batch) -> Vec<Record> {
        let writer = sweep.writer();
        let records = self
            .logs
            .get(&writer)
            .into_iter()
            .flat_map(|log| log.after(0));
        let void: Vec<Slot> = records
            .filter(|record| voids(sweep, record))
            .map(slot_of)
            .collect();

        let mut erased = Vec::new();
        for slot in void {
            erased.extend(self.erase(&writer, &slot, batch));
            // An own tombstone hides the deleted record on members that don't have this sweep yet.
            let own = self.logs.get_mut(&self.me);
            if let Some(own) = own.and_then(|log| log.slots.get_mut(&slot)) {
                own.needed_until = self.revision;
            }
        }
        erased
    }

    /// Number of own tombstones that only a sweep deletes.
    pub(crate) fn sweepable(&self) -> usize {
        self.logs
            .get(&self.me)
            .map_or(0, |log| log.lasting_tombstones)
    }

    /// Whether a writer has many tombstones, and has used half of a limit of level 7. So tombstones
    /// alone start no level.
    pub(crate) fn is_filling(&self, writer: &NodeId) -> bool {
        let Some(log) = self.logs.get(writer) else {
            return false;
        };

        let thresholds = Thresholds::current();
        log.lasting_tombstones >= thresholds.sweep_tombstones
            && log
                .usage(MAX_LATER_BYTES)
                .iter()
                .any(|usage| usage.reaches(thresholds.urgent_percent))
    }

    /// Deletes the own records that have no effect on any member. `settled` may leave out members
    /// that are down. `unanimous` is the revision that these members have, too.
    pub fn sweep(
        &mut self,
        settled: Settled,
        unanimous: u64,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let mut written = Written::default();
        let Some(log) = self.logs.get(&self.me) else {
            return Ok(written);
        };

        let mut void = Vec::new();
        let mut valid = BTreeSet::new();
        for (slot, stored) in &log.slots {
            if slot.0.is_voidable() || slot.0 == Kind::SWEEP {
                continue;
            }
            if self.is_obsolete(slot, stored, settled, unanimous) {
                void.push(&stored.record);
            } else {
                valid.insert(stored.record.sequence());
            }
        }
        // After a collision, two records may have one sequence.
        void.retain(|record| !valid.contains(&record.sequence()));
        if void.is_empty() {
            return Ok(written);
        }

        let gaps = self.gaps_without(log.of_kind(Kind::SWEEP).chain(void.iter().copied()));
        let stored = valid
            .iter()
            .map(|sequence| *sequence..sequence.saturating_add(1));
        let spared = stored.chain(gaps.ranges().iter().cloned()).collect();
        let parts: Vec<_> = Sweep::sparing(spared, self.next_sequence()?, first_part(&gaps))
            .into_iter()
            .map(Object::Sweep)
            .map(|part| (part.key(), part.encode(Lineage::default())))
            .collect();

        let length = parts.iter().map(|(key, value)| Record::length(key, value));
        let freed = void.into_iter().chain(log.of_kind(Kind::SWEEP));
        if !log.has_room_instead_of(freed, length.sum(), self.max_later()) {
            return Err(self.full());
        }

        self.set_gaps(gaps, &mut written.batch);
        for (key, value) in parts {
            self.append(
                &(Kind::SWEEP, key),
                Some(&value),
                0,
                identity,
                wall,
                &mut written,
            )?;
        }
        Ok(written)
    }

    /// Returns the gaps without these records, and without the ranges that sweeps among them void.
    fn gaps_without<'a>(&self, void: impl Iterator<Item = &'a Record>) -> Gaps {
        let mut gaps = self.gaps.clone();
        for record in void {
            gaps.remove_record(record);
            for range in as_sweep(record).into_iter().flat_map(Sweep::void_ranges) {
                gaps.remove(range);
            }
        }
        gaps
    }

    fn is_obsolete(&self, slot: &Slot, own: &Entry, settled: Settled, unanimous: u64) -> bool {
        let record = &own.record;
        if record.sequence() > settled.sequence || own.needed_until > settled.revision {
            return false;
        }

        // A lost companion record may return before its object.
        let was_lost = self.gaps.contains(record.sequence());
        let has_no = |kind| !was_lost && self.winner(&(kind, slot.1.clone())).is_none();
        match (slot.0, decode(record)) {
            (Kind::SERVICE_EXTRAS, Some(_)) => {
                has_no(Kind::SERVICE) && own.since <= settled.revision
            }
            (Kind::NETWORK_EXTRAS, Some((Object::NetworkExtras(extras), _))) => {
                extras.of.is_some() && has_no(Kind::NETWORK) && own.since <= settled.revision
            }
            // These tombstones hide no record of another writer.
            (
                Kind::SERVICE_EXTRAS | Kind::NETWORK_EXTRAS | Kind::PENDING_REMOVAL | Kind::SWEEP,
                _,
            ) => record.is_tombstone(),
            (
                Kind::SERVICE
                | Kind::NAME
                | Kind::NETWORK
                | Kind::MORE_ADDRESSES
                | Kind::RULE
                | Kind::EXTENDED_RULE,
                _,
            ) => self.has_no_effect(slot, record, settled, unanimous),
            _ => false,
        }
    }

    /// Whether the cluster-wide object is the same without this own record.
    fn has_no_effect(&self, slot: &Slot, own: &Record, settled: Settled, unanimous: u64) -> bool {
        let Some(winner) = self.winner(slot) else {
            return false;
        };
        if winner != own && self.since(winner, slot) > settled.revision {
            return false;
        }

        if own.is_tombstone() {
            return self
                .all_in(slot)
                .all(|other| other.is_tombstone() || other == winner);
        }

        // A member without the newer record would void it by removing its writer. This record is
        // then all that remains of the object.
        if !winner.is_tombstone() && self.since(winner, slot) > unanimous {
            return false;
        }
        if winner == own {
            return false;
        }

        let Some((_, theirs)) = decode(winner) else {
            return winner.is_tombstone();
        };
        is_covered(own, theirs) || decode(own).is_some_and(|(_, ours)| ours.born == theirs.born)
    }
}
