//! Addresses that change their owner without a request: this node claims them from nodes that are
//! gone, or loses them to another node's claim.

use std::collections::BTreeMap;
use std::time::Duration;

use super::inheritance::Inheritance;
use super::intervals::intersect;
use super::{SETTLE, Space};
use crate::ipam::{Interval, Ring};
use crate::node::changes::Changes;
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::roster::Status;
use weft_model::objects::{Endpoint, Liveness, Vote};
use weft_model::waits::Wait;
use weft_model::warning::ClusterWarning;
use weft_model::{NetworkName, NodeId, Now};

/// How long an endpoint keeps an address in another node's part, if the part was taken by force, or
/// if another node confirmed the owner.
const CONFIRMED_LOSS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it keeps the address if no other node confirmed the owner.
const LOSS_TIMEOUT: Duration = Duration::from_secs(60);
/// Most pieces of the range that a node claims at a time.
const MAX_CLAIMS: usize = 64;

/// The nodes whose grants this node may take back.
#[derive(Clone, Copy)]
pub(in crate::node) enum Giver {
    ThisNode,
    /// Nodes that this one has declared destroyed, and that were admitted on a void branch. Their
    /// chains never arrive, so the ring can't learn that their grants are void.
    Destroyed,
}

impl Giver {
    fn includes(self, id: &NodeId, replica: &Replica) -> bool {
        match self {
            Self::ThisNode => *id == replica.id(),
            Self::Destroyed => {
                let roster = replica.roster();
                let is_void = *id != roster.founder() && roster.admitter_of(id).is_none();
                is_void && replica.own_vote(id).gone == Some(Vote::BY_FORCE)
            }
        }
    }
}

impl Space {
    /// Returns addresses that fell back to a removed node. A removal names the last valid record of
    /// the removed node, as far as the remover knew. Addresses granted to this node by a later
    /// record are in use here, and the giver's voters never locked them, so this node claims them.
    pub(in crate::node) fn take_fallen_back(&mut self, replica: &Replica) -> Vec<Interval> {
        let Some(before) = self.former_ring.take() else {
            return Vec::new();
        };

        let mut lost = Vec::new();
        for (start, last) in before.parts(&replica.id()) {
            for part in self.ring.owners_of(start, last) {
                if replica.roster().revoked().contains_key(&part.owner) {
                    lost.push((part.first, part.last));
                }
            }
        }

        lost.retain(|part| !gave_away_since(*part, &before, replica));
        lost.truncate(MAX_CLAIMS);
        lost
    }

    /// Returns addresses granted to nodes that the roster no longer knows, because the branch of
    /// a forked chain that admitted them is void. This node must have caught up first: after
    /// restoring an old disk it may not know all members yet.
    pub(in crate::node) fn granted_to_strangers(
        &mut self,
        now: Now,
        giver: Giver,
        has_caught_up: bool,
        replica: &Replica,
    ) -> Vec<Interval> {
        if replica.roster().forks().is_empty() {
            return Vec::new();
        }

        let donations = replica.catalog.grants();
        let donations = donations.iter().filter(|(by, grant)| {
            replica.roster().status(&grant.to) == Status::Unknown && giver.includes(by, replica)
        });
        let parts = donations.flat_map(|(_, grant)| {
            let owned = self.ring.parts(&grant.to);
            intersect(&owned, &[(grant.start, grant.last)])
        });
        let parts: Vec<Interval> = parts.take(MAX_CLAIMS).collect();

        if !parts.is_empty() && !has_caught_up {
            self.wake(now.plus(SETTLE));
            return Vec::new();
        }
        parts
    }

    /// Begins a pass over the removals, if there are any.
    pub(in crate::node) fn begin_inheritance(
        &mut self,
        replica: &Replica,
        peers: &Peers,
    ) -> Option<Inheritance> {
        if replica.roster().revoked().is_empty() {
            return None;
        }
        Some(Inheritance::new(
            self.unfinished.take(),
            &self.ring,
            replica,
            peers,
        ))
    }

    pub(in crate::node) fn end_inheritance(&mut self, inheritance: Inheritance) {
        if let Some(unfinished) = inheritance.into_unfinished() {
            self.unfinished = Some(unfinished);
        }
    }

    pub(in crate::node) fn note_destroyed(&mut self, subject: NodeId, replica: &Replica) {
        // Another remover may have records of the subject that are still on their way here.
        let removal = replica.roster().revoked().get(&subject);
        if removal.is_some_and(|removal| removal.by == replica.id()) {
            self.declared_destroyed.insert(subject);
        }
    }

    /// Returns the destroyed nodes that own addresses again, and of which records are missing. A
    /// liar's log can have a gap forever, and `--force` did not wait for it either. A stored vote
    /// is not enough: after a restore, the missing records may be grants to live nodes.
    pub(in crate::node) fn destroyed_with_gaps(&self, inheritance: &Inheritance) -> Vec<NodeId> {
        let owners = inheritance.owners_with_gaps();
        owners
            .filter(|id| self.declared_destroyed.contains(id))
            .collect()
    }

    /// Makes the next pass check all removals.
    pub(in crate::node) fn recheck_removals(&mut self) {
        self.unfinished = None;
    }

    /// Returns the node that gets a destroyed node's part, which begins at `ip`.
    ///
    /// In an old cluster it is the last live member that granted the address. Otherwise short-lived
    /// hosts would pass more and more pieces on to each other, with a permanent grant each time.
    pub(in crate::node) fn forced_heir(ip: u32, replica: &Replica, peers: &Peers) -> NodeId {
        if !replica.roster().is_old() {
            return replica.id();
        }

        let grants = replica.catalog.grants().into_iter().filter(|(by, grant)| {
            (grant.start..=grant.last).contains(&ip)
                && grant.to != *by
                && replica.roster().is_member(by)
                && peers.liveness(by) == Liveness::Alive
        });
        grants
            .max_by_key(|(_, grant)| (grant.epoch, grant.version))
            .map_or(replica.id(), |(by, _)| by)
    }

    /// Moves own endpoints to new addresses where the ring gives their addresses to another node.
    /// That happens if both sides of a split took a removed node's part by force, and the other
    /// side's claim won. The containers keep running.
    ///
    /// A node that was restored from a backup knows its endpoints before it knows the grants of
    /// their addresses. So the loss must last for a while, or be confirmed by other nodes.
    /// `agreed` is the last time at which this node had the same records as a peer.
    ///
    /// Returns the endpoints to write, each with a warning.
    pub(in crate::node) fn readdress(
        &mut self,
        now: Now,
        agreed: Option<Now>,
        replica: &Replica,
        changes: &mut Changes,
    ) -> Vec<(Endpoint, ClusterWarning)> {
        let before = std::mem::take(&mut self.lost);
        let mut stranded = BTreeMap::new();
        let mut moved = Vec::new();

        for (owner, endpoint) in self.own_endpoints_elsewhere(replica) {
            let since = before.get(&endpoint.id).copied().unwrap_or(now);
            let is_confirmed =
                agreed.is_some_and(|at| at > since) || self.ring.was_forced(endpoint.ip);
            let timeout = if is_confirmed {
                CONFIRMED_LOSS_TIMEOUT
            } else {
                LOSS_TIMEOUT
            };
            if now.since(since) < timeout {
                self.lost.insert(endpoint.id, since);
                self.due = Some(now.plus(CONFIRMED_LOSS_TIMEOUT));
                continue;
            }

            let Some(ip) = self.another_address(&endpoint.network, replica) else {
                self.lost.insert(endpoint.id, since);
                *stranded.entry(endpoint.network).or_default() += 1;
                self.wake(now.plus(SETTLE));
                continue;
            };

            let warning = ClusterWarning::AddressTaken {
                endpoint: endpoint.id,
                names: endpoint.names.clone(),
                old: endpoint.ip,
                ip,
                owner: replica.describe_node(&owner),
            };
            moved.push((Endpoint { ip, ..endpoint }, warning));
        }

        changes.mark_view_if(self.stranded != stranded);
        self.stranded = stranded;
        moved
    }

    /// Networks in which endpoints have lost their addresses, and no other address is free.
    pub(in crate::node) fn stranded_networks(&self) -> Vec<NetworkName> {
        self.stranded.keys().cloned().collect()
    }

    pub(in crate::node) fn address_waits(&self) -> impl Iterator<Item = Wait> {
        self.stranded
            .iter()
            .map(|(network, endpoints)| Wait::AddressesMissing {
                network: network.clone(),
                endpoints: *endpoints,
            })
    }

    /// Own endpoints whose addresses belong to other nodes, with the owners.
    fn own_endpoints_elsewhere(&self, replica: &Replica) -> Vec<(NodeId, Endpoint)> {
        let me = replica.id();
        replica
            .catalog
            .endpoints_of(&me)
            .filter_map(|endpoint| {
                let owner = self.ring.owner(endpoint.ip)?;
                (owner != me).then(|| (owner, endpoint.clone()))
            })
            .collect()
    }
}

/// Whether this node has granted any of these addresses to others after `before`, which may
/// come from an old disk.
fn gave_away_since(part: Interval, before: &Ring, replica: &Replica) -> bool {
    let (start, last) = part;
    let next = before.takeover(start, last, replica.id(), false);

    let grants = replica.catalog.grants();
    let mut own = grants.iter().filter(|(by, _)| *by == replica.id());
    own.any(|(_, grant)| {
        let overlaps = grant.start <= last && start <= grant.last;
        overlaps && grant.to != replica.id() && grant.version >= next.version
    })
}
