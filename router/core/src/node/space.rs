//! Ownership of parts of the address range over time. This node records the voters of its own part,
//! promises to honour the voters that other nodes recorded, notes removals, and takes over the
//! parts of removed nodes. [`crate::voters`] has the rules. Every step is a record: it is durable
//! before others see it, and members that were away receive it later.
//!
//! [`Space`] decides, and returns the objects to write. It learns of its own records like of all
//! others, in [`Space::update`].

pub(super) mod claims;
mod destroyed;
pub(super) mod donations;
mod inheritance;
mod intervals;
mod locks;
pub(super) mod ownership;
mod shortage;
mod succession;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;

use super::entry::meta::Meta;
use super::io::Request;
use super::purpose::{AttachRequest, Reuse};
use super::replica::Replica;
use super::requests::Caller;
use crate::catalog::{Catalog, Changes};
use crate::ipam::{Allocator, ExactError, Interval, Ring};
use crate::store::{Batch, Stored};
use destroyed::Destroyed;
use inheritance::Unfinished;
use ownership::Ownership;
use succession::Succession;
use weft_model::objects::{Confirmation, Kind};
use weft_model::{AddressPlan, EndpointId, NetworkName, NodeId, Now};

/// Shortest time between two sets of voters, so that ten hosts that join together need one new set,
/// not ten.
const SETTLE: Duration = Duration::from_secs(2);

/// Why there is no address for an attachment.
pub(super) enum NoAddress {
    NoNetwork,
    Exhausted(Ipv4Net),
    Exact(ExactError),
}

/// A member's request that waits for this node's voters.
#[derive(Debug)]
pub(super) struct SpaceRequest {
    caller: Caller,
    wanted: Request,
    deadline: Now,
}

/// Revisions of everything that decides which promises this node owes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PromiseInputs {
    forced_votes: Option<u64>,
    own_votes: u64,
    sets: u64,
    roster: u64,
}

/// The address range: its owners according to the records, and this node's use of its own part.
#[derive(Debug)]
pub(super) struct Space {
    plan: AddressPlan,
    /// Owners according to the records. [`Allocator::ring`] is ahead of it.
    ring: Ring,
    allocator: Allocator,
    /// Whether the ring was computed with the restriction of workers.
    is_restricted: bool,
    /// See [`Ownership`].
    unconfirmed: Vec<Confirmation>,
    /// Revision of grants and votes, and digest and revision of the roster, for which the ring was
    /// checked.
    checked: Option<(u64, u64, u64)>,
    /// Revisions of grants and roster from which the ring was computed.
    computed_from: Option<(u64, u64)>,
    /// Nodes that counted as removed when addresses in use were last counted in full.
    counted_without: Option<BTreeSet<NodeId>>,
    /// Ring for which this node last claimed its former addresses, if it has changed since.
    former_ring: Option<Ring>,
    /// `None` if all removals must be checked again.
    unfinished: Option<Unfinished>,
    /// Nodes that this node has removed, and declared destroyed since its start.
    declared_destroyed: BTreeSet<NodeId>,
    /// Earliest time for a new set of voters.
    next_set: Now,
    /// When the next round of maintenance is due.
    due: Option<Now>,
    /// Time since which this node has waited for a part of the default network.
    waits_since: Option<Now>,
    /// Members that refused this node a part, and when it may ask the next one.
    refused_by: BTreeSet<NodeId>,
    retry_at: Now,
    /// Locked addresses that other members have requested.
    wanted: BTreeSet<Interval>,
    /// Requests of members that wait until this node's voters have unlocked addresses.
    requests: Vec<SpaceRequest>,
    destroyed: Destroyed,
    /// Endpoints of this node whose addresses lie in another node's part, and since when.
    lost: BTreeMap<EndpointId, Now>,
    /// Number of these endpoints, per network, for which this node has found no other address.
    stranded: BTreeMap<NetworkName, usize>,
    /// The inputs for which no promise was missing.
    promised: Option<PromiseInputs>,
}

impl Space {
    pub(super) fn restore(replica: &Replica, stored: &Stored, now: Now) -> Self {
        let plan = replica.plan;
        let ring = Ownership::of(&replica.meta, &replica.catalog).ring;
        let allocator = Allocator::new(replica.id(), plan, ring.clone(), stored, now);

        Self {
            plan,
            allocator,
            is_restricted: false,
            unconfirmed: Vec::new(),
            checked: None,
            computed_from: None,
            counted_without: None,
            former_ring: None,
            unfinished: None,
            declared_destroyed: BTreeSet::new(),
            ring,
            next_set: Now::default(),
            due: None,
            waits_since: None,
            refused_by: BTreeSet::new(),
            retry_at: Now::default(),
            wanted: BTreeSet::new(),
            requests: Vec::new(),
            destroyed: Destroyed::default(),
            lost: BTreeMap::new(),
            stranded: BTreeMap::new(),
            promised: None,
        }
    }

    pub(super) fn ring(&self) -> &Ring {
        &self.ring
    }

    pub(super) fn allocator(&self) -> &Allocator {
        &self.allocator
    }

    pub(super) fn succession<'a>(&'a self, replica: &'a Replica) -> Succession<'a> {
        let roster = replica.roster();
        Succession::new(
            roster,
            &replica.catalog,
            &self.ring,
            self.destroyed.among_removed(roster),
        )
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        self.due.into_iter().chain(self.allocator.deadline()).min()
    }

    /// Schedules a round of maintenance for `at` or earlier.
    pub(super) fn wake(&mut self, at: Now) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    pub(super) fn is_due(&self, now: Now) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// Replaces the time of the next round of maintenance.
    pub(super) fn reschedule(&mut self, due: Option<Now>) {
        self.due = due;
    }

    /// Allocates the address for an attachment.
    pub(super) fn find_address(
        &mut self,
        request: &AttachRequest,
        replica: &Replica,
    ) -> Result<Ipv4Addr, NoAddress> {
        let net = replica
            .network(&request.network)
            .ok_or(NoAddress::NoNetwork)?;
        match request.ip {
            None => self
                .allocator
                .allocate(&net)
                .map_err(|_| NoAddress::Exhausted(net)),
            Some(ip) => self
                .allocator
                .allocate_exact(ip, &net)
                .map(|()| ip)
                .map_err(NoAddress::Exact),
        }
    }

    pub(super) fn another_address(
        &mut self,
        network: &NetworkName,
        replica: &Replica,
    ) -> Option<Ipv4Addr> {
        let net = replica.network(network)?;
        self.allocator.allocate(&net).ok()
    }

    pub(super) fn allocate_vip(&mut self) -> Option<Ipv4Addr> {
        self.allocator.allocate_vip().ok()
    }

    /// Frees an address. It rests before it is used again.
    pub(super) fn release(&mut self, now: Now, ip: Ipv4Addr) -> Batch {
        self.allocator.release(ip, now)
    }

    /// Notes that this node is about to request the address from its owner.
    pub(super) fn seek(&mut self, ip: Ipv4Addr) -> Batch {
        self.allocator.seek(ip)
    }

    pub(super) fn hold_block(&mut self, net: Ipv4Net) {
        self.allocator.hold_block(net);
    }

    pub(super) fn drop_block(&mut self, net: &Ipv4Net) {
        self.allocator.drop_block(net);
    }

    pub(super) fn expire_rests(&mut self, now: Now) -> Batch {
        self.allocator.expire(now)
    }

    /// Whether released addresses rest, and wait for their [`Reuse`].
    pub(super) fn can_reuse(&self, net: &Ipv4Net) -> bool {
        self.allocator.has_resting(net)
    }

    pub(super) fn end_rest(&mut self, reuse: &Reuse) -> Batch {
        let is_for_member = reuse.attach.is_none();
        self.allocator
            .end_rest(&reuse.net, reuse.released_by, is_for_member)
    }

    /// Updates the owners of addresses and the addresses in use after these changes of the catalog.
    /// Returns whether anything about the owners changed, also if only votes did, and a batch to
    /// write.
    pub(super) fn update(
        &mut self,
        now: Now,
        meta: &Meta,
        catalog: &Catalog,
        changes: &Changes,
    ) -> (bool, Batch) {
        let owners_changed = self.update_ring(meta, catalog);
        let revoked = meta.roster.revoked();
        let counted = self
            .counted_without
            .take()
            .filter(|ids| !owners_changed || ids.iter().eq(revoked.keys()));
        let is_outdated = counted.is_none();
        let removed = counted.unwrap_or_else(|| revoked.keys().copied().collect());

        let batch = if is_outdated || changes.has_shared(Kind::NETWORK) {
            let used = catalog.used_addresses(&removed);
            let networks = catalog.network_blocks();
            self.allocator.update(now, &self.ring, &used, &networks)
        } else {
            let mut batch = Batch::new();
            if owners_changed {
                let networks = catalog.network_blocks();
                batch = self.allocator.set_ring(now, &self.ring, &networks);
            }
            let usage = changes
                .addresses
                .iter()
                .map(|ip| (*ip, catalog.is_held(*ip, &removed)));
            batch.append(self.allocator.mark(now, usage));
            batch
        };
        debug_assert!(
            crate::mutation::is_any_on()
                || self.allocator.in_use().eq(catalog.used_addresses(&removed)),
            "one by one or all at once, the same addresses are in use"
        );

        self.counted_without = Some(removed);
        (owners_changed, batch)
    }

    /// Whether [`Self::take_unconfirmed`] has any.
    pub(super) fn awaits_administrator(&self) -> bool {
        self.is_restricted && !self.unconfirmed.is_empty()
    }

    /// Returns the records that one administrator must write for workers' grants.
    pub(super) fn take_unconfirmed(&mut self) -> Vec<Confirmation> {
        std::mem::take(&mut self.unconfirmed)
    }

    pub(super) fn is_only_reserved(&self, ip: Ipv4Addr) -> bool {
        self.allocator.is_only_reserved(ip)
    }

    /// Computes the ring again if anything that it depends on changed.
    fn update_ring(&mut self, meta: &Meta, catalog: &Catalog) -> bool {
        let is_restricted = meta.roster.restricts_workers();
        if self.is_restricted != is_restricted {
            self.is_restricted = is_restricted;
            self.checked = None;
            self.computed_from = None;
        }

        let roster = meta.roster.revision();
        let seen = Some((catalog.space_revision(), meta.roster.digest(), roster));
        if self.checked == seen {
            return false;
        }
        self.checked = seen;
        self.destroyed.update(catalog, &meta.roster);

        let made_of = Some((catalog.grants_revision(), roster));
        if self.computed_from != made_of {
            self.computed_from = made_of;
            let ownership = Ownership::of(meta, catalog);
            self.unconfirmed = ownership.unconfirmed;
            let before = std::mem::replace(&mut self.ring, ownership.ring);
            if before != self.ring {
                self.former_ring.get_or_insert(before);
                self.unfinished = None;
            }
        }
        true
    }
}
