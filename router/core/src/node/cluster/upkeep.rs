//! Work that a member begins by itself: the steps of its start, and periodic checks and cleanup.

use super::Cluster;
use crate::catalog::Settled;
use crate::mutation::{self, Mutation};
use crate::node::cleanup::{
    delete_removed, may_delete_removed, note_cut_off, settled_records, spare_lost_records,
    unanimous_revision,
};
use crate::node::durable::Then;
use crate::node::entry::meta::generation_batch;
use crate::node::io::Output;
use crate::roster::Rights;
use crate::store::Batch;
use crate::sync::Past;
use crate::thresholds::Thresholds;
use weft_model::objects::{Endpoint, NodeInfo, Object};
use weft_model::warning::ClusterWarning;
use weft_model::{Generation, Now, warning};

impl Cluster {
    /// Advances the start as far as possible.
    pub(super) fn become_ready(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.lifecycle.is_ready() {
            if !self.sync.ready(now, self.replica.roster()) {
                return;
            }

            let must_become_later = self.overtake_own_log(now, out);
            if must_become_later {
                return;
            }
            self.begin_writing(now, out);
        }

        let roster = self.replica.roster();
        if roster.is_restored()
            && (self.sync.knows_own_chain(now, roster) || roster.check_current().is_ok())
        {
            self.end_restore(out);
        }

        if !self.lifecycle.is_announced() {
            let must_wait = self.await_space(now);
            if must_wait {
                return;
            }

            self.attach_brought_along(now, out);
            self.changes.mark_view();
            self.changes.show(out);
            self.lifecycle.announce(out);
        }
    }

    pub(super) fn end_restore(&mut self, out: &mut Vec<Output>) {
        self.writing
            .store(self.replica.meta.roster.end_restore(), out);
        self.changes.mark_view();
    }

    fn begin_writing(&mut self, now: Now, out: &mut Vec<Output>) {
        self.end_pause(now, out);
        // An old disk may lack records. They need protection before the first write.
        if self.sync.past() == Past::Unsure {
            let batch = spare_lost_records(self.time(now), &mut self.replica);
            self.writing.store(batch, out);
        }
        note_cut_off(now, &mut self.replica, &self.sync);

        let released = self.lifecycle.set_ready();
        self.changes.mark_view();
        for endpoint in released {
            // An error is harmless: nothing is attached there any more.
            let _ = self.release(now, &endpoint, Vec::new(), out);
        }
        let closed = self.replica.catalog.close_own_log();
        self.writing.store(closed, out);

        // A request for addresses may arrive before the first round of maintenance.
        if !mutation::is_on(Mutation::LateLocks) {
            self.space.update_locks(&self.replica, &self.peers);
        }
        // Record this node's voters as soon as it may write.
        self.space.wake(now);
        self.write_node_info(now, out);
    }

    /// Gives containers from a former cluster an address in this one.
    fn attach_brought_along(&mut self, now: Now, out: &mut Vec<Output>) {
        for endpoint in self.lifecycle.take_brought_along() {
            // Without an address the container is skipped here. The shell knows of it, and reports
            // it.
            if let Some(ip) = self.space.another_address(&endpoint.network, &self.replica) {
                let endpoint = Endpoint { ip, ..endpoint };
                let _ = self.put(now, &Object::Endpoint(endpoint), Vec::new(), out);
            }
        }
    }

    /// A peer has had a session with a later start of this node. If no peer knows the current
    /// start, or it has not written anything, the disk is an old copy and the clock is behind: the
    /// node continues as a later start. Otherwise another process has this node's key.
    pub(super) fn on_outdated(&mut self, now: Now, seen: Generation, out: &mut Vec<Output>) {
        if seen < self.lifecycle.generation() || !self.lifecycle.is_believed(seen) {
            return;
        }

        let is_clone = self.lifecycle.is_in_use();
        if is_clone {
            let node = warning::Node {
                id: self.replica.id(),
                name: Some(self.config.name.clone()),
            };
            self.upkeep
                .warn_once(ClusterWarning::CloneOfThisNode { node }, out);
        }
        self.reserve_later(now, seen, !is_clone, out);
    }

    /// Checks before the first write whether this node's own log, which the peers kept, has records
    /// of later starts. A peer that has just started itself may have accepted this start as the
    /// latest. Returns true if the node must become a later start first.
    fn overtake_own_log(&mut self, now: Now, out: &mut Vec<Output>) -> bool {
        let last = self.replica.catalog.outdated_by();
        let Some(last) = last.filter(|last| self.lifecycle.is_believed(*last)) else {
            return false;
        };

        let is_new = self.lifecycle.overtake(last);
        if is_new {
            self.reserve_later(now, last, true, out);
        }
        true
    }

    /// Writes down a generation later than `seen`, so that the next start exceeds it. With
    /// `becomes` the current start takes it on as soon as it is durable.
    fn reserve_later(&mut self, now: Now, seen: Generation, becomes: bool, out: &mut Vec<Output>) {
        let later = Generation(seen.0.saturating_add(1));
        let then = if becomes {
            vec![Then::BecomeLater(later)]
        } else {
            Vec::new()
        };
        self.persist(now, generation_batch(later), then, out);
    }

    /// Continues as a later start, whose generation is on disk, and notifies all peers.
    pub(super) fn become_later(&mut self, now: Now, later: Generation, out: &mut Vec<Output>) {
        let is_later = self.lifecycle.become_later(later);
        if !is_later {
            return;
        }

        let wall = self.time(now);
        let written = self
            .replica
            .catalog
            .become_later(later, &self.replica.me, wall);
        self.publish_rewritten(now, written, out);

        self.peers
            .become_later(now, later, self.random.fork(), self.replica.roster());
        self.on_roster(now, out);
        self.changes.mark_view();
    }

    pub(super) fn run_housekeeping(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.upkeep.is_housekeeping_due(now) || !self.lifecycle.is_ready() {
            return;
        }
        self.upkeep.begin_housekeeping(now);
        self.end_pause(now, out);

        self.replace_rival_checkpoints(now, out);
        self.clean_up(now, out);
        let catalog = &self.replica.catalog;
        for peer in self.peers.distant_to_settle(catalog, &self.sync) {
            self.start_sync(now, peer);
        }

        self.peers
            .count_absence(now, self.replica.member_ids(), &mut self.changes);
        self.request_shares(now);
        self.shorten_chains(now, out);
        self.separate_services(now, out);

        self.removals.recheck_witnesses();
        self.seal_removals(now, out);
        self.space.recheck_removals();
        self.remove_vanished(now, out);
        let dropped = self
            .peers
            .drop_addresses_of_former(self.replica.roster(), false);
        self.store_addresses(now, dropped, out);

        // Endpoints come and go, and with them the addresses that voters should lock.
        self.space.wake(now);
    }

    /// Runs the checks that need the whole catalog.
    pub(super) fn check_catalog(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.lifecycle.is_ready() || self.upkeep.deadline().is_none_or(|at| now < at) {
            return;
        }
        self.upkeep.begin_catalog_check();
        self.end_pause(now, out);

        // A copy of this node, or its own old log, may have replaced the record.
        self.write_node_info(now, out);
        self.update_secret(now, out);
        self.restrict_present_workers(now, out);

        let networks = self.occupancy.networks(&self.replica, &self.space);
        self.occupancy.check_low(&networks, &mut self.changes, out);
        for warning in self.occupancy.check_endpoints(&networks, &self.replica) {
            self.upkeep.warn_once(warning, out);
        }

        self.clean_up_removed(now, out);
        self.request_shares(now);
    }

    /// Stores and publishes a change of the addresses at which peers reach this node.
    pub(super) fn store_addresses(
        &mut self,
        now: Now,
        change: Option<Batch>,
        out: &mut Vec<Output>,
    ) {
        if let Some(batch) = change {
            self.writing.store(batch, out);
            self.write_node_info(now, out);
        }
    }

    pub(super) fn write_node_info(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.lifecycle.is_ready() || self.lifecycle.is_leaving() {
            return;
        }

        let info = NodeInfo {
            name: self.config.name.clone(),
            host_addrs: NodeInfo::fitting_host_addrs(&self.config.host_addrs),
            underlay: self.peers.own_addresses(&self.config.underlay, Rights(0)),
            tcp_port: self.config.tcp_port,
            caps: self.config.level.to_bits(),
            started: self.peers.levels().started(),
        };
        // The record always fits, because all of its lists have limits.
        let _ = self.put(now, &Object::NodeInfo(info), Vec::new(), out);
        let key = Object::NoiseKey(self.replica.me.noise_public());
        let _ = self.put(now, &key, Vec::new(), out);

        if self.replica.roster().is_large()
            && self.writing.refusal().is_none()
            && let Ok(written) = self
                .replica
                .catalog
                .record_start(&self.replica.me, self.time(now))
        {
            self.publish(now, written, Vec::new(), out);
        }
    }

    pub(super) fn correct_stamps(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.may_write() {
            return;
        }

        let written = self
            .upkeep
            .correct_stamps(now, &mut self.clocks, &mut self.replica);
        if let Some(written) = written {
            self.publish(now, written, Vec::new(), out);
        }
    }

    pub(super) fn repair(&mut self, now: Now, out: &mut Vec<Output>) {
        let due = self.repairs.deadline(&self.replica.catalog);
        if due.is_none_or(|due| now < due) {
            return;
        }
        self.repairs.put_off(now);

        let written = self
            .replica
            .catalog
            .repair(&self.replica.me, self.time(now));
        self.publish_rewritten(now, written, out);
    }

    /// Runs with the housekeeping and not at once, so that a copy's grants have time to arrive. The
    /// new checkpoint voids those that are missing.
    fn replace_rival_checkpoints(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.may_write() || self.writing.refusal().is_some() {
            return;
        }

        let written = self
            .replica
            .catalog
            .replace_rivals(&self.replica.me, self.time(now));
        if let Ok(written) = written
            && !written.records.is_empty()
        {
            self.publish(now, written, Vec::new(), out);
        }
    }

    /// Deletes the tombstones and replaced records that all members have.
    fn clean_up(&mut self, now: Now, out: &mut Vec<Output>) {
        note_cut_off(now, &mut self.replica, &self.sync);

        // A backup can bring back what was deleted without a sweep. But nobody can sweep the log of
        // a removed node.
        let [records, ..] = self.replica.catalog.usage();
        if records.reaches(Thresholds::current().urgent_percent) {
            let unanimous = unanimous_revision(&self.replica, &self.sync);
            let collected = self.replica.catalog.collect(self.time(now), unanimous);
            self.writing.store(collected, out);
        }

        if !self.may_write() || self.writing.refusal().is_some() {
            return;
        }
        let settled = settled_records(&self.replica, &self.peers, &self.sync);
        self.sweep(now, settled, out);
    }

    fn clean_up_removed(&mut self, now: Now, out: &mut Vec<Output>) {
        if may_delete_removed(self.replica.roster()) && self.sync.is_fetching(now) {
            return self.upkeep.schedule_check(now);
        }

        let batch = delete_removed(&mut self.replica, &self.space);
        if !batch.is_empty() {
            self.writing.store(batch, out);
            self.on_catalog(now, out);
        }
    }

    /// Makes room before a command, if many objects were removed lately.
    pub(super) fn make_room(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.cleanup.needs_room(now, &self.replica) {
            return;
        }
        self.cleanup.delay_next_question(now);

        let settled = settled_records(&self.replica, &self.peers, &self.sync);
        if !self.cleanup.has_tried(settled) {
            self.sweep(now, settled, out);
        }

        let many = Thresholds::current().sweep_tombstones;
        if self.replica.catalog.sweepable() >= many / 2 && !self.replica.roster().is_large() {
            for peer in self.peers.alive() {
                self.start_sync(now, peer);
            }
        }
    }

    fn sweep(&mut self, now: Now, settled: Settled, out: &mut Vec<Output>) {
        let time = self.time(now);
        let written = self
            .cleanup
            .sweep(settled, time, &mut self.replica, &self.sync);
        if let Some(written) = written {
            self.publish(now, written, Vec::new(), out);
        }
    }
}
