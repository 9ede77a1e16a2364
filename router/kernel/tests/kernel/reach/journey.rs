//! Follows a packet through the rules and routes of all hosts of a cluster.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use weft_kernel::filter::{Guard, host_filter, netns_filter};
use weft_kernel::state::{Kernel, MAIN_TABLE, Via};
use weft_kernel::{Backend, FastMemory, plan_netns, veth_name};
use weft_lb::LbPlan;
use weft_model::host::LocalFacts;
use weft_model::layout::{
    HOST_VETH, HOST_VETH_FAR, HOST_VETH_MAC, UDP_CARRIER, VXLAN_CARRIERS, container_mac, mac_text,
    peer_mac, vxlan_mac,
};
use weft_model::objects::{Endpoint, EndpointKind, Liveness};
use weft_model::reach::Traffic;
use weft_model::view::View;
use weft_model::{AddressPlan, NodeId, Proto};

use super::rules::{Packet, Table};
use super::views::{HOSTS, seen_by};
use crate::looked_up::as_rules;

/// The device on the network between the hosts.
const UPLINK: &str = "eth0";

/// Destination that a packet reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// A container, at this port.
    Container(IpAddr, u16),
    /// Processes of a host.
    Host(NodeId),
    /// The name server in weft's namespace.
    Dns,
    /// Outside the cluster, including a host that received the packet from outside.
    Outside,
    /// A rule or route refused the packet.
    Refused,
}

/// All hosts of a cluster.
pub(crate) struct Cluster {
    hosts: Vec<Host>,
}

struct Host {
    view: View,
    weft_netns: Table,
    host: Table,
    kernel: Kernel,
}

impl Host {
    fn of(view: View) -> Self {
        let mut local = LocalFacts {
            ipv6: true,
            // Half of the hosts translate published ports directly to their own containers.
            forwards_directly: view.me.0[0] % 2 == 1,
            ..LocalFacts::from_view(&view)
        };
        if view.vxlan.is_some() {
            local.vxlan = BTreeSet::from(VXLAN_CARRIERS);
        }
        let balance = weft_lb::plan(&view, &local);
        let memory = remembered(&view, &balance);
        let weft_netns = netns_filter(&view, &local, Some(&memory));
        let host = host_filter(&view, &local, &Guard::default());
        let services = weft_lb::netns_fragment(&balance).to_string() + &as_rules(&balance);
        Self {
            weft_netns: Table::read(&format!("{weft_netns}{services}")),
            host: Table::read(&format!("{host}{}", weft_lb::host_fragment(&balance))),
            kernel: plan_netns(&view, &local).kernel,
            view,
        }
    }

    fn own_addresses(&self) -> Vec<IpAddr> {
        let veths = self.view.endpoints.iter();
        let mut veths = veths.filter(|e| e.node == self.view.me && e.kind == EndpointKind::Host);
        let veth = veths.next().map(|veth| both(&self.view.plan, veth.ip));
        let around = &self.view.me().unwrap().host_addrs;
        let veth = veth.into_iter().flatten();
        veth.chain(around.iter().copied()).collect()
    }

    /// Looks up the main table of weft's namespace.
    fn route(&self, to: IpAddr) -> Via {
        let routes = self.kernel.routes.iter();
        let found = routes
            .filter(|(key, _)| key.table == MAIN_TABLE && key.to.contains(&to))
            .max_by_key(|(key, _)| (key.to.prefix_len(), Reverse(key.metric)));
        found.unwrap().1.via.clone()
    }
}

/// Returns the backends of VIPs, as the daemon remembers them.
pub(crate) fn remembered(view: &View, balance: &LbPlan) -> FastMemory {
    let mut memory = FastMemory::default();
    let services = balance.services.iter();
    let backends = services.flat_map(|(at, balance)| {
        balance.schedule.slots.iter().map(|ip| Backend {
            ip: *ip,
            proto: at.proto,
            port: balance.target,
        })
    });
    memory.note(view, backends);
    memory
}

/// Returns an IPv4 address and the corresponding IPv6 address.
pub(crate) fn both(plan: &AddressPlan, ip: Ipv4Addr) -> [IpAddr; 2] {
    [ip.into(), plan.v6(ip).into()]
}

impl Cluster {
    /// Builds the cluster from one host's view.
    pub(crate) fn of(view: &View) -> Self {
        let hosts = (1..=HOSTS).map(|host| Host::of(seen_by(view, host)));
        Self {
            hosts: hosts.collect(),
        }
    }

    /// Follows a packet from a container, or from a host's process to the cluster.
    pub(crate) fn endpoint_sends(&self, from: &Endpoint, to: IpAddr, traffic: Traffic) -> End {
        let host = self.index(from.node);
        let plan = &self.hosts[host].view.plan;
        let [v4, v6] = both(plan, from.ip);
        let source = if to.is_ipv4() { v4 } else { v6 };
        let (device, mac) = match from.kind {
            EndpointKind::Container => (veth_name(&from.id), container_mac(from.ip)),
            EndpointKind::Host => (HOST_VETH_FAR.to_owned(), HOST_VETH_MAC),
        };
        let mut packet = first(source, to, traffic);
        if from.kind == EndpointKind::Host {
            packet.device_out = HOST_VETH.to_owned();
            if !self.hosts[host].host.pass("output", &mut packet) {
                return End::Refused;
            }
        }
        self.weft_netns(host, arriving(packet, &device, mac))
    }

    /// Follows a packet from the network between the hosts to a host's address.
    pub(crate) fn outside_sends(&self, from: IpAddr, to: IpAddr, traffic: Traffic) -> End {
        self.uplink(first(from, to, traffic))
    }

    fn index(&self, node: NodeId) -> usize {
        let members = &self.hosts[0].view.members;
        members.iter().position(|m| m.id == node).unwrap()
    }

    fn weft_netns(&self, at: usize, mut packet: Packet) -> End {
        let host = &self.hosts[at];
        if !host.weft_netns.pass("prerouting", &mut packet) {
            return End::Refused;
        }
        let mut own = host.kernel.addresses.iter();
        if own.any(|(_, net)| net.addr() == packet.to) {
            return if host.weft_netns.pass("input", &mut packet) {
                End::Dns
            } else {
                End::Refused
            };
        }
        let via = host.route(packet.to);
        let hop = match &via {
            Via::NextHop(id) => host.kernel.next_hops.get(id),
            _ => None,
        };
        packet.device_out = match (&via, hop) {
            (Via::Device(device) | Via::Gateway(_, device), _) => device.clone(),
            (_, Some(hop)) => hop.device.clone(),
            _ => return End::Refused,
        };
        let is_sent = ["forward", "postrouting"]
            .iter()
            .all(|hook| host.weft_netns.pass(hook, &mut packet));
        match via {
            _ if !is_sent => End::Refused,
            Via::Device(_) => End::Container(packet.to, packet.ports.1),
            Via::Gateway(..) => self.host(at, arriving(packet, HOST_VETH, HOST_VETH_MAC)),
            _ => self.peer(at, packet),
        }
    }

    /// Sends the packet by a carrier to the owner of the destination address.
    fn peer(&self, at: usize, packet: Packet) -> End {
        let host = &self.hosts[at];
        let Via::NextHop(hop) = host.route(packet.to) else {
            return End::Refused;
        };
        let is_it = |peer: &Host| {
            let member = host.view.member(&peer.view.me).unwrap();
            weft_model::layout::peer_nexthop(member.number) == hop && member.number.0 != 0
        };
        let to = self.hosts.iter().position(is_it).unwrap();
        let number = self.hosts[to].view.member(&host.view.me).unwrap().number;
        let device = packet.device_out.clone();
        let mac = match device.as_str() {
            UDP_CARRIER => peer_mac(number),
            _ => vxlan_mac(&host.view.me),
        };
        self.weft_netns(to, arriving(packet, &device, mac))
    }

    /// Sends the packet from weft's namespace to the host's.
    fn host(&self, at: usize, mut packet: Packet) -> End {
        let host = &self.hosts[at];
        packet.is_local = host.own_addresses().contains(&packet.to);
        if !host.host.pass("prerouting", &mut packet) {
            return End::Refused;
        }
        if packet.is_local {
            return if host.host.pass("input", &mut packet) {
                End::Host(host.view.me)
            } else {
                End::Refused
            };
        }
        packet.device_out = UPLINK.to_owned();
        for hook in ["forward", "postrouting"] {
            if !host.host.pass(hook, &mut packet) {
                return End::Refused;
            }
        }
        // Packets that leave by an uplink get the host's address.
        let around = &host.view.me().unwrap().host_addrs;
        let own = around.iter().find(|ip| ip.is_ipv4() == packet.to.is_ipv4());
        packet.from = *own.unwrap();
        self.uplink(packet)
    }

    /// Sends the packet on the network between the hosts. The host with the destination address may
    /// forward it to the cluster.
    fn uplink(&self, packet: Packet) -> End {
        let has_it = |host: &Host| host.view.me().unwrap().host_addrs.contains(&packet.to);
        let Some(at) = self.hosts.iter().position(has_it) else {
            return End::Outside;
        };
        let host = &self.hosts[at];
        if host.view.me().unwrap().liveness == Liveness::Down {
            return End::Outside;
        }
        let mut packet = arriving(packet, UPLINK, [0; 6]);
        packet.is_local = true;
        if !host.host.pass("prerouting", &mut packet) {
            return End::Refused;
        }
        if packet.original.is_none() {
            return End::Outside;
        }
        packet.device_out = HOST_VETH.to_owned();
        for hook in ["forward", "postrouting"] {
            if !host.host.pass(hook, &mut packet) {
                return End::Refused;
            }
        }
        self.weft_netns(at, arriving(packet, HOST_VETH_FAR, HOST_VETH_MAC))
    }
}

fn first(from: IpAddr, to: IpAddr, traffic: Traffic) -> Packet {
    let (proto, port) = match traffic {
        Traffic::Echo if to.is_ipv4() => ("1", 0),
        Traffic::Echo => ("58", 0),
        Traffic::Port(Proto::Tcp, port) => ("tcp", port),
        Traffic::Port(Proto::Udp, port) => ("udp", port),
    };
    Packet {
        from,
        to,
        proto,
        ports: (40_000, port),
        source_mac: String::new(),
        device_in: String::new(),
        device_out: String::new(),
        is_tracked: true,
        original: None,
        is_local: false,
    }
}

/// Returns the packet as it arrives in the next namespace, whose connection tracking does not know
/// it.
fn arriving(packet: Packet, device: &str, mac: [u8; 6]) -> Packet {
    Packet {
        source_mac: mac_text(mac),
        device_in: device.to_owned(),
        device_out: String::new(),
        is_tracked: true,
        original: None,
        is_local: false,
        ..packet
    }
}
