//! An administrator's records that limit what workers and removed keys can do.

use std::time::Duration;

use super::Cluster;
use crate::mutation::{self, Mutation};
use crate::node::io::Output;
use crate::node::space::ownership::{Ownership, Room};
use crate::roster::Note;
use weft_model::objects::{Confirmation, Object};
use weft_model::warning::ClusterWarning;
use weft_model::{NodeId, Now};

/// Most seals per round. Each makes all members evaluate the roster.
const MAX_SEALS: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Cluster {
    /// Does nothing if this node's chain is full, which `weft status` reports.
    pub(super) fn publish_note(&mut self, now: Now, note: Note, out: &mut Vec<Output>) {
        if let Ok(issued) = self.replica.meta.roster.note(&self.replica.me, note) {
            self.publish_removal(now, issued, out);
        }
    }

    pub(super) fn may_seal() -> bool {
        // Seals would hide mistakes in the rules for unsealed removals.
        let unsealed = [
            Mutation::NeverSeal,
            Mutation::ForgetWitnesses,
            Mutation::CountThePresent,
        ];
        !unsealed.into_iter().any(mutation::is_on)
    }

    /// Seals the removals that their issuers have not sealed.
    pub(super) fn seal_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.knows_the_present() || !Self::may_seal() {
            return;
        }

        let roster = self.replica.roster();
        let mut removed = self.replica.removed();
        // If an administrator's seal does not count, it is the next one's turn.
        removed.retain(|id| {
            !roster.is_sealed(id)
                && self.is_first_administrator(|by| roster.missing_seal(by, id).is_some())
        });

        let mut count = 0;
        for id in removed {
            if count < MAX_SEALS {
                count += usize::from(self.seal_removal(now, &id, out));
            }
        }
    }

    /// Returns whether it has added a seal.
    pub(super) fn seal_removal(&mut self, now: Now, id: &NodeId, out: &mut Vec<Output>) -> bool {
        let me = self.replica.id();
        let roster = self.replica.roster();
        match roster.missing_seal(&me, id) {
            Some(seal) if !roster.would_change_members(&me, seal) => {
                self.publish_note(now, seal, out);
                true
            }
            _ => false,
        }
    }

    /// Begins the restriction in a cluster that had workers before its upgrade.
    pub(super) fn restrict_present_workers(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.is_first_administrator(|_| true) && self.has_workers() {
            self.restrict_workers(now, out);
        }
    }

    /// Confirms the workers' grants that are in force, so that no address changes its owner. All
    /// further grants of workers rank last.
    pub(super) fn restrict_workers(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.replica.roster().restricts_workers()
            || (self.has_workers() && !self.knows_the_present())
            || mutation::is_on(Mutation::TrustWorkers)
        {
            return;
        }

        let earlier = Ownership::of(&self.replica.meta, &self.replica.catalog).unconfirmed;
        let is_complete = self.write_confirmations(now, earlier, Room::of(&self.replica), out);
        if is_complete {
            self.publish_note(now, Note::RestrictWorkers, out);
        }
    }

    fn has_workers(&self) -> bool {
        let roster = self.replica.roster();
        self.replica.member_ids().any(|id| roster.is_worker(&id))
    }

    /// Makes the workers' grants that are in force permanent.
    pub(super) fn confirm_grants(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.space.awaits_administrator() {
            return;
        }
        // Other administrators' confirmations may be on their way.
        if !self.has_caught_up() && now < self.sync.ready_by() {
            return self.space.wake(now.plus(RETRY_INTERVAL));
        }

        let room = Room::of(&self.replica);
        let are_all_full = self.live_administrators().all(|id| !room.has_any(&id));
        if !self.is_first_administrator(|id| are_all_full || room.has_any(id)) {
            return;
        }

        let mut confirmations = self.space.take_unconfirmed();
        let rank = room.next_rank(self.trusted_seconds(now));
        for confirmation in &mut confirmations {
            confirmation.rank = rank;
        }
        self.write_confirmations(now, confirmations, room, out);
    }

    /// Returns whether there was room for all.
    fn write_confirmations(
        &mut self,
        now: Now,
        all: Vec<Confirmation>,
        mut room: Room,
        out: &mut Vec<Output>,
    ) -> bool {
        let mut is_complete = true;
        for confirmation in all {
            let object = Object::Confirmation(confirmation);
            if self.has_written(&object) {
                continue;
            }

            let has_room = room.take(self.replica.id(), confirmation.worker);
            if !has_room || self.put(now, &object, Vec::new(), out).is_err() {
                let node = self.replica.describe_node(&confirmation.worker);
                self.upkeep
                    .warn_once(ClusterWarning::GrantsUnconfirmed { node }, out);
                is_complete = false;
            }
        }
        is_complete
    }

    /// Whether this node has a record with the object's key.
    fn has_written(&self, object: &Object) -> bool {
        let catalog = &self.replica.catalog;
        catalog
            .own_object(&self.replica.id(), object.kind(), &object.key())
            .is_some()
    }

    /// Whether this node may write, and has the records of the time in which it was off.
    fn knows_the_present(&self) -> bool {
        let is_alone = self.replica.roster().members().len() == 1;
        self.may_write() && self.writing.refusal().is_none() && (self.has_caught_up() || is_alone)
    }

    pub(super) fn is_first_administrator(&self, is_able: impl Fn(&NodeId) -> bool) -> bool {
        self.live_administrators().find(is_able) == Some(self.replica.id())
    }

    fn live_administrators(&self) -> impl Iterator<Item = NodeId> {
        let members = self.replica.member_ids();
        members.filter(|id| self.replica.roster().is_administrator(id) && !self.peers.is_down(id))
    }
}
