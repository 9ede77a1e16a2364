//! The effect of Kubernetes' NetworkPolicy objects on the pods of one host.
//!
//! The rules name pods, not addresses. The packet filter takes the addresses from the view. So a
//! new pod is known as soon as its endpoint is, and rules that are out of date never apply to the
//! next owner of an address.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::digest::short_hash;
use crate::nftables::Family;
use crate::objects::Endpoint;
use crate::owner::{HostAddresses, kubernetes_nodes};
use crate::traffic::Traffic;
use crate::view::View;
use crate::{EndpointId, NodeId, PodId, Proto};

/// A hash of the selectors that define a group of pods. It stays when the members change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupId(u64);

impl GroupId {
    pub fn new(definition: &str) -> Self {
        Self(short_hash(definition))
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The connections of a pod: those that it accepts, or those that it opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Ingress,
    Egress,
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        })
    }
}

/// The protocols that a NetworkPolicy can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    Tcp,
    Udp,
    Sctp,
}

impl From<Proto> for Transport {
    fn from(proto: Proto) -> Self {
        match proto {
            Proto::Tcp => Self::Tcp,
            Proto::Udp => Self::Udp,
        }
    }
}

/// The port of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub transport: Transport,
    pub number: u16,
}

impl Port {
    pub fn of(traffic: Traffic) -> Option<Self> {
        match traffic {
            Traffic::Echo => None,
            Traffic::Port(proto, number) => Some(Self {
                transport: proto.into(),
                number,
            }),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortRange {
    pub transport: Transport,
    pub first: u16,
    /// Included in the range.
    pub last: u16,
}

impl PortRange {
    pub fn contains(&self, port: Port) -> bool {
        self.transport == port.transport && (self.first..=self.last).contains(&port.number)
    }
}

impl From<Port> for PortRange {
    fn from(port: Port) -> Self {
        Self {
            transport: port.transport,
            first: port.number,
            last: port.number,
        }
    }
}

/// An `ipBlock`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Block {
    pub cidr: IpNet,
    pub except: Vec<IpNet>,
}

impl Block {
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.cidr.contains(&ip) && !self.except.iter().any(|net| net.contains(&ip))
    }

    /// Whether it has one of a peer's addresses, and excepts none of them. An ambiguous address
    /// can only exclude the peer.
    pub fn has_peer(&self, peer: &Peer) -> bool {
        let HostAddresses { certain, ambiguous } = &peer.host_addresses;
        let own = || certain.iter().chain([&peer.address]);
        let is_excepted = |ip: &IpAddr| self.except.iter().any(|net| net.contains(ip));
        own().any(|ip| self.cidr.contains(ip)) && !own().chain(ambiguous).any(is_excepted)
    }

    /// Returns prefixes that cover exactly its addresses.
    pub fn prefixes(&self) -> Vec<IpNet> {
        let mut prefixes = Vec::new();
        let mut undecided = vec![self.cidr.trunc()];
        while let Some(net) = undecided.pop() {
            if self.except.iter().any(|except| except.contains(&net)) {
                continue;
            }

            if self.except.iter().any(|except| net.contains(except)) {
                undecided.extend(net.subnets(net.prefix_len() + 1).into_iter().flatten());
            } else {
                prefixes.push(net);
            }
        }
        prefixes
    }
}

/// Connections that a pod may have. All conditions that are present must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Permit {
    /// Ports of the server.
    pub ports: Option<PortRange>,
    /// Pods at the other end.
    pub group: Option<GroupId>,
    /// Addresses at the other end.
    pub block: Option<Block>,
}

/// For each direction, `None` if no policy selects the pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRules {
    pub ingress: Option<BTreeSet<Permit>>,
    pub egress: Option<BTreeSet<Permit>>,
}

/// The rules of one host. The daemon stores them as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Isolation {
    /// The pods of this host. Pods that are missing here get no connections.
    pub pods: BTreeMap<PodId, PodRules>,
    /// Members of the groups that the permits name.
    pub groups: BTreeMap<GroupId, BTreeSet<PodId>>,
    /// Pods on all hosts whose records lack the UID, because 0.4.0 has attached them.
    pub unlabelled: BTreeMap<EndpointId, PodId>,
}

/// The other end of a pod's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub pod: Option<PodId>,
    pub address: IpAddr,
    /// If `address` is that of a host in the cluster, the host's own addresses of this IP version.
    /// Pods see the former, but administrators write the latter into an `ipBlock`.
    pub host_addresses: HostAddresses,
}

impl Peer {
    /// Returns a host as pods see it in this IP version. `nodes`: the [`kubernetes_nodes`].
    pub fn host(view: &View, nodes: &BTreeSet<NodeId>, host: &Endpoint, family: Family) -> Self {
        let mut own = HostAddresses::of(view, host.node, nodes.contains(&host.node));
        own.certain.retain(|ip| Family::of(*ip) == family);
        own.ambiguous.retain(|ip| Family::of(*ip) == family);
        Self {
            pod: None,
            address: family.address(&view.plan, host.ip),
            host_addresses: own,
        }
    }
}

impl Isolation {
    pub fn pod_of(&self, endpoint: &Endpoint) -> Option<PodId> {
        let unlabelled = || self.unlabelled.get(&endpoint.id).copied();
        endpoint.pod_id().or_else(unlabelled)
    }

    /// Returns the permits of an endpoint of this host, or `None` if it is not isolated.
    pub fn permits(&self, endpoint: &Endpoint, direction: Direction) -> Option<&BTreeSet<Permit>> {
        static NOTHING: BTreeSet<Permit> = BTreeSet::new();
        if !endpoint.is_pod() {
            return None;
        }

        let Some(rules) = self.pod_of(endpoint).and_then(|id| self.pods.get(&id)) else {
            return Some(&NOTHING);
        };
        match direction {
            Direction::Ingress => rules.ingress.as_ref(),
            Direction::Egress => rules.egress.as_ref(),
        }
    }

    /// Whether an endpoint of this host may have a connection with this address. `port` is `None`
    /// for protocols without ports.
    pub fn allows(
        &self,
        view: &View,
        endpoint: &Endpoint,
        direction: Direction,
        peer: IpAddr,
        port: Option<Port>,
    ) -> bool {
        self.permits(endpoint, direction).is_none_or(|permits| {
            let peer = self.peer_at(view, peer);
            let mut permits = permits.iter();
            permits.any(|permit| self.matches(permit, &peer, port))
        })
    }

    pub fn matches(&self, permit: &Permit, peer: &Peer, port: Option<Port>) -> bool {
        let has_port = |range: PortRange| port.is_some_and(|port| range.contains(port));
        let has_pod = |group: GroupId| {
            let members = self.groups.get(&group).zip(peer.pod);
            members.is_some_and(|(members, pod)| members.contains(&pod))
        };

        permit.ports.is_none_or(has_port)
            && permit.group.is_none_or(has_pod)
            && permit
                .block
                .as_ref()
                .is_none_or(|block| block.has_peer(peer))
    }

    pub fn peer_at(&self, view: &View, address: IpAddr) -> Peer {
        let overlay_ip = view.overlay_ip(address);
        let endpoint = view.known_endpoints().find(|e| Some(e.ip) == overlay_ip);

        if let Some(host) = endpoint.filter(|e| e.is_host()) {
            return Peer::host(view, &kubernetes_nodes(view), host, Family::of(address));
        }

        Peer {
            pod: endpoint.and_then(|endpoint| self.pod_of(endpoint)),
            address,
            host_addresses: HostAddresses::default(),
        }
    }

    /// Returns the IPv4 addresses of all pods of the cluster.
    pub fn addresses(&self, view: &View) -> BTreeMap<PodId, Vec<Ipv4Addr>> {
        let mut addresses: BTreeMap<PodId, Vec<Ipv4Addr>> = BTreeMap::new();
        for endpoint in view.known_endpoints() {
            if let Some(pod) = self.pod_of(endpoint) {
                addresses.entry(pod).or_default().push(endpoint.ip);
            }
        }
        addresses
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn small_net() -> impl Strategy<Value = IpNet> {
        (any::<u8>(), 24u8..=32)
            .prop_map(|(last, length)| IpNet::new([192, 0, 2, last].into(), length).unwrap())
    }

    proptest! {
        #[test]
        fn prefixes_of_a_block_cover_each_of_its_addresses_once(
            cidr in small_net(),
            except in prop::collection::vec(small_net(), 0..5),
        ) {
            let block = Block { cidr, except };
            let prefixes = block.prefixes();
            for ip in (0..=255).map(|last| IpAddr::from([192, 0, 2, last])) {
                let count = prefixes.iter().filter(|net| net.contains(&ip)).count();
                prop_assert_eq!(count, usize::from(block.contains(ip)));
            }
        }
    }

    #[test]
    fn each_address_of_a_host_includes_or_excepts_it() {
        let host = Peer {
            pod: None,
            address: [10, 32, 0, 1].into(),
            host_addresses: HostAddresses {
                certain: vec![[192, 0, 2, 1].into(), [198, 51, 100, 1].into()],
                ambiguous: vec![[192, 168, 1, 7].into()],
            },
        };
        let has_host = |cidr: &str, except: &str| {
            let block = Block {
                cidr: cidr.parse().unwrap(),
                except: vec![except.parse().unwrap()],
            };
            block.has_peer(&host)
        };

        for net in ["10.32.0.0/12", "192.0.2.0/24", "198.51.100.0/24"] {
            assert!(has_host(net, "203.0.113.0/24"), "{net}");
            assert!(!has_host("0.0.0.0/0", net), "{net}");
        }
        assert!(!has_host("192.168.1.0/24", "203.0.113.0/24"));
        assert!(!has_host("0.0.0.0/0", "192.168.1.0/24"));
    }

    #[test]
    fn ids_of_stored_rules_never_change() {
        let id = serde_json::to_string(&PodId::new("shop", "1")).unwrap();
        assert_eq!(id, "17342562341970067665");
    }
}
