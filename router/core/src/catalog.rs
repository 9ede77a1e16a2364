//! The catalog: all replicated records of the cluster, and the rules by which they merge.
//!
//! INVARIANT: the catalog depends only on the set of records, and not on their order or repetition:
//! - each slot (kind, key) of a writer has its record with the highest (generation, sequence);
//! - records of voidable kinds below a writer's checkpoint are not kept once no earlier record is
//!   missing, nor other records that its sweeps void;
//! - obsolete records of removed nodes are not kept (`former.rs`), nor records of stolen nodes
//!   that their inventory lacks (`inventory.rs`);
//! - of two different records with the same writer, generation and sequence, which only a copy of
//!   the writer can cause, the one with the lower hash is kept, and a warning is raised.
//!
//! The exception is two checkpoints that supersede each other. Their writer resolves that
//! (`rivals.rs`).
//!
//! INVARIANT: which records are in force depends only on the records, and on no clock. For
//! owner-written kinds that is each writer's own record; for cluster-wide kinds the last record
//! that no other one replaces (`order.rs`).
//!
//! INVARIANT: `complete` of a writer is never beyond a valid record that is missing. It only
//! decides what is requested: records below and above it are accepted.
//!
//! INVARIANT: this node's sequence never starts again. [`Catalog::restore`] reads it from disk, and
//! [`crate::sync`] fetches records that a restored disk has lost before the node writes anything.
//! It may not get them all, so the node also skips the sequences that it may have used
//! (`gaps.rs`).
//!
//! INVARIANT: how a record counts follows from the number of its kind
//! ([`weft_model::objects::Kind`]), so that versions that don't know the kind compute the same
//! sums.
//!
//! Owner-written tombstones disappear when their writer writes its valid records again, followed by
//! a checkpoint. The others are voided by their writer's sweep (`sweeps.rs`). While a member knows
//! no sweeps, those of services, names and networks are deleted when all members have them and they
//! are an hour old (`tombstones.rs`).

mod adoption;
mod changes;
mod former;
mod gaps;
mod inventory;
mod log;
mod order;
mod read;
mod rivals;
mod room;
mod secret;
mod sendable;
mod services;
mod stamps;
mod sums;
mod sweeps;
mod tombstones;
mod vips;
mod write;

use std::collections::{BTreeMap, BTreeSet};

use crate::hlc::Clock;
use crate::mutation;
use crate::mutation::Mutation;
use crate::record::{RESERVED_KINDS, Record, be_u64};
use crate::roster::{Rights, Roster, Status};
use crate::store::{Batch, Key, Stored, Table};
use weft_model::objects::{Kind, Scope};
use weft_model::warning::ClusterWarning;
use weft_model::{AddressPlan, ClusterId, Generation, NodeId, Stamp, WallMicros};

pub(crate) use adoption::names_of;
pub(crate) use changes::Changes;
use changes::{Account, Tracker};
pub(crate) use former::Retention;
use gaps::Gaps;
use log::{Log, Slot, slot_of};
pub use read::Duplicate;
pub(crate) use secret::is_step_back;
use services::Services;
pub use sums::{SHARED, WriterState};
pub use sweeps::Settled;
use vips::Vips;

/// Marks the store's rows about a log, in the place of a record's kind.
const NOTE: u8 = RESERVED_KINDS;

/// Why a record was not added. The catalog is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DropReason {
    /// The record is known.
    #[error("known")]
    Known,
    /// There is a later record of its writer, or a checkpoint voids it.
    #[error("superseded")]
    Superseded,
    /// The roster does not know the writer yet.
    #[error("unknown writer")]
    UnknownWriter,
    /// The writer was revoked before this record.
    #[error("revoked writer")]
    Revoked,
    /// The record is a secret, which this node might pass on to a removed one.
    #[error("a removal is missing")]
    BeforeRemoval,
    #[error("no right to write this")]
    NoRight,
    #[error("bad signature")]
    BadSignature,
    #[error("the writer has too many records")]
    Limit,
    /// There is a different record with the same writer, generation and sequence: the writer runs
    /// twice.
    #[error("{0} runs twice: another process writes with its key")]
    Clone(NodeId),
}

/// Result of adding a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// Whether the record was kept. A superseded one is not, and only shows how long the log is.
    pub is_stored: bool,
    /// To be written to disk.
    pub batch: Batch,
    /// A condition that an administrator must know of.
    pub warning: Option<ClusterWarning>,
}

/// Records to send once `batch` is durable. Empty if nothing changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// For [`crate::sync::Sync::on_local`].
    pub records: Vec<Record>,
    /// To be written before the records are sent.
    pub batch: Batch,
}

impl Written {
    /// Appends later writes.
    pub(crate) fn and(mut self, later: Self) -> Self {
        self.records.extend(later.records);
        self.batch.append(later.batch);
        self
    }
}

#[derive(Clone, Debug)]
pub struct Catalog {
    me: NodeId,
    cluster: ClusterId,
    plan: AddressPlan,
    generation: Generation,
    clock: Clock,
    logs: BTreeMap<NodeId, Log>,
    /// Writers of each cluster-wide slot.
    shared: BTreeMap<Slot, BTreeSet<NodeId>>,
    shared_sum: u64,
    /// Tombstones older than this don't count in the digest, because some nodes may have deleted
    /// them.
    forgettable: Stamp,
    revision: u64,
    /// Revision of the last change that affects the address range.
    space_revision: u64,
    /// Revisions of the last change of any grant, of this node's own votes, of votes by force, and
    /// of sets of voters.
    grants_revision: u64,
    own_votes_revision: u64,
    forced_votes_revision: u64,
    sets_revision: u64,
    /// First sequence written in this start.
    first_own: Option<u64>,
    /// Own records of this start from this sequence on are not durable yet, and must not be sent.
    unsynced: Option<u64>,
    /// Own records by the sequence of the record that replaces or voids them, until that one is
    /// durable. Each was in the log or is in a queued batch, so their limits bound this, too.
    displaced: BTreeMap<u64, Vec<Record>>,
    /// See [`Self::needs_repair`].
    collided: bool,
    /// Own records that a copy's records have replaced. They are written again; the log's limits
    /// apply.
    overwritten: Vec<Record>,
    /// See [`Self::set_held_back`].
    held_back: Option<String>,
    /// Highest floor of an own checkpoint that makes a peer refuse the stored one; 0 if none is
    /// known.
    rival_floor: u64,
    gaps: Gaps,
    /// Nodes that have or had records of inventories.
    inventory_writers: BTreeSet<NodeId>,
    /// See [`Self::set_cut_off`].
    is_cut_off: bool,
    /// See [`Self::await_own_log`].
    awaits_own_log: bool,
    tracker: Tracker,
    vips: Vips,
    services: Services,
}

impl Catalog {
    pub fn new(me: NodeId, cluster: ClusterId, plan: AddressPlan, generation: Generation) -> Self {
        Self {
            me,
            cluster,
            plan,
            generation,
            clock: Clock::default(),
            logs: BTreeMap::new(),
            shared: BTreeMap::new(),
            shared_sum: 0,
            forgettable: Stamp::default(),
            revision: 0,
            space_revision: 0,
            grants_revision: 0,
            own_votes_revision: 0,
            forced_votes_revision: 0,
            sets_revision: 0,
            first_own: None,
            unsynced: None,
            displaced: BTreeMap::new(),
            collided: false,
            overwritten: Vec::new(),
            held_back: None,
            rival_floor: 0,
            gaps: Gaps::default(),
            inventory_writers: BTreeSet::new(),
            is_cut_off: false,
            awaits_own_log: false,
            tracker: Tracker::default(),
            vips: Vips::default(),
            services: Services::default(),
        }
    }

    /// Loads records from disk. Unreadable rows are skipped, because peers still have their
    /// records.
    pub fn restore(&mut self, stored: &Stored, wall: WallMicros) {
        let mut notes = Vec::new();
        for (key, bytes) in stored.rows(Table::OwnRecords) {
            match key.first() {
                Some(&NOTE) => notes.push((self.me, bytes)),
                _ => self.restore_record(bytes, wall),
            }
        }
        for (key, bytes) in stored.rows(Table::Records) {
            match key.split_first_chunk::<32>() {
                Some((writer, [NOTE, ..])) => notes.push((NodeId(*writer), bytes)),
                _ => self.restore_record(bytes, wall),
            }
        }

        for (writer, note) in notes {
            if let Some((complete, top)) = note.split_first_chunk::<8>() {
                let log = self.logs.entry(writer).or_default();
                log.top = log.top.max(be_u64(top));
                log.complete = log.complete.max(be_u64(complete));
                self.apply_checkpoint(&writer, &mut Batch::new());
            }
        }

        self.gaps = Gaps::restore(stored);
        self.exclude_old_tombstones(wall);
    }

    /// Increases with every change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Revision of the last change of a grant, a set of voters or a vote.
    pub fn space_revision(&self) -> u64 {
        self.space_revision
    }

    /// Revision of the last change of [`Self::grants`].
    pub(crate) fn grants_revision(&self) -> u64 {
        self.grants_revision
    }

    /// Revision of the last change of this node's own votes.
    pub(crate) fn own_votes_revision(&self) -> u64 {
        self.own_votes_revision
    }

    /// Revision of the last change of [`Self::destroyed`].
    pub(crate) fn forced_votes_revision(&self) -> u64 {
        self.forced_votes_revision
    }

    /// Revision of the last change of a set of voters.
    pub(crate) fn sets_revision(&self) -> u64 {
        self.sets_revision
    }

    /// All nodes with a log.
    pub fn writers(&self) -> impl Iterator<Item = &NodeId> {
        self.logs.keys()
    }

    /// A writer's records above a sequence, in order.
    pub fn records_after(&self, writer: &NodeId, sequence: u64) -> Vec<Record> {
        let log = self.logs.get(writer).into_iter();
        log.flat_map(|log| log.after(sequence)).cloned().collect()
    }

    /// Highest (generation, sequence) among a writer's records above a sequence.
    pub fn highest_after(&self, writer: &NodeId, sequence: u64) -> Option<(Generation, u64)> {
        self.logs.get(writer)?.highest_after(sequence)
    }

    /// All records of a writer that its digest covers. For [`SHARED`], all cluster-wide objects.
    pub fn records_that_count(&self, writer: &NodeId) -> Vec<Record> {
        if *writer == SHARED {
            let slots = self.shared.keys().filter(|slot| slot.0.counts_for_all());
            return slots.flat_map(|slot| self.all_in(slot)).cloned().collect();
        }

        let mut records = self.records_after(writer, 0);
        records.retain(|r| !r.kind().counts_for_all());
        records
    }

    /// Last known sequence of a writer, which a revocation names.
    pub fn last_sequence(&self, writer: &NodeId) -> u64 {
        self.logs.get(writer).map_or(0, |log| log.top)
    }

    /// Adds a record of any writer, in any order.
    pub fn insert(
        &mut self,
        record: &Record,
        roster: &Roster,
        wall: WallMicros,
    ) -> Result<Applied, DropReason> {
        let own_top = self.last_sequence(&self.me);
        let mut applied = self.check_and_store(record, roster, wall)?;
        if record.writer() == self.me {
            applied.batch.append(self.adopt_gap(record, own_top, wall));
        }
        if let Some(part) = inventory::as_inventory(record) {
            self.drop_unlisted(&part.subject, roster, &mut applied.batch);
        }
        Ok(applied)
    }

    fn check_and_store(
        &mut self,
        record: &Record,
        roster: &Roster,
        wall: WallMicros,
    ) -> Result<Applied, DropReason> {
        let writer = record.writer();
        self.note_rival(record);

        self.check_place(record)?;
        let rights = check_writer(record, roster)?;
        if !record.verify(&self.cluster) {
            return Err(DropReason::BadSignature);
        }
        if self.is_superseded(record) || self.is_unlisted(record, roster) {
            return self.note_superseded(record);
        }
        if secret::awaits_removal(record, roster) {
            return Err(DropReason::BeforeRemoval);
        }

        let mut applied = Applied {
            is_stored: true,
            ..Applied::default()
        };
        let is_full = self
            .logs
            .get(&writer)
            .is_some_and(|log| log.is_full_for(record, log::MAX_BYTES));
        if let Some(other) = self.twin(record) {
            // The other record also stays if there is no room for its replacement.
            if other.hash() < record.hash() || is_full {
                return Err(DropReason::Clone(writer));
            }
            let node = writer.into();
            applied.warning = Some(ClusterWarning::CloneWrites { node });

            let slot = slot_of(other);
            let erased = self.erase(&writer, &slot, &mut applied.batch);
            if writer == self.me {
                self.collided = true;
                self.overwritten.extend(erased);
            }
        }

        if is_full {
            return Err(DropReason::Limit);
        }

        let unexpected = writer == self.me
            && record.generation() != self.generation
            && self
                .first_own
                .is_some_and(|first| record.sequence() >= first);
        self.collided |= unexpected;
        if writer == self.me && record.generation() > self.generation {
            let node = writer.into();
            applied.warning = Some(ClusterWarning::CloneWrites { node });
        }

        self.store(record.clone(), wall, &mut applied.batch);
        self.update_rights(&writer, rights);
        Ok(applied)
    }

    /// Notes a superseded record, so that its sequence is no gap in the log.
    fn note_superseded(&mut self, record: &Record) -> Result<Applied, DropReason> {
        let batch =
            self.update_extent(&record.writer(), |log| log.note_sequence(record.sequence()));
        if batch.is_empty() {
            return Err(DropReason::Superseded);
        }
        Ok(Applied {
            batch,
            ..Applied::default()
        })
    }

    /// Handles a peer's claim that it sent all valid records of a writer from one sequence to
    /// another.
    pub fn extend(&mut self, writer: &NodeId, from: u64, upto: u64, roster: &Roster) -> Batch {
        let end = match roster.status(writer) {
            Status::Revoked(last, _) => Some(last),
            Status::Unknown | Status::Member(_) => None,
        };
        if end.is_some() {
            // The writer may have no valid record left.
            self.logs.entry(*writer).or_default();
        }

        self.update_extent(writer, |log| log.extend(from, upto, end))
    }

    /// Sequence up to which a removal by this node leaves the writer's records valid. If an earlier
    /// removal has turned out to be void, the records that it has left valid stay so.
    pub(crate) fn last_to_keep(&self, writer: &NodeId) -> u64 {
        let log = self.logs.get(writer);
        log.map_or(0, |log| log.complete.max(log.doubted.min(log.top)))
    }

    /// Runs `update`, which may change only how much of a log is known, and returns that change to
    /// be written.
    fn update_extent(&mut self, writer: &NodeId, update: impl FnOnce(&mut Log)) -> Batch {
        let mut batch = Batch::new();
        if let Some(log) = self.logs.get_mut(writer) {
            let before = (log.complete, log.top);
            update(log);
            if (log.complete, log.top) != before {
                self.revision += 1;
                // Votes count once no earlier record is missing.
                self.space_revision = self.revision;
                self.save_extent(writer, &mut batch);
                self.apply_checkpoint(writer, &mut batch);
            }
        }
        batch
    }

    /// Deletes everything that a node wrote. For tests: this must not happen to a node that is
    /// down.
    #[cfg(feature = "mutations")]
    pub(crate) fn erase_all_of(&mut self, writer: &NodeId) {
        for record in self.records_after(writer, 0) {
            self.erase(writer, &slot_of(&record), &mut Batch::new());
        }
        self.logs.remove(writer);
        self.revision += 1;
    }

    /// Drops records that became void with a change of the roster. Call it after every change.
    pub fn prune(&mut self, roster: &Roster) -> Batch {
        let mut batch = Batch::new();
        if let Status::Member(rights) = roster.status(&self.me) {
            self.update_rights(&self.me.clone(), rights);
        }

        let writers: Vec<NodeId> = self
            .logs
            .keys()
            .copied()
            .filter(|w| *w != self.me)
            .collect();
        for writer in writers {
            let (last, rights) = match roster.status(&writer) {
                Status::Member(rights) => {
                    self.update_rights(&writer, rights);
                    self.cut_unproven(&writer, &mut batch);
                    continue;
                }
                Status::Revoked(..) if mutation::is_on(Mutation::AcceptRevoked) => continue,
                Status::Revoked(last, rights) => (last, rights),
                Status::Unknown => (0, Rights(0)),
            };
            self.update_rights(&writer, rights);
            let may_lack_grants = self.logs[&writer].may_lack_grants(last);
            self.cut(&writer, last, rights, &mut batch);
            if may_lack_grants {
                batch.append(self.update_extent(&writer, Log::doubt));
            }
            self.drop_unlisted(&writer, roster, &mut batch);
        }
        batch
    }

    /// Drops the void records of a former member. Its admission, and with it its rights, may be
    /// void as well.
    fn cut(&mut self, writer: &NodeId, last: u64, rights: Rights, batch: &mut Batch) {
        // The caller's dependent state must follow the roster, even if no record is void.
        self.revision += 1;

        let Some(log) = self.logs.get_mut(writer) else {
            return;
        };
        let is_longer = log.top.max(log.complete) > last;
        if !is_longer && rights.has(Rights::PUBLISH) {
            return;
        }

        let void: Vec<Slot> = log
            .after(0)
            .filter(|record| record.sequence() > last || !may_write(record, rights))
            .map(slot_of)
            .collect();
        log.cut(last);

        self.erase_void(writer, void, batch);
        if is_longer {
            self.save_extent(writer, batch);
        }
    }

    fn erase_void(&mut self, writer: &NodeId, void: Vec<Slot>, batch: &mut Batch) {
        for slot in void {
            // The records that a void checkpoint has deleted count again. The remover still has
            // them.
            if slot.0 == Kind::CHECKPOINT
                && let Some(log) = self.logs.get_mut(writer)
            {
                log.floor = 0;
            }
            self.erase(writer, &slot, batch);
        }
    }

    /// Updates the writer's right to publish. Cluster-wide objects of unknown kinds are kept from
    /// every member, because older versions keep them, but they are applied only if their writer
    /// may publish.
    fn update_rights(&mut self, writer: &NodeId, rights: Rights) {
        let is_mute = !rights.has(Rights::PUBLISH);
        let Some(log) = self.logs.get_mut(writer) else {
            return;
        };

        if log.is_mute != is_mute {
            log.is_mute = is_mute;
            self.revision += 1;
            for stored in log
                .slots
                .values()
                .filter(|entry| entry.record.kind().is_later())
            {
                self.tracker.note(&stored.record, Account::In);
            }
        }
    }

    /// Corrects a log that was cut by a removal that turned out to be void, if no record is left at
    /// its end. Other nodes could never confirm the log's length otherwise.
    fn cut_unproven(&mut self, writer: &NodeId, batch: &mut Batch) {
        let Some(log) = self.logs.get_mut(writer) else {
            return;
        };

        log.retention = Retention::All;
        let was_cut = log.cut_to_stored();
        if was_cut {
            self.revision += 1;
            self.space_revision = self.revision;
            self.save_extent(writer, batch);
        }
    }

    fn check_place(&self, record: &Record) -> Result<(), DropReason> {
        let Some(log) = self.logs.get(&record.writer()) else {
            return Ok(());
        };
        if log
            .at_place_of(record)
            .is_some_and(|r| r.hash() == record.hash())
        {
            return Err(DropReason::Known);
        }

        // Skip the signature of a record that is not needed.
        if record.sequence() <= log.complete && self.is_superseded(record) {
            return Err(DropReason::Superseded);
        }
        Ok(())
    }

    fn is_superseded(&self, record: &Record) -> bool {
        let Some(log) = self.logs.get(&record.writer()) else {
            return false;
        };
        if mutation::is_on(Mutation::AcceptStaleSequence) {
            return false;
        }

        let is_before_checkpoint = record.kind().is_voidable()
            && record.sequence() < log.floor
            && !self.is_later_own_checkpoint(record);
        is_before_checkpoint
            || log.has_swept(record)
            || !log.retention.includes(record)
            || log
                .record(&slot_of(record))
                .is_some_and(|r| r.place() > record.place())
    }

    /// The stored record with the same writer, generation and sequence.
    fn twin(&self, record: &Record) -> Option<&Record> {
        self.logs.get(&record.writer())?.at_place_of(record)
    }

    /// Stores a record that was checked before. Returns the records that it replaces or voids.
    fn store(&mut self, record: Record, wall: WallMicros, batch: &mut Batch) -> Vec<Record> {
        let writer = record.writer();
        let slot = slot_of(&record);
        self.clock.observe(record.stamp(), wall);
        self.revision += 1;

        // A writer repeats all its grants before a checkpoint, and the ring takes long to compute.
        let is_repeated = slot.0 == Kind::GRANT
            && self
                .stored(&writer, &slot)
                .is_some_and(|old| old.value() == record.value());
        if is_repeated {
            self.space_revision = self.revision;
        } else {
            self.note_space(&record);
        }

        batch.put(self.row(&writer, &slot), record.bytes());
        let sweep = (slot.0 == Kind::SWEEP).then(|| record.clone());

        let old_sum = self.slot_sum(&slot);
        if slot.0.scope() == Scope::Shared {
            self.shared.entry(slot.clone()).or_default().insert(writer);
        }
        if slot.0 == Kind::INVENTORY {
            self.inventory_writers.insert(writer);
        }
        self.tracker.note(&record, Account::In);
        let revision = self.revision;
        let replaced = self.logs.entry(writer).or_default().put(record, revision);
        if let Some(replaced) = &replaced {
            if !is_repeated {
                self.note_space(replaced);
            }
            self.tracker.note(replaced, Account::Out);
            self.note_replaced(replaced, batch);
        }
        self.shared_sum ^= old_sum ^ self.slot_sum(&slot);

        let mut displaced = self.apply_checkpoint(&writer, batch);
        if let Some(sweep) = sweep {
            displaced.extend(self.apply_sweep(&sweep, batch));
        }
        self.save_extent(&writer, batch);

        displaced.extend(replaced);
        displaced
    }

    /// Deletes the records that the writer's checkpoint voids, and returns them.
    fn apply_checkpoint(&mut self, writer: &NodeId, batch: &mut Batch) -> Vec<Record> {
        let Some(log) = self.logs.get_mut(writer) else {
            return Vec::new();
        };

        let mut erased = Vec::new();
        for slot in log.raise_floor() {
            erased.extend(self.erase(writer, &slot, batch));
        }
        erased
    }

    fn erase(&mut self, writer: &NodeId, slot: &Slot, batch: &mut Batch) -> Option<Record> {
        let old_sum = self.slot_sum(slot);
        let removed = self.logs.get_mut(writer)?.remove(slot)?;
        self.tracker.note(&removed, Account::Out);

        if let Some(writers) = self.shared.get_mut(slot) {
            writers.remove(writer);
            if writers.is_empty() {
                self.shared.remove(slot);
            }
        }

        self.shared_sum ^= old_sum ^ self.slot_sum(slot);
        self.revision += 1;
        self.note_space(&removed);
        batch.delete(self.row(writer, slot));
        Some(removed)
    }

    /// Notes whether a new or removed record affects the address range.
    fn note_space(&mut self, record: &Record) {
        match record.kind() {
            Kind::GRANT => self.grants_revision = self.revision,
            Kind::VOTERS => self.sets_revision = self.revision,
            Kind::PENDING_REMOVAL | Kind::PENDING_REKEY => {}
            Kind::VOTE => {
                if record.writer() == self.me {
                    self.own_votes_revision = self.revision;
                }
                if read::decode(record).is_some_and(|(vote, _)| read::forced(vote).is_some()) {
                    self.forced_votes_revision = self.revision;
                }
            }
            _ => return,
        }
        self.space_revision = self.revision;
    }

    /// Records of all writers in one cluster-wide slot.
    fn all_in(&self, slot: &Slot) -> impl Iterator<Item = &Record> {
        let writers = self.shared.get(slot).into_iter().flatten();
        let logs = writers.filter_map(|writer| self.logs.get(writer));
        let known = logs.filter(|log| !(log.is_mute && slot.0.is_later()));
        known.filter_map(|log| log.record(slot))
    }

    fn restore_record(&mut self, bytes: &[u8], wall: WallMicros) {
        let Ok(record) = Record::parse(bytes) else {
            return;
        };
        if !self.is_superseded(&record) {
            self.store(record, wall, &mut Batch::new());
        }
    }

    fn row(&self, writer: &NodeId, slot: &Slot) -> Key {
        let (kind, key) = slot;
        self.key(writer, kind.0, key)
    }

    fn key(&self, writer: &NodeId, kind: u8, key: &[u8]) -> Key {
        if *writer == self.me {
            Table::OwnRecords.key(&[&[kind], key])
        } else {
            Table::Records.key(&[&writer.0, &[kind], key])
        }
    }

    /// Adds the row about the log's length to the batch.
    fn save_extent(&self, writer: &NodeId, batch: &mut Batch) {
        let Some(log) = self.logs.get(writer) else {
            return;
        };
        let note = [log.complete.to_be_bytes(), log.top.to_be_bytes()].concat();
        batch.put(self.key(writer, NOTE, &[]), note);
    }
}

/// Returns the rights under which the record counts.
fn check_writer(record: &Record, roster: &Roster) -> Result<Rights, DropReason> {
    let rights = match roster.status(&record.writer()) {
        Status::Revoked(_, rights) if mutation::is_on(Mutation::AcceptRevoked) => rights,
        Status::Unknown => return Err(DropReason::UnknownWriter),
        Status::Revoked(last, _) if record.sequence() > last => return Err(DropReason::Revoked),
        Status::Revoked(_, rights) | Status::Member(rights) => rights,
    };
    if may_write(record, rights) {
        Ok(rights)
    } else {
        Err(DropReason::NoRight)
    }
}

fn may_write(record: &Record, rights: Rights) -> bool {
    !record.kind().counts_for_all() || rights.has(Rights::PUBLISH)
}

#[cfg(test)]
pub(crate) mod tests;
