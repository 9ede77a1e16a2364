//! Fast path between containers of one network on different hosts. A BPF program at the ingress of
//! each container interface sends packets directly to the carrier, and one at the ingress of each
//! carrier sends them into the container. They skip the network stack of weft's namespace, which
//! costs a VXLAN stream a quarter of its speed, and a round trip over the sealed carrier a seventh
//! of its time (`docs/internals/performance.md`).
//!
//! The programs accept only packets that the namespace's filter accepts, too:
//!
//! * The source has the container's own address and MAC, or the peer's own MAC and one of its
//!   addresses. Both addresses are in one network.
//! * Neither address is the translated target of a virtual IP, in either direction: translation
//!   needs connection tracking.
//! * If the network enforces its policy, a rule allows the connection. These connections are in a
//!   table ([`FastPath::allowed`]). If the network is watched, the first segment of a connection
//!   takes the slow path.
//! * A TCP connection is accepted from its first segment to its last. The maximum segment size is
//!   clamped to the path, as the namespace's filter does. The slow path does not track these
//!   connections either (`base_plain`), so packets may switch between the two.
//! * The packet, or each segment of a GSO packet, fits the path: otherwise the slow path informs
//!   the sender.
//! * The container on this host has no bandwidth limit, because limits are queues on the slow path.
//!   Nor is it spare.
//!
//! All other packets continue as if there were no program, so the programs may be removed at any
//! time.

pub(crate) mod program;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use weft_model::admissions::{admissions, clients};
use weft_model::host::LocalFacts;
use weft_model::layout::{UDP_CARRIER, UDP_CARRIER_MAC, container_mac, peer_mac, vxlan_carrier};
use weft_model::nftables::{SetKind, Table};
use weft_model::objects::{Liveness, Member, PolicyMode, Selector, Span};
use weft_model::reach::networks_apart;
use weft_model::view::View;
use weft_model::{AddressPlan, Proto};

use self::program::{Place, VethValue, policy_bits};
use super::spares::own_spares;
use crate::plan::{path, veth_name};

/// Name of the table that keeps state for the next daemon: family netdev, without rules.
pub(crate) const TABLE: &str = "weft_fast";
/// Name of its set of translated virtual IPs.
pub(crate) const TRANSLATED: &str = "translated4";
/// Name of its set of outside targets.
pub(crate) const TARGETS: &str = "targets4";
/// Most former outside targets that are remembered.
const MAX_FORMER_TARGETS: usize = 1024;

/// Address, protocol and port that connections to a virtual IP are translated to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backend {
    pub ip: Ipv4Addr,
    pub proto: Proto,
    /// Port; 0 for all ports, where a virtual IP forwards a range of them.
    pub port: u16,
}

/// State that outlives a change of the view and a restart, as connections do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastMemory {
    /// Every target that a virtual IP was translated to while the address had the same owner.
    pub(crate) translated: BTreeSet<Backend>,
    /// Addresses of outside targets, also of former ones until another endpoint has them. Their
    /// connections may continue through another gateway.
    pub(crate) targets: BTreeSet<Ipv4Addr>,
}

impl FastMemory {
    /// Adds the current state.
    pub fn note(&mut self, view: &View, backends: impl Iterator<Item = Backend>) {
        let endpoints = view.endpoints.iter().chain(&view.awaited);
        let known: BTreeSet<Ipv4Addr> = endpoints.map(|e| e.ip).collect();
        self.translated
            .retain(|backend| known.contains(&backend.ip));
        self.note_targets(view, &known);
        self.translated.extend(backends);

        // Any host may translate an outside target's address, and a gateway that of a LAN. A
        // device's connections are counted for `weft top`.
        let devices = view.own_externals().filter(|e| e.is_device());
        let lans = view.own_inner_subnets().map(|(_, lan)| lan);
        let own = devices.chain(lans).map(|e| e.ip);
        for ip in own.chain(self.targets.iter().copied()) {
            self.translated.extend(all_ports(ip));
        }
    }

    fn note_targets(&mut self, view: &View, known: &BTreeSet<Ipv4Addr>) {
        let current: BTreeSet<Ipv4Addr> = view.outside_targets().map(|e| e.ip).collect();
        let (reused, former): (Vec<Ipv4Addr>, Vec<Ipv4Addr>) = self
            .former_targets(view)
            .into_iter()
            .partition(|ip| known.contains(ip));

        for backend in reused.into_iter().flat_map(all_ports) {
            self.translated.remove(&backend);
        }
        self.targets = current;

        // Other machines may use the addresses of a removed network.
        let former = former.into_iter().filter(|ip| view.claims(*ip));
        self.targets.extend(former.take(MAX_FORMER_TARGETS));
    }

    /// Addresses of outside targets that were detached, or whose gateways were removed.
    pub(crate) fn former_targets(&self, view: &View) -> Vec<Ipv4Addr> {
        let current: BTreeSet<Ipv4Addr> = view.outside_targets().map(|e| e.ip).collect();
        self.targets.difference(&current).copied().collect()
    }

    /// Contents of the table.
    pub(crate) fn table(&self) -> Table {
        let translated = self.translated.iter();
        let translated =
            translated.map(|Backend { ip, proto, port }| format!("{ip} . {proto} . {port}"));
        let types = "ipv4_addr . inet_proto . inet_service";
        let mut table = Table::default();
        table.set(TRANSLATED, SetKind::Plain, types, translated);
        table.set(TARGETS, SetKind::Plain, "ipv4_addr", &self.targets);
        table
    }
}

fn all_ports(ip: Ipv4Addr) -> [Backend; 2] {
    [Proto::Tcp, Proto::Udp].map(|proto| Backend { ip, proto, port: 0 })
}

/// Owner of a part of a network, and its MAC on a carrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) mac: [u8; 6],
    pub(crate) place: Place,
}

/// How packets reach a part of a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// Name of the carrier.
    pub(crate) carrier: &'static str,
    pub(crate) owner: Owner,
    /// Maximum packet size on the path, in bytes.
    pub(crate) mtu: u16,
}

/// A carrier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    /// This host's MAC on the carrier.
    pub(crate) mac: [u8; 6],
    /// Peers whose packets arrive by this carrier, whether or not any are sent by it.
    pub(crate) owners: Vec<(Ipv4Net, Owner)>,
}

/// Traffic that may take the fast path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FastPath {
    /// Interfaces of this host's containers, by name, whether or not they exist yet.
    pub(crate) veths: BTreeMap<String, VethValue>,
    /// Carriers by their devices, whether or not they exist yet.
    pub(crate) carriers: BTreeMap<&'static str, Segment>,
    /// Destinations of the containers' packets.
    pub(crate) routes: Vec<(Ipv4Net, Route)>,
    pub(crate) memory: FastMemory,
    /// Connections that rules allow in networks that enforce their policy, and whether any network
    /// has a policy.
    pub(crate) allowed: Option<BTreeSet<Allowed>>,
    /// Common prefix of all IPv6 addresses, if this host has IPv6.
    pub(crate) ula: Option<[u8; 6]>,
}

/// TCP connections from a client to a server that a policy rule allows. Port 0 stands for all
/// ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Allowed {
    pub(crate) client: Ipv4Addr,
    pub(crate) server: Backend,
}

/// Maximum number of connections in the table. Others take the slow path.
const MAX_ALLOWED: usize = 65_536;
/// Ranges of more ports take the slow path.
const MAX_PORTS: u16 = 64;

/// Location of a client or server.
struct Location {
    ip: Ipv4Addr,
    is_local: bool,
    /// Index among the networks that enforce their policy.
    network: Option<usize>,
}

impl Location {
    fn of(ip: Ipv4Addr, local_ips: &BTreeSet<Ipv4Addr>, enforcing: &[Vec<Ipv4Net>]) -> Self {
        Self {
            ip,
            is_local: local_ips.contains(&ip),
            network: enforcing
                .iter()
                .position(|blocks| blocks.iter().any(|block| block.contains(&ip))),
        }
    }
}

/// Returns the connections between containers of this host and of others in networks that enforce
/// their policy. `None` if no network has a policy.
fn allowed(view: &View, local: &LocalFacts) -> Option<BTreeSet<Allowed>> {
    let mut networks = view.networks.iter();
    if !networks.any(|network| network.policy != PolicyMode::Off) {
        return None;
    }

    let local_ips: BTreeSet<Ipv4Addr> = local.veths.iter().map(|veth| veth.ip).collect();
    let enforcing = networks_apart(view).into_iter();
    let enforcing = enforcing.filter(|(network, _)| network.enforces());
    let enforcing: Vec<Vec<Ipv4Net>> = enforcing.map(|(_, blocks)| blocks).collect();

    let admissions = admissions(view);
    let clients = clients(view, &admissions)
        .into_iter()
        .map(|(from, clients)| {
            let clients = clients
                .iter()
                .map(|client| Location::of(client.ip, &local_ips, &enforcing));
            (from, clients.collect())
        });
    let clients: BTreeMap<&Selector, Vec<Location>> = clients.collect();

    let mut connections = Vec::new();
    'servers: for (ip, admissions) in &admissions {
        let server = Location::of(*ip, &local_ips, &enforcing);
        if server.network.is_none() {
            continue;
        }

        for admission in admissions {
            for client in &clients[&admission.from] {
                if client.is_local == server.is_local || client.network != server.network {
                    continue;
                }

                connections.extend(tcp_ports(admission.ports).map(|port| Allowed {
                    client: client.ip,
                    server: Backend {
                        ip: server.ip,
                        proto: Proto::Tcp,
                        port,
                    },
                }));
                if connections.len() >= MAX_ALLOWED {
                    break 'servers;
                }
            }
        }
    }
    Some(connections.into_iter().take(MAX_ALLOWED).collect())
}

fn tcp_ports(span: Option<Span>) -> impl Iterator<Item = u16> {
    let ports = match span {
        None => Some(0..=0),
        Some(Span { proto, first, last }) => {
            let is_listed = proto == Proto::Tcp && last - first < MAX_PORTS;
            is_listed.then_some(first..=last)
        }
    };
    ports.into_iter().flatten()
}

/// Returns `None` if no traffic could take the fast path. `by_vxlan`: devices of the `vxlan`
/// carrier that it may use.
pub fn plan_fast_path(
    view: &View,
    local: &LocalFacts,
    memory: &FastMemory,
    by_vxlan: &BTreeSet<&'static str>,
) -> Option<FastPath> {
    let blocks = blocks(view);
    let carriers = carriers(view, by_vxlan, &blocks);
    let routes = routes(view, &carriers, &blocks);
    if routes.is_empty() || local.veths.is_empty() || local.kube_proxy {
        return None;
    }

    Some(FastPath {
        veths: veths(view, local, &blocks),
        carriers,
        routes,
        memory: memory.clone(),
        allowed: allowed(view, local),
        ula: local.ipv6.then_some(view.plan.ula),
    })
}

fn carriers(
    view: &View,
    by_vxlan: &BTreeSet<&'static str>,
    blocks: &[(Ipv4Net, Place)],
) -> BTreeMap<&'static str, Segment> {
    let udp = segment(view, UDP_CARRIER, UDP_CARRIER_MAC, blocks);
    let mut carriers = BTreeMap::from([(UDP_CARRIER, udp)]);
    if let Some(vxlan) = &view.vxlan {
        for device in by_vxlan {
            carriers.insert(*device, segment(view, device, vxlan.mac, blocks));
        }
    }
    carriers
}

fn segment(view: &View, carrier: &str, mac: [u8; 6], blocks: &[(Ipv4Net, Place)]) -> Segment {
    let owners = peers(view).flat_map(|peer| {
        let mac = mac_of(view, peer, carrier);
        mac.into_iter().flat_map(|mac| parts(peer, mac, blocks))
    });
    let owners = owners.collect();
    Segment { mac, owners }
}

/// Prefixes of all peers that are alive.
fn routes(
    view: &View,
    carriers: &BTreeMap<&'static str, Segment>,
    blocks: &[(Ipv4Net, Place)],
) -> Vec<(Ipv4Net, Route)> {
    let mut routes = Vec::new();
    for peer in peers(view).filter(|peer| peer.liveness != Liveness::Down) {
        let (carrier, mtu) = path(peer, view.vxlan_peer(&peer.id));
        if carriers.contains_key(carrier)
            && let Some(mtu) = mtu
            && let Some(mac) = mac_of(view, peer, carrier)
        {
            for (net, owner) in parts(peer, mac, blocks) {
                let route = Route {
                    carrier,
                    owner,
                    mtu,
                };
                routes.push((net, route));
            }
        }
    }
    routes
}

/// All members except this host.
fn peers(view: &View) -> impl Iterator<Item = &Member> {
    view.members.iter().filter(|member| member.number.0 != 0)
}

fn mac_of(view: &View, peer: &Member, carrier: &str) -> Option<[u8; 6]> {
    match carrier {
        UDP_CARRIER => Some(peer_mac(peer.number)),
        _ => {
            let vxlan = view.vxlan_peer(&peer.id)?;
            (vxlan_carrier(vxlan.addr) == carrier).then_some(vxlan.mac)
        }
    }
}

/// A peer's prefixes within networks. Addresses outside of networks are never valid sources.
fn parts(
    peer: &Member,
    mac: [u8; 6],
    blocks: &[(Ipv4Net, Place)],
) -> impl Iterator<Item = (Ipv4Net, Owner)> {
    peer.prefixes.iter().flat_map(move |prefix| {
        blocks.iter().filter_map(move |(block, place)| {
            let owner = Owner { mac, place: *place };
            Some((intersection(*prefix, *block)?, owner))
        })
    })
}

/// All networks, in parts whose IPv6 addresses share one block number.
fn blocks(view: &View) -> Vec<(Ipv4Net, Place)> {
    let mut blocks = Vec::new();
    for (number, (network, nets)) in (1..).zip(networks_apart(view)) {
        let network = number | policy_bits(network.policy);
        for net in nets {
            add_blocks(&view.plan, net, network, &mut blocks);
        }
    }
    blocks
}

fn add_blocks(plan: &AddressPlan, net: Ipv4Net, network: u32, out: &mut Vec<(Ipv4Net, Place)>) {
    let block = plan.network_number(net.network());
    if block == plan.network_number(net.broadcast()) {
        return out.push((net, Place { network, block }));
    }

    // Never fails, since each address has one number.
    for half in net.subnets(net.prefix_len() + 1).into_iter().flatten() {
        add_blocks(plan, half, network, out);
    }
}

fn veths(
    view: &View,
    local: &LocalFacts,
    blocks: &[(Ipv4Net, Place)],
) -> BTreeMap<String, VethValue> {
    let spares = own_spares(view);
    let mut veths = BTreeMap::new();
    for veth in local.veths.iter().filter(|veth| !spares.contains(&veth.ip)) {
        if local.limits.contains_key(&veth.id) || local.externals.contains(&veth.id) {
            continue;
        }
        let Some((_, place)) = blocks.iter().find(|(net, _)| net.contains(&veth.ip)) else {
            continue;
        };

        let value = VethValue {
            mac: container_mac(veth.ip),
            ip: veth.ip,
            place: *place,
        };
        veths.insert(veth_name(&veth.id), value);
    }
    veths
}

fn intersection(one: Ipv4Net, other: Ipv4Net) -> Option<Ipv4Net> {
    match (one.contains(&other), other.contains(&one)) {
        (true, _) => Some(other),
        (_, true) => Some(one),
        _ => None,
    }
}

impl FastPath {
    /// Whether the device is a carrier or a container interface of the fast path.
    pub(crate) fn has_device(&self, name: &str) -> bool {
        self.carriers.contains_key(name) || self.veths.contains_key(name)
    }
}

#[cfg(test)]
mod tests;
