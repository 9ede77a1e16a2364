//! Plans what weft's and the host's network namespaces should contain, from the cluster's view and
//! this host's state. Pure.

pub(crate) mod container_routes;
pub(crate) mod host;
pub(crate) mod uplinks;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use weft_model::carrier::VxlanPeer;
use weft_model::claims;
use weft_model::host::{LocalFacts, LocalVeth};
use weft_model::layout::{
    HOST_VETH_FAR, HOST_VETH_MAC, IPV6_MIN_MTU, PEER_MARK_MASK, THROUGH_HOST, UDP_CARRIER,
    VETH_PREFIX, VXLAN_CARRIERS, container_mac, gateway4, gateway6, peer_link_local, peer_mac,
    peer_nexthop, peer_table, vxlan_carrier,
};
use weft_model::objects::{Liveness, Member};
use weft_model::view::View;
use weft_model::{AddressPlan, EndpointId, PeerNumber};

pub(crate) use self::host::OtherRouting;
pub use self::host::{HostPlan, plan_host};
use crate::state::{
    Family, Kernel, MAIN_PRIORITY, MAIN_TABLE, NextHop, Route, RouteKey, Rule, RuleAction,
    Selector, Via,
};

/// The host's link-local address on the veth pair between the host and weft's namespace. It only
/// serves as the key of a permanent neighbour: no interface has it.
pub(crate) const HOST_GATEWAY4: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 2);
/// The same for IPv6.
pub(crate) const HOST_GATEWAY6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 2);

/// Metric of routes to reachable destinations. Both families use it, because IPv6 has no metric 0.
pub(crate) const METRIC_ROUTE: u32 = 1024;
/// Metric of routes to unreachable destinations: prefixes of peers that are down, and unused
/// addresses of this host.
pub(crate) const METRIC_UNREACHABLE: u32 = 2048;
/// Metric of the fallback routes for all claimed ranges. They keep traffic for the mesh from
/// following a default route.
pub(crate) const METRIC_FALLBACK: u32 = 4096;

/// Priority of the rule that lets packets without a peer's mark skip the rules of all peers.
const SKIP_PRIORITY: u32 = 10_000;
/// The rule of peer N has this priority plus N.
const PEER_PRIORITY: u32 = 10_001;

/// IPv6 routes can't have a smaller MTU (RFC 8200 §5).
const MIN_MTU6: u32 = IPV6_MIN_MTU as u32;

/// Wanted state of weft's network namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetnsPlan {
    pub kernel: Kernel,
    /// Paths below `/proc/sys`, with values. Entries of missing devices are skipped.
    pub sysctls: Vec<(String, String)>,
}

/// Returns the name of an endpoint's veth interface in weft's network namespace.
pub fn veth_name(id: &EndpointId) -> String {
    let mut name = VETH_PREFIX.to_owned();
    name.push_str(&id.to_string()[..10]);
    name
}

/// Plans weft's network namespace.
pub fn plan_netns(view: &View, local: &LocalFacts) -> NetnsPlan {
    let claimed = claims::claimed(view);
    let mut plan = Planner {
        addresses: &view.plan,
        ipv6: local.ipv6,
        kernel: Kernel::default(),
    };

    plan.fallback_routes(&claimed);
    plan.dns_addresses();
    plan.host_veth(local.host_ip);
    plan.skip_peer_rules();
    if local.kube_proxy {
        plan.reply_routes(THROUGH_HOST, |family| Some(via_host(family)), None);
    }

    for member in &view.members {
        if member.id == view.me {
            plan.own_prefixes(&claimed, member);
        } else if member.number.0 != 0 {
            let vxlan = view
                .vxlan_peer(&member.id)
                .filter(|peer| local.vxlan.contains(vxlan_carrier(peer.addr)));
            plan.peer(&claimed, member, vxlan);
        }
    }

    for veth in &local.veths {
        plan.container_veth(&veth_name(&veth.id), veth.ip);
    }
    for target in view.own_externals().filter(|e| e.is_outside()) {
        plan.route_to_host(target.ip);
    }

    let mut sysctls = netns_sysctls(local.ipv6);
    // External endpoints have no sockets here that count their traffic.
    if !local.externals.is_empty() {
        for name in ["acct", "timestamp"] {
            sysctls.push((conntrack_sysctl(name), "1".to_owned()));
        }
    }

    NetnsPlan {
        kernel: plan.kernel,
        sysctls,
    }
}

/// Plans the part of [`plan_netns`] that belongs to one container. It is applied when the container
/// is attached.
pub(crate) fn plan_veth(addresses: &AddressPlan, ipv6: bool, veth: &LocalVeth) -> Kernel {
    let mut plan = Planner {
        addresses,
        ipv6,
        kernel: Kernel::default(),
    };
    plan.container_veth(&veth_name(&veth.id), veth.ip);
    plan.kernel
}

fn via_host(family: Family) -> Via {
    let gateway = match family {
        Family::V4 => HOST_GATEWAY4.into(),
        Family::V6 => HOST_GATEWAY6.into(),
    };
    Via::Gateway(gateway, HOST_VETH_FAR.into())
}

fn plain_route(via: Via) -> Route {
    Route {
        via,
        mtu: None,
        source: None,
    }
}

struct Planner<'a> {
    addresses: &'a AddressPlan,
    ipv6: bool,
    kernel: Kernel,
}

impl Planner<'_> {
    fn route(&mut self, table: u32, to: impl Into<IpNet>, metric: u32, route: Route) {
        let to = to.into();
        let key = RouteKey { table, to, metric };
        self.kernel.routes.insert(key, route);
    }

    /// Adds the route for an IPv4 prefix of the cluster's range and for the corresponding IPv6
    /// prefix.
    fn route_both_families(&mut self, net: Ipv4Net, metric: u32, via: Via, mtu: Option<u32>) {
        let source = None;
        let route = Route { via, mtu, source };
        if self.ipv6 {
            let mtu = mtu.map(|m| m.max(MIN_MTU6));
            let route6 = Route {
                mtu,
                ..route.clone()
            };
            self.route(MAIN_TABLE, self.addresses.v6_cover(net), metric, route6);
        }
        self.route(MAIN_TABLE, net, metric, route);
    }

    /// Adds the fallback routes. When the TAP's last descriptor is closed, the kernel deletes all
    /// next hops on it, with their routes. Packets must not follow the default route then. The
    /// fallback is a blackhole, because ICMP errors during a restart would break live connections.
    fn fallback_routes(&mut self, claimed: &[Ipv4Net]) {
        for net in claimed {
            self.route(
                MAIN_TABLE,
                *net,
                METRIC_FALLBACK,
                plain_route(Via::Blackhole),
            );
        }

        if self.ipv6 {
            let range6 = self.addresses.range6();
            self.route(
                MAIN_TABLE,
                range6,
                METRIC_FALLBACK,
                plain_route(Via::Blackhole),
            );
        }
    }

    fn address(&mut self, device: &str, ip: IpAddr) {
        self.kernel
            .addresses
            .insert((device.into(), IpNet::from(ip)));
    }

    fn dns_addresses(&mut self) {
        self.address("lo", self.addresses.dns4().into());
        if self.ipv6 {
            self.address("lo", self.addresses.dns6().into());
        }
    }

    /// Adds the gateway addresses of one network to a device.
    fn gateway(&mut self, device: &str, network: u16) {
        self.address(device, gateway4(network).into());
        if self.ipv6 {
            self.address(device, gateway6(network).into());
        }
    }

    fn neighbour(&mut self, device: &str, ip: IpAddr, mac: [u8; 6]) {
        self.kernel.neighbours.insert((device.into(), ip), mac);
    }

    fn host_veth(&mut self, host_ip: Option<Ipv4Addr>) {
        self.gateway(HOST_VETH_FAR, 0);
        self.host_route(Ipv4Net::default().into());
        self.host_route(Ipv6Net::default().into());
        if let Some(ip) = host_ip {
            self.route_to_host(ip);
        }
    }

    fn route_to_host(&mut self, ip: Ipv4Addr) {
        self.host_route(Ipv4Net::from(ip).into());
        self.host_route(Ipv6Net::from(self.addresses.v6(ip)).into());
    }

    fn host_route(&mut self, to: IpNet) {
        let gateway = match to {
            IpNet::V4(_) => HOST_GATEWAY4.into(),
            IpNet::V6(_) if self.ipv6 => HOST_GATEWAY6.into(),
            IpNet::V6(_) => return,
        };
        self.neighbour(HOST_VETH_FAR, gateway, HOST_VETH_MAC);
        self.route(
            MAIN_TABLE,
            to,
            METRIC_ROUTE,
            plain_route(Via::Gateway(gateway, HOST_VETH_FAR.into())),
        );
    }

    /// Lets unmarked packets skip the peers' rules with one comparison. 300 rules would double the
    /// latency.
    fn skip_peer_rules(&mut self) {
        for family in Family::available(self.ipv6) {
            self.kernel.rules.insert(Rule {
                family: *family,
                priority: SKIP_PRIORITY,
                selector: Selector::Mark {
                    mark: 0,
                    mask: PEER_MARK_MASK,
                },
                action: RuleAction::Goto(MAIN_PRIORITY),
            });
        }
    }

    fn own_prefixes(&mut self, claimed: &[Ipv4Net], me: &Member) {
        for net in in_use(claimed, me) {
            self.route_both_families(net, METRIC_UNREACHABLE, Via::Unreachable, None);
        }
    }

    fn peer(&mut self, claimed: &[Ipv4Net], member: &Member, vxlan: Option<&VxlanPeer>) {
        let number = member.number;
        if let Some(vxlan) = vxlan {
            self.vxlan_neighbour(vxlan);
        }

        if member.liveness == Liveness::Down {
            for net in in_use(claimed, member) {
                self.route_both_families(net, METRIC_UNREACHABLE, Via::Unreachable, None);
            }
            self.reply_routes(number, |_| None, None);
            return;
        }

        let (carrier, mtu) = path(member, vxlan);
        self.next_hop(number, carrier);

        let via = Via::NextHop(peer_nexthop(number));
        let mtu = mtu.map(u32::from);
        for net in in_use(claimed, member) {
            self.route_both_families(net, METRIC_ROUTE, via.clone(), mtu);
        }
        self.reply_routes(number, |_| Some(via.clone()), mtu);
    }

    /// Returns the gateway address of a peer, which is the same on both carriers.
    fn peer_gateway(&self, number: PeerNumber) -> IpAddr {
        if self.ipv6 {
            peer_link_local(number).into()
        } else {
            peer_link_local4(number).into()
        }
    }

    /// Creates the peer's next hop. The peer is always a neighbour on `wu0`, so falling back to
    /// that carrier takes one step.
    fn next_hop(&mut self, number: PeerNumber, carrier: &str) {
        let gateway = self.peer_gateway(number);
        self.neighbour(UDP_CARRIER, gateway, peer_mac(number));
        self.kernel.next_hops.insert(
            peer_nexthop(number),
            NextHop {
                device: carrier.into(),
                gateway,
            },
        );
    }

    /// Adds the peer as a neighbour on `wx0` or `wx6`, with its forwarding entry. Probes need them
    /// even while packets use the other carrier.
    fn vxlan_neighbour(&mut self, peer: &VxlanPeer) {
        let gateway = self.peer_gateway(peer.number);
        let device = vxlan_carrier(peer.addr);
        self.neighbour(device, gateway, peer.mac);
        self.kernel
            .forwarding
            .insert((device.into(), peer.mac), peer.addr);
    }

    /// Routes replies of connections that a peer's published ports forwarded back through that
    /// peer, or drops them.
    fn reply_routes(
        &mut self,
        number: PeerNumber,
        via: impl Fn(Family) -> Option<Via>,
        mtu: Option<u32>,
    ) {
        let table = peer_table(number);
        for family in Family::available(self.ipv6) {
            let (any, mtu): (IpNet, _) = match family {
                Family::V4 => (Ipv4Net::default().into(), mtu),
                Family::V6 => (Ipv6Net::default().into(), mtu.map(|m| m.max(MIN_MTU6))),
            };
            if let Some(via) = via(*family) {
                let source = None;
                self.route(table, any, METRIC_ROUTE, Route { via, mtu, source });
            }
            self.route(table, any, METRIC_FALLBACK, plain_route(Via::Blackhole));

            self.kernel.rules.insert(Rule {
                family: *family,
                priority: PEER_PRIORITY + u32::from(number.0),
                selector: Selector::Mark {
                    mark: u32::from(number.0),
                    mask: PEER_MARK_MASK,
                },
                action: RuleAction::Lookup(table),
            });
        }
    }

    fn container_veth(&mut self, device: &str, ip: Ipv4Addr) {
        self.gateway(device, self.addresses.network_number(ip));

        let mut ips: Vec<IpAddr> = vec![ip.into()];
        if self.ipv6 {
            ips.push(self.addresses.v6(ip).into());
        }
        for address in ips {
            self.neighbour(device, address, container_mac(ip));
            let via = Via::Device(device.into());
            self.route(
                MAIN_TABLE,
                IpNet::from(address),
                METRIC_ROUTE,
                plain_route(via),
            );
        }
    }
}

/// Returns the ranges of a member's prefixes that containers can have addresses in. The host routes
/// the rest as before.
fn in_use(claimed: &[Ipv4Net], member: &Member) -> impl Iterator<Item = Ipv4Net> {
    let prefixes = member.prefixes.iter();
    prefixes.flat_map(|net| claims::within(claimed, *net))
}

/// Returns the carrier device for packets to a peer and the path MTU in bytes, if known. `vxlan` is
/// set if the peer can be reached by VXLAN.
pub(crate) fn path(peer: &Member, vxlan: Option<&VxlanPeer>) -> (&'static str, Option<u16>) {
    match vxlan.filter(|vxlan| vxlan.carries) {
        Some(vxlan) => (vxlan_carrier(vxlan.addr), Some(vxlan.mtu)),
        None => (UDP_CARRIER, peer.mtu),
    }
}

/// Returns a peer's link-local IPv4 address, from 169.254.16.0 on. Kernels without IPv6 use it as
/// the gateway.
pub(crate) fn peer_link_local4(number: PeerNumber) -> Ipv4Addr {
    let [high, low] = number.0.to_be_bytes();
    Ipv4Addr::new(169, 254, 16 + high, low)
}

fn conntrack_sysctl(name: &str) -> String {
    format!("net/netfilter/nf_conntrack_{name}")
}

/// Returns all sysctls of weft's namespace. Each one is set explicitly, because the defaults of new
/// namespaces differ between kernels and distributions.
pub(crate) fn netns_sysctls(ipv6: bool) -> Vec<(String, String)> {
    let mut sysctls = Vec::new();
    let mut set = |path: String, value: &str| sysctls.push((path, value.to_owned()));
    set("net/ipv4/ip_forward".into(), "1");
    // After a path change, late segments of a peer may be out of window. They are authentic: the
    // tunnel verified them.
    set("net/netfilter/nf_conntrack_tcp_be_liberal".into(), "1");

    // Ended connections must free their entries soon. By default the kernel keeps a closed
    // connection for two minutes and an answered echo request for half a minute, which fills the
    // table when programs open hundreds of connections a second.
    set(conntrack_sysctl("tcp_timeout_time_wait"), "10");
    set(conntrack_sysctl("icmp_timeout"), "5");

    // A container that a policy refuses must notice it at each attempt, not once a second.
    set("net/ipv4/icmp_ratelimit".into(), "0");
    if ipv6 {
        set("net/ipv6/icmp/ratelimit".into(), "0");
        set(conntrack_sysctl("icmpv6_timeout"), "5");
    }

    let devices = ["all", "default", HOST_VETH_FAR, UDP_CARRIER];
    for device in devices.into_iter().chain(VXLAN_CARRIERS) {
        let v4 = |name: &str| format!("net/ipv4/conf/{device}/{name}");
        set(v4("rp_filter"), "0");
        // The peers' ip rules make the kernel validate the source address again. Nobody can spoof
        // addresses of this namespace: the filter drops the cluster's addresses from containers,
        // carriers and the host, and only the host can use the link-local one of its interface.
        set(v4("accept_local"), "1");
        set(v4("accept_redirects"), "0");
        set(v4("send_redirects"), "0");
        set(v4("accept_source_route"), "0");
        // All neighbours are permanent, so no ARP request needs an answer, and none may fill the
        // host-wide neighbour table.
        set(v4("arp_ignore"), "8");
        if !ipv6 {
            continue;
        }

        let v6 = |name: &str| format!("net/ipv6/conf/{device}/{name}");
        set(v6("disable_ipv6"), "0");
        set(v6("forwarding"), "1");
        set(v6("accept_ra"), "0");
        set(v6("accept_redirects"), "0");
        set(v6("accept_dad"), "0");
    }
    sysctls
}

#[cfg(test)]
mod tests;
