//! Generated clusters, as seen by one of their hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::Ipv4Net;
use proptest::collection::vec;
use proptest::prelude::*;
use weft_model::carrier::{Seal, VxlanPeer, VxlanView};
use weft_model::layout::vxlan_mac;
use weft_model::objects::{
    ALLOW_LABEL, ClosedAt, ClosedPorts, Endpoint, EndpointKind, Liveness, Member, NetworkView,
    Obstacle, PolicyMode, Rule, ServicePort, ServiceSpec, Span,
};
use weft_model::view::View;
use weft_model::{
    AddressPlan, ClusterId, EndpointId, Generation, Label, NodeId, PeerNumber, Proto,
};

/// Number of hosts. They are numbered from 1.
pub(crate) const HOSTS: u8 = 4;
/// Ports of VIPs and hosts. The last one is reserved.
pub(crate) const PORTS: [u16; 2] = [80, 53];
pub(crate) const HOST_PORTS: [u16; 3] = [8000, 8001, 22];

/// Generates the first host's view of a cluster with containers on these hosts. As after a network
/// partition, networks may exist twice or overlap, and services may share a VIP or a published
/// port. One host may be down.
pub(crate) fn views(hosts: RangeInclusive<u8>) -> impl Strategy<Value = View> {
    let container = (
        hosts,
        0..5_u8,
        0..2_u8,
        0..3_usize,
        prop::bool::weighted(0.15),
    );
    let block = (1..5_u8, 0..16_u8, prop::sample::select(vec![16_u8, 17, 20]));
    let publish = (0..3_u8, 0..HOST_PORTS.len());
    let port = (any::<bool>(), 0..PORTS.len(), vec(publish, 0..2));
    let service = (9..11_u8, vec(port, 1..3));
    let conflict = (1..=HOSTS, any::<bool>(), 0..HOST_PORTS.len());
    let rule = (0..CLIENTS.len(), 0..SERVERS.len());
    // Positions of a network; after the last one none.
    let closed = (0..5_usize, 0..14_usize);
    (
        vec(container, 2..9),
        vec(vec(block, 1..4), 0..4),
        vec(service, 0..4),
        vec(conflict, 0..2),
        0..12_u8,
        any::<bool>(),
        closed,
        vec(rule, 0..6),
    )
        .prop_map(
            |(containers, networks, services, conflicts, down, vxlan, closed, rules)| {
                let mut view = cluster();
                for (host, net, part, name, is_spare) in containers {
                    let third = 64 * (host - 1) + 16 * part;
                    let last = 2 + view.endpoints.len() as u8;
                    let ip = Ipv4Addr::new(10, 32 + net, third, last);
                    let kind = EndpointKind::Container;
                    view.endpoints.push(Endpoint {
                        is_spare,
                        ..endpoint(host, kind, ip, NAMES[name])
                    });
                }
                let named = networks.into_iter().zip(["blue", "green", "red"]);
                view.networks.extend(named.map(|(blocks, name)| {
                    let net = |(net, part, bits): (u8, u8, u8)| {
                        let ip = Ipv4Addr::new(10, 32 + net, part * 16, 0);
                        Ipv4Net::new_assert(ip, bits).trunc()
                    };
                    network(name, blocks.into_iter().map(net).collect())
                }));
                // The network `default` can't be internal.
                let (internal, guarded) = closed;
                if let Some(network) = view.networks.get_mut(internal).filter(|_| internal > 0) {
                    network.internal = true;
                }
                if let Some(network) = view.networks.get_mut(guarded / 2) {
                    network.policy = [PolicyMode::Enforce, PolicyMode::Watch][guarded % 2];
                }
                let rules = rules.into_iter().map(|(from, to)| Rule {
                    from: CLIENTS[from].parse().unwrap(),
                    to: SERVERS[to].parse().unwrap(),
                });
                view.rules = Vec::from_iter(rules.collect::<BTreeSet<_>>());
                let named = services.into_iter().zip(NAMES);
                view.services.extend(named.map(|((last, ports), name)| {
                    let ports = ports.into_iter().map(port_of).collect();
                    let service = ServiceSpec::new(label(name), ports).at([10, 47, 0, last].into());
                    Arc::new(service)
                }));
                for (host, is_tcp, port) in conflicts {
                    let port = Span::new(proto(is_tcp), HOST_PORTS[port], 1);
                    let closed = ClosedPorts::new(port, ClosedAt::All, Obstacle::UnknownProgram);
                    view.closed_ports.push((node(host), closed));
                }
                if (2..=HOSTS).contains(&down) {
                    view.members[usize::from(down) - 1].liveness = Liveness::Down;
                    view.endpoints.retain(|e| e.node != node(down));
                }
                view.vxlan = vxlan.then(|| VxlanView {
                    mac: [0; 6],
                    peers: vec![],
                    esp: vec![],
                });
                seen_by(&view, 1)
            },
        )
}

const NAMES: [&str; 3] = ["a", "b", "c"];
/// Both ends of policy rules. Containers listen on the ports of services plus 8,000.
const CLIENTS: [&str; 7] = [
    "a",
    "b",
    "c",
    "network=default",
    "a,network=default",
    "@host/h2",
    "@host/*",
];
const SERVERS: [&str; 15] = [
    "@internet",
    "@host/node:80",
    "192.0.2.2:8000",
    "192.0.2.1",
    "b,network=default:8080",
    "203.0.113.0/24:80",
    "[2001:db8::/32]",
    "192.0.2.0/24:8000",
    "a",
    "b",
    "a:80",
    "b:8080",
    "c:53/udp",
    "c:8053/udp",
    "network=default:80",
];

/// Returns another host's view of the same cluster. Each host has its own numbers and paths for its
/// peers.
pub(crate) fn seen_by(view: &View, host: u8) -> View {
    let mut view = view.clone();
    view.me = node(host);
    let number = |n: u8| {
        if n == host {
            0
        } else {
            u16::from(n) + u16::from(host)
        }
    };
    for (member, n) in view.members.iter_mut().zip(1..) {
        member.number = PeerNumber(number(n));
        member.mtu = (n != host).then_some(1400);
    }
    if let Some(vxlan) = &mut view.vxlan {
        vxlan.mac = vxlan_mac(&node(host));
        let peers = (1..=HOSTS).filter(|n| *n != host);
        let peer = |n| VxlanPeer {
            id: node(n),
            number: PeerNumber(number(n)),
            mac: vxlan_mac(&node(n)),
            addr: addresses(n)[0],
            seal: Seal::Plain,
            carries: (n + host).is_multiple_of(2),
            mtu: 1450,
        };
        vxlan.peers = peers.map(peer).collect();
    }
    view
}

/// Returns a cluster with its hosts and the network `default` only.
fn cluster() -> View {
    let cluster = ClusterId([7; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let veth = |n: u8| {
        let ip = Ipv4Addr::new(10, 32, 64 * (n - 1), 1);
        let mut veth = endpoint(n, EndpointKind::Host, ip, "host");
        // Each host opens different ports to containers.
        let open = ["", "80", "53/udp,8000", "80,80/udp"][usize::from(n - 1)];
        veth.labels.insert(ALLOW_LABEL.to_owned(), open.to_owned());
        veth
    };
    View {
        members: (1..=HOSTS).map(member).collect(),
        endpoints: (1..=HOSTS).map(veth).collect(),
        networks: vec![network("default", vec![plan.default_network()])],
        ..View::empty(node(1), cluster, plan)
    }
}

/// Returns a member that owns a quarter of every sixteenth of the range.
fn member(n: u8) -> Member {
    let part = |net| Ipv4Net::new_assert(Ipv4Addr::new(10, net, 64 * (n - 1), 0), 18);
    Member {
        id: node(n),
        name: label("node"),
        generation: Generation(1),
        liveness: Liveness::Alive,
        number: PeerNumber(0),
        prefixes: (32..48).map(part).collect(),
        host_addrs: addresses(n).to_vec(),
        mtu: None,
        voters: 1,
    }
}

pub(crate) fn node(n: u8) -> NodeId {
    NodeId([n; 32])
}

/// Returns a host's addresses on the network between the hosts.
pub(crate) fn addresses(n: u8) -> [IpAddr; 2] {
    let v6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, n.into());
    [[192, 0, 2, n].into(), v6.into()]
}

fn label(text: &str) -> Label {
    Label::parse(text).unwrap()
}

fn endpoint(host: u8, kind: EndpointKind, ip: Ipv4Addr, name: &str) -> Endpoint {
    let [a, b, c, d] = ip.octets();
    Endpoint {
        id: EndpointId([d, c, b, a, 0, 0, 0, 0]),
        node: node(host),
        kind,
        names: vec![label(name)],
        network: label("default"),
        ip,
        labels: Default::default(),
        is_spare: false,
    }
}

fn network(name: &str, blocks: Vec<Ipv4Net>) -> NetworkView {
    let mut blocks = blocks.into_iter();
    let first = blocks.next().unwrap();
    NetworkView {
        also: Vec::from_iter(blocks.collect::<BTreeSet<_>>()),
        ..NetworkView::new(label(name), first)
    }
}

fn port_of((is_tcp, port, publish): (bool, usize, Vec<(u8, usize)>)) -> ServicePort {
    let unpublished = ServicePort::new(proto(is_tcp), PORTS[port]).to(PORTS[port] + 8000);
    publish
        .into_iter()
        .fold(unpublished, |service, (only, port)| {
            let addr = (1..=HOSTS).contains(&only).then(|| addresses(only)[0]);
            service.published(addr, HOST_PORTS[port])
        })
}

pub(crate) fn proto(is_tcp: bool) -> Proto {
    if is_tcp { Proto::Tcp } else { Proto::Udp }
}
