//! The kernel state that weft manages, as plain data. Plans and observations have the same type, so
//! they can be compared.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

/// Protocol number of the routes that weft creates. It is unused in `/etc/iproute2/rt_protos`, so
/// weft never touches routes of others.
pub const ROUTE_PROTOCOL: u8 = 0x77;
/// The kernel's main routing table.
pub const MAIN_TABLE: u32 = 254;
/// Priority of the kernel's rule for the main table.
pub const MAIN_PRIORITY: u32 = 32766;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    /// Returns the families of a kernel with or without IPv6.
    pub(crate) fn available(ipv6: bool) -> &'static [Self] {
        if ipv6 {
            &[Self::V4, Self::V6]
        } else {
            &[Self::V4]
        }
    }

    pub fn of(ip: &IpAddr) -> Self {
        match ip {
            IpAddr::V4(_) => Family::V4,
            IpAddr::V6(_) => Family::V6,
        }
    }

    pub fn of_net(net: &IpNet) -> Self {
        match net {
            IpNet::V4(_) => Family::V4,
            IpNet::V6(_) => Family::V6,
        }
    }
}

/// A next-hop object: the gateway for packets to one peer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NextHop {
    pub device: String,
    pub gateway: IpAddr,
}

/// Target of a route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Via {
    NextHop(u32),
    /// A device, without a gateway.
    Device(String),
    /// A gateway on a device (`onlink`: no address of the device needs to cover it).
    Gateway(IpAddr, String),
    /// Delivered to sockets of this namespace.
    Local,
    /// Refused with an ICMP error.
    Unreachable,
    /// Dropped without an ICMP error.
    Blackhole,
}

/// Key of a route: the kernel holds one route per table, prefix and metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteKey {
    pub table: u32,
    pub to: IpNet,
    /// IPv6 routes can't have metric 0.
    pub metric: u32,
}

/// Properties of the route under a [`RouteKey`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub via: Via,
    /// Path MTU in bytes, where it is smaller than the device's MTU.
    pub mtu: Option<u32>,
    /// Preferred source address (`src`).
    pub source: Option<IpAddr>,
}

/// Packets to which an ip rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selector {
    /// Packets to a destination prefix.
    To(IpNet),
    /// Packets whose source address is in this prefix.
    From(IpNet),
    /// Packets with `packet mark & mask == mark`.
    Mark { mark: u32, mask: u32 },
    /// UDP datagrams sent from this address and port.
    Datagrams { from: IpAddr, port: u16 },
    /// UDP datagrams sent from this port, also before they have a source address.
    UdpPort(u16),
}

/// Action of an ip rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleAction {
    /// Looks up a routing table.
    Lookup(u32),
    /// Looks up a routing table, but ignores routes whose prefix has at most this length
    /// (`suppress_prefixlength`).
    LookupBeyond(u32, u8),
    /// Jumps to the rule with this priority.
    Goto(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub family: Family,
    pub priority: u32,
    pub selector: Selector,
    pub action: RuleAction,
}

/// Key of a neighbour: device name and IP address.
pub type NeighbourKey = (String, IpAddr);

/// Key of a forwarding database entry: device name and MAC address.
pub type ForwardingKey = (String, [u8; 6]);

/// All kernel state of one namespace that weft manages, except devices and nftables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kernel {
    /// Next-hop objects by ID.
    pub next_hops: BTreeMap<u32, NextHop>,
    /// MAC addresses of permanent neighbours.
    pub neighbours: BTreeMap<NeighbourKey, [u8; 6]>,
    pub routes: BTreeMap<RouteKey, Route>,
    pub rules: BTreeSet<Rule>,
    /// Pairs of device name and address.
    pub addresses: BTreeSet<(String, IpNet)>,
    /// Remote VXLAN endpoint for each MAC address, as in `bridge fdb`.
    pub forwarding: BTreeMap<ForwardingKey, IpAddr>,
}

impl Kernel {
    /// Returns the part of the state that can be applied while only these devices exist. The kernel
    /// refuses a next hop on a device without carrier, and every route that uses it.
    pub fn on_devices(&self, present: &BTreeSet<String>) -> Kernel {
        let next_hops: BTreeMap<u32, NextHop> = self
            .next_hops
            .iter()
            .filter(|(_, hop)| present.contains(&hop.device))
            .map(|(id, hop)| (*id, hop.clone()))
            .collect();
        let routes = self.routes.iter().filter(|(_, route)| match &route.via {
            Via::NextHop(id) => next_hops.contains_key(id),
            Via::Device(device) | Via::Gateway(_, device) => present.contains(device),
            Via::Local | Via::Unreachable | Via::Blackhole => true,
        });

        Kernel {
            routes: routes.map(|(key, route)| (*key, route.clone())).collect(),
            neighbours: self
                .neighbours
                .iter()
                .filter(|((device, _), _)| present.contains(device))
                .map(|(key, mac)| (key.clone(), *mac))
                .collect(),
            rules: self.rules.clone(),
            addresses: self
                .addresses
                .iter()
                .filter(|(device, _)| present.contains(device))
                .cloned()
                .collect(),
            forwarding: self
                .forwarding
                .iter()
                .filter(|((device, _), _)| present.contains(device))
                .map(|(key, to)| (key.clone(), *to))
                .collect(),
            next_hops,
        }
    }

    pub fn merge(&mut self, other: Kernel) {
        self.next_hops.extend(other.next_hops);
        self.neighbours.extend(other.neighbours);
        self.routes.extend(other.routes);
        self.rules.extend(other.rules);
        self.addresses.extend(other.addresses);
        self.forwarding.extend(other.forwarding);
    }
}
