//! Compares what the nodes show with the promises, at a time when all should agree.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use weft_core::hlc::MAX_AHEAD;
use weft_core::roster::{Roster, Status};
use weft_model::objects::{Liveness, Scope};
use weft_model::view::View;
use weft_model::waits::Wait;
use weft_model::{EndpointId, NodeId, Now};

use super::Ledger;
use crate::nodes::Shell;
use crate::watch::history;
use crate::world::{World, true_wall};

/// Clocks with a smaller error count as correct, in microseconds.
const CLOCK_TOLERATED: i64 = 30_000_000;
/// Largest distance between the tombstone horizons of hosts whose clocks count as correct, in
/// microseconds.
const MAX_HORIZON_DISTANCE: u64 = 2 * CLOCK_TOLERATED as u64;

impl Ledger {
    /// Returns the differences between running nodes and the promises, at a time when all should
    /// agree.
    pub fn broken(
        &self,
        world: &mut World<Shell>,
        hosts: usize,
        dead: &BTreeSet<usize>,
    ) -> Vec<String> {
        let truth: BTreeMap<NodeId, usize> = (0..hosts)
            .filter_map(|host| Some((world.hosts[host].machine.as_ref()?.id(), host)))
            .collect();
        let now = world.now;
        let running: Vec<i64> = world
            .running()
            .map(|(host, _)| world.hosts[host].clock())
            .collect();
        let right = running.iter().filter(|off| off.abs() < CLOCK_TOLERATED);
        let most_clocks_are_right = right.count() * 2 > running.len();
        let shells = world
            .hosts
            .iter_mut()
            .filter_map(|host| host.machine.as_mut());
        let surplus = if self.is_small() && !self.is_quiet() {
            shells.filter_map(surplus_endpoints).flatten().collect()
        } else {
            BTreeSet::new()
        };
        let mut lines = Vec::new();
        let mut digests = BTreeMap::new();
        let mut first: Option<(usize, View)> = None;
        let mut names = None;
        for host in 0..hosts {
            let Some(shell) = world.hosts[host].machine.as_mut() else {
                if !dead.contains(&host) {
                    lines.push(format!("{host} is off"));
                }
                continue;
            };
            let Some(view) = shell.view() else {
                lines.push(format!("{host} is no member: {:?}", shell.failed));
                continue;
            };
            digests.insert(host, shell.digest());
            self.check_members(host, &view, &truth, &mut lines);
            self.check_endpoints(host, &view, &truth, &surplus, &mut lines);
            self.check_services(host, &view, dead, &mut lines);
            check_ring(host, shell, &view, &mut lines);
            if most_clocks_are_right {
                self.check_stamps(host, shell, now, &mut lines);
            }
            let (one, shown) = names.get_or_insert_with(|| (host, view.names.clone()));
            if let Some(difference) = difference(shown, &view.names) {
                lines.push(differ("names", (*one, host), &difference));
            }
            match &first {
                None => first = Some((host, view)),
                Some((one, other)) => self.compare((*one, other), (host, &view), &mut lines),
            }
        }
        let values: BTreeSet<_> = digests.values().collect();
        if values.len() > 1 && !clocks_explain_digests(world, hosts) {
            lines.push(format!("digests differ: {digests:x?}"));
            lines.extend(where_they_differ(world, hosts));
        }
        lines
    }

    fn check_members(
        &self,
        host: usize,
        view: &View,
        truth: &BTreeMap<NodeId, usize>,
        lines: &mut Vec<String>,
    ) {
        for member in &view.members {
            let lives = truth.contains_key(&member.id);
            if lives != (member.liveness == Liveness::Alive) {
                let (name, seen) = (&member.name, member.liveness);
                lines.push(format!("{host} sees {name} {seen:?}, it lives: {lives}"));
            }
        }
        let missing = truth.iter().filter(|(id, _)| view.member(id).is_none());
        lines.extend(missing.map(|(_, other)| format!("{host} does not know {other}")));
    }

    /// Live promised containers are shown, those of dead hosts are hidden, and there are no others.
    fn check_endpoints(
        &self,
        host: usize,
        view: &View,
        truth: &BTreeMap<NodeId, usize>,
        surplus: &BTreeSet<EndpointId>,
        lines: &mut Vec<String>,
    ) {
        let shown: BTreeMap<EndpointId, Ipv4Addr> = view
            .endpoints
            .iter()
            .filter(|endpoint| !self.is_tainted(endpoint.ip) && !surplus.contains(&endpoint.id))
            .filter(|endpoint| {
                !self.liars.contains(&endpoint.node) || self.endpoints.contains_key(&endpoint.id)
            })
            .map(|endpoint| (endpoint.id, endpoint.ip))
            .collect();
        let living: BTreeSet<usize> = truth.values().copied().collect();
        let promised: BTreeMap<EndpointId, Ipv4Addr> = self
            .endpoints
            .iter()
            .filter(|(_, (owner, ip))| living.contains(owner) && !self.is_tainted(*ip))
            .filter(|(id, _)| !surplus.contains(id))
            .map(|(id, (_, ip))| (*id, *ip))
            .collect();
        let missing = promised
            .iter()
            .filter(|(id, ip)| shown.get(*id) != Some(*ip));
        lines.extend(missing.map(|(id, ip)| format!("{host} does not show {id} at {ip}")));
        let extra = shown.iter().filter(|(id, _)| !promised.contains_key(*id));
        lines
            .extend(extra.map(|(id, ip)| format!("{host} shows {id} at {ip}, which is not there")));
        // In a small range there may be no other address.
        let crowded = self.is_small() && !self.is_quiet();
        let excused = crowded || self.lying.contains(&host);
        let me = view.member(&view.me).filter(|_| !excused);
        lines.extend(me.into_iter().flat_map(|me| {
            let own = view.endpoints.iter().filter(|e| e.node == me.id);
            let foreign = own.filter(|e| !me.prefixes.iter().any(|net| net.contains(&e.ip)));
            foreign.map(|e| format!("{host} still has {} in another's part", e.ip))
        }));
        let addresses: BTreeSet<Ipv4Addr> = shown.values().copied().collect();
        if addresses.len() != shown.len() {
            lines.push(format!("{host} shows one address twice"));
        }
    }

    fn check_services(
        &self,
        host: usize,
        view: &View,
        dead: &BTreeSet<usize>,
        lines: &mut Vec<String>,
    ) {
        // The creator's disk was lost before any other host heard of it.
        for (name, (_, vip)) in self
            .services
            .iter()
            .filter(|(name, (by, _))| !dead.contains(by) && !self.is_loose(name))
        {
            let shown = view
                .services
                .iter()
                .find(|service| service.spec.name == *name);
            if shown.map(|service| service.vip) != Some(*vip) {
                lines.push(format!("{host} does not show {name} at {vip}"));
            }
        }
        // If at least as many services as there are virtual IPs were created at once, some share
        // one until others are removed.
        let all = view.plan.vips().hosts();
        let usable = all.filter(|ip| *ip != view.plan.dns4());
        if view.services.len() >= usable.take(view.services.len() + 1).count() {
            return;
        }
        let mut vips = BTreeMap::new();
        let services = view.services.iter();
        for service in services.filter(|service| !self.is_tainted(service.vip)) {
            if let Some(twin) = vips.insert(service.vip, &service.spec.name) {
                let (name, vip) = (&service.spec.name, service.vip);
                lines.push(format!("{host} shows {name} and {twin} at {vip}"));
            }
        }
    }

    /// Hosts of the first release hide records with a timestamp in the future.
    fn check_stamps(&self, host: usize, shell: &Shell, now: Now, lines: &mut Vec<String>) {
        // A lying member may have set any timestamp on its own records.
        let is_honest = !self.lying.contains(&host);
        let catalog = shell.node().catalog();
        let catalog = catalog.filter(|_| shell.ready && is_honest);
        let own = catalog.map(|catalog| catalog.records_after(&shell.id(), 0));
        // Not computed by the core, which a mutation may have changed.
        let latest = true_wall(now).0 + CLOCK_TOLERATED as u64 + MAX_AHEAD.as_micros() as u64;
        for record in own.into_iter().flatten() {
            let is_shared = record.kind().scope() == Scope::Shared && !record.is_tombstone();
            if is_shared && record.stamp().wall().0 > latest {
                lines.push(format!("{host} keeps {record:?} from the future"));
            }
        }
    }

    fn compare(
        &self,
        (one, a): (usize, &View),
        (other, b): (usize, &View),
        lines: &mut Vec<String>,
    ) {
        let crowded = self.is_small() && !self.is_quiet();
        // A lying member shows its false claims itself for a while.
        let excused = crowded || [one, other].iter().any(|host| self.lying.contains(host));
        let owned = |view: &View| -> Vec<(NodeId, Vec<Ipv4Net>)> {
            view.members
                .iter()
                .map(|member| (member.id, member.prefixes.clone()))
                .collect()
        };
        let differences = [
            (
                "endpoints",
                difference(&a.endpoints, &b.endpoints).filter(|_| !excused),
            ),
            ("services", difference(&a.services, &b.services)),
            ("owners", difference(&owned(a), &owned(b))),
        ];
        for (what, difference) in differences {
            if let Some(difference) = difference {
                lines.push(differ(what, (one, other), &difference));
            }
        }
    }
}

/// Returns a host's endpoints for which no address exists: both sides of a split took the same
/// addresses by force, and together have more containers than fit. The host must report that.
fn surplus_endpoints(shell: &mut Shell) -> Option<Vec<EndpointId>> {
    let view = shell.view()?;
    view.waits
        .iter()
        .find(|wait| matches!(wait, Wait::AddressesMissing { .. }))?;

    let node = shell.node();
    let ring = node.ring()?;
    let removed = node.roster()?.revoked().keys().copied().collect();
    let used = node.catalog()?.used_addresses(&removed);
    let free = view
        .plan
        .default_network()
        .hosts()
        .filter(|ip| !used.contains(ip));
    let mut donors = free.filter_map(|ip| view.member(&ring.owner(ip)?));
    if donors.any(|donor| donor.liveness == Liveness::Alive) {
        return None;
    }

    let displaced = view
        .endpoints
        .iter()
        .filter(|endpoint| ring.owner(endpoint.ip) != Some(endpoint.node));
    Some(displaced.map(|endpoint| endpoint.id).collect())
}

/// Whether the digests differ only in old tombstones, which a host with a fast clock excludes
/// before the others do.
fn clocks_explain_digests(world: &World<Shell>, hosts: usize) -> bool {
    let members: Vec<_> = world
        .running()
        .filter(|(host, _)| *host < hosts)
        .filter_map(|(host, shell)| {
            let clock = world.hosts[host].clock();
            Some((clock, shell.digest()?, shell.node().catalog()?))
        })
        .collect();
    let horizons = members
        .iter()
        .map(|(_, _, catalog)| catalog.tombstone_horizon());
    let (Some(earliest), Some(latest)) = (horizons.clone().min(), horizons.max()) else {
        return false;
    };

    let mut by_clock = BTreeMap::new();
    let mut at_latest = BTreeSet::new();
    for (clock, digest, catalog) in members {
        if *by_clock.entry(clock).or_insert(digest) != digest {
            return false;
        }
        at_latest.insert(digest ^ catalog.digest_change_at(latest));
    }

    at_latest.len() == 1 && latest.wall().0 - earliest.wall().0 <= MAX_HORIZON_DISTANCE
}

/// Logs and chains on which the nodes disagree.
fn where_they_differ(world: &World<Shell>, hosts: usize) -> Vec<String> {
    let mut known: Vec<(usize, &Shell)> =
        world.running().filter(|(host, _)| *host < hosts).collect();
    let Some((one, first)) = known.pop() else {
        return Vec::new();
    };
    let states = |shell: &Shell| Some(shell.node().catalog()?.writer_state());
    let heads = |shell: &Shell| Some(shell.node().roster()?.heads());
    let forks = |shell: &Shell| {
        let forks = shell.node().roster().map(Roster::forks);
        let places = forks.into_iter().flatten().map(|f| (f.issuer, f.index));
        places.collect::<BTreeSet<_>>()
    };
    let mut lines = Vec::new();
    for (other, shell) in known {
        if forks(first) != forks(shell) {
            let both = [first, shell].map(forks);
            lines.push(format!("{one} and {other} know different forks: {both:?}"));
        }
        let (a, b) = (
            states(first).unwrap_or_default(),
            states(shell).unwrap_or_default(),
        );
        lines.extend(differing(&a, &b).map(|(writer, a, b)| {
            format!("of {writer}: {one} knows {a:x?}, {other} knows {b:x?}")
        }));
        let (a, b) = (
            heads(first).unwrap_or_default(),
            heads(shell).unwrap_or_default(),
        );
        lines.extend(differing(&a, &b).map(|(issuer, a, b)| {
            format!("of {issuer}'s chain: {one} knows {a:x?}, {other} knows {b:x?}")
        }));
    }
    lines
}

/// Differences between two nodes' knowledge of any member.
fn differing<'a, T: PartialEq>(
    a: &'a BTreeMap<NodeId, T>,
    b: &'a BTreeMap<NodeId, T>,
) -> impl Iterator<Item = (NodeId, Option<&'a T>, Option<&'a T>)> {
    let ids: BTreeSet<NodeId> = a.keys().chain(b.keys()).copied().collect();
    let both = ids.into_iter().map(|id| (id, a.get(&id), b.get(&id)));
    both.filter(|(_, a, b)| a != b)
}

/// Every address outside the virtual IPs must have exactly one owner.
fn check_ring(host: usize, shell: &Shell, view: &View, lines: &mut Vec<String>) {
    let grants = |ip: u32| shell.node().catalog().map(|catalog| history(catalog, ip));
    let mut parts: Vec<(u64, u64)> = view
        .members
        .iter()
        .flat_map(|member| &member.prefixes)
        .map(|net| {
            (
                u64::from(u32::from(net.network())),
                u64::from(u32::from(net.broadcast())),
            )
        })
        .collect();
    parts.sort_unstable();
    let mut next = u64::from(u32::from(view.plan.range.network()));
    for (start, last) in parts {
        if start != next {
            let at = Ipv4Addr::from(start.min(next) as u32);
            let what = if start > next {
                "nobody owns"
            } else {
                "two own"
            };
            if start > next && wait_for_givers(shell, view, (next as u32, (start - 1) as u32)) {
                next = last + 1;
                continue;
            }
            let grants = grants(at.into());
            lines.push(format!("{host}: {what} {at}: {grants:?}"));
        }
        next = last + 1;
    }
    if next != u64::from(u32::from(view.plan.vips().network())) {
        lines.push(format!(
            "{host}: nobody owns {}",
            Ipv4Addr::from(next as u32)
        ));
    }
}

/// A grant to a member that no longer exists is taken back by its grantor, once that has returned
/// or is removed. Does all of this interval wait for that?
fn wait_for_givers(shell: &Shell, view: &View, (mut at, last): (u32, u32)) -> bool {
    let node = shell.node();
    let (Some(ring), Some(catalog), Some(roster)) = (node.ring(), node.catalog(), node.roster())
    else {
        return false;
    };
    let gifts = catalog.grants();
    let is_down = |id: &NodeId| {
        let member = view.member(id);
        member.is_some_and(|member| member.liveness == Liveness::Down)
    };
    while at <= last {
        let owner = ring.owner(at.into());
        let stranger = owner.filter(|id| roster.status(id) == Status::Unknown);
        let parts = stranger.map_or_else(Vec::new, |id| ring.parts(&id));
        let Some((_, end)) = parts
            .into_iter()
            .find(|(start, end)| (*start..=*end).contains(&at))
        else {
            return false;
        };
        let mut gifts = gifts.iter().filter(|(_, grant)| {
            (grant.start..=grant.last).contains(&at) && Some(grant.to) == stranger
        });
        if !gifts.any(|(giver, _)| is_down(giver)) {
            return false;
        }
        at = end + 1;
    }
    true
}

fn differ(what: &str, (one, other): (usize, usize), difference: &str) -> String {
    format!("{one} and {other} show different {what}: {difference}")
}

/// First element that only one of the lists has.
fn difference<T: PartialEq + fmt::Debug>(a: &[T], b: &[T]) -> Option<String> {
    let only = |here: &[T], there: &[T]| {
        let first = here.iter().find(|thing| !there.contains(thing));
        first.map(|thing| format!("{thing:?}"))
    };
    match (only(a, b), only(b, a)) {
        (None, None) => (a != b).then(|| "another order".to_owned()),
        (first, second) => Some(format!("{first:?}, {second:?}")),
    }
}
