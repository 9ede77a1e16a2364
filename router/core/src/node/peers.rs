//! State that this host keeps of its peers, besides their sessions.

pub(super) mod addresses;
pub(super) mod carriers;
mod large;
pub(super) mod lost;
pub(super) mod numbers;
mod outages;
mod returning;
mod strain;
pub(super) mod unheard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::carriers::Carriers;
use crate::membership::Membership;
use crate::session::transport::Transport;
use crate::store::Stored;
use addresses::Reflexive;
use numbers::Numbers;
use outages::Outages;
use unheard::Unheard;
use weft_model::objects::Liveness;
use weft_model::underlay::UnderlayAddr;
use weft_model::{NodeId, Now};

/// How long a member must be down before others stop counting on it. Longer than a reboot.
const ABSENT_AFTER: Duration = Duration::from_secs(600);

pub(super) struct Peers {
    pub(super) membership: Membership,
    pub(super) carriers: Carriers,
    pub(super) numbers: Numbers,
    pub(super) outages: Outages,
    /// Sessions that still accept packets, by their local index.
    receivers: BTreeMap<u32, Arc<Transport>>,
    /// Peers that this host has not heard for more than a second.
    silent: BTreeSet<NodeId>,
    unheard: Unheard,
    /// Members that are down, and since when this start knows.
    down_since: BTreeMap<NodeId, Now>,
    /// Those of them that have been down for [`ABSENT_AFTER`].
    absent: BTreeSet<NodeId>,
    /// Peers that are alive again, but may not be able to answer connections yet.
    returning: BTreeSet<NodeId>,
    /// Source address of this host for each peer address. Only the `vxlan` carrier needs it.
    path_source: BTreeMap<SocketAddr, IpAddr>,
    /// Addresses that DNS has for unreachable members.
    found: BTreeMap<NodeId, Vec<UnderlayAddr>>,
    /// Addresses at which peers see this node.
    reflexive: Reflexive,
}

impl Peers {
    pub(super) fn new(
        membership: Membership,
        carriers: Carriers,
        others: BTreeSet<NodeId>,
        stored: &Stored,
        now: Now,
    ) -> Self {
        Self {
            membership,
            carriers,
            numbers: Numbers::restore(stored),
            outages: Outages::new(others.iter().copied(), now),
            receivers: BTreeMap::new(),
            silent: BTreeSet::new(),
            unheard: Unheard::new(others, now),
            down_since: BTreeMap::new(),
            absent: BTreeSet::new(),
            returning: BTreeSet::new(),
            path_source: BTreeMap::new(),
            found: BTreeMap::new(),
            reflexive: Reflexive::default(),
        }
    }

    pub(super) fn liveness(&self, id: &NodeId) -> Liveness {
        match self.membership.liveness(id) {
            Liveness::Alive if self.silent.contains(id) => Liveness::Silent,
            liveness => liveness,
        }
    }

    /// Liveness as other parts of weft see it. They would drop a peer's services as soon as it is
    /// down, so a peer that this start has not heard yet is not down for the first seconds.
    pub(super) fn shown_liveness(&self, id: &NodeId) -> Liveness {
        match self.liveness(id) {
            Liveness::Down if self.unheard.contains(id) => Liveness::Unheard,
            Liveness::Alive if self.returning.contains(id) => Liveness::Silent,
            liveness => liveness,
        }
    }

    /// Notes which members are down. Returns whether the absent ones changed.
    pub(super) fn count_absence(&mut self, now: Now, members: Vec<NodeId>) -> bool {
        let down = members
            .into_iter()
            .filter(|id| self.shown_liveness(id) == Liveness::Down);
        self.down_since = down
            .map(|id| (id, self.down_since.get(&id).copied().unwrap_or(now)))
            .collect();
        let absent = BTreeSet::from_iter(self.down_for(now, ABSENT_AFTER));
        std::mem::replace(&mut self.absent, absent) != self.absent
    }

    /// Members that have been down for at least this long, to the minute.
    pub(super) fn down_for(&self, now: Now, time: Duration) -> Vec<NodeId> {
        let long = self
            .down_since
            .iter()
            .filter(|(_, since)| since.plus(time) <= now);
        long.map(|(id, _)| *id).collect()
    }

    pub(super) fn is_absent(&self, id: &NodeId) -> bool {
        self.absent.contains(id)
    }

    /// Peers that are not down.
    pub(super) fn alive(&self) -> BTreeSet<NodeId> {
        self.membership.alive().map(|(id, _)| id).collect()
    }

    pub(super) fn add_receiver(&mut self, transport: Arc<Transport>) {
        self.receivers.insert(transport.local_index(), transport);
    }

    pub(super) fn remove_receiver(&mut self, local_index: u32) {
        self.receivers.remove(&local_index);
    }

    /// Number of sessions that still accept packets, of all peers.
    pub(super) fn receiver_count(&self) -> usize {
        self.receivers.len()
    }

    pub(super) fn receivers_by_peer(&self) -> BTreeMap<NodeId, Vec<Arc<Transport>>> {
        let mut by_peer: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for transport in self.receivers.values() {
            let of_peer = by_peer.entry(transport.peer()).or_default();
            of_peer.push(transport.clone());
        }
        by_peer
    }

    /// Returns whether that changed anything.
    pub(super) fn set_silent(&mut self, peer: NodeId, is_silent: bool) -> bool {
        if is_silent {
            self.silent.insert(peer)
        } else {
            self.silent.remove(&peer)
        }
    }

    /// Returns whether this start has only just heard the peer for the first time.
    pub(super) fn on_alive(&mut self, peer: &NodeId) -> bool {
        self.down_since.remove(peer);
        self.absent.remove(peer);
        self.outages.on_up(peer);
        self.unheard.remove(peer)
    }

    /// Time until which members that this start has not heard may be up or down.
    pub(super) fn unheard_until(&self) -> Option<Now> {
        self.unheard.deadline()
    }

    /// Returns whether the view changes: peers count as down, or are no longer awaited.
    pub(super) fn expire(&mut self, now: Now) -> bool {
        self.unheard.expire(now) | self.outages.expire(now)
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        let [membership, carriers] = [self.membership.deadline(), self.carriers.deadline()];
        let unheard = self.unheard.deadline();
        [membership, carriers, unheard, self.outages.deadline()]
            .into_iter()
            .flatten()
            .min()
    }
}
