//! The course of a record: it is written to the catalog, stored, and published once it is durable.
//! Then the parts that depend on the catalog are updated.
//!
//! A write that changes nothing may be durable at once, so [`Cluster::on_catalog`] may run within
//! any write.

use std::time::Duration;

use super::Cluster;
use crate::catalog::Written;
use crate::mutation;
use crate::mutation::Mutation;
use crate::node::durable::Then;
use crate::node::io::{CommandError, Output};
use crate::node::pause::between_updates;
use crate::roster::Issued;
use crate::session::join::Verdict;
use crate::store::Batch;
use weft_model::objects::{Kind, Object, WriteError};
use weft_model::warning::ClusterWarning;
use weft_model::{NodeId, Now};

impl Cluster {
    /// Queues a batch and takes the steps in `then` once it is durable. An empty batch is durable
    /// as soon as all earlier ones are.
    pub(super) fn persist(
        &mut self,
        now: Now,
        batch: Batch,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) {
        let steps = self.writing.queue(batch, then, out);
        self.perform(now, steps, out);
    }

    /// Writes an object, publishes it, and then takes the steps in `then`.
    pub(super) fn put(
        &mut self,
        now: Now,
        object: &Object,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let written = self.replica.write(object, self.time(now))?;
        self.publish(now, written, then, out);
        Ok(())
    }

    /// Removes an object, publishes that, and then takes the steps in `then`.
    pub(super) fn remove(
        &mut self,
        now: Now,
        kind: Kind,
        key: &[u8],
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let written = self.replica.remove(kind, key, self.time(now))?;
        self.publish(now, written, then, out);
        Ok(())
    }

    pub(super) fn publish(
        &mut self,
        now: Now,
        written: Written,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) {
        self.start_level_if_used(now, out);
        self.hold_back(&written);
        let mut all = vec![Then::Publish(written.records)];
        all.extend(then);
        self.persist(now, written.batch, all, out);
    }

    fn hold_back(&mut self, written: &Written) {
        if !mutation::is_on(Mutation::TellBeforeSynced) {
            self.replica.catalog.hold_back(&written.records);
        }
    }

    /// Publishes own records that had to be written again, or warns that the write failed.
    pub(super) fn publish_rewritten(
        &mut self,
        now: Now,
        written: Result<Written, WriteError>,
        out: &mut Vec<Output>,
    ) {
        match written {
            Ok(written) => self.publish(now, written, Vec::new(), out),
            Err(why) => out.push(Output::ClusterWarning(
                ClusterWarning::RecordsNotRewritten { why },
            )),
        }
    }

    /// Queues the roster record that admits a node together with the node's first addresses. Both
    /// go into one batch: addresses granted to a node that was never admitted, because the power
    /// failed in between, would be lost.
    pub(super) fn publish_admission(
        &mut self,
        now: Now,
        mut admission: Issued,
        donations: Vec<Written>,
        then: Then,
        out: &mut Vec<Output>,
    ) {
        let mut all = Vec::new();
        for donation in donations {
            self.hold_back(&donation);
            admission.change.batch.append(donation.batch);
            all.push(Then::Publish(donation.records));
        }

        all.push(then);
        self.publish_roster(now, admission, all, out);
    }

    /// Queues a roster record of this node. Peers receive it once it is durable.
    pub(super) fn publish_roster(
        &mut self,
        now: Now,
        issued: Issued,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) {
        self.replica.meta.roster.hold_back(&issued.bytes);
        let mut all = vec![Then::PublishRoster(issued.bytes)];
        all.extend(then);
        self.persist(now, issued.change.batch, all, out);
    }

    pub(super) fn perform(&mut self, now: Now, then: Vec<Then>, out: &mut Vec<Output>) {
        for step in then {
            match step {
                Then::Publish(records) => {
                    if let Some(last) = records.last() {
                        self.replica.catalog.on_synced(last);
                    }
                    self.sync.on_local(now, &records, &mut self.sync_events);
                    self.on_catalog(now, out);
                }
                Then::Reply(id, reply) => {
                    self.changes.show(out);
                    out.push(Output::Reply(id, Ok(reply)));
                }
                Then::Welcome(handle) => {
                    self.admissions
                        .welcome(handle, &self.config, &self.replica, &self.peers)
                }
                Then::AcceptJoin(handle) => self.admissions.answer(handle, Verdict::Accepted),
                Then::PublishRoster(record) => {
                    self.replica.meta.roster.on_synced(&record);
                    self.sync.on_roster(&record, &mut self.sync_events);
                }
                Then::Answer(caller, answer) => self.answer(now, caller, &answer),
                Then::RequestFromOwner(request) => self.request_address(now, request, out),
                Then::BecomeLater(generation) => self.become_later(now, generation, out),
            }
        }
    }

    /// Handles records from other members: at once, unless a large cluster has just changed.
    pub(super) fn on_records(&mut self, now: Now, out: &mut Vec<Output>) {
        let is_due = self.pause.on_records(now);
        if is_due {
            self.end_pause(now, out);
        }
    }

    /// Handles the records that have arrived during a pause. Must precede decisions about
    /// addresses.
    pub(super) fn end_pause(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.pause.deadline().is_some() {
            self.pause.restart(now, self.update_pause());
            self.on_catalog(now, out);
        }
    }

    pub(in crate::node) fn update_pause(&self) -> Duration {
        let stretch = self.peers.membership().stretch();
        between_updates(self.replica.roster(), self.has_caught_up(), stretch)
    }

    /// Handles a change of the catalog: updates addresses, ring and view.
    pub(super) fn on_catalog(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.replica.catalog.has_changed() {
            return;
        }
        if self.lifecycle.is_ready() {
            let closed = self.replica.catalog.close_own_log();
            self.writing.store(closed, out);
        }

        let changes = self.replica.catalog.take_changes();
        if !changes.nodes.is_empty() {
            self.read_levels(now, &changes.nodes, out);
        }
        for peer in &changes.nodes {
            // The record of a removed node still counts, but nobody connects to it.
            let is_peer = *peer != self.replica.id() && self.replica.roster().is_member(peer);
            if is_peer && self.replica.catalog.node(peer).is_some() {
                self.peers.update_addresses(now, *peer, &self.replica);
                self.peers.prove_start(now, *peer, &self.replica.catalog);
            }
        }
        for id in &changes.keys {
            self.check_key(id, out);
        }

        let mine = changes
            .endpoints
            .iter()
            .filter(|(of, _)| *of == self.replica.id());
        self.occupancy
            .on_endpoints(mine.map(|(_, key)| key.clone()));

        let (space_changed, resting) =
            self.space
                .update(now, &self.replica.meta, &self.replica.catalog, &changes);
        self.writing.store(resting, out);
        self.changes.mark_tunnels_if(space_changed);

        let duplicates = self.replica.catalog.duplicates_under(&changes.shared);
        self.upkeep
            .report_duplicates(duplicates, &self.replica, out);
        self.changes.mark_view();
        self.upkeep.schedule_check(now);

        self.retry_waiting(now, out);
        self.retry_early_requests(out);
        if space_changed {
            self.maintain_space(now, out);
            self.finish_removals(now, out);
        }

        let services_changed = changes.has_shared(Kind::SERVICE);
        if changes.has_shared(Kind::NETWORK) {
            self.request_shares(now);
        }
        if services_changed || changes.has_shared(Kind::NETWORK) {
            self.remove_orphaned_extras(now, out);
        }
        if services_changed || space_changed && !self.upkeep.are_vips_unique() {
            self.separate_services(now, out);
        }
        self.update_secret(now, out);
    }

    /// Ends the session with a node that has signed another key than its admission has.
    fn check_key(&mut self, id: &NodeId, out: &mut Vec<Output>) {
        let Some(Object::NoiseKey(key)) = self.replica.catalog.own_object(id, Kind::NOISE_KEY, &[])
        else {
            return;
        };

        let was_wrong = self.replica.meta.roster.set_signed_key(*id, key);
        if was_wrong {
            self.peers.close_session(id);
            let node = self.replica.describe_node(id);
            self.upkeep
                .warn_once(ClusterWarning::KeyMismatch { node }, out);
        }
    }

    /// Removes this node's companion records of services and networks that were removed.
    fn remove_orphaned_extras(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.may_write() {
            return;
        }

        for (kind, key) in self.replica.catalog.orphaned_extras() {
            // Ignore errors: the record has no effect without its object, even if a new one has the
            // same name.
            let _ = self.remove(now, kind, &key, Vec::new(), out);
        }
    }
}
