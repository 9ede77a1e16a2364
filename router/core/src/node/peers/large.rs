//! Sessions on demand. In a large cluster a node keeps sessions with its
//! [neighbours](crate::membership), and with members that it has traffic or requests for. The
//! others end when they are idle.

use crate::node::cluster::Cluster;
use crate::thresholds::Thresholds;
use weft_model::objects::Liveness;
use weft_model::{NodeId, Now};

/// Number of a member's neighbours that are asked to relay a handshake to it.
const INTRODUCERS: usize = 2;
/// Number of members per minute that a node with many tombstones compares digests with.
const SETTLED_AT_ONCE: usize = 32;

impl Cluster {
    /// Decides whether this node talks only to its neighbours. Behind a NAT it talks to all
    /// members, because they can't begin a session with it.
    pub(in crate::node) fn choose_sparse(&mut self, now: Now) {
        let is_sparse = self.roster().is_large() && !self.peers.reflexive.is_behind_nat();
        if is_sparse == self.peers.membership.is_sparse() {
            return;
        }
        let (membership, events) = (&mut self.peers.membership, &mut self.events.membership);
        membership.set_sparse(now, is_sparse, events);
        self.sessions.set_on_demand(is_sparse);
        self.changes.mark_view();
        if is_sparse {
            let members: Vec<NodeId> = self.roster().members().map(|member| member.id).collect();
            members.iter().for_each(|id| self.prove_start(now, *id));
        } else {
            for id in self.peers.alive() {
                self.start_sync(now, id);
            }
        }
    }

    /// Forgets a peer whose session has ended, or establishes it again if this node needs all
    /// sessions.
    pub(in crate::node) fn on_session_ended(&mut self, now: Now, peer: NodeId) {
        if self.peers.membership.is_sparse() {
            self.stop_sync(now, &peer);
        } else if self.roster().is_large() && self.peers.liveness(&peer) == Liveness::Alive {
            self.start_sync(now, peer);
        }
    }

    /// Passes the start in which a member wrote its node record to membership, which otherwise
    /// needs a handshake as proof.
    pub(in crate::node) fn prove_start(&mut self, now: Now, id: NodeId) {
        let (membership, events) = (&mut self.peers.membership, &mut self.events.membership);
        if let Some(generation) = self.catalog.start_of(&id)
            && membership.is_sparse()
        {
            membership.on_record(now, id, generation, events);
        }
    }

    /// Asks neighbours of a live member that doesn't answer directly to relay the handshake. Other
    /// relays may have no session with it.
    pub(in crate::node) fn find_introducers(&mut self, now: Now, peer: NodeId) {
        let membership = &self.peers.membership;
        let is_alive = membership.liveness(&peer) == Liveness::Alive;
        if !self.roster().is_large() || !is_alive || membership.is_suspected(&peer) {
            return;
        }
        let mut candidates = membership.neighbours_of(&peer);
        while candidates.len() > INTRODUCERS {
            candidates.swap_remove(self.random.range(candidates.len() as u64) as usize);
        }
        let (trust, events) = (&self.meta.roster, &mut self.events.sessions);
        self.sessions
            .introduce(now, &peer, candidates, trust, events);
    }

    /// Compares digests with some distant members while tombstones wait until all members are known
    /// to have them.
    pub(in crate::node) fn settle_distant_members(&mut self, now: Now) {
        if !self.peers.membership.is_sparse() {
            return;
        }
        let count = match self.catalog.sweepable() >= Thresholds::current().sweep_tombstones {
            true => SETTLED_AT_ONCE,
            false => usize::from(self.catalog.sweepable() > 0 || self.catalog.has_collectable()),
        };
        for peer in self
            .sync
            .least_settled(self.peers.alive())
            .into_iter()
            .take(count)
        {
            self.start_sync(now, peer);
        }
    }
}
