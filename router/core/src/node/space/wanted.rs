//! Chooses the member to request addresses from, when this node has none left for a container or a
//! service, or at its first start.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::Ipv4Net;

use super::Space;
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use weft_model::{NodeId, Now};

/// Time that the addresses granted with the welcome take to arrive as records.
const GRANT_DELAY: Duration = Duration::from_millis(500);
/// How long a new node requests others for a part of the default network.
const SPACE_TIMEOUT: Duration = Duration::from_secs(8);
/// Pause after a refusal before the next member is asked for a first part.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// Number of live hosts that should own a part of each network. Each part costs a permanent record.
const SHARERS: usize = 3;
/// Free addresses that a host must have to be asked for a part that nothing needs yet.
const MIN_SHARED: u64 = 8;

impl Space {
    pub(in crate::node) fn has_default_space(&self, me: &NodeId) -> bool {
        !self
            .ring
            .parts_in(me, &self.plan.default_network())
            .is_empty()
    }

    /// Returns whether the part of the default network that comes with the welcome may still be on
    /// its way. The first call starts the wait.
    pub(in crate::node) fn await_welcome_grant(&mut self, now: Now) -> bool {
        let since = *self.waits_since.get_or_insert(now);
        let is_expected = now.since(since) < GRANT_DELAY;
        if is_expected {
            self.wake(since.plus(GRANT_DELAY));
        }
        is_expected
    }

    /// Returns whether the node should go on requesting a part of the default network. After
    /// [`SPACE_TIMEOUT`] any other part of the range is enough, so that a full default network
    /// keeps no host out.
    pub(in crate::node) fn await_first_space(&mut self, now: Now, me: &NodeId) -> bool {
        let since = *self.waits_since.get_or_insert(now);
        if now.since(since) >= SPACE_TIMEOUT {
            return self.ring.parts(me).is_empty();
        }

        self.wake(since.plus(SPACE_TIMEOUT));
        true
    }

    /// Returns the next member to ask for a part of the default network, or schedules another
    /// attempt.
    pub(in crate::node) fn next_first_donor(
        &mut self,
        now: Now,
        replica: &Replica,
        peers: &Peers,
    ) -> Option<NodeId> {
        if now < self.retry_at {
            self.wake(self.retry_at);
            return None;
        }

        let net = self.plan.default_network();
        let mut donor = self.best_donor(net, &self.refused_by, replica, peers);
        if donor.is_none() {
            self.refused_by.clear();
            donor = self.best_donor(net, &self.refused_by, replica, peers);
        }

        let Some(donor) = donor else {
            // There is no member to ask yet.
            self.wake(now.plus(RETRY_PAUSE));
            return None;
        };
        self.refused_by.insert(donor);
        Some(donor)
    }

    /// Returns each network of which this node should request a part, with the member to ask.
    /// Several live hosts need a part, or else the network's creator would have to be up for the
    /// first container on each other host.
    pub(in crate::node) fn missing_shares(
        &self,
        replica: &Replica,
        peers: &Peers,
    ) -> Vec<(Ipv4Net, NodeId)> {
        let mut live = peers.alive();
        live.insert(replica.id());

        let mut shares = Vec::new();
        for net in replica.catalog.network_blocks() {
            let free = self.allocator.free_by_owner(&net);
            let (owners, others): (Vec<NodeId>, Vec<NodeId>) =
                live.iter().partition(|id| free.contains_key(id));
            let mut next = others.iter().take(SHARERS.saturating_sub(owners.len()));
            if next.any(|id| *id == replica.id())
                && let Some(donor) = self.best_donor(net, &BTreeSet::new(), replica, peers)
                && free[&donor] >= MIN_SHARED
            {
                shares.push((net, donor));
            }
        }
        shares
    }

    /// Pauses after a refusal.
    pub(in crate::node) fn delay_first_space(&mut self, now: Now) {
        self.retry_at = now.plus(RETRY_PAUSE);
    }

    /// Returns the live member outside of `but` that has the most free addresses of `net`, as far
    /// as this node knows. In a large cluster it may have only half as many.
    pub(in crate::node) fn best_donor(
        &self,
        net: Ipv4Net,
        but: &BTreeSet<NodeId>,
        replica: &Replica,
        peers: &Peers,
    ) -> Option<NodeId> {
        let alive = peers.alive();
        let free = self.allocator.free_by_owner(&net).into_iter();
        let mut richest: Vec<(u64, NodeId)> = free
            .filter(|(id, size)| *size > 0 && alive.contains(id) && !but.contains(id))
            .map(|(id, size)| (size, id))
            .collect();
        richest.sort_unstable_by(|a, b| b.cmp(a));

        if replica.roster().is_large() {
            // Many hosts may ask at once, and each gets half of what the one before has left.
            let max = richest.first()?.0;
            richest.retain(|(size, _)| *size * 2 >= max);
            let turn = usize::from(replica.id().0[0]) % richest.len();
            richest.swap(0, turn);
        }
        richest.first().map(|(_, id)| *id)
    }
}
