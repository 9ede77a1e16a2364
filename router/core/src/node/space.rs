//! Ownership of parts of the address range over time. This node records the voters of its own part,
//! promises to honour the voters that other nodes recorded, notes removals, and takes over the
//! parts of removed nodes. [`crate::voters`] has the rules. Every step is a record: it is durable
//! before others see it, and members that were away receive it later.

mod destroyed;
pub(super) mod donations;
mod inheritance;
pub(super) mod reuse;
mod succession;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::cluster::Cluster;
use super::entry::meta::Meta;
use super::io::Output;
use crate::catalog::{Catalog, Changes};
use crate::ipam::{Allocator, Interval, Ring, size, subtract};
use crate::roster::Status;
use crate::store::Batch;
use crate::thresholds::Thresholds;
use crate::voters::Electorate;
use destroyed::Destroyed;
use donations::SpaceRequest;
use inheritance::Unfinished;
use weft_model::objects::{Endpoint, Kind, Liveness, MAX_LOCKED, MAX_VOTERS, Object, Vote, Voters};
use weft_model::waits::Wait;
use weft_model::warning::ClusterWarning;
use weft_model::{AddressPlan, EndpointId, NetworkName, NodeId, Now};

/// Shortest time between two sets of voters, so that ten hosts that join together need one new set,
/// not ten.
const SETTLE: Duration = Duration::from_secs(2);
/// How long an address may lie in another node's part before this node gives it up. This one
/// applies if the part was taken by force, or if another node confirmed the owner.
const LOST_FOR_SURE: Duration = Duration::from_secs(2);
/// The same, if no other node confirmed the owner.
const LOST: Duration = Duration::from_secs(60);
/// Most pieces of the range that a node claims at a time.
const CLAIMS: usize = 64;
/// Fewest voters of which one can fail.
const MIN_VOTERS: usize = 3;

/// The address range: its owners according to the records, and this node's use of its own part.
#[derive(Debug)]
pub(super) struct Space {
    pub(super) plan: AddressPlan,
    /// Owners according to the records. [`Allocator::ring`] is ahead of it.
    pub(super) ring: Ring,
    pub(super) allocator: Allocator,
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
    pub(super) unfinished: Option<Unfinished>,
    /// Earliest time for a new set of voters.
    next_set: Now,
    /// When to run [`Cluster::maintain_space`].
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
    /// Revisions of votes by force, of own votes, of sets of voters and of the roster, for which no
    /// promise was missing.
    promised: Option<(Option<u64>, u64, u64, u64)>,
}

impl Space {
    /// `ring` is the one on disk.
    pub(super) fn new(plan: AddressPlan, ring: Ring, allocator: Allocator) -> Self {
        Self {
            plan,
            allocator,
            checked: None,
            computed_from: None,
            counted_without: None,
            former_ring: None,
            unfinished: None,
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

    pub(super) fn deadline(&self) -> Option<Now> {
        let [due, rested] = [self.due, self.allocator.deadline()];
        due.into_iter().chain(rested).min()
    }

    /// Time since which the node has waited for a part of the default network, from the first call
    /// on.
    pub(super) fn waits_since(&mut self, now: Now) -> Now {
        *self.waits_since.get_or_insert(now)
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
        let revoked = || meta.roster.revoked().keys().copied();
        let counted = self.counted_without.take();
        let counted = counted.filter(|ids| !owners_changed || ids.iter().copied().eq(revoked()));
        let is_outdated = counted.is_none();
        let removed = counted.unwrap_or_else(|| revoked().collect());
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
            let used = |ip: &Ipv4Addr| (*ip, catalog.is_held(*ip, &removed));
            batch.append(self.allocator.mark(now, changes.addresses.iter().map(used)));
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

    /// Computes the ring again if anything that it depends on changed.
    fn update_ring(&mut self, meta: &Meta, catalog: &Catalog) -> bool {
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
            let before = std::mem::replace(&mut self.ring, ring_of(meta, catalog));
            if before != self.ring {
                self.former_ring.get_or_insert(before);
                self.unfinished = None;
            }
        }
        true
    }

    /// Has [`Cluster::maintain_space`] called at `at` or earlier.
    pub(super) fn wake(&mut self, at: Now) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

impl Cluster {
    /// Runs all steps. Called after every change of roster or catalog.
    pub(super) fn maintain_space(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.may_write() {
            return;
        }
        self.classify_removals(now, out);
        self.witness_removals(now, out);
        self.reclaim_granted(now, out);
        self.take_back(now, out);
        self.promise(now, out);
        self.inherit(now, out);
        self.readdress(now, out);
        self.advance_removals(now, out);
        self.update_locks();
        self.record_voters(now, out);
        self.update_locks();
        self.retry_requests(now, out);
    }

    pub(super) fn expire_space(&mut self, now: Now, out: &mut Vec<Output>) {
        // The records that wait may change who owns which addresses.
        if self.space.due.is_some_and(|due| due <= now) {
            if let Some(end) = self.upkeep.pause.deadline() {
                self.space.due = Some(end);
                return;
            }
            self.space.due = None;
            self.maintain_space(now, out);
        }
    }

    pub(super) fn is_member(&self) -> bool {
        self.roster().is_member(&self.me.id())
    }

    /// Removed nodes. No node may use their addresses until they are taken over.
    pub(super) fn removed(&self) -> BTreeSet<NodeId> {
        self.roster().revoked().keys().copied().collect()
    }

    /// Claims addresses that fell back to a removed node. A removal names the last valid record of
    /// the removed node, as far as the remover knew. Addresses granted to this node by a later
    /// record are in use here, and the giver's voters never locked them, so this node claims them.
    fn reclaim_granted(&mut self, now: Now, out: &mut Vec<Output>) {
        let Some(before) = self.space.former_ring.take() else {
            return;
        };
        let mut lost = Vec::new();
        for (start, last) in before.parts(&self.me.id()) {
            for part in self.space.ring.owners_of(start, last) {
                if self.roster().revoked().contains_key(&part.owner) {
                    lost.push((part.first, part.last));
                }
            }
        }
        lost.retain(|part| !self.gave_away_since(*part, &before));
        self.claim(now, lost.into_iter().take(CLAIMS), out);
    }

    /// Records that this node owns these parts.
    fn claim(
        &mut self,
        now: Now,
        parts: impl IntoIterator<Item = Interval>,
        out: &mut Vec<Output>,
    ) {
        for (start, last) in parts {
            let grant = self.space.ring.takeover(start, last, self.me.id(), false);
            let _ = self.put(now, &Object::Grant(grant), Vec::new(), out);
        }
    }

    /// Whether this node has granted any of these addresses to others after `before`, which may
    /// come from an old disk.
    fn gave_away_since(&self, (start, last): Interval, before: &Ring) -> bool {
        let next = before.takeover(start, last, self.me.id(), false);
        let grants = self.catalog.grants();
        let mut own = grants.iter().filter(|(by, _)| *by == self.me.id());
        own.any(|(_, grant)| {
            let overlaps = grant.start <= last && start <= grant.last;
            overlaps && grant.to != self.me.id() && grant.version >= next.version
        })
    }

    /// Takes back addresses granted to nodes that the roster no longer knows, because the branch of
    /// a forked chain that admitted them is void. This node must agree with others first: after
    /// restoring an old disk it may not know all members yet.
    fn take_back(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.roster().forks().is_empty() {
            return;
        }
        let me = self.me.id();
        let donations = self.catalog.grants();
        let donations = donations
            .iter()
            .filter(|(by, grant)| *by == me && self.roster().status(&grant.to) == Status::Unknown);
        let parts = donations.flat_map(|(_, grant)| {
            let stored = self.space.ring.parts(&grant.to);
            intersect(&stored, &[(grant.start, grant.last)])
        });
        let parts: Vec<Interval> = parts.take(CLAIMS).collect();
        if parts.is_empty() {
            return;
        }
        if self.sync.agreed().is_none() {
            return self.space.wake(now.plus(SETTLE));
        }
        self.claim(now, parts, out);
    }

    /// Promises to honour the sets of voters that other nodes recorded.
    fn promise(&mut self, now: Now, out: &mut Vec<Output>) {
        let me = self.me.id();
        let known = (
            self.space.destroyed.revision,
            self.catalog.own_votes_revision(),
            self.catalog.sets_revision(),
            self.roster().revision(),
        );
        if self.space.promised == Some(known) {
            return;
        }
        self.space.promised = Some(known);
        let succession = self.succession();
        let requests = self.roster().members().filter_map(|owner| {
            Some((
                owner.id,
                succession.electorate(&owner.id)?.wants_promise_of(&me)?,
            ))
        });
        for (owner, version) in Vec::from_iter(requests) {
            let vote = self.own_vote(&owner);
            if vote.gone.is_none() && vote.seen < version {
                self.space.promised = None;
                let vote = Vote {
                    seen: version,
                    ..vote
                };
                let _ = self.put(now, &Object::Vote(vote), Vec::new(), out);
            }
        }
    }

    pub(super) fn own_vote(&self, subject: &NodeId) -> Vote {
        let key = subject.0;
        match self.catalog.own_object(&self.me.id(), Kind::VOTE, &key) {
            Some(Object::Vote(vote)) => vote,
            _ => Vote {
                subject: *subject,
                seen: 0,
                gone: None,
                upto: 0,
            },
        }
    }

    /// Moves own endpoints to new addresses where the ring gives their addresses to another node.
    /// That happens if both sides of a split took a removed node's part by force, and the other
    /// side's claim won. The containers keep running.
    ///
    /// A node that was restored from a backup knows its endpoints before it knows the grants of
    /// their addresses. So the loss must last for a while, or be confirmed by other nodes.
    fn readdress(&mut self, now: Now, out: &mut Vec<Output>) {
        let before = std::mem::take(&mut self.space.lost);
        let mut stranded = BTreeMap::new();
        for (owner, endpoint) in self.own_endpoints_elsewhere() {
            let since = before.get(&endpoint.id).copied().unwrap_or(now);
            let agreed = self.sync.agreed().is_some_and(|at| at > since);
            let timeout = if agreed || self.space.ring.was_forced(endpoint.ip) {
                LOST_FOR_SURE
            } else {
                LOST
            };
            if now.since(since) < timeout {
                self.space.lost.insert(endpoint.id, since);
                self.space.due = Some(now.plus(LOST_FOR_SURE));
                continue;
            }
            let old = endpoint.ip;
            let Some(ip) = self.another_address(&endpoint.network) else {
                self.space.lost.insert(endpoint.id, since);
                *stranded.entry(endpoint.network).or_default() += 1;
                self.space.wake(now.plus(SETTLE));
                continue;
            };
            out.push(Output::ClusterWarning(ClusterWarning::AddressTaken {
                endpoint: endpoint.id,
                names: endpoint.names.clone(),
                old,
                ip,
                owner: self.describe_node(&owner),
            }));
            let moved = Endpoint { ip, ..endpoint };
            let _ = self.put(now, &Object::Endpoint(moved), Vec::new(), out);
        }

        for network in stranded.keys() {
            self.request_more_space(now, network);
        }
        self.changes.mark_view_if(self.space.stranded != stranded);
        self.space.stranded = stranded;
    }

    pub(super) fn address_waits(&self) -> impl Iterator<Item = Wait> {
        self.space
            .stranded
            .iter()
            .map(|(network, endpoints)| Wait::AddressesMissing {
                network: network.clone(),
                endpoints: *endpoints,
            })
    }

    /// Own endpoints whose addresses belong to other nodes, with the owners.
    fn own_endpoints_elsewhere(&self) -> Vec<(NodeId, Endpoint)> {
        let others = |ip| {
            self.space
                .ring
                .owner(ip)
                .filter(|owner| *owner != self.me.id())
        };
        let mine = self.catalog.endpoints_of(&self.me.id());
        mine.filter_map(|endpoint| Some((others(endpoint.ip)?, endpoint.clone())))
            .collect()
    }

    pub(in crate::node) fn another_address(&mut self, network: &NetworkName) -> Option<Ipv4Addr> {
        let net = self.network(network)?;
        self.space.allocator.allocate(&net).ok()
    }

    /// Tells the allocator which addresses it must not give away, because the voters lock them.
    fn update_locks(&mut self) {
        let (me, succession) = (self.me.id(), self.succession());
        let (voters, locked) = (succession.voters(&me), succession.locked(&me));
        let is_up = |id: &&NodeId| **id == me || self.peers.liveness(id) != Liveness::Down;
        let thrifty = !voters.is_empty() && voters.iter().filter(is_up).count() * 2 <= voters.len();
        self.space.allocator.set_locked(locked, thrifty);
        let roster = self.roster();
        let hosts = roster.members().len() + roster.revoked().len();
        let gone = hosts.saturating_sub(self.peers.membership.alive().len() + 1);
        let has_turnover = gone >= Thresholds::current().turnover_hosts;
        self.space.allocator.set_turnover(has_turnover);
    }

    /// Records a new set of voters for this node's part, if the set should change.
    fn record_voters(&mut self, now: Now, out: &mut Vec<Output>) {
        let me = self.me.id();
        let succession = self.succession();
        let own = succession.electorate(&me);
        let settled = own
            .as_ref()
            .is_none_or(|own| own.is_settled(succession.votes_on(me)));
        let urgent = !self.space.wanted.is_empty();
        if !settled {
            return;
        }
        // With fewer than three voters, nobody can take over without `--force`.
        let few = own.as_ref().map_or(1, |own| own.newest().voters.len());
        let can_grow = few < MIN_VOTERS && self.peers.alive().len() >= few;
        if now < self.space.next_set && !urgent && !can_grow {
            self.space.wake(self.space.next_set);
            return;
        }
        let before = own.as_ref().map(Electorate::newest).cloned();
        let voters = self.choose_voters(before.as_ref());
        if voters.len() < 2 {
            return;
        }
        let keeps_voters = before
            .as_ref()
            .is_some_and(|before| before.voters == voters);
        let keeps_locks = before
            .as_ref()
            .is_some_and(|before| self.are_locks_useful(&before.locked));
        if keeps_voters && keeps_locks && !urgent {
            return;
        }
        self.space.next_set = now.plus(SETTLE);
        let locked = self.choose_locks();
        let set = Voters {
            version: before.as_ref().map_or(0, |before| before.version) + 1,
            base: before.as_ref().map_or(0, |before| before.version),
            voters,
            locked,
        };
        if before.is_some_and(|before| before.voters == set.voters && before.locked == set.locked) {
            return;
        }
        let _ = self.put(now, &Object::Voters(set), Vec::new(), out);
    }

    /// Chooses this node, then its present voters, then other members that are up. Absent voters
    /// are dropped while a majority can still agree to that.
    fn choose_voters(&self, before: Option<&Voters>) -> Vec<NodeId> {
        let old = before
            .into_iter()
            .flat_map(|before| before.voters.iter().copied());
        let (absent, old): (Vec<NodeId>, Vec<NodeId>) =
            old.partition(|id| self.peers.is_absent(id));
        // If the set changes anyway, members that are up take the places of those that are down.
        let changes = old.iter().any(|id| !self.roster().may_vote(id));
        let has_others = self.roster().members().len() > MAX_VOTERS;
        let (down, old): (Vec<NodeId>, Vec<NodeId>) = old
            .into_iter()
            .partition(|id| changes && has_others && self.is_down(id));
        let mut voters = vec![self.me.id()];
        let add = |voters: &mut Vec<NodeId>, limit: usize, ids: Vec<NodeId>| {
            for id in ids {
                if voters.len() < limit && !voters.contains(&id) && self.roster().may_vote(&id) {
                    voters.push(id);
                }
            }
        };
        add(&mut voters, MAX_VOTERS, old);
        if voters.len() < MAX_VOTERS {
            let mut live = Vec::from_iter(self.peers.alive());
            live.sort_by_key(|id| self.roster().member(id).map(|member| member.depth));
            add(&mut voters, MAX_VOTERS, live);
        }
        add(&mut voters, MAX_VOTERS, down);
        add(&mut voters, MIN_VOTERS, absent);
        voters
    }

    /// Locks everything but the requested addresses, those that the next request would get, and the
    /// spare ones.
    fn choose_locks(&self) -> Vec<Interval> {
        let mut open: Vec<Interval> = self.space.wanted.iter().copied().collect();
        let networks = self.catalog.network_blocks();
        open.extend(self.space.allocator.reserves(&networks));
        open.extend(self.space.allocator.spares(&networks));
        let mut locked = subtract(&self.space.ring.parts(&self.me.id()), &open);
        if locked.len() > MAX_LOCKED {
            locked.sort_by_key(|(start, last)| std::cmp::Reverse(last - start));
            locked.truncate(MAX_LOCKED);
            locked.sort_unstable();
        }
        locked
    }

    /// Whether the locks are still useful: they must leave some addresses to grant, and cover most
    /// of the others.
    fn are_locks_useful(&self, locked: &[Interval]) -> bool {
        let parts = self.space.ring.parts(&self.me.id());
        let all: u64 = parts.iter().copied().map(size).sum();
        let open: u64 = subtract(&parts, locked).into_iter().map(size).sum();
        let gives = self
            .space
            .allocator
            .reserves(&self.catalog.network_blocks())
            .iter()
            .all(|reserve| !subtract(&[*reserve], locked).is_empty());
        // A new set leaves half of the addresses unlocked.
        gives && open * 8 <= all * 5
    }
}

/// Computes the owners of the address range. It ignores grants to nodes that never became members,
/// because a removed node admitted them too late: their part still belongs to the giver.
pub(super) fn ring_of(meta: &Meta, catalog: &Catalog) -> Ring {
    let mut grants = catalog.grants();
    grants.retain(|(giver, grant)| !meta.roster.was_never_admitted(&grant.to, giver));
    let mut removed: BTreeSet<NodeId> = meta.roster.revoked().keys().copied().collect();
    // A grant to a node that the roster no longer knows returns to the giver.
    let strangers = grants.iter().map(|(_, grant)| grant.to);
    removed.extend(strangers.filter(|id| meta.roster.status(id) == Status::Unknown));
    Ring::compute(meta.roster.founder(), meta.range, &grants, &removed)
}

/// Returns the addresses of `parts` that also lie in `of`.
pub(super) fn intersect(parts: &[Interval], of: &[Interval]) -> Vec<Interval> {
    let mut both = Vec::new();
    for (start, last) in parts {
        for (from, to) in of {
            let (first, end) = (*start.max(from), *last.min(to));
            if first <= end {
                both.push((first, end));
            }
        }
    }
    both
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_are_subtracted_and_intersected() {
        let parts = [(10, 20), (30, 40)];
        assert_eq!(
            subtract(&parts, &[(12, 13), (18, 32)]),
            [(10, 11), (14, 17), (33, 40)]
        );
        assert_eq!(subtract(&parts, &[(0, 50)]), []);
        assert_eq!(subtract(&parts, &[]), parts);
        assert_eq!(subtract(&[(0, u32::MAX)], &[(5, u32::MAX)]), [(0, 4)]);
        assert_eq!(intersect(&parts, &[(15, 35)]), [(15, 20), (30, 35)]);
    }
}
