//! Plans the routes inside containers. Pure.
//!
//! The first of weft's interfaces by name gets a route to the whole cluster, and the default route
//! unless another network of the container has it. The other interfaces only get routes to their
//! own networks.
//!
//! Packets that already have a source address must leave by the interface with that address,
//! because weft drops them elsewhere. This needs ip rules, which slow down every route look-up. So
//! they are only added if there are several interfaces to choose from.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use weft_model::AddressPlan;
use weft_model::layout::{GATEWAY_MAC, HOST_TABLE, gateway4, gateway6, halves};
use weft_model::objects::NetworkView;

use super::{METRIC_ROUTE, plain_route};
use crate::state::{Family, Kernel, MAIN_TABLE, RouteKey, Rule, RuleAction, Selector, Via};

/// Most ports in [`plan_udp_replies`]. Each costs every route look-up some time.
const MAX_UDP_PORTS: usize = 64;

/// One of weft's interfaces in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContainerInterface {
    pub(crate) name: String,
    /// Interface index.
    pub(crate) index: u32,
    pub(crate) ip: Ipv4Addr,
    /// Whether the address has the prefix of its network, as Docker's containers do, instead of /32.
    pub(crate) is_on_link: bool,
    /// Whether IPv6 is enabled on it. Users disable it by sysctl, and engines enable it after they
    /// have set the IPv4 address.
    pub(crate) ipv6: bool,
}

/// The container's interfaces to other networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OtherNetworks {
    /// Destinations of their routes.
    pub(crate) routes: BTreeSet<IpNet>,
    /// Whether one of them has an address.
    pub(crate) has_address: bool,
}

/// The program that configures a container's main routing table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutedBy {
    Weft,
    /// The container engine, with the routes that weft's network driver returned.
    Engine,
}

/// Plans what weft adds if the container engine configures the main table: routes to the virtual
/// IPs, and default routes for containers without another one, such as those that have left the
/// network that provided it. A route to the whole cluster would make Docker refuse the container's
/// next network.
pub(crate) fn plan_beside_engine(
    addresses: &AddressPlan,
    networks: &[NetworkView],
    mut interfaces: Vec<ContainerInterface>,
    others: &OtherNetworks,
) -> Kernel {
    let mut kernel = plan_container_routes(addresses, networks, interfaces.clone(), others);
    kernel.routes.retain(|key, _| key.table != MAIN_TABLE);

    let vips = addresses.vips();
    let is_default = !others.routes.contains(&Ipv4Net::default().into());
    // Of two interfaces in one network, the later one here gets the routes. That must be the one
    // that weft has added, which has the address of the container's names.
    interfaces.sort_by_key(|interface| !interface.is_on_link);
    for interface in &interfaces {
        // Several of the container's networks can reach the virtual IPs. The network with the
        // lowest number is preferred, and internal ones come last, because nothing leaves them.
        let network = addresses.network_number(interface.ip);
        let penalty = if is_internal(networks, interface.ip) {
            1 << 16
        } else {
            0
        };
        let metric = METRIC_ROUTE + u32::from(network) + penalty;

        let via = Via::Gateway(gateway4(network).into(), interface.name.clone());
        add_main_route(&mut kernel, vips.into(), metric, &via);
        if is_default {
            // The engine's own default route is preferred.
            add_main_route(&mut kernel, Ipv4Net::default().into(), metric + 1, &via);
        }

        if interface.ipv6 {
            let via = Via::Gateway(gateway6(network).into(), interface.name.clone());
            add_main_route(&mut kernel, addresses.v6_net(vips).into(), metric, &via);
            if is_default {
                add_main_route(&mut kernel, Ipv6Net::default().into(), metric + 1, &via);
            }
        }
    }
    kernel
}

/// Plans the rules for a container that has got its previous address back on an additional
/// interface. Its published ports lead there, but most UDP servers leave the source address of
/// their replies to the default route. `udp_ports` returns the ports that are served at an address.
pub(crate) fn plan_udp_replies(
    addresses: &AddressPlan,
    interfaces: &[ContainerInterface],
    udp_ports: impl Fn(Ipv4Addr) -> BTreeSet<u16>,
) -> BTreeSet<Rule> {
    let network = |interface: &ContainerInterface| addresses.network_number(interface.ip);
    let has_twin = |one: &&ContainerInterface| {
        interfaces
            .iter()
            .any(|other| other.index != one.index && network(other) == network(one))
    };

    let mut rules = BTreeSet::new();
    for interface in interfaces.iter().filter(has_twin) {
        let ports = udp_ports(interface.ip);
        for &family in Family::available(interface.ipv6) {
            let cluster = match family {
                Family::V4 => addresses.range.prefix_len(),
                Family::V6 => addresses.range6().prefix_len(),
            };
            // Replies to the container's own networks keep their routes.
            let steps = [
                (
                    HOST_TABLE + 1,
                    RuleAction::LookupBeyond(MAIN_TABLE, cluster),
                ),
                (
                    HOST_TABLE + 2,
                    RuleAction::Lookup(HOST_TABLE + interface.index),
                ),
            ];
            for &port in ports.iter().take(MAX_UDP_PORTS) {
                let selector = Selector::UdpPort(port);
                rules.extend(steps.map(|(priority, action)| Rule {
                    family,
                    priority,
                    selector,
                    action,
                }));
            }
        }
    }
    rules
}

fn add_main_route(kernel: &mut Kernel, to: IpNet, metric: u32, via: &Via) {
    let key = RouteKey {
        table: MAIN_TABLE,
        to,
        metric,
    };
    kernel.routes.insert(key, plain_route(via.clone()));
}

fn is_internal(networks: &[NetworkView], ip: Ipv4Addr) -> bool {
    let mut networks = networks.iter();
    networks.any(|network| network.internal && network.contains(ip))
}

/// Plans the routes, rules and neighbours of a container.
pub(crate) fn plan_container_routes(
    addresses: &AddressPlan,
    networks: &[NetworkView],
    mut interfaces: Vec<ContainerInterface>,
    others: &OtherNetworks,
) -> Kernel {
    // By length first, so that `eth10` comes after `eth9`. Internal networks lead nowhere else, so
    // they come last.
    interfaces.sort_by_cached_key(|interface| {
        let internal = is_internal(networks, interface.ip);
        (internal, interface.name.len(), interface.name.clone())
    });

    let mut planner = RoutePlanner {
        needs_rules: interfaces.len() > 1 || others.has_address,
        others,
        kernel: Kernel::default(),
    };
    for (position, interface) in interfaces.iter().enumerate() {
        let mut blocks = networks.iter().map(|n| n.blocks().collect::<Vec<_>>());
        let own = blocks.find(|blocks| blocks.iter().any(|block| block.contains(&interface.ip)));
        let own = own.unwrap_or_default();
        let network = addresses.network_number(interface.ip);
        let has_link_route = interfaces
            .iter()
            .any(|other| other.is_on_link && own.iter().any(|block| block.contains(&other.ip)));
        let own4 = if has_link_route {
            own.iter().flat_map(halves).map(IpNet::from).collect()
        } else {
            own.iter().copied().map(IpNet::from).collect()
        };

        planner.add_interface(
            interface,
            &InterfaceAddresses {
                ip: interface.ip.into(),
                gateway: gateway4(network).into(),
                any: Ipv4Net::default().into(),
                cluster: addresses.range.into(),
                own: own4,
                is_first: position == 0,
            },
        );
        if interface.ipv6 {
            planner.add_interface(
                interface,
                &InterfaceAddresses {
                    ip: addresses.v6(interface.ip).into(),
                    gateway: gateway6(network).into(),
                    any: Ipv6Net::default().into(),
                    cluster: addresses.range6().into(),
                    own: own
                        .iter()
                        .map(|net| addresses.v6_cover(*net).into())
                        .collect(),
                    is_first: position == 0,
                },
            );
        }
    }
    planner.kernel
}

/// The addresses of one interface for one IP version.
struct InterfaceAddresses {
    ip: IpAddr,
    gateway: IpAddr,
    any: IpNet,
    cluster: IpNet,
    own: Vec<IpNet>,
    is_first: bool,
}

struct RoutePlanner<'a> {
    needs_rules: bool,
    others: &'a OtherNetworks,
    kernel: Kernel,
}

impl RoutePlanner<'_> {
    fn add_interface(&mut self, interface: &ContainerInterface, addresses: &InterfaceAddresses) {
        let neighbour = (interface.name.clone(), addresses.gateway);
        self.kernel.neighbours.insert(neighbour, GATEWAY_MAC);
        if addresses.gateway.is_ipv4() {
            // Not needed for forwarding, but `ip route get` and programs that read the table expect
            // it.
            let via = Via::Device(interface.name.clone());
            self.route(MAIN_TABLE, addresses.gateway.into(), via);
        }

        let via = Via::Gateway(addresses.gateway, interface.name.clone());
        let destinations = match (
            addresses.is_first,
            self.others.routes.contains(&addresses.any),
        ) {
            // A VPN in the container may take the default route later.
            (true, false) => vec![addresses.any, addresses.cluster],
            (true, true) => vec![addresses.cluster],
            (false, _) => addresses.own.clone(),
        };
        for to in destinations {
            if !self.others.routes.contains(&to) {
                self.route(MAIN_TABLE, to, via.clone());
            }
        }

        if self.needs_rules {
            let table = HOST_TABLE + interface.index;
            self.route(table, addresses.any, via);
            self.kernel.rules.insert(Rule {
                family: Family::of(&addresses.ip),
                priority: HOST_TABLE,
                selector: Selector::From(addresses.ip.into()),
                action: RuleAction::Lookup(table),
            });
        }
    }

    /// Adds a route. If two interfaces are in one network, the first one gets the route.
    fn route(&mut self, table: u32, to: IpNet, via: Via) {
        let metric = if to.addr().is_ipv4() { 0 } else { METRIC_ROUTE };
        let key = RouteKey { table, to, metric };
        self.kernel.routes.entry(key).or_insert(plain_route(via));
    }
}

#[cfg(test)]
mod tests {
    use weft_model::{ClusterId, Label};

    use super::*;
    use crate::state::Route;

    fn network(name: &str, net: &str) -> NetworkView {
        NetworkView::new(Label::parse(name).unwrap(), net.parse().unwrap())
    }

    fn plan(interfaces: &[(&str, [u8; 4])], others: &OtherNetworks) -> Kernel {
        let addresses = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([7; 16])).unwrap();
        let networks = [
            network("default", "10.32.0.0/16"),
            network("blue", "10.33.0.0/20"),
        ];
        let interface = |((name, ip), index): (&(&str, [u8; 4]), u32)| ContainerInterface {
            name: (*name).to_owned(),
            index,
            ip: (*ip).into(),
            is_on_link: false,
            ipv6: true,
        };
        let interfaces = interfaces.iter().zip(2..).map(interface).collect();
        plan_container_routes(&addresses, &networks, interfaces, others)
    }

    /// Returns destination and interface of the IPv4 routes in the main table, without those to
    /// gateways.
    fn destinations(kernel: &Kernel) -> Vec<String> {
        let routes = kernel.routes.iter().filter(|(key, _)| {
            key.table == MAIN_TABLE && key.to.addr().is_ipv4() && key.to.prefix_len() < 32
        });
        let line = |(key, route): (&RouteKey, &Route)| match &route.via {
            Via::Gateway(_, device) => format!("{} {device}", key.to),
            other => panic!("{other:?}"),
        };
        routes.map(line).collect()
    }

    #[test]
    fn a_single_network_gets_the_default_route_and_no_rules() {
        let kernel = plan(&[("eth0", [10, 33, 0, 5])], &OtherNetworks::default());
        assert_eq!(
            destinations(&kernel),
            ["0.0.0.0/0 eth0", "10.32.0.0/12 eth0"]
        );
        assert!(kernel.rules.is_empty());
    }

    #[test]
    fn further_networks_get_their_own_routes_and_source_rules() {
        let interfaces = [("eth10", [10, 33, 0, 5]), ("eth2", [10, 32, 0, 5])];
        let kernel = plan(&interfaces, &OtherNetworks::default());
        assert_eq!(
            destinations(&kernel),
            ["0.0.0.0/0 eth2", "10.32.0.0/12 eth2", "10.33.0.0/20 eth10"]
        );
        assert_eq!(kernel.rules.len(), 4, "one for each address");
        for rule in &kernel.rules {
            let RuleAction::Lookup(table) = rule.action else {
                panic!("{rule:?}")
            };
            assert!(kernel.routes.keys().any(|key| key.table == table));
        }
    }

    #[test]
    fn routes_of_other_networks_are_kept() {
        let others = OtherNetworks {
            routes: ["0.0.0.0/0", "10.33.0.0/20"]
                .map(|net| net.parse().unwrap())
                .into(),
            has_address: true,
        };
        let interfaces = [("eth1", [10, 32, 0, 5]), ("eth2", [10, 33, 0, 5])];
        let kernel = plan(&interfaces, &others);
        assert_eq!(destinations(&kernel), ["10.32.0.0/12 eth1"]);
        assert_eq!(kernel.rules.len(), 4);
    }
}
