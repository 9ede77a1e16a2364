//! Decides when this node sweeps its log ([`crate::catalog::Catalog::sweep`]): every minute, and
//! sooner if the log fills up. Also decides which records of removed nodes are obsolete.

use std::time::Duration;

use super::cluster::Cluster;
use super::io::Output;
use crate::catalog::{Retention, Settled};
use crate::mutation;
use crate::mutation::Mutation;
use crate::sync::Past;
use crate::thresholds::Thresholds;
use weft_model::Now;
use weft_model::objects::Abilities;

/// How long equal digests show that this node is not cut off. A snapshot remembers older ones.
const AGREED_FOR: Duration = Duration::from_secs(30);
/// Shortest time between two questions to all peers about what they have.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// What all members had at the last sweep.
    tried: Settled,
    next_question: Now,
}

impl Cluster {
    /// What the members have that a sweep waits for. Those that are down must not make another one
    /// refuse commands: the sweep also voids the records that they return with. A tombstone may
    /// wait for another writer's sweep, so any live member's log counts.
    fn settled(&self) -> Settled {
        let members = || self.roster().members().map(|member| member.id);
        let is_urgent = members().any(|id| !self.is_down(&id) && self.catalog.is_filling(&id));
        self.sync.settled(
            &self.catalog,
            members().filter(|id| !(is_urgent && self.is_down(id))),
        )
    }

    /// Returns the catalog's revision that all members have, also those that are down.
    fn unanimous(&self) -> u64 {
        let members = self.roster().members().map(|member| member.id);
        self.sync.settled(&self.catalog, members).revision
    }

    /// Protects the records that an old disk may lack. Must precede the first write of a start.
    pub(super) fn spare_lost_records(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.sync.past() == Past::Unsure {
            self.spare_records_after_snapshot(now, out);
        }
        self.note_cut_off(now);
    }

    /// Protects the records that this node wrote after its disk or its memory was copied.
    pub(super) fn spare_records_after_snapshot(&mut self, now: Now, out: &mut Vec<Output>) {
        let batch = self.catalog.leave_gap(self.time(now));
        self.persist(now, batch, Vec::new(), out);

        let has_others = self.roster().members().len() > 1;
        self.catalog.set_cut_off(has_others);
    }

    fn note_cut_off(&mut self, now: Now) {
        let has_agreed = self
            .sync
            .agreed()
            .is_some_and(|at| now.since(at) < AGREED_FOR);
        let is_cut_off = self.roster().members().len() > 1 && !has_agreed;
        self.catalog.set_cut_off(is_cut_off);
    }

    /// Deletes the tombstones and replaced records that all members have.
    pub(super) fn clean_up(&mut self, now: Now, out: &mut Vec<Output>) {
        self.note_cut_off(now);

        // A backup can bring back what was deleted without a sweep. But nobody can sweep the log of
        // a removed node.
        let [records, ..] = self.catalog.usage();
        let may_sweep = self.all_understand(Abilities::CLEANUP);
        if !may_sweep || records.reaches(Thresholds::current().urgent_percent) {
            let collected = self.catalog.collect(self.time(now), self.unanimous());
            self.persist(now, collected, Vec::new(), out);
        }
        if !self.may_write() || self.writing.refusal().is_some() {
            return;
        }
        if may_sweep {
            self.catalog.forget_returned();
            self.sweep(now, self.settled(), out);
        } else {
            let written = self.catalog.replace_returned(&self.me, self.time(now));
            if !written.records.is_empty() {
                self.publish(now, written, Vec::new(), out);
            }
        }
    }

    /// Deletes the obsolete records of removed nodes. A young cluster has room for them, and
    /// `weft why` can then name the removed host of a container. While an older member exists, the
    /// others accept such records again, so that all agree.
    pub(super) fn clean_up_removed(&mut self, now: Now, out: &mut Vec<Output>) {
        let roster = &self.meta.roster;
        let is_due = roster.is_old()
            && !roster.has_older_members()
            && !mutation::is_on(Mutation::KeepFormer);
        if is_due && self.sync.is_fetching(now) {
            return self.schedule_check(now);
        }
        let deciding = is_due.then(|| self.succession().deciding());
        let batch = self.catalog.retain(|id| match &deciding {
            Some(_) if roster.is_member(id) => Retention::All,
            Some(deciding) if deciding.contains(id) => Retention::Votes,
            Some(_) => Retention::Lasting,
            None => Retention::All,
        });
        if !batch.is_empty() {
            self.persist(now, batch, Vec::new(), out);
            self.on_catalog(now, out);
        }
    }

    /// Makes room before a command, if many objects were removed lately.
    pub(super) fn make_room(&mut self, now: Now, out: &mut Vec<Output>) {
        let many = Thresholds::current().sweep_tombstones;
        if self.catalog.sweepable() < many
            || now < self.upkeep.cleanup.next_question
            || !self.all_understand(Abilities::CLEANUP)
        {
            return;
        }
        self.upkeep.cleanup.next_question = now.plus(ASK_INTERVAL);
        let settled = self.settled();
        if self.upkeep.cleanup.tried != settled {
            self.sweep(now, settled, out);
        }
        if self.catalog.sweepable() >= many / 2 && !self.roster().is_large() {
            for peer in self.peers.alive() {
                self.start_sync(now, peer);
            }
        }
    }

    fn sweep(&mut self, now: Now, settled: Settled, out: &mut Vec<Output>) {
        if mutation::is_on(Mutation::NeverSweep) {
            return;
        }
        self.upkeep.cleanup.tried = settled;
        // Without room for the sweep itself, the limit's warning is shown.
        let written = self
            .catalog
            .sweep(settled, self.unanimous(), &self.me, self.time(now));
        if let Some(written) = written.ok().filter(|written| !written.records.is_empty()) {
            self.publish(now, written, Vec::new(), out);
        }
    }
}
