//! Sessions on demand. In a large cluster a node keeps sessions with its
//! [neighbours](crate::membership), and with members that it has traffic or requests for. The
//! others end when they are idle.

use std::collections::BTreeSet;

use super::Peers;
use crate::catalog::Catalog;
use crate::crypto::Random;
use crate::node::changes::Changes;
use crate::node::replica::Replica;
use crate::roster::Roster;
use crate::sync::Sync;
use crate::thresholds::Thresholds;
use weft_model::objects::Liveness;
use weft_model::{NodeId, Now};

/// Number of a member's neighbours that are asked to relay a handshake to it.
const INTRODUCERS: usize = 2;
/// Number of members per minute that a node with many tombstones compares digests with.
const SETTLED_AT_ONCE: usize = 32;

impl Peers {
    /// Decides whether this node talks only to its neighbours. Behind a NAT it talks to all
    /// members, because they can't begin a session with it.
    /// Returns the peers with which to start exchanging records.
    #[must_use]
    pub(in crate::node) fn choose_sparse(
        &mut self,
        now: Now,
        replica: &Replica,
        changes: &mut Changes,
    ) -> BTreeSet<NodeId> {
        let is_sparse = replica.roster().is_large() && !self.reflexive.is_behind_nat();
        if is_sparse == self.membership.is_sparse() {
            return BTreeSet::new();
        }

        self.membership
            .set_sparse(now, is_sparse, &mut self.events.membership);
        self.sessions.set_on_demand(is_sparse);
        changes.mark_view();
        if !is_sparse {
            return self.alive();
        }

        for id in replica.member_ids() {
            self.prove_start(now, id, &replica.catalog);
        }
        BTreeSet::new()
    }

    /// Passes the start in which a member wrote its node record to membership, which otherwise
    /// needs a handshake as proof.
    pub(in crate::node) fn prove_start(&mut self, now: Now, id: NodeId, catalog: &Catalog) {
        if let Some(generation) = catalog.start_of(&id)
            && self.membership.is_sparse()
        {
            self.membership
                .on_record(now, id, generation, &mut self.events.membership);
        }
    }

    /// Asks neighbours of a live member that doesn't answer directly to relay the handshake. Other
    /// relays may have no session with it.
    pub(in crate::node) fn find_introducers(
        &mut self,
        now: Now,
        peer: NodeId,
        roster: &Roster,
        random: &mut Random,
    ) {
        let membership = &self.membership;
        let is_alive = membership.liveness(&peer) == Liveness::Alive;
        if !roster.is_large() || !is_alive || membership.is_suspected(&peer) {
            return;
        }

        let mut candidates = membership.neighbours_of(&peer);
        while candidates.len() > INTRODUCERS {
            candidates.swap_remove(random.range(candidates.len() as u64) as usize);
        }
        self.sessions
            .introduce(now, &peer, candidates, roster, &mut self.events.sessions);
    }

    /// Returns some distant members to compare digests with, while tombstones wait until all
    /// members are known to have them.
    pub(in crate::node) fn distant_to_settle(&self, catalog: &Catalog, sync: &Sync) -> Vec<NodeId> {
        if !self.membership.is_sparse() {
            return Vec::new();
        }

        let count = if catalog.sweepable() >= Thresholds::current().sweep_tombstones {
            SETTLED_AT_ONCE
        } else {
            usize::from(catalog.sweepable() > 0 || catalog.has_collectable())
        };
        sync.least_settled(self.alive())
            .into_iter()
            .take(count)
            .collect()
    }
}
