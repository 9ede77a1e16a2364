//! Turns the permits of a pod into chains that accept its connections and drop all others.
//!
//! ```text
//! pod --> base_pod_… --(protocol and port)--> base_peers_… --(sets of pods, prefixes)--> accept
//! ```
//!
//! A packet passes a bounded number of lookups, however many policies select the pod. Names are
//! hashes, so pods with equal permits share their chains, and a new peer only adds elements.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::IpNet;
use weft_model::PodId;
use weft_model::isolation::{Block, Direction, GroupId, Isolation, Peer, Permit, Port, Transport};
use weft_model::nftables::{Family, Table, anonymous};
use weft_model::objects::Endpoint;
use weft_model::owner::kubernetes_nodes;
use weft_model::rules;
use weft_model::view::View;

use crate::filter::policy::{hashed_chain, jump_map};
use crate::filter::{address_sets, both};

/// Most sets of pods in one chain. More groups than this share sets.
const MAX_LOOKUPS: usize = 4;

/// Protocols with their numbers, because some hosts have no list of protocol names.
const TRANSPORTS: [(Transport, i32); 3] = [
    (Transport::Tcp, libc::IPPROTO_TCP),
    (Transport::Udp, libc::IPPROTO_UDP),
    (Transport::Sctp, libc::IPPROTO_SCTP),
];

/// An address that rules compare.
#[derive(Clone, Copy)]
pub(super) enum End {
    /// The client of a tracked connection, before it is masqueraded.
    Client,
    /// The server of a tracked connection, after its address is translated.
    Server,
    /// The destination of a packet.
    Destination,
}

impl End {
    pub(super) fn address(self, Family { ip, .. }: Family) -> String {
        match self {
            Self::Client => format!("ct original {ip} saddr"),
            Self::Server => format!("ct reply {ip} saddr"),
            Self::Destination => format!("{ip} daddr"),
        }
    }
}

/// The peers that chains can meet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Peers {
    All,
    /// None of them is a pod.
    Outside,
    /// Servers outside of the cluster, for which the host tracks no connections.
    Untracked,
}

pub(super) struct PermitChains<'a> {
    view: &'a View,
    isolation: &'a Isolation,
    peers: Peers,
    addresses: BTreeMap<PodId, Vec<Ipv4Addr>>,
    hosts: Vec<Peer>,
    /// Names of the chains that exist.
    known: BTreeMap<(Direction, &'a BTreeSet<Permit>), String>,
    table: Table,
}

impl<'a> PermitChains<'a> {
    pub(super) fn new(view: &'a View, isolation: &'a Isolation, peers: Peers) -> Self {
        let nodes = kubernetes_nodes(view);
        let hosts = view.known_endpoints().filter(|e| e.is_host());
        Self {
            view,
            isolation,
            peers,
            addresses: match peers {
                Peers::All => isolation.addresses(view),
                Peers::Outside | Peers::Untracked => BTreeMap::new(),
            },
            hosts: hosts
                .flat_map(|host| Family::BOTH.map(|family| Peer::host(view, &nodes, host, family)))
                .collect(),
            known: BTreeMap::new(),
            table: Table::default(),
        }
    }

    pub(super) fn into_table(self) -> Table {
        self.table
    }

    /// Adds maps from each pod that is isolated in this direction to its chain. Returns the pods'
    /// addresses. `name` lacks the IP version.
    pub(super) fn add_maps(&mut self, name: &str, direction: Direction) -> Vec<Ipv4Addr> {
        let view = self.view;
        let mut jumps = Vec::new();
        for pod in view.own_endpoints() {
            if let Some(chain) = self.chain_of(pod, direction) {
                jumps.push((pod.ip, chain));
            }
        }
        if jumps.is_empty() {
            return Vec::new();
        }

        for family in Family::BOTH {
            let jumps = jumps.iter();
            let jumps = jumps.map(|(ip, chain)| (family.address(&view.plan, *ip), chain));
            jump_map(&mut self.table, name, family, jumps);
        }
        jumps.into_iter().map(|(ip, _)| ip).collect()
    }

    /// Returns the name of an endpoint's chain, or `None` if it is not isolated.
    fn chain_of(&mut self, endpoint: &Endpoint, direction: Direction) -> Option<String> {
        let permits = self.isolation.permits(endpoint, direction)?;
        if let Some(name) = self.known.get(&(direction, permits)) {
            return Some(name.clone());
        }

        let name = self.pod_chain(permits, direction);
        self.known.insert((direction, permits), name.clone());
        Some(name)
    }

    fn pod_chain(&mut self, permits: &BTreeSet<Permit>, direction: Direction) -> String {
        let (peer, port) = match (self.peers, direction) {
            (Peers::Untracked, _) => (End::Destination, "th dport"),
            (_, Direction::Ingress) => (End::Client, "ct reply proto-src"),
            (_, Direction::Egress) => (End::Server, "ct reply proto-src"),
        };
        let (with_ports, without_ports): (Vec<&Permit>, Vec<&Permit>) = permits
            .iter()
            .filter(|permit| self.peers == Peers::All || permit.group.is_none())
            .partition(|permit| permit.ports.is_some());

        let mut rules = self.peer_rules(&without_ports, peer);
        for (transport, number) in TRANSPORTS {
            let mut jumps = Vec::new();
            for segment in segments(&with_ports, transport) {
                let accepting = self.peer_rules(&segment.permits, peer);
                let chain = hashed_chain(&mut self.table, "base_peers", accepting);
                jumps.push(format!("{} : jump {chain}", segment.ports()));
            }

            if !jumps.is_empty() {
                let jumps = anonymous(jumps);
                rules.push(format!("meta l4proto {number} {port} vmap {jumps}"));
            }
        }

        hashed_chain(&mut self.table, "base_pod", rules![rules, "counter drop"])
    }

    /// Returns the rules that accept the peers of these permits, whatever their ports are.
    fn peer_rules(&mut self, permits: &[&Permit], peer: End) -> Vec<String> {
        let mut rules = Vec::new();
        let mut groups = BTreeSet::new();
        let mut blocks = Vec::new();
        for permit in permits {
            match (permit.group, &permit.block) {
                (None, None) => return rules!["accept"],
                (Some(group), None) => drop(groups.insert(group)),
                (None, Some(block)) => blocks.push(block),
                (Some(group), Some(block)) => {
                    let set = self.pod_set(&[group]);
                    for (family, in_block) in self.block_conditions(&[block], peer) {
                        let in_set = format!("{} @{set}{}", peer.address(family), family.version);
                        rules.push(format!("{in_set} {in_block} accept"));
                    }
                }
            }
        }

        let groups: Vec<GroupId> = groups.into_iter().collect();
        for groups in groups.chunks(groups.len().div_ceil(MAX_LOOKUPS).max(1)) {
            let set = self.pod_set(groups);
            rules.extend(both(|family| {
                format!("{} @{set}{} accept", peer.address(family), family.version)
            }));
        }
        for (_, in_block) in self.block_conditions(&blocks, peer) {
            rules.push(format!("{in_block} accept"));
        }
        rules
    }

    /// Adds the sets with the pods of these groups. Returns their name without the IP version.
    fn pod_set(&mut self, groups: &[GroupId]) -> String {
        let name = format!("base_group_{}_", GroupId::new(&anonymous(groups)));
        if self.table.sets.contains_key(&format!("{name}4")) {
            return name;
        }

        let members = groups.iter().filter_map(|id| self.isolation.groups.get(id));
        let addresses = members.flatten().filter_map(|pod| self.addresses.get(pod));
        let addresses: BTreeSet<Ipv4Addr> = addresses.flatten().copied().collect();
        let addresses: Vec<Ipv4Addr> = addresses.into_iter().collect();
        address_sets(&mut self.table, self.view, &name, &addresses);
        name
    }

    /// Returns a condition for each IP version in which the blocks have addresses.
    fn block_conditions(&self, blocks: &[&Block], peer: End) -> Vec<(Family, String)> {
        let mut prefixes = Vec::new();
        for &block in blocks {
            let mut without_hosts = block.clone();
            for host in &self.hosts {
                if block.has_peer(host) {
                    prefixes.push(host.address.into());
                } else {
                    without_hosts.except.push(host.address.into());
                }
            }
            prefixes.extend(without_hosts.prefixes());
        }
        // The kernel refuses overlapping elements.
        let prefixes = IpNet::aggregate(&prefixes);

        let mut conditions = Vec::new();
        for family in Family::BOTH {
            let of_family = |net: &&IpNet| Family::of(net.addr()) == family;
            let prefixes: Vec<&IpNet> = prefixes.iter().filter(of_family).collect();
            if !prefixes.is_empty() {
                let condition = format!("{} {}", peer.address(family), anonymous(prefixes));
                conditions.push((family, condition));
            }
        }
        conditions
    }
}

/// Neighbouring ports to which the same permits apply.
struct Segment<'a> {
    first: u16,
    last: u16,
    permits: Vec<&'a Permit>,
}

impl Segment<'_> {
    fn ports(&self) -> String {
        if self.first == self.last {
            self.first.to_string()
        } else {
            format!("{}-{}", self.first, self.last)
        }
    }
}

/// Divides the permitted ports of one protocol into segments without overlaps.
fn segments<'a>(permits: &[&'a Permit], transport: Transport) -> Vec<Segment<'a>> {
    let ranges = permits.iter().filter_map(|permit| permit.ports);
    let firsts: BTreeSet<u16> = ranges
        .filter(|range| range.transport == transport)
        .flat_map(|range| [Some(range.first), range.last.checked_add(1)])
        .flatten()
        .collect();
    let lasts = firsts.iter().skip(1).map(|next| next - 1).chain([u16::MAX]);

    let mut segments = Vec::new();
    for (&first, last) in firsts.iter().zip(lasts) {
        let port = Port {
            transport,
            number: first,
        };
        let mut permits = permits.to_vec();
        permits.retain(|permit| permit.ports.is_some_and(|range| range.contains(port)));
        if !permits.is_empty() {
            segments.push(Segment {
                first,
                last,
                permits,
            });
        }
    }
    segments
}

#[cfg(test)]
mod tests {
    use weft_model::isolation::PortRange;

    use super::*;

    #[test]
    fn overlapping_ranges_are_divided_where_their_permits_change() {
        let permit = |transport, first, last| Permit {
            ports: Some(PortRange {
                transport,
                first,
                last,
            }),
            ..Permit::default()
        };
        let permits = [
            permit(Transport::Tcp, 80, 90),
            permit(Transport::Tcp, 85, 85),
            permit(Transport::Tcp, 1000, 65535),
            permit(Transport::Udp, 0, 65535),
        ];
        let found = |transport| -> Vec<String> {
            let segments = segments(&permits.each_ref(), transport).into_iter();
            segments
                .map(|segment| format!("{}: {}", segment.ports(), segment.permits.len()))
                .collect()
        };
        let tcp = ["80-84: 1", "85: 2", "86-90: 1", "1000-65535: 1"];
        assert_eq!(found(Transport::Tcp), tcp);
        assert_eq!(found(Transport::Udp), ["0-65535: 1"]);
        assert!(found(Transport::Sctp).is_empty());
    }
}
