//! Enforces Kubernetes' NetworkPolicy for the pods of this host. The chains have hooks of their
//! own, so a packet must pass both them and weft's policy.
//!
//! Each connection is checked where both of its real ends are known:
//!
//! | connection | checked in |
//! |---|---|
//! | to a pod | weft's namespace |
//! | to a pod from outside, through a NodePort | also the host, before it is masqueraded |
//! | from a pod to the cluster, also after kube-proxy or a virtual IP | weft's namespace |
//! | from a pod to its node or to the outside | the host, after kube-proxy |
//! | from a pod to weft's name server | weft's namespace |
//!
//! The rules read addresses and ports from connection tracking, and apply to all packets in both
//! directions. So a changed policy also stops open connections. The daemon then deletes refused UDP
//! flows, so that the other end can begin one between the same ports. Packets are dropped, not
//! rejected: this host may not know the peer yet, and then the next attempt succeeds.

mod permits;

use std::net::Ipv4Addr;

use weft_model::Proto;
use weft_model::host::LocalFacts;
use weft_model::isolation::{Direction, Isolation, Port};
use weft_model::layout::HOST_VETH;
use weft_model::nftables::{Family, Policy, SetKind, Table};
use weft_model::rules;
use weft_model::view::View;

use self::permits::{End, Peers, PermitChains};
use super::netns::claimed;
use super::{address_sets, both, kube_proxy, lookups};

/// Returns the chains and sets for weft's namespace. There are none unless a pod is isolated.
pub fn netns_isolation(view: &View, local: &LocalFacts, isolation: &Isolation) -> Table {
    let mut table = Table::default();
    let mut chains = PermitChains::new(view, isolation, Peers::All);

    if let Some(pods) = Isolated::add(&mut chains, Direction::Ingress) {
        // A pod always admits its node. But the node's address also stands for some clients of
        // published ports.
        let from_node = local.host_ip.map(|host| {
            both(|family| {
                let host = family.address(&view.plan, host);
                let client = End::Client.address(family);
                format!("ct status and dnat == 0 {client} {host} accept")
            })
        });
        let rules = pods.rules(&mut table, view, from_node.into_iter().flatten().collect());
        let hook = "filter hook forward priority filter + 2";
        table.base_chain("base_pods_in", hook, Policy::Accept, rules);
    }

    if let Some(pods) = Isolated::add(&mut chains, Direction::Egress) {
        let to_host = both(|family| {
            let server = End::Server.address(family);
            format!("{server} != {} accept", cluster_range(view, family))
        });
        let rules = pods.rules(&mut table, view, to_host.into());
        let hook = "filter hook forward priority filter + 1";
        table.base_chain("base_pods_out", hook, Policy::Accept, rules);
        name_server_chain(&mut table, view, isolation);
    }

    table.add(chains.into_table());
    table
}

/// Returns the chains and sets for the host's namespace. There are none unless a pod is isolated.
pub fn host_isolation(view: &View, local: &LocalFacts, isolation: &Isolation) -> Table {
    let mut table = Table::default();
    let mut chains = PermitChains::new(view, isolation, Peers::Outside);
    let from_overlay = format!("iifname \"{HOST_VETH}\"");
    let to_overlay = format!("oifname \"{HOST_VETH}\"");
    let mut forward = Vec::new();
    let mut masqueraded = None;

    if let Some(pods) = Isolated::add(&mut chains, Direction::Egress) {
        let exemptions = rules![
            to_outside_targets(view, local),
            untracked(&mut table, view, isolation)
        ];
        let rules = pods.rules(&mut table, view, exemptions);
        table.chain("base_pods_out", rules);
        forward.extend(rules![
            "{from_overlay} ct direction original goto base_pods_out",
            "{to_overlay} ct direction reply goto base_pods_out",
            "{from_overlay} ct state invalid,untracked goto base_pods_out",
        ]);

        let rules = rules!["{from_overlay} goto base_pods_out"];
        let hook = "filter hook input priority filter + 1";
        table.base_chain("base_pods_input", hook, Policy::Accept, rules);
    }

    if let Some(pods) = Isolated::add(&mut chains, Direction::Ingress) {
        let rules = pods.rules(&mut table, view, Vec::new());
        table.chain("base_pods_in", rules);
        masqueraded = kube_proxy::to_overlay_node_port(local)
            .map(|condition| format!("{from_overlay} {to_overlay} {condition} goto base_pods_in"));
        forward.extend(rules![
            "{to_overlay} ct direction original ct status dnat goto base_pods_in",
            "{from_overlay} ct direction reply ct status dnat goto base_pods_in",
        ]);
    }

    if !forward.is_empty() {
        // Connections that kube-proxy sends back to the cluster are checked there, unless they lose
        // their source.
        let rules = rules![masqueraded, "{from_overlay} {to_overlay} accept", forward];
        let hook = "filter hook forward priority filter + 1";
        table.base_chain("base_pods_forward", hook, Policy::Accept, rules);
    }
    table.add(chains.into_table());
    table
}

/// Returns the host's rules that accept connections to outside targets. Those were checked with
/// the target's address in the cluster, as on hosts that are not its gateway.
fn to_outside_targets(view: &View, local: &LocalFacts) -> Vec<String> {
    let Some(host) = local.host_ip else {
        return Vec::new();
    };

    let rules = both(|family| {
        let requested = format!("ct original {} daddr", family.ip);
        let range = cluster_range(view, family);
        let host = family.address(&view.plan, host);
        format!("{requested} {range} {requested} != {host} accept")
    });
    rules.into()
}

/// Returns the host's rules that decide about packets which other programs exempt from connection
/// tracking, as NodeLocal DNSCache does.
fn untracked(table: &mut Table, view: &View, isolation: &Isolation) -> [String; 2] {
    let mut chains = PermitChains::new(view, isolation, Peers::Untracked);
    chains.add_maps("base_pods_untracked", Direction::Egress);
    table.add(chains.into_table());

    both(|Family { ip, version, .. }| {
        format!("ct state untracked {ip} saddr vmap @base_pods_untracked{version}")
    })
}

fn cluster_range(view: &View, family: Family) -> String {
    if family == Family::V4 {
        claimed(view)
    } else {
        view.plan.range6().to_string()
    }
}

/// The pods of this host that are isolated in one direction.
struct Isolated {
    direction: Direction,
    addresses: Vec<Ipv4Addr>,
}

impl Isolated {
    /// Adds the maps from each pod to the chain with its permits. Returns `None` without such pods.
    fn add(chains: &mut PermitChains<'_>, direction: Direction) -> Option<Self> {
        let addresses = chains.add_maps(&format!("base_pods_{direction}"), direction);
        (!addresses.is_empty()).then_some(Self {
            direction,
            addresses,
        })
    }

    /// Returns the rules that check a packet, unless one of `exemptions` accepts it.
    fn rules(&self, table: &mut Table, view: &View, exemptions: Vec<String>) -> Vec<String> {
        let direction = self.direction;
        let (pod, pod_in_packet) = match direction {
            Direction::Ingress => (End::Server, "daddr"),
            Direction::Egress => (End::Client, "saddr"),
        };

        let isolated = format!("base_isolated_{direction}");
        address_sets(table, view, &isolated, &self.addresses);
        let unknown = both(|Family { ip, version, .. }| {
            format!(
                "ct state invalid,untracked {ip} {pod_in_packet} @{isolated}{version} counter drop"
            )
        });

        // A pod reaches itself through a virtual IP.
        let mut to_itself = Vec::new();
        for family @ Family { version, addr, .. } in Family::BOTH {
            let name = format!("base_itself_{direction}{version}");
            let addresses = self.addresses.iter();
            let pairs = addresses.map(|ip| format!("{0} . {0}", family.address(&view.plan, *ip)));
            table.set(&name, SetKind::Plain, format!("{addr} . {addr}"), pairs);

            let client = End::Client.address(family);
            let server = End::Server.address(family);
            to_itself.push(format!("ct status dnat {client} . {server} @{name} accept"));
        }

        let look_up = both(|family| {
            let pod = pod.address(family);
            format!("{pod} vmap @base_pods_{direction}{}", family.version)
        });
        rules![
            "ct state related accept",
            exemptions,
            to_itself,
            look_up,
            unknown
        ]
    }
}

/// Adds the chain that drops the queries of pods that may not reach weft's name server.
fn name_server_chain(table: &mut Table, view: &View, isolation: &Isolation) {
    let mut rules = Vec::new();
    for family @ Family { ip, version, addr } in Family::BOTH {
        let server = lookups::server(view, family);
        for proto in [Proto::Tcp, Proto::Udp] {
            let port = Port {
                transport: proto.into(),
                number: 53,
            };
            let refused = view
                .own_endpoints()
                .filter(|pod| !isolation.allows(view, pod, Direction::Egress, server, Some(port)))
                .map(|pod| family.address(&view.plan, pod.ip));

            let name = format!("base_no_queries_{proto}{version}");
            table.set(&name, SetKind::Plain, addr, refused);
            rules.push(format!("{proto} dport 53 {ip} saddr @{name} counter drop"));
        }
    }

    let hook = "filter hook input priority filter + 1";
    table.base_chain("base_pods_queries", hook, Policy::Accept, rules);
}
