//! Writes this node's own log, including its records of cluster-wide objects.

use std::net::IpAddr;

use super::log::{Slot, slot_of};
use super::order::{rank, short};
use super::read::decode;
use super::{Catalog, Written};
use crate::identity::Identity;
use crate::record::{Draft, Record, RecordError};
use crate::store::Batch;
use crate::thresholds::Thresholds;
use weft_model::objects::{
    BoundName, Kind, Lineage, ManualName, MoreAddresses, Network, NetworkExtras, NetworkSettings,
    Object, Scope, Service, ServiceExtras, WriteError, checkpoint, label_key,
};
use weft_model::{Generation, NetworkName, WallMicros};

/// Limit of the other writers' records that a cluster-wide record names as known.
const MAX_COVERS: usize = 8;
/// Factor by which a node that is cut off, and may have an old disk, postpones its checkpoint. A
/// checkpoint can't spare the gaps of the log, so it would void the lost grants.
const CHECKPOINT_DELAY: usize = 8;

impl Catalog {
    /// Writes an own or cluster-wide object. Does nothing if the object is unchanged.
    pub fn put(
        &mut self,
        object: &Object,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let slot = (object.kind(), object.key());
        let value = match slot.0.scope() {
            Scope::Shared => {
                if self.shared_object(slot.0, &slot.1).as_ref() == Some(object)
                    && self.is_settled(&slot)
                {
                    return Ok(Written::default());
                }
                object.encode(self.lineage(&slot, wall))
            }
            _ => object.encode(Lineage::default()),
        };
        if self
            .stored(&self.me, &slot)
            .is_some_and(|r| !r.is_tombstone() && r.value() == value)
        {
            return Ok(Written::default());
        }

        let network = object.network_number(&self.plan);
        self.write(&slot, Some(&value), network, identity, wall)
    }

    /// Writes this node's record again if it is from an earlier start, so that it proves the
    /// current one.
    pub(crate) fn record_start(
        &mut self,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let is_outdated = self
            .start_of(&self.me)
            .is_some_and(|start| start < self.generation);
        let info = match self.node(&self.me) {
            Some(info) if is_outdated => Object::NodeInfo(info.clone()),
            _ => return Ok(Written::default()),
        };

        let slot = (info.kind(), info.key());
        let value = info.encode(Lineage::default());
        let network = info.network_number(&self.plan);
        self.write(&slot, Some(&value), network, identity, wall)
    }

    /// Writes a service and its companion record. Both are written, or none.
    pub fn put_service(
        &mut self,
        service: &Service,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let object = Object::Service(service.record());
        let key = label_key(&service.spec.name);
        let lineage = self.lineage(&(Kind::SERVICE, key.clone()), wall);
        let born = lineage.born;
        let present = self.service_extras(&service.spec.name, born);
        let Some(extras) = ServiceExtras::next(present, born, service) else {
            return self.put(&object, identity, wall);
        };

        let extras = Object::ServiceExtras(extras).encode(Lineage::default());
        if !Record::has_room_for(&key, &extras) {
            return Err(WriteError::TooLarge);
        }
        if let Some(log) = self.logs.get(&self.me) {
            if !log.has_room_for_two() {
                return Err(WriteError::Full);
            }
            if !log.has_room_for_later(self.max_later()) {
                return Err(self.full());
            }
        }

        let companion = (Kind::SERVICE_EXTRAS, key.clone());
        if service.spec.publish_from.is_none() && service.spec.binding.is_none() {
            let written = self.put(&object, identity, wall)?;
            return Ok(written.and(self.write(&companion, Some(&extras), 0, identity, wall)?));
        }

        // The restriction comes first, so that no member publishes a port without it.
        let value = object.encode(lineage);
        let number = object.network_number(&self.plan);
        if !Record::has_room_for(&key, &value) {
            return Err(WriteError::TooLarge);
        }
        let written = self.write(&companion, Some(&extras), 0, identity, wall)?;
        Ok(written.and(self.write(&(Kind::SERVICE, key), Some(&value), number, identity, wall)?))
    }

    /// Writes a new network. The companion record of an internal one comes first, so that no member
    /// ever sees the network without it.
    pub fn put_network(
        &mut self,
        network: &Network,
        settings: NetworkSettings,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let object = Object::Network(network.clone());
        if settings == NetworkSettings::default() {
            return self.put(&object, identity, wall);
        }
        if self
            .logs
            .get(&self.me)
            .is_some_and(|log| !log.has_room_for_two())
        {
            return Err(WriteError::Full);
        }

        let key = label_key(&network.name);
        let lineage = self.lineage(&(Kind::NETWORK, key.clone()), wall);
        let extras = Object::NetworkExtras(NetworkExtras {
            name: network.name.clone(),
            of: Some(lineage.born),
            settings,
        });
        let written = self.put(&extras, identity, wall)?;

        let value = object.encode(lineage);
        let number = object.network_number(&self.plan);
        let more = self.write(&(Kind::NETWORK, key), Some(&value), number, identity, wall)?;
        Ok(written.and(more))
    }

    /// Changes the settings of an existing network.
    pub fn put_settings(
        &mut self,
        name: &NetworkName,
        settings: NetworkSettings,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        if self.network_settings(name) == settings {
            return Ok(Written::default());
        }
        self.put(&self.settings_object(name, settings), identity, wall)
    }

    /// The companion record that gives an existing network these settings.
    pub(crate) fn settings_object(&self, name: &NetworkName, settings: NetworkSettings) -> Object {
        let of = self.births_of(&(Kind::NETWORK, label_key(name)));
        Object::NetworkExtras(NetworkExtras {
            name: name.clone(),
            of: of.first().copied(),
            settings,
        })
    }

    /// Checks that all of these cluster-wide objects of later kinds can be written, and the
    /// `removed` ones removed.
    pub(crate) fn check_room(
        &self,
        objects: &[Object],
        removed: &[Object],
        wall: WallMicros,
    ) -> Result<(), WriteError> {
        let mut values = Vec::new();
        for object in objects {
            let slot = (object.kind(), object.key());
            let value = object.encode(self.lineage(&slot, wall));
            values.push((slot, value));
        }
        for object in removed {
            let slot = (object.kind(), object.key());
            values.push((slot, Vec::new()));
        }

        let mut records = Vec::new();
        for (slot, value) in values {
            if !Record::has_room_for(&slot.1, &value) {
                return Err(WriteError::TooLarge);
            }
            let length = Record::length(&slot.1, &value);
            records.push((slot, length));
        }

        match self.logs.get(&self.me) {
            Some(log) if !log.has_room_for_all(&records, self.max_later()) => Err(self.full()),
            _ => Ok(()),
        }
    }

    /// Binds a DNS name to exactly these addresses.
    pub fn bind(
        &mut self,
        name: &BoundName,
        ips: &[IpAddr],
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        // The name's own record holds only names of one label with one address.
        let (first, more) = match (name.label(), ips.split_first()) {
            (Some(_), Some((first, more))) => (Some(*first), more),
            _ => (None, ips),
        };

        let written = match first {
            Some(ip) => {
                let name = name.clone();
                self.put(&Object::Name(ManualName { name, ip }), identity, wall)?
            }
            None => self.remove(Kind::NAME, &name.key(), identity, wall)?,
        };

        let further = match more {
            [] => self.remove(Kind::MORE_ADDRESSES, &name.key(), identity, wall)?,
            ips => {
                let more = MoreAddresses {
                    name: name.clone(),
                    of: self.birth_of(name),
                    ips: ips.to_vec(),
                };
                self.put(&Object::MoreAddresses(more), identity, wall)?
            }
        };
        Ok(written.and(further))
    }

    /// Removes an own object, or a cluster-wide one of any writer.
    pub fn remove(
        &mut self,
        kind: Kind,
        key: &[u8],
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let slot = (kind, key.to_vec());
        if kind == Kind::GRANT {
            return Err(WriteError::Permanent);
        }

        let present = match kind.scope() {
            Scope::Shared => self.winner(&slot),
            _ => self.stored(&self.me, &slot),
        };
        match present.filter(|r| !r.is_tombstone()).map(Record::network) {
            Some(network) => self.write(&slot, None, network, identity, wall),
            None => Ok(Written::default()),
        }
    }

    /// Writes the records of this start again with new sequences. Necessary if own records came
    /// back whose sequences this start had used: the disk had lost them, and no peer answered in
    /// time; or a copy of this node wrote them.
    pub fn repair(&mut self, identity: &Identity, wall: WallMicros) -> Result<Written, WriteError> {
        let mut written = Written::default();
        if self.collided {
            self.collided = false;
            self.rewrite_start(self.generation, identity, wall, &mut written)?;
        }
        Ok(written)
    }

    /// Continues as a later start, and writes the records of this start again.
    pub fn become_later(
        &mut self,
        later: Generation,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let mut written = Written::default();
        let former = std::mem::replace(&mut self.generation, later);
        self.rewrite_start(former, identity, wall, &mut written)?;
        Ok(written)
    }

    /// Writes the records of `generation` again.
    fn rewrite_start(
        &mut self,
        generation: Generation,
        identity: &Identity,
        wall: WallMicros,
        written: &mut Written,
    ) -> Result<(), WriteError> {
        let mut mine = match self.first_own.take() {
            Some(first) => self.records_after(&self.me, first.saturating_sub(1)),
            None => Vec::new(),
        };
        let overwritten = std::mem::take(&mut self.overwritten).into_iter();
        mine.extend(overwritten.filter(|record| {
            let stored = self.stored(&self.me, &slot_of(record));
            stored.is_none_or(|stored| stored.place() <= record.place())
        }));
        mine.retain(|record| record.generation() == generation);

        for record in mine {
            self.rewrite(&record, identity, wall, written)?;
        }
        Ok(())
    }

    /// Latest generation in this node's own log, if this start is no later and has written nothing
    /// yet. Its records would count as older than those that others have.
    pub fn outdated_by(&self) -> Option<Generation> {
        let (last, _) = self.highest_after(&self.me, 0)?;
        (self.first_own.is_none() && last >= self.generation).then_some(last)
    }

    /// Marks the own log as complete, because the node is ready. Records that are still missing
    /// were written by a copy of this node, and no peer kept them.
    pub fn close_own_log(&mut self) -> Batch {
        self.awaits_own_log = false;
        let me = self.me;
        self.update_extent(&me, |log| log.complete = log.top)
    }

    /// Whether own records have the same sequences as lost records or those of a copy. If so, call
    /// [`Self::repair`].
    pub fn needs_repair(&self) -> bool {
        self.collided
    }

    pub(super) fn is_settled(&self, slot: &Slot) -> bool {
        let live = self.all_in(slot).filter(|record| !record.is_tombstone());
        live.count() <= 1
    }

    pub(super) fn lineage(&self, slot: &Slot, wall: WallMicros) -> Lineage {
        let born = self
            .winner(slot)
            .and_then(decode)
            .map(|(_, lineage)| lineage.born);

        let others = self.all_in(slot).filter(|r| r.writer() != self.me);
        let mut known: Vec<&Record> = others.collect();
        known.sort_by_key(|r| std::cmp::Reverse(rank(r)));
        let covers = known
            .iter()
            .take(MAX_COVERS)
            .map(|r| (short(&r.writer()), r.sequence()));

        Lineage {
            // The creation time of a new object is just before its record's timestamp, by the same
            // clock.
            born: born.unwrap_or_else(|| (self.clock.clone().tick(wall), short(&self.me))),
            covers: covers.collect(),
        }
    }

    /// Writes any record with the next sequence.
    #[cfg(feature = "deviations")]
    pub(crate) fn write_as_is(
        &mut self,
        slot: &Slot,
        value: Option<&[u8]>,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        self.write(slot, value, 0, identity, wall)
    }

    #[cfg(feature = "deviations")]
    pub(crate) fn lineage_of(&self, slot: &Slot, wall: WallMicros) -> Lineage {
        self.lineage(slot, wall)
    }

    pub(super) fn write(
        &mut self,
        slot: &Slot,
        value: Option<&[u8]>,
        network: u16,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let mut written = Written::default();
        self.append(slot, value, network, identity, wall, &mut written)?;

        if self
            .logs
            .get(&self.me)
            .is_some_and(|log| log.tombstones > self.max_tombstones())
        {
            self.compact(identity, wall, &mut written)?;
        }
        Ok(written)
    }

    fn max_tombstones(&self) -> usize {
        let usual = Thresholds::current().checkpoint_tombstones;
        if self.is_cut_off && self.gaps.end().is_some() {
            usual * CHECKPOINT_DELAY
        } else {
            usual
        }
    }

    /// Writes the next record of the own log.
    pub(super) fn append(
        &mut self,
        slot: &Slot,
        value: Option<&[u8]>,
        network: u16,
        identity: &Identity,
        wall: WallMicros,
        written: &mut Written,
    ) -> Result<(), WriteError> {
        let mut stamp = self.clock.tick(wall);
        // A record that doesn't name the records that it replaces needs the latest timestamp. The
        // clock does not follow that timestamp.
        let must_be_latest =
            slot.0.scope() == Scope::Shared && (value.is_none() || slot.0.is_later());
        if must_be_latest && let Some(latest) = self.latest(slot) {
            stamp = stamp.max(latest.stamp().next());
        }

        let draft = Draft {
            generation: self.generation,
            sequence: self.next_sequence()?,
            stamp,
            network,
            kind: slot.0,
            key: &slot.1,
            value,
        };
        self.append_draft(&draft, identity, wall, written)
    }

    pub(super) fn next_sequence(&self) -> Result<u64, WriteError> {
        let last = self.last_sequence(&self.me);
        let next = last.checked_add(1).ok_or(WriteError::Full)?;
        Ok(next.max(self.gaps.end().unwrap_or_default()))
    }

    pub(super) fn append_draft(
        &mut self,
        draft: &Draft<'_>,
        identity: &Identity,
        wall: WallMicros,
        written: &mut Written,
    ) -> Result<(), WriteError> {
        debug_assert_eq!(identity.id(), self.me);
        let record = Record::sign(&self.cluster, identity, draft).map_err(|e| match e {
            RecordError::Length | RecordError::Header => WriteError::TooLarge,
        })?;

        // Tombstones of later kinds must wait, too: members would refuse them, and all later records.
        let needs_room = draft.value.is_some() || draft.kind.is_later();
        if needs_room
            && let Some(log) = self.logs.get(&self.me)
            && log.is_full_for(&record, self.max_later())
        {
            return Err(self.full());
        }

        self.first_own.get_or_insert(record.sequence());
        let displaced = self.store(record.clone(), wall, &mut written.batch);
        if !displaced.is_empty() {
            self.displaced.insert(record.sequence(), displaced);
        }

        let log = self.logs.entry(self.me).or_default();
        log.complete = log.top;
        self.save_extent(&self.me, &mut written.batch);
        written.records.push(record);
        Ok(())
    }

    /// Writes all own records that a checkpoint would void again, followed by a checkpoint.
    pub(super) fn compact(
        &mut self,
        identity: &Identity,
        wall: WallMicros,
        written: &mut Written,
    ) -> Result<(), WriteError> {
        let floor = self.last_sequence(&self.me).saturating_add(1);
        let mut mine = self.records_that_count(&self.me);
        mine.retain(|r| {
            r.kind().is_voidable() && r.kind() != Kind::CHECKPOINT && !r.is_tombstone()
        });

        for record in mine {
            self.rewrite(&record, identity, wall, written)?;
        }

        let slot = (Kind::CHECKPOINT, Vec::new());
        self.append(&slot, Some(&checkpoint(floor)), 0, identity, wall, written)
    }

    pub(super) fn rewrite(
        &mut self,
        record: &Record,
        identity: &Identity,
        wall: WallMicros,
        written: &mut Written,
    ) -> Result<(), WriteError> {
        let value = (!record.is_tombstone()).then(|| record.value());
        let slot = slot_of(record);

        // With a new timestamp, the record would undo what other members have written since.
        let stamp = match self.winner(&slot) {
            Some(winner)
                if winner.writer() != self.me && self.stored(&self.me, &slot) == Some(record) =>
            {
                record.stamp().min(winner.stamp().previous())
            }
            Some(_) if record.is_tombstone() => record.stamp(),
            _ => return self.append(&slot, value, record.network(), identity, wall, written),
        };

        let draft = Draft {
            generation: self.generation,
            sequence: self.next_sequence()?,
            stamp,
            network: record.network(),
            kind: slot.0,
            key: &slot.1,
            value,
        };
        self.append_draft(&draft, identity, wall, written)
    }
}
