//! Plans the host's own network namespace, and chooses the routing table for its routes to the
//! cluster. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use weft_model::host::LocalFacts;
use weft_model::layout::{GATEWAY_MAC, GATEWAY4, GATEWAY6, HOST_TABLE, HOST_VETH, LOOP_VETH};
use weft_model::objects::HostPorts;
use weft_model::view::View;
use weft_model::{Proto, claims};

use super::{METRIC_FALLBACK, METRIC_ROUTE, plain_route};
use crate::firewall::needs::{Forwarded, Needs};
use crate::gateway::Gateway;
use crate::state::{Family, Kernel, MAIN_TABLE, Route, RouteKey, Rule, RuleAction, Selector, Via};

/// Wanted state of the host's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPlan {
    /// Addresses and neighbours of `weft0`, and the routes to the cluster (in the main table).
    pub kernel: Kernel,
    /// Whether the host's filter is in place. Without it, weft does not enable forwarding.
    pub is_guarded: bool,
    /// Whether the kernel supports IPv6.
    pub ipv6: bool,
    /// Routes, ip rules and neighbours of the [`FirstPacketLoop`](crate::FirstPacketLoop).
    pub of_loop: Kernel,
    pub(crate) needs: Needs,
    /// The cluster's IPv4 and IPv6 ranges. They contain all destinations of the routes.
    range4: Ipv4Net,
    pub(crate) range6: Ipv6Net,
}

/// Routing configuration of other programs that could send packets for the cluster elsewhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OtherRouting {
    /// Address families with ip rules other than the kernel's three default ones and weft's.
    pub(crate) rules: BTreeSet<Family>,
    /// Destinations of their routes in the main table.
    pub(crate) routes: BTreeSet<IpNet>,
}

/// Plans the host's namespace.
pub fn plan_host(view: &View, local: &LocalFacts) -> HostPlan {
    let mut kernel = Kernel::default();
    let range6 = view.plan.range6();
    let source = local.host_ip.map(IpAddr::from);
    let routed = local.routed_networks(view);
    add_cluster_routes(
        &mut kernel,
        routed.into_iter().map(IpNet::from),
        GATEWAY4.into(),
        source,
    );

    if local.ipv6 {
        let source = local.host_ip.map(|ip| IpAddr::from(view.plan.v6(ip)));
        add_cluster_routes(&mut kernel, [range6.into()], GATEWAY6.into(), source);
    }

    let forwards = !local.publishing.ports.is_empty()
        || !local.veths.is_empty()
        || !local.externals.is_empty();
    let lans = view.own_externals().filter(|endpoint| endpoint.is_lan());
    let needs = Needs {
        forwards,
        has_node_ports: local.kube_proxy,
        changes_packets: !local.in_user_namespace,
        ranges: [view.plan.range.into(), range6.into()],
        lans: lans.flat_map(|lan| lan.subnets()).copied().collect(),
        open: local
            .host_ports
            .iter()
            .map(|open| (open.proto, open.port))
            .collect(),
        name_server: Some(view.plan.dns4().into()),
        ..Needs::default()
    };
    HostPlan {
        kernel,
        is_guarded: true,
        ipv6: local.ipv6,
        of_loop: Kernel::default(),
        needs,
        range4: view.plan.range,
        range6,
    }
}

/// Plans the routes and neighbours of [`LOOP_VETH`]. `by_rules`: the families in which other
/// programs have ip rules, which must not catch the gateways.
pub(crate) fn plan_loop(gateways: &[Gateway], ipv6: bool, by_rules: &BTreeSet<Family>) -> Kernel {
    let mut kernel = Kernel::default();
    for &family in Family::available(ipv6) {
        let is_v6 = family == Family::V6;
        let mut table = MAIN_TABLE;
        if by_rules.contains(&family) {
            table = HOST_TABLE;
            kernel.rules.insert(Rule {
                family,
                priority: HOST_TABLE,
                selector: Selector::To(Gateway::network(is_v6)),
                action: RuleAction::Lookup(HOST_TABLE),
            });
        }

        for gateway in gateways {
            let address = gateway.address(is_v6);
            let key = RouteKey {
                table,
                to: address.into(),
                metric: METRIC_ROUTE,
            };
            let route = plain_route(Via::Device(LOOP_VETH.into()));
            kernel.routes.insert(key, route);
            kernel
                .neighbours
                .insert((LOOP_VETH.into(), address), gateway.mac());
        }
    }
    kernel
}

fn add_cluster_routes(
    kernel: &mut Kernel,
    nets: impl IntoIterator<Item = IpNet>,
    gateway: IpAddr,
    source: Option<IpAddr>,
) {
    if let Some(ip) = source {
        kernel.addresses.insert((HOST_VETH.into(), IpNet::from(ip)));
    }
    kernel
        .neighbours
        .insert((HOST_VETH.into(), gateway), GATEWAY_MAC);

    let route = Route {
        via: Via::Gateway(gateway, HOST_VETH.into()),
        mtu: None,
        source,
    };
    for to in nets {
        let key = RouteKey {
            table: MAIN_TABLE,
            to,
            metric: METRIC_ROUTE,
        };
        kernel.routes.insert(key, route.clone());

        let fallback = RouteKey {
            metric: METRIC_FALLBACK,
            ..key
        };
        kernel
            .routes
            .insert(fallback, plain_route(Via::Unreachable));
    }
}

impl HostPlan {
    /// Adds the ports that concern the host's firewall: the published ones, and weft's `own`.
    #[must_use]
    pub fn with_ports(mut self, published: Vec<Forwarded>, own: &HostPorts) -> Self {
        self.needs.tunnels = own
            .iter()
            .copied()
            .filter(|(proto, _)| *proto == Proto::Udp)
            .collect();
        self.needs.published = published;
        self
    }

    /// Returns the plan adapted to other programs' routing. If a family has routes or ip rules that
    /// could take precedence, weft's routes move to their own table, with a rule before all others.
    /// This is avoided otherwise: the first additional ip rule in a namespace makes the kernel
    /// evaluate the rules for every route look-up (`fib_has_custom_rules`), which costs VXLAN 3 %
    /// of its throughput.
    ///
    /// The rule covers the cluster's whole range. Unclaimed parts have no route in the table, so
    /// the next rules apply to them.
    pub(crate) fn with_other_routing(&self, others: &OtherRouting) -> Kernel {
        let mut kernel = self.kernel.clone();
        for family in self.conflicting(others) {
            let (moved, unchanged) = std::mem::take(&mut kernel.routes)
                .into_iter()
                .partition(|(key, _)| Family::of_net(&key.to) == family && key.table == MAIN_TABLE);
            kernel.routes = unchanged;
            for (mut key, route) in moved {
                key.table = HOST_TABLE;
                kernel.routes.insert(key, route);
            }

            let range = match family {
                Family::V4 => self.range4.into(),
                Family::V6 => self.range6.into(),
            };
            kernel.rules.insert(Rule {
                family,
                priority: HOST_TABLE,
                selector: Selector::To(range),
                action: RuleAction::Lookup(HOST_TABLE),
            });
        }

        let of_loop = self.of_loop.clone();
        kernel.routes.extend(of_loop.routes);
        kernel.rules.extend(of_loop.rules);
        kernel.neighbours.extend(of_loop.neighbours);
        kernel
    }

    /// Returns the families in which others have ip rules, or routes into the ranges that weft
    /// routes to the cluster.
    fn conflicting(&self, others: &OtherRouting) -> BTreeSet<Family> {
        let main = self
            .kernel
            .routes
            .keys()
            .filter(|key| key.table == MAIN_TABLE);
        let ours = main.map(|key| key.to);
        let mut ours4 = Vec::new();
        let mut ours6 = Vec::new();
        for net in ours {
            match net {
                IpNet::V4(net) => ours4.push(net),
                IpNet::V6(net) => ours6.push(net),
            }
        }
        ours4.dedup();

        let routes = others.routes.iter().filter(|route| match route {
            IpNet::V4(route) => claims::cover(&ours4, route),
            IpNet::V6(route) => ours6.iter().any(|net| net.contains(route)),
        });
        let rules = others.rules.iter().filter(|family| match family {
            Family::V4 => !ours4.is_empty(),
            Family::V6 => !ours6.is_empty(),
        });
        routes.map(Family::of_net).chain(rules.copied()).collect()
    }
}
