//! One writer's log: the latest record of each slot, and how much of the log is known.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use super::WriterState;
use super::changes::Account;
use super::former::Retention;
use crate::record::{MAX_RECORD, Record};
use weft_model::Generation;
use weft_model::objects::{Kind, read_checkpoint};
use weft_model::waits::{Limit, Usage};

/// Kind and key of a record.
pub(super) type Slot = (Kind, Vec<u8>);

/// Limit of one writer's records.
pub(super) const MAX_RECORDS: usize = 10_000;
/// Limit of the bytes of one writer's records.
pub(super) const MAX_BYTES: usize = 4 << 20;
/// Limit of the bytes of one writer's records of later kinds at level 7.
pub(super) const MAX_LATER_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) record: Record,
    /// Revision of the catalog when the record arrived.
    pub(super) since: u64,
    /// The record must not be swept before all members have this revision.
    pub(super) needed_until: u64,
    /// The slot had an earlier record.
    has_replaced: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    pub(super) slots: BTreeMap<Slot, Entry>,
    by_place: BTreeMap<(u64, Generation), Slot>,
    /// All valid records up to this sequence are known.
    pub(super) complete: u64,
    /// Highest sequence seen with the writer's signature.
    pub(super) top: u64,
    /// Sequence of the writer's checkpoint. Records of voidable kinds below it are void.
    pub(super) floor: u64,
    /// XOR of the hashes of all records, except cluster-wide ones.
    pub(super) sum: u64,
    /// `complete` and `sum` at the last digest, and their hash.
    pub(super) hashed: Cell<Option<(WriterState, u64)>>,
    bytes: usize,
    later_bytes: usize,
    /// The writer has no right to publish.
    pub(super) is_mute: bool,
    pub(super) retention: Retention,
    /// Highest value of `complete` that [`Self::doubt`] has discarded.
    pub(super) doubted: u64,
    /// Number of tombstones that a checkpoint would void.
    pub(super) tombstones: usize,
    /// Number of the other tombstones.
    pub(super) lasting_tombstones: usize,
}

impl Log {
    pub(super) fn record(&self, slot: &Slot) -> Option<&Record> {
        self.slots.get(slot).map(|entry| &entry.record)
    }

    pub(super) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Record> {
        let range = (kind, Vec::new())..(Kind(kind.0 + 1), Vec::new());
        self.slots.range(range).map(|(_, stored)| &stored.record)
    }

    /// The stored record with the same generation and sequence.
    pub(super) fn at_place_of(&self, record: &Record) -> Option<&Record> {
        self.record(
            self.by_place
                .get(&(record.sequence(), record.generation()))?,
        )
    }

    /// Length of the slot's record in bytes; 0 if there is none.
    fn length_of(&self, slot: &Slot) -> usize {
        self.record(slot).map_or(0, |record| record.bytes().len())
    }

    /// Whether the record would exceed a limit. `max_later` is that of the bytes of later kinds.
    pub(super) fn is_full_for(&self, record: &Record, max_later: usize) -> bool {
        // A sweep makes room. Its keys allow only 256 records.
        if record.kind() == Kind::SWEEP && record.key().len() == 1 {
            return false;
        }

        let slot = slot_of(record);
        let mut replaced = self.length_of(&slot);
        let mut replaced_later = replaced;
        // A record with the same generation and sequence is replaced, too.
        if let Some(twin) = self.at_place_of(record)
            && slot_of(twin) != slot
        {
            replaced += twin.bytes().len();
            if twin.kind().is_later() {
                replaced_later += twin.bytes().len();
            }
        }

        let added = record.bytes().len();
        (replaced == 0 && self.slots.len() >= MAX_RECORDS)
            || self.bytes + added - replaced > MAX_BYTES
            || (record.kind().is_later() && self.later_bytes + added - replaced_later > max_later)
    }

    /// Whether records of later kinds with these lengths fit, in whichever order they are written.
    pub(super) fn has_room_for_all(&self, records: &[(Slot, usize)], max_later: usize) -> bool {
        let growth: usize = records
            .iter()
            .map(|(slot, length)| length.saturating_sub(self.length_of(slot)))
            .sum();
        self.slots.len() + records.len() <= MAX_RECORDS
            && self.bytes + growth <= MAX_BYTES
            && self.later_bytes + growth <= max_later
    }

    /// Whether so many bytes of later kinds fit once these records are deleted.
    pub(super) fn has_room_instead_of<'a>(
        &self,
        freed: impl Iterator<Item = &'a Record>,
        bytes: usize,
        max_later: usize,
    ) -> bool {
        let freed = freed.filter(|record| record.kind().is_later());
        let freed: usize = freed.map(|record| record.bytes().len()).sum();
        self.later_bytes + bytes <= max_later + freed
    }

    /// Whether level 7 can't hold this log.
    pub(super) fn needs_level(&self) -> bool {
        self.later_bytes > MAX_LATER_BYTES
    }

    pub(super) fn usage(&self, max_later: usize) -> [Usage; 3] {
        [
            Usage::new(Limit::Records, self.slots.len(), MAX_RECORDS),
            Usage::new(Limit::RecordBytes, self.bytes, MAX_BYTES),
            Usage::new(Limit::PolicyBytes, self.later_bytes, max_later),
        ]
    }

    /// Whether two records of any length fit.
    pub(super) fn has_room_for_two(&self) -> bool {
        self.slots.len() + 2 <= MAX_RECORDS && self.bytes + 2 * MAX_RECORD <= MAX_BYTES
    }

    /// Whether a record of an unknown kind fits.
    pub(super) fn has_room_for_later(&self, max_later: usize) -> bool {
        self.later_bytes + MAX_RECORD <= max_later
    }

    /// Stores a record, and returns the one that it replaces.
    pub(super) fn put(&mut self, record: Record, since: u64) -> Option<Record> {
        let slot = slot_of(&record);
        let replaced = self.remove(&slot);

        self.account(&record, Account::In);
        self.top = self.top.max(record.sequence());
        self.by_place
            .insert((record.sequence(), record.generation()), slot.clone());
        self.slots.insert(
            slot,
            Entry {
                record,
                since,
                needed_until: 0,
                has_replaced: replaced.is_some(),
            },
        );

        self.extend_complete();
        replaced
    }

    pub(super) fn remove(&mut self, slot: &Slot) -> Option<Record> {
        let stored = self.slots.remove(slot)?;
        let (generation, sequence) = stored.record.place();
        self.by_place.remove(&(sequence, generation));
        self.account(&stored.record, Account::Out);
        Some(stored.record)
    }

    /// Handles the claim of a node with all records up to `upto` that none is missing from `from`
    /// on. `end` is the last valid sequence of a revoked writer. The records there may be void
    /// themselves, so that no record shows how long the log is.
    pub(super) fn extend(&mut self, from: u64, upto: u64, end: Option<u64>) {
        if self.complete >= from {
            // Nobody can claim more than the writer signed, or than its revocation lets count.
            let end = self.top.max(end.unwrap_or_default());
            self.complete = self.complete.max(upto.min(end));
            self.extend_complete();
        }
    }

    /// Notes that a record with this sequence exists, although it may be superseded.
    pub(super) fn note_sequence(&mut self, sequence: u64) {
        self.top = self.top.max(sequence);
        if self.complete.checked_add(1) == Some(sequence) {
            self.complete = sequence;
            self.extend_complete();
        }
    }

    /// Drops everything after `last`.
    pub(super) fn cut(&mut self, last: u64) {
        self.complete = self.complete.min(last);
        self.top = self.top.min(last);
    }

    /// Whether `complete` may cover a missing grant if the writer's records after `last` are void. One
    /// of these may have replaced the grant: here, or at the peer that has sent the start of the log.
    pub(super) fn may_lack_grants(&self, last: u64) -> bool {
        let hides_grant = |record: &Record| match record.kind() {
            Kind::GRANT | Kind::CHECKPOINT if record.sequence() <= self.complete => true,
            Kind::GRANT => self.slots[&slot_of(record)].has_replaced,
            _ => false,
        };
        self.complete < last || self.after(last).any(hides_grant)
    }

    /// Discards all claims that no record is missing.
    pub(super) fn doubt(&mut self) {
        self.doubted = self.doubted.max(self.complete);
        self.complete = 0;
        self.extend_complete();
    }

    /// Shortens the log to its last record, because a longer one can't be proven to others. Returns
    /// whether that changed it.
    pub(super) fn cut_to_stored(&mut self) -> bool {
        let stored = self
            .by_place
            .last_key_value()
            .map_or(0, |((sequence, _), _)| *sequence);
        let was_longer = self.top > stored;
        self.cut(stored);
        was_longer
    }

    /// Records above a sequence, in order.
    pub(super) fn after(&self, sequence: u64) -> impl Iterator<Item = &Record> {
        let range = match sequence.checked_add(1) {
            Some(from) => self.by_place.range((from, Generation(0))..),
            None => Default::default(),
        };
        range.filter_map(|(_, slot)| self.record(slot))
    }

    /// Highest (generation, sequence) among the records above a sequence.
    pub(super) fn highest_after(&self, sequence: u64) -> Option<(Generation, u64)> {
        let from = sequence.checked_add(1)?;
        let places = self.by_place.range((from, Generation(0))..);
        places
            .map(|(&(sequence, generation), _)| (generation, sequence))
            .max()
    }

    /// Applies a new checkpoint, and returns the slots that it voids. A checkpoint waits for the
    /// rewritten records before it, or containers and grants would vanish until these arrive. It
    /// does not wait if the log has no room for them.
    pub(super) fn raise_floor(&mut self) -> BTreeSet<Slot> {
        // A copy of the writer may have replaced the checkpoint by one that voids less. Nodes that
        // never saw the first one have the records in between.
        if let Some(floor) = self.of_kind(Kind::CHECKPOINT).filter_map(floor_of).max() {
            self.floor = self.floor.min(floor);
        }

        let due = self
            .of_kind(Kind::CHECKPOINT)
            .filter(|record| record.sequence() <= self.complete || !self.has_room_for_two());
        match due.filter_map(floor_of).max() {
            Some(floor) if floor > self.floor => self.floor = floor,
            _ => return BTreeSet::new(),
        }

        self.by_place
            .range(..(self.floor, Generation(0)))
            .map(|(_, slot)| slot)
            .filter(|slot| slot.0.is_voidable())
            .cloned()
            .collect()
    }

    fn extend_complete(&mut self) {
        while let Some(next) = self.complete.checked_add(1)
            && self.has_sequence(next)
        {
            self.complete = next;
        }
    }

    fn has_sequence(&self, sequence: u64) -> bool {
        let places = (sequence, Generation(0))..=(sequence, Generation(u64::MAX));
        self.by_place.range(places).next().is_some()
    }

    fn account(&mut self, record: &Record, account: Account) {
        let kind = record.kind();
        let bytes = record.bytes().len();
        let later = if kind.is_later() { bytes } else { 0 };
        let tombstone = usize::from(kind.is_voidable() && record.is_tombstone());
        let lasting = usize::from(!kind.is_voidable() && record.is_tombstone());

        if !kind.counts_for_all() {
            self.sum ^= record.short_hash();
        }

        match account {
            Account::In => {
                self.bytes += bytes;
                self.later_bytes += later;
                self.tombstones += tombstone;
                self.lasting_tombstones += lasting;
            }
            Account::Out => {
                self.bytes -= bytes;
                self.later_bytes -= later;
                self.tombstones -= tombstone;
                self.lasting_tombstones -= lasting;
            }
        }
    }
}

/// Returns the sequence below which a valid checkpoint voids records.
pub(super) fn floor_of(checkpoint: &Record) -> Option<u64> {
    read_checkpoint(checkpoint.value()).filter(|floor| *floor <= checkpoint.sequence())
}

pub(super) fn slot_of(record: &Record) -> Slot {
    (record.kind(), record.key().to_vec())
}
