//! Whether each peer is alive, according to membership and to this host's own observations.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Peers;
use crate::node::changes::Changes;
use crate::node::replica::Replica;
use weft_model::objects::Liveness;
use weft_model::warning::ClusterWarning;
use weft_model::{Generation, NodeId, Now};

/// How long a member must be down before others stop counting on it. Longer than a reboot.
const ABSENT_AFTER: Duration = Duration::from_secs(600);

impl Peers {
    pub(in crate::node) fn liveness(&self, id: &NodeId) -> Liveness {
        match self.membership.liveness(id) {
            // Hosts of the previous release may report it as alive.
            _ if self.levels.is_too_old(id) => Liveness::Down,
            Liveness::Alive if self.silent.contains(id) => Liveness::Silent,
            liveness => liveness,
        }
    }

    /// Liveness as other parts of weft see it. They would drop a peer's services as soon as it is
    /// down, so a peer that this start has not heard yet is not down for the first seconds.
    pub(in crate::node) fn shown_liveness(&self, id: &NodeId) -> Liveness {
        match self.liveness(id) {
            Liveness::Down if self.unheard.contains(id) => Liveness::Unheard,
            Liveness::Alive if self.returning.contains(id) => Liveness::Silent,
            liveness => liveness,
        }
    }

    pub(in crate::node) fn is_down(&self, id: &NodeId) -> bool {
        *id != self.own_id && self.shown_liveness(id) == Liveness::Down
    }

    /// Whether a member is down, and not merely refused because of its version.
    pub(in crate::node) fn seems_dead(&self, id: &NodeId) -> bool {
        self.is_down(id) && !self.levels.is_refused(id)
    }

    /// Notes which members are down, and which of them have become absent.
    pub(in crate::node) fn count_absence(
        &mut self,
        now: Now,
        members: impl Iterator<Item = NodeId>,
        changes: &mut Changes,
    ) {
        self.levels.expire(now);
        self.down_since = members
            .filter(|id| self.shown_liveness(id) == Liveness::Down)
            .map(|id| (id, self.down_since.get(&id).copied().unwrap_or(now)))
            .collect();

        let absent = self.down_for(now, ABSENT_AFTER).into_iter().collect();
        changes.mark_view_if(self.absent != absent);
        self.absent = absent;
    }

    /// Members that have been down for at least this long, to the minute.
    pub(in crate::node) fn down_for(&self, now: Now, time: Duration) -> Vec<NodeId> {
        let long = self
            .down_since
            .iter()
            .filter(|(_, since)| since.plus(time) <= now);
        long.map(|(id, _)| *id).collect()
    }

    pub(in crate::node) fn is_absent(&self, id: &NodeId) -> bool {
        self.absent.contains(id)
    }

    /// Peers that are not down.
    pub(in crate::node) fn alive(&self) -> BTreeSet<NodeId> {
        let alive = self.membership.alive().map(|(id, _)| id);
        alive.filter(|id| !self.levels.is_too_old(id)).collect()
    }

    pub(in crate::node) fn set_silent(
        &mut self,
        peer: NodeId,
        is_silent: bool,
        changes: &mut Changes,
    ) {
        let has_changed = if is_silent {
            self.silent.insert(peer)
        } else {
            self.silent.remove(&peer)
        };
        changes.mark_view_if(has_changed);
    }

    /// Returns whether this start has only just heard the peer for the first time.
    pub(in crate::node) fn on_alive(&mut self, peer: &NodeId) -> bool {
        self.down_since.remove(peer);
        self.absent.remove(peer);
        self.outages.on_up(peer);
        self.unheard.remove(peer)
    }

    pub(in crate::node) fn on_down(&mut self, now: Now, id: NodeId) {
        self.silent.remove(&id);
        self.outages.on_down(now, id);
        if self.membership.is_sparse() {
            self.sessions.give_up(&id, &mut self.events.sessions);
        }
    }

    pub(in crate::node) fn on_heard(&mut self, now: Now, peer: NodeId) {
        self.membership
            .on_seen(now, peer, &mut self.events.membership);
    }

    /// Handles a handshake, which proves that this start of the peer is alive.
    pub(in crate::node) fn on_proven(&mut self, now: Now, peer: NodeId, generation: Generation) {
        self.membership
            .on_proven(now, peer, generation, &mut self.events.membership);
    }

    pub(in crate::node) fn handle_gossip(
        &mut self,
        now: Now,
        peer: NodeId,
        bytes: &[u8],
        changes: &mut Changes,
    ) {
        changes.mark_view_if(self.outages.on_gossip(now));
        self.membership
            .handle(now, peer, bytes, &mut self.events.membership);
    }

    /// Time until which members that this start has not heard may be up or down.
    pub(in crate::node) fn unheard_until(&self) -> Option<Now> {
        self.unheard.deadline()
    }

    /// Ends the periods in which silent peers don't count as down, or are still awaited.
    pub(in crate::node) fn expire_grace_periods(&mut self, now: Now, changes: &mut Changes) {
        changes.mark_view_if(self.unheard.expire(now));
        changes.mark_view_if(self.outages.expire(now));
    }

    pub(in crate::node) fn update_rtts(&mut self) {
        let rtts = self.sessions.peers().filter_map(|peer| peer.rtt);
        self.membership.set_rtts(rtts.collect());
    }

    /// Warnings that this host is too slow, that peers can't hear it, or that packets are lost.
    pub(in crate::node) fn strains(&self, replica: &Replica) -> Vec<ClusterWarning> {
        // An overloaded host can't judge its peers.
        if self.membership.is_overloaded() {
            return vec![ClusterWarning::Overloaded];
        }

        let warnings = self.sessions.peers().filter_map(|session| {
            let node = || replica.describe_node(&session.peer);
            if session.is_deaf {
                return Some(ClusterWarning::PeerDeaf { node: node() });
            }
            let percent = session.lasting_loss?;
            Some(ClusterWarning::PacketLoss {
                node: node().name?,
                percent,
            })
        });
        warnings.collect()
    }
}
