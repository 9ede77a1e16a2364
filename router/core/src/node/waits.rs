//! Finds what waits for other hosts, and how much of each limit is used.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;

use super::cluster::Cluster;
use super::entry::admission::MAX_ROSTER;
use crate::ipam::subtract;
use crate::mutation;
use crate::mutation::Mutation;
use weft_model::objects::{Abilities, Liveness, size_of};
use weft_model::waits::{Limit, Usage, Wait};
use weft_model::warning::Node;
use weft_model::{NodeId, PeerNumber};

impl Cluster {
    pub(super) fn usage(&self) -> Vec<Usage> {
        let (roster, vips) = (self.roster(), self.space.plan.vips());
        let peers = roster.members().len().saturating_sub(1);
        let mut all = self.catalog.usage().to_vec();
        all.extend([
            Usage::new(Limit::RosterBytes, roster.size(), MAX_ROSTER),
            Usage::new(
                Limit::RosterRecords,
                roster.chain_len(&self.me.id()) as usize,
                roster.max_own_links() as usize,
            ),
            Usage::new(Limit::Peers, peers, PeerNumber::MAX.0.into()),
            Usage {
                limit: Limit::VirtualIps,
                used: self.space.allocator.used(&vips),
                max: size_of(&vips),
            },
        ]);
        all
    }

    pub(super) fn waits(&self) -> Vec<Wait> {
        if mutation::is_on(Mutation::HideWaits) {
            return Vec::new();
        }
        let mut waits = self.removal_waits();
        let members = self.roster().members().map(|member| member.id);
        let live = members.filter(|id| !self.is_down(id));
        // Hosts that miss the same voters need the same commands.
        let mut reported = BTreeSet::new();
        for wait in live.filter_map(|owner| self.missing_voters(&owner)) {
            if reported.insert(wait.hosts_to_remove().to_vec()) {
                waits.push(wait);
            }
        }
        waits.extend(self.cleanup_wait());
        waits.extend(self.address_waits());
        waits
    }

    pub(super) fn is_down(&self, id: &NodeId) -> bool {
        *id != self.me.id() && self.peers.shown_liveness(id) == Liveness::Down
    }

    /// Returns the wait of an owner that has lost the majority of its voters, if that matters or
    /// has lasted.
    fn missing_voters(&self, owner: &NodeId) -> Option<Wait> {
        let (wait, silent) = self.lost_majority(owner)?;
        let locked = self.succession().locked(owner);
        let is_all_locked = |net: &Ipv4Net| {
            let parts = self.space.ring.parts_in(owner, net);
            !parts.is_empty() && subtract(&parts, &locked).is_empty()
        };
        let is_all_locked = is_all_locked(&self.space.plan.default_network())
            || self.catalog.network_blocks().iter().any(is_all_locked);
        let has_lasted = |id: &NodeId| self.peers.is_absent(id);
        (is_all_locked || silent.iter().any(has_lasted)).then_some(wait)
    }

    /// Returns the wait and the silent voters, if the owner can't change its locks.
    pub(super) fn lost_majority(&self, owner: &NodeId) -> Option<(Wait, Vec<NodeId>)> {
        let voters = self.succession().voters(owner);
        let mut silent = Vec::from_iter(voters.iter().copied().filter(|id| self.is_down(id)));
        // Removed ones never return.
        silent.sort_by_key(|id| (self.roster().is_member(id), !self.peers.is_absent(id)));
        let needed = (silent.len() * 2 + 1)
            .checked_sub(voters.len())
            .filter(|n| *n > 0 && !voters.is_empty())?;
        let wait = Wait::VotersMissing {
            owner: self.unique_name(owner),
            silent: self.unique_names(&silent),
            needed,
        };
        Some((wait, silent))
    }

    /// Returns the wait if this node's log fills up with tombstones that it can't delete.
    pub(super) fn cleanup_wait(&self) -> Option<Wait> {
        if !self.catalog.is_filling(&self.me.id()) {
            return None;
        }
        let older = self
            .abilities()
            .into_iter()
            .filter(|(_, known)| !known.has(Abilities::CLEANUP));
        let (silent, older): (Vec<NodeId>, Vec<NodeId>) =
            older.map(|(id, _)| id).partition(|id| self.is_down(id));
        let (silent, older) = (self.unique_names(&silent), self.unique_names(&older));
        (!silent.is_empty() || !older.is_empty()).then_some(Wait::CleanupWaits { silent, older })
    }

    /// Describes a node as commands accept it: by its id, if another one has the same name.
    pub(super) fn unique_name(&self, id: &NodeId) -> Node {
        self.unique_names([id]).remove(0)
    }

    pub(super) fn unique_names<'a>(&self, ids: impl IntoIterator<Item = &'a NodeId>) -> Vec<Node> {
        // Per name: how many members have it, and how many nodes.
        let counts = LazyCell::new(|| {
            let mut counts: BTreeMap<_, (usize, usize)> = BTreeMap::new();
            for id in self.catalog.writers() {
                if let Some(info) = self.catalog.node(id) {
                    let (members, nodes) = counts.entry(&info.name).or_default();
                    *members += usize::from(self.roster().is_member(id));
                    *nodes += 1;
                }
            }
            counts
        });
        let describe = |id| {
            let mut node = self.describe_node(id);
            node.name.take_if(|name| {
                let (members, nodes) = counts.get(&*name).copied().unwrap_or_default();
                if self.roster().is_member(id) {
                    members > 1
                } else {
                    nodes > 1
                }
            });
            node
        };
        ids.into_iter().map(describe).collect()
    }
}
