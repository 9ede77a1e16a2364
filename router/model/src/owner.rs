//! Decides who an address belongs to.
//!
//! An address of the cluster has one owner everywhere. Any other private address means something
//! only at one site, because two sites may use the same subnet. So [`Addresses::owner`] also needs
//! the way by which the connection came.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use crate::layout::PEER_MARK_MASK;
use crate::objects::{Endpoint, Member, Service};
use crate::public::is_public;
use crate::view::View;
use crate::{NodeId, PeerNumber};

/// The way by which a client outside of the cluster has reached this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Via {
    /// An interface of this host. Also for destinations, and for clients in the cluster.
    Host,
    /// A carrier, from the peer at which the client entered the cluster.
    Peer(PeerNumber),
}

impl Via {
    /// Reads the mark of a connection in weft's namespace.
    pub fn of_mark(mark: u32) -> Self {
        match mark & PEER_MARK_MASK {
            0 => Self::Host,
            number => Self::Peer(PeerNumber(number as u16)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner<'a> {
    /// An endpoint, by its address in the cluster.
    Endpoint(&'a Endpoint),
    /// An attached LAN, by the address of one of its machines.
    Lan(&'a Endpoint),
    /// A member, by the address of one of its own interfaces.
    Host(&'a Member),
    Service(&'a Service),
    NameServer,
    /// An unused address of the cluster, or a machine that is not attached.
    Unknown,
}

impl<'a> Owner<'a> {
    /// Returns the endpoint that rules select for a client with this owner.
    pub fn client(self) -> Option<&'a Endpoint> {
        match self {
            Self::Endpoint(endpoint) | Self::Lan(endpoint) => Some(endpoint),
            Self::Host(_) | Self::Service(_) | Self::NameServer | Self::Unknown => None,
        }
    }

    /// Returns the endpoint that serves a destination with this owner. A connection to the address
    /// of a LAN's machine leaves the cluster, so it has none.
    pub fn server(self) -> Option<&'a Endpoint> {
        match self {
            Self::Endpoint(endpoint) => Some(endpoint),
            Self::Lan(_) | Self::Host(_) | Self::Service(_) | Self::NameServer | Self::Unknown => {
                None
            }
        }
    }

    pub fn service(self) -> Option<&'a Service> {
        match self {
            Self::Service(service) => Some(service),
            _ => None,
        }
    }
}

/// Index of the addresses of a view, for thousands of lookups.
pub struct Addresses<'a> {
    pub view: &'a View,
    services: BTreeMap<IpAddr, &'a Service>,
    lans: Vec<(IpNet, &'a Endpoint)>,
    hosts: BTreeMap<IpAddr, Vec<&'a Member>>,
    peers: BTreeMap<PeerNumber, NodeId>,
    kubernetes_nodes: BTreeSet<NodeId>,
}

impl<'a> Addresses<'a> {
    pub fn of(view: &'a View) -> Self {
        let mut services = BTreeMap::new();
        for service in view.balanced() {
            services.insert(service.vip.into(), service);
            services.insert(view.plan.v6(service.vip).into(), service);
        }

        let mut hosts: BTreeMap<IpAddr, Vec<&Member>> = BTreeMap::new();
        for member in &view.members {
            for ip in &member.host_addrs {
                hosts.entry(*ip).or_default().push(member);
            }
        }

        let lans = view.endpoints.iter();
        let lans = lans.flat_map(|lan| lan.subnets().iter().map(move |net| (*net, lan)));
        Self {
            view,
            services,
            lans: lans.collect(),
            hosts,
            peers: view.members.iter().map(|m| (m.number, m.id)).collect(),
            kubernetes_nodes: kubernetes_nodes(view),
        }
    }

    /// Returns the owner of one end of a connection.
    pub fn owner(&self, ip: IpAddr, via: Via) -> Owner<'a> {
        let view = self.view;
        if let Some(service) = self.services.get(&ip) {
            return Owner::Service(service);
        }
        if ip == view.plan.dns4() || ip == view.plan.dns6() {
            return Owner::NameServer;
        }
        if let Some(ip) = view.overlay_ip(ip) {
            return view.endpoint_at(ip).map_or(Owner::Unknown, Owner::Endpoint);
        }

        let site = match via {
            Via::Host => Some(view.me),
            Via::Peer(number) => self.peers.get(&number).copied(),
        };
        site.map_or(Owner::Unknown, |site| self.owner_at(site, ip))
    }

    /// Whether the owner of this address may depend on the way. Finding that out is expensive.
    pub fn is_ambiguous(&self, ip: IpAddr) -> bool {
        let is_in_lan = self.lans.iter().any(|(subnet, _)| subnet.contains(&ip));
        is_in_lan || (self.hosts.contains_key(&ip) && !is_public(ip))
    }

    /// A LAN comes first, because its gateway applies the LAN's rules to each address of the subnet.
    fn owner_at(&self, site: NodeId, ip: IpAddr) -> Owner<'a> {
        let mut lans = self.lans.iter();
        if let Some((_, lan)) = lans.find(|(net, lan)| lan.node == site && net.contains(&ip)) {
            return Owner::Lan(lan);
        }

        let is_node = |id| self.kubernetes_nodes.contains(&id);
        let hosts = self.hosts.get(&ip).into_iter().flatten().copied();
        hosts
            .filter(|host| host.id == site || is_certain(ip, is_node(site) && is_node(host.id)))
            .min_by_key(|host| host.id != site)
            .map_or(Owner::Unknown, Owner::Host)
    }
}

/// Whether an address of a member means that member on another host, too. The nodes of a Kubernetes
/// cluster share one address space. Other members may be at any site.
fn is_certain(ip: IpAddr, are_both_nodes: bool) -> bool {
    are_both_nodes || is_public(ip)
}

/// Returns the members that enforce NetworkPolicy or have pods.
pub fn kubernetes_nodes(view: &View) -> BTreeSet<NodeId> {
    let of_nodes = view
        .known_endpoints()
        .filter(|e| e.is_pod() || (e.is_host() && e.host_settings().has_network_policy));
    of_nodes.map(|endpoint| endpoint.node).collect()
}

/// The addresses of a member outside of the cluster, as Kubernetes nodes understand them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostAddresses {
    pub certain: Vec<IpAddr>,
    /// Private addresses that other machines may have at the site of the nodes.
    pub ambiguous: Vec<IpAddr>,
}

impl HostAddresses {
    /// Returns the addresses of the member's interfaces, and those that it has behind NAT.
    pub fn of(view: &View, member: NodeId, is_node: bool) -> Self {
        let own = view.member(&member).into_iter();
        let own = own.flat_map(|member| &member.host_addrs);

        let all = own.copied().chain(view.advertised_by(member));
        let (certain, ambiguous) = all.partition(|ip| is_certain(*ip, is_node));
        Self { certain, ambiguous }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::External;
    use crate::{AddressPlan, ClusterId, EndpointId, Label};

    const MACHINE: [u8; 4] = [192, 168, 1, 130];
    const GATEWAY: [u8; 4] = [192, 168, 1, 2];

    /// Three members have the same private address. This host and peer 1 have the same LAN.
    fn view() -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(NodeId([0; 32]), cluster, plan);
        for n in 0..3 {
            view.members.push(Member {
                number: PeerNumber(n.into()),
                host_addrs: vec![GATEWAY.into(), [192, 0, 2, n].into()],
                ..Member::new(NodeId([n; 32]), Label::parse("host").unwrap())
            });
        }
        for n in 0..2 {
            let mut lan = Endpoint::new(EndpointId([n; 8]), NodeId([n; 32]), [10, 32, n, 5].into());
            let subnets = vec!["192.168.1.128/25".parse().unwrap()];
            lan.set_external(Some(&External::Lan(subnets)));
            view.endpoints.push(lan);
        }
        view
    }

    #[test]
    fn a_machine_belongs_to_the_lan_of_the_gateway_that_it_came_through() {
        let view = view();
        let all = Addresses::of(&view);
        let owner = |mark| all.owner(MACHINE.into(), Via::of_mark(mark));

        assert_eq!(owner(0), Owner::Lan(&view.endpoints[0]));
        assert_eq!(owner(0x0100_0001), Owner::Lan(&view.endpoints[1]));
        assert_eq!(owner(2), Owner::Unknown, "that peer has no LAN");
        assert_eq!(owner(9), Owner::Unknown, "that peer has left");
        assert!(all.is_ambiguous(MACHINE.into()));
    }

    #[test]
    fn a_private_address_means_a_member_only_at_its_site() {
        let mut view = view();
        view.members[0].host_addrs.clear();
        let all = Addresses::of(&view);
        let far = Owner::Host(&view.members[2]);

        assert_eq!(all.owner(GATEWAY.into(), Via::Peer(PeerNumber(2))), far);
        assert_eq!(all.owner(GATEWAY.into(), Via::Host), Owner::Unknown);
        assert_eq!(all.owner([192, 0, 2, 2].into(), Via::Host), far);
    }

    #[test]
    fn private_addresses_are_certain_only_for_nodes_of_kubernetes() {
        let mut view = view();
        let far = view.members[2].id;
        let [public, nat] = [[192, 0, 2, 2], [198, 51, 100, 7]].map(IpAddr::from);
        view.advertised.insert(nat, [far].into());

        let of_member = HostAddresses::of(&view, far, false);
        assert_eq!(of_member.certain, [public, nat]);
        assert_eq!(of_member.ambiguous, [IpAddr::from(GATEWAY)]);
        assert_eq!(HostAddresses::of(&view, far, true).certain.len(), 3);
    }
}
