//! The balancer's plan for this host, as comparable data: the kernel is only updated if the plan
//! changes.

mod touched;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Instant;

use weft_model::host::{Bypass, LocalFacts, Publishing};
use weft_model::nftables::Family;
use weft_model::objects::{ForwardedPorts, Published, PublishedAt, Service, ServiceKey, Span};
use weft_model::ports::PortTable;
use weft_model::view::View;
use weft_model::{AddressPlan, PeerNumber, Proto};

use crate::balance::{Balance, Balancer};
use crate::frontend::Frontend;
use crate::retry_plan::RetryPlan;
use crate::scheduler::Pick;
use crate::scheduler::hash::CONNECTION_HASH;
use crate::slow_start::Moment;
use crate::sources::{self, Sources, Target};

/// Maximum number of published ports that the host translates directly to containers. Each has its
/// own rule with all slots, which nft(8) parses again after every change on the host.
const MAX_DIRECT: usize = 256;

/// Everything that is needed to build the nftables rules for weft's namespace and for the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LbPlan {
    pub plan: AddressPlan,
    /// Whether to render rules for IPv6.
    pub ipv6: bool,
    /// Peers through which connections may arrive.
    pub peers: BTreeSet<PeerNumber>,
    /// MACs of peers on the `vxlan` carrier. `None` if the host does not use it.
    pub vxlan: Option<BTreeMap<[u8; 6], PeerNumber>>,
    /// Ports of VIPs that have a live backend.
    pub services: BTreeMap<Frontend, Arc<Balance>>,
    /// Ports published on this host, with the frontends that they stand for. A part of a range has
    /// the frontend of the whole range.
    pub published: BTreeMap<Published, Frontend>,
    /// Ports that are closed at one address, although they are published at all addresses.
    pub exceptions: BTreeSet<Published>,
    /// Frontends for which the host translates clients from outside directly to its own containers,
    /// if the scheduler selects one of them.
    pub direct: BTreeSet<Frontend>,
    pub publishing: Publishing,
    /// See [`Publishing::bypassing`].
    pub bypassing: BTreeMap<Published, Bypass>,
    pub host_addrs: BTreeSet<IpAddr>,
    /// Addresses of this host's containers.
    pub local: BTreeSet<Ipv4Addr>,
    /// See [`LocalFacts::second_addresses`].
    pub second_addresses: BTreeSet<(Ipv4Addr, Ipv4Addr)>,
    /// Published ports of this host's containers, whichever node the client connects to.
    pub targets: BTreeSet<Target>,
    pub sources: Sources,
    pub retry: RetryPlan,
    /// When a slow start needs the next plan.
    pub deadline: Option<Instant>,
}

/// Returns the published ports at each address of the host. A port published at one address takes
/// precedence over one published at all of them, even if it has no backend. The host's table does
/// the same.
pub(crate) fn published_at(plan: &LbPlan) -> BTreeMap<(IpAddr, Span), Frontend> {
    let mut found = BTreeMap::new();
    let (any, exact): (Vec<_>, Vec<_>) = plan.published.iter().partition(|(p, _)| p.addr.is_none());
    for (published, at) in exact.into_iter().chain(any) {
        for addr in plan.host_addrs.iter().filter(|addr| plan.serves_at(**addr)) {
            if published.addr.is_none_or(|only| only == *addr) {
                let key = (*addr, published.span());
                found.entry(key).or_insert(*at);
            }
        }
    }

    found.retain(|(addr, span), at| {
        plan.services.contains_key(at) && !plan.exceptions.contains(&span.at(Some(*addr)))
    });
    found
}

/// Computes what this host balances.
pub fn plan(view: &View, local: &LocalFacts) -> LbPlan {
    next_plan(view, local, None)
}

/// A previous plan and its inputs.
#[derive(Clone, Copy, Debug)]
pub struct PreviousPlan<'a> {
    pub plan: &'a LbPlan,
    pub view: &'a View,
    pub local: &'a LocalFacts,
    /// The time of the next plan.
    pub now: Moment,
}

/// Like [`plan`], but reuses the unchanged parts of a previous plan.
pub fn next_plan(view: &View, local: &LocalFacts, last: Option<PreviousPlan>) -> LbPlan {
    let services = services(view, local, last);
    let table = local.publishing.table(view);
    let published = published(&table);
    let here = containers_here(view);
    let targets = targets(view, &table);

    LbPlan {
        plan: view.plan,
        ipv6: local.ipv6,
        peers: peers(view),
        vxlan: vxlan(view),
        direct: if local.forwards_directly {
            direct(&services, &published, &here)
        } else {
            BTreeSet::new()
        },
        deadline: services
            .values()
            .filter_map(|one| one.slow_start.as_ref()?.next_step)
            .min(),
        retry: RetryPlan::of(&services, &local.retries.recent),
        services,
        published,
        exceptions: exceptions(&table),
        publishing: local.publishing.clone(),
        bypassing: local.publishing.bypassing(&table),
        host_addrs: host_addrs(view, local),
        local: here,
        second_addresses: local.second_addresses.clone(),
        sources: sources::of(view, &table, &targets),
        targets: targets.into_keys().collect(),
    }
}

/// Returns the addresses at which this host's containers use its published ports.
fn host_addrs(view: &View, local: &LocalFacts) -> BTreeSet<IpAddr> {
    let mut addrs: BTreeSet<IpAddr> = local.host_addrs.iter().copied().collect();
    addrs.extend(local.docker_bridge.map(IpAddr::from));
    if let Some(ip) = local.host_ip {
        addrs.insert(ip.into());
        addrs.extend(local.ipv6.then(|| IpAddr::from(view.plan.v6(ip))));
    }
    addrs
}

fn peers(view: &View) -> BTreeSet<PeerNumber> {
    let others = view.members.iter().filter(|m| m.id != view.me);
    others.map(|m| m.number).filter(|n| n.0 != 0).collect()
}

fn vxlan(view: &View) -> Option<BTreeMap<[u8; 6], PeerNumber>> {
    let vxlan = view.vxlan.as_ref()?;
    let numbered = vxlan.peers.iter().filter(|peer| peer.number.0 != 0);
    Some(numbered.map(|peer| (peer.mac, peer.number)).collect())
}

impl LbPlan {
    pub fn is_due(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Returns the TCP ports of this host's containers that outside clients of this host reach
    /// through a VIP, in at least one IP version.
    pub fn indirect_targets(&self) -> BTreeSet<(Ipv4Addr, u16)> {
        let mut targets = BTreeSet::new();
        for at in self.published.values().filter(|at| at.proto == Proto::Tcp) {
            if let Some(balance) = self.services.get(at)
                && !self.is_direct(at, Family::V6)
            {
                // With a hash, a backend on standby becomes direct again when it is chosen.
                let is_in_turn = balance.schedule.pick == Pick::InTurn;
                let used = balance
                    .candidates()
                    .filter(|ip| is_in_turn || balance.is_chosen(*ip));
                let here = used.filter(|ip| self.local.contains(ip));
                targets.extend(here.map(|ip| (ip, balance.target)));
            }
        }
        targets
    }

    /// Whether the frontend is in [`Self::direct`] for this IP version. If the host takes the turns
    /// of its own backends, the VIP must skip them. It does so only for IPv4.
    pub(crate) fn is_direct(&self, at: &Frontend, family: Family) -> bool {
        self.direct.contains(at)
            && (family == Family::V4 || self.services[at].schedule.pick != Pick::InTurn)
    }

    /// Whether ports are published at this address of the host.
    pub fn serves_at(&self, ip: IpAddr) -> bool {
        let at = self.publishing.at.as_ref();
        self.host_addrs.contains(&ip) && at.is_none_or(|at| at.contains(&ip))
    }

    /// Returns the frontends in the kernel's service table, with the port of their backends and
    /// their Maglev table. All others have their own chains
    /// ([`netns_fragment`](crate::netns_fragment)): those with another scheduler, affinity or a port range.
    pub fn in_service_table(&self) -> BTreeMap<ServiceKey, (u16, Arc<[Ipv4Addr]>)> {
        let services = self.services.iter();
        let looked_up = services.filter(|(at, balance)| !has_chain(at, balance));
        looked_up
            .map(|(at, balance)| {
                (
                    service_key(at),
                    (balance.target, balance.schedule.slots.clone()),
                )
            })
            .collect()
    }

    /// Returns the published ports that stand for these frontends, at each address of the host.
    pub fn published_by_address(&self) -> BTreeMap<PublishedAt, ServiceKey> {
        let published = published_at(self).into_iter();
        let looked_up = published.filter(|(_, at)| !has_chain(at, &self.services[at]));
        looked_up
            .map(|((ip, span), at)| {
                let published = PublishedAt {
                    ip,
                    proto: span.proto,
                    port: span.first,
                };
                (published, service_key(&at))
            })
            .collect()
    }

    /// Returns the TCP ports of this host's containers that published ports may be forwarded to.
    pub fn tcp_targets(&self) -> BTreeSet<(Ipv4Addr, u16)> {
        let single = self.targets.iter().filter(|target| target.is_single());
        let tcp = single.filter(|target| target.span.proto == Proto::Tcp);
        tcp.map(|target| (target.ip, target.span.first)).collect()
    }

    /// Returns the frontends with their own chains.
    pub fn chains(&self) -> impl Iterator<Item = &Frontend> {
        let chains = self
            .services
            .iter()
            .filter(|(at, balance)| has_chain(at, balance));
        chains.map(|(at, _)| at)
    }

    /// Whether the frontend is among [`Self::in_service_table`].
    pub fn is_in_service_table(&self, at: &Frontend) -> bool {
        let balance = self.services.get(at);
        balance.is_some_and(|balance| !has_chain(at, balance))
    }

    /// Returns the backends for a port of a VIP, and their port.
    pub fn balance(&self, vip: Ipv4Addr, proto: Proto, port: u16) -> Option<(&Balance, u16)> {
        if let Some(balance) = self.services.get(&Frontend::one(vip, proto, port)) {
            return Some((balance, balance.target));
        }

        let mut ranges = self.services.range(FIRST_RANGE..);
        let found = ranges.find(|(at, _)| at.vip == vip && at.span().has(proto, port));
        found.map(|(_, balance)| (&**balance, port))
    }
}

/// Whether the frontend has its own chains.
pub(crate) fn has_chain(at: &Frontend, balance: &Balance) -> bool {
    needs_netns(at, balance) || balance.schedule.pick != Pick::Hash(CONNECTION_HASH)
}

/// Whether only weft's namespace has the rules and sets to choose a backend.
fn needs_netns(at: &Frontend, balance: &Balance) -> bool {
    at.is_range() || balance.affinity_secs.is_some() || balance.clients.is_some()
}

fn service_key(at: &Frontend) -> ServiceKey {
    ServiceKey {
        vip: at.vip,
        proto: at.proto,
        port: at.port,
    }
}

const FIRST_RANGE: Frontend = Frontend {
    count: 2,
    vip: Ipv4Addr::UNSPECIFIED,
    proto: Proto::Tcp,
    port: 0,
};

fn forwarded_ports(service: &Service) -> impl Iterator<Item = ForwardedPorts> + '_ {
    service
        .spec
        .ports
        .iter()
        .flat_map(|port| port.forwarded_ports())
}

fn frontend(service: &Service, forwarded: ForwardedPorts) -> Frontend {
    Frontend {
        count: forwarded.count,
        vip: service.vip,
        proto: forwarded.proto,
        port: forwarded.port,
    }
}

/// Computes the backends of all frontends. After a network partition, two services may claim the
/// same VIP. The first one by name gets it on all nodes, because a duplicate key in a map would
/// make the whole transaction fail.
fn services(
    view: &View,
    local: &LocalFacts,
    last: Option<PreviousPlan>,
) -> BTreeMap<Frontend, Arc<Balance>> {
    let touched = last.and_then(|last| touched::frontends(view, local, last));
    let mut found = BTreeMap::new();
    if let Some((last, touched)) = last.zip(touched.as_ref()) {
        found.clone_from(&last.plan.services);
        for at in touched {
            found.remove(at);
        }
    }

    for service in view.balanced() {
        let balancer = Balancer {
            view,
            local,
            service,
            now: last.map(|last| last.now),
        };
        for forwarded in forwarded_ports(service) {
            let at = frontend(service, forwarded);
            let is_touched = touched.as_ref().is_none_or(|all| all.contains(&at));
            if !is_touched || found.contains_key(&at) {
                continue;
            }

            let known = last.and_then(|last| last.plan.services.get(&at));
            if let Some(balance) = balancer.balance(at, forwarded, known.map(Arc::as_ref)) {
                // Later comparisons are fast if an unchanged balance is the same object.
                let unchanged = known.filter(|known| ***known == balance).cloned();
                found.insert(at, unchanged.unwrap_or_else(|| Arc::new(balance)));
            }
        }
    }
    found
}

fn published(table: &PortTable<'_>) -> BTreeMap<Published, Frontend> {
    table
        .served()
        .map(|(place, claim)| (place, frontend(claim.by.service, claim.forwarded)))
        .collect()
}

fn exceptions(table: &PortTable<'_>) -> BTreeSet<Published> {
    let routes = table.routes.iter();
    let closed = routes.filter(|(place, claim)| place.addr.is_some() && claim.is_none());
    closed.map(|(place, _)| *place).collect()
}

/// Returns the TCP frontends that have a backend on this host, up to [`MAX_DIRECT`].
fn direct(
    services: &BTreeMap<Frontend, Arc<Balance>>,
    published: &BTreeMap<Published, Frontend>,
    here: &BTreeSet<Ipv4Addr>,
) -> BTreeSet<Frontend> {
    let mut found = BTreeSet::new();
    for at in published.values() {
        if at.proto == Proto::Tcp
            && let Some(balance) = services.get(at)
            && !needs_netns(at, balance)
            && balance.shares.iter().any(|(ip, _)| here.contains(ip))
        {
            found.insert(*at);
        }
    }

    found.into_iter().take(MAX_DIRECT).collect()
}

fn containers_here(view: &View) -> BTreeSet<Ipv4Addr> {
    let here = view
        .endpoints
        .iter()
        .filter(|e| e.node == view.me && e.is_workload());
    here.map(|e| e.ip).collect()
}

/// Returns the container ports behind published ports, with their services. They belong to the
/// service that has the port of the VIP, which may be another one after a network partition.
fn targets<'a>(view: &'a View, table: &PortTable<'_>) -> BTreeMap<Target, Vec<&'a Service>> {
    // No outside client uses a loopback address.
    let claims = table.served_anywhere();
    let claims = claims.filter(|claim| !claim.place.addr.is_some_and(|ip| ip.is_loopback()));
    let published: BTreeSet<Frontend> = claims
        .map(|c| frontend(c.by.service, c.forwarded))
        .collect();
    let vips: BTreeSet<Ipv4Addr> = published.iter().map(|at| at.vip).collect();
    let mut found: BTreeMap<Target, Vec<&Service>> = BTreeMap::new();
    if vips.is_empty() {
        return found;
    }

    for service in view.balanced().filter(|s| vips.contains(&s.vip)) {
        let spans = forwarded_ports(service)
            .filter(|forwarded| published.contains(&frontend(service, *forwarded)));
        let spans =
            spans.map(|forwarded| Span::new(forwarded.proto, forwarded.target, forwarded.count));
        let spans: Vec<Span> = spans.collect();
        if spans.is_empty() {
            continue;
        }

        let here = view
            .selected(service)
            .into_iter()
            .filter(|e| e.node == view.me);
        for endpoint in here.filter(|e| view.internal_network(e.ip).is_none()) {
            let ip = endpoint.ip;
            for &span in &spans {
                found.entry(Target { ip, span }).or_default().push(service);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests;
