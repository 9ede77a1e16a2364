//! Rules for containers of networks with a policy, and for traffic that policy rules allow.
//!
//! * `base_policy` accepts or refuses new connections to and from these containers, on the hosts
//!   of both. Packets that policies don't concern return to the other rules.
//! * `base_to_…` has the rules for one group of containers, and accepts connections from their
//!   clients. `base_servers4` and `base_servers6` map each container to its group.
//! * `base_to_internal` refuses the connections of hosts to other hosts' internal containers.
//! * `base_midway` accepts further TCP segments of a server (`base_by_…`), because connection
//!   tracking does not know connections that began before the policy was enforced. Only the first
//!   segment can open a connection.
//! * `base_outside` accepts connections to addresses outside of the cluster that rules name
//!   (`policy/outside.rs`).
//! * `base_ports_…` applies the backends' rules to connections through the published ports of
//!   other hosts (`policy/published.rs`).
//! * `base_unruled` records connections that no rule allows ([`UNMATCHED`]), and refuses them
//!   where the policy is enforced. `base_record` limits how fast each client fills the sets.
//!
//! Names of chains and sets are hashes, because users choose the names of containers. They depend
//! on the rules alone, so a container that starts only adds elements.

mod outside;
mod published;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};
use weft_model::admissions::{Admission, Admissions, admissions};
use weft_model::digest::sha256;
use weft_model::host::LocalFacts;
use weft_model::layout::{VETH_PREFIX, carriers_text};
use weft_model::nftables::{Family, SetKind, Table};
use weft_model::objects::{NetworkView, PolicyMode, Selector, Span};
use weft_model::rules;
use weft_model::view::View;

pub(crate) use self::outside::name_set;
use super::{address_sets, both, for_host, pair_sets};

/// Sets of client, server, protocol and port of recent connections that no rule allows, with
/// counters, for IPv4 and IPv6.
pub(crate) const UNMATCHED: [&str; 2] = ["base_unruled4", "base_unruled6"];
/// Maximum number of elements of each set.
pub const MAX_UNMATCHED: u32 = 4096;
const UNMATCHED_TIMEOUT: &str = "1d";
/// Rate at which one client can add elements. The daemon leaves half of each set free at least
/// every 30 seconds, and a client adds at most 1,600 elements in that time.
const RECORDING_RATE: &str = "20/second burst 1000 packets";
/// After this time without new flows, a client has its whole burst again.
const RECORDING_RATE_TIMEOUT: &str = "1m";

/// A direction of connections, with the words of its rules.
#[derive(Clone, Copy)]
struct Direction {
    /// Map from each server to the chain of its group, without the IP version.
    map: &'static str,
    /// Prefix of these chains.
    chain: &'static str,
    server: &'static str,
    server_port: &'static str,
    client: &'static str,
}

const TO_SERVER: Direction = Direction {
    map: "base_servers",
    chain: "base_to",
    server: "daddr",
    server_port: "dport",
    client: "saddr",
};
const FROM_SERVER: Direction = Direction {
    map: "base_senders",
    chain: "base_by",
    server: "saddr",
    server_port: "sport",
    client: "daddr",
};

impl Direction {
    /// Returns the rules that jump to the chain of a packet's server. Without admissions there are
    /// none.
    fn look_up(self, admissions: &Admissions) -> Vec<String> {
        if admissions.is_empty() {
            return Vec::new();
        }

        let Self { map, server, .. } = self;
        both(|Family { ip, version, .. }| format!("{ip} {server} vmap @{map}{version}")).into()
    }

    /// Returns the conditions for a server's ports and its clients.
    fn matching(self, family: Family, span: Option<Span>, clients: &Selector) -> String {
        let ports = ports(span, self.server_port);
        let set = client_set(clients);
        format!(
            "{ports}{} {} @{set}{}",
            family.ip, self.client, family.version
        )
    }
}

/// Rules for other chains. Empty without policies, because untracked packets pass all of these
/// rules.
#[derive(Default)]
pub(super) struct PolicyRules {
    /// Sends traffic of networks with a policy to `base_policy`.
    pub(super) guarded: Vec<String>,
    /// Accepts the traffic that rules allow between other networks.
    pub(super) within: Vec<String>,
}

impl PolicyRules {
    /// Adds the sets and chains to `table`.
    pub(super) fn new(table: &mut Table, view: &View, local: &LocalFacts) -> Self {
        let mut rules = Self::default();
        let admissions = admissions(view);
        clients(table, view, &admissions);
        if !admissions.is_empty() {
            servers(table, view, &admissions);
            rules.within = TO_SERVER.look_up(&admissions);
        }

        let has_policy = network_set(table, view, "base_guarded", |network| network.has_policy());
        if !has_policy {
            return rules;
        }

        network_set(table, view, "base_closed", |network| network.is_closed());
        pair_sets(table, view, "base_free", |n| n.policy == PolicyMode::Off);
        pair_sets(table, view, "base_watched", |n| {
            n.policy == PolicyMode::Watch
        });

        policy_chain(table, view, local, &admissions);
        record_chain(table);
        unmatched_chain(table, local);
        rules.guarded = rules![
            published::add(table, view, &admissions),
            "ip saddr @base_guarded4 jump base_policy",
            "ip6 saddr @base_guarded6 jump base_policy",
            "ip daddr @base_guarded4 ip saddr != @base_guarded4 jump base_policy",
            "ip6 daddr @base_guarded6 ip6 saddr != @base_guarded6 jump base_policy",
        ];
        rules
    }
}

/// Adds sets with the addresses of all networks that match. Returns false if there are none.
fn network_set(
    table: &mut Table,
    view: &View,
    name: &str,
    is_meant: impl Fn(&&NetworkView) -> bool,
) -> bool {
    let networks = view.networks.iter().filter(is_meant);
    let blocks: Vec<Ipv4Net> = networks.flat_map(NetworkView::blocks).collect();
    for family @ Family { version, addr, .. } in Family::BOTH {
        let blocks = blocks.iter().map(|block| family.block(&view.plan, *block));
        let blocks = IpNet::aggregate(&blocks.collect());
        table.set(format!("{name}{version}"), SetKind::Interval, addr, blocks);
    }
    !blocks.is_empty()
}

/// The client's host refuses a connection, so that the client notices. The server's host drops it:
/// it may not know the client yet, whose next attempt then succeeds. An end of a connection that is
/// no longer allowed gets a reset.
fn policy_chain(table: &mut Table, view: &View, local: &LocalFacts, admissions: &Admissions) {
    let range = view.plan.range;
    let range6 = view.plan.range6();
    let carriers = carriers_text(view.vxlan.is_some());
    let claimed = super::netns::claimed(view);
    outside::add(table, view, &local.outside);
    let from_hosts = internal_chain(table, view, local);

    let rules = rules![
        "iifname {carriers} oifname {carriers} counter drop",
        "ip saddr . ip daddr @base_free4 return",
        "ip6 saddr . ip6 daddr @base_free6 return",
        TO_SERVER.look_up(admissions),
        from_hosts,
        "ip saddr @base_hosts4 return",
        "ip6 saddr @base_hosts6 return",
        "ip saddr != {range} return",
        "ip6 saddr != {range6} return",
        for_host(view, local.host_ip, "daddr", "return"),
        outside::to_hosts(view),
        "ip daddr != {claimed} jump base_outside",
        "ip6 daddr != {range6} jump base_outside",
        "tcp flags & (syn | ack) != syn jump base_midway",
        "ip saddr @base_guarded4 goto base_unruled",
        "ip6 saddr @base_guarded6 goto base_unruled",
        "ip daddr @base_hosts4 return",
        "ip6 daddr @base_hosts6 return",
        "goto base_unruled",
    ];
    table.chain("base_policy", rules);

    let rules = rules![
        FROM_SERVER.look_up(admissions),
        "ip daddr @base_hosts4 accept",
        "ip6 daddr @base_hosts6 accept",
    ];
    table.chain("base_midway", rules);

    let rules = rules![
        "iifname {carriers} counter drop",
        "tcp flags & (syn | ack) != syn counter reject with tcp reset",
        "counter reject with icmpx type admin-prohibited",
    ];
    table.chain("base_refused", rules);
}

/// Adds the chain that lets only a container's own host into an internal network, and returns the
/// rules that jump to it.
fn internal_chain(table: &mut Table, view: &View, local: &LocalFacts) -> Vec<String> {
    if !network_set(table, view, "base_internal", |network| network.internal) {
        return Vec::new();
    }

    // The view gets a new container a moment after its interface.
    let veths = local.veths.iter().map(|veth| veth.ip);
    let own = view.own_endpoints().map(|e| e.ip).chain(veths);
    let own: BTreeSet<_> = own
        .filter(|ip| view.internal_network(*ip).is_some())
        .collect();
    address_sets(table, view, "base_own_internal", &Vec::from_iter(own));

    let from_own_host = local.host_ip.into_iter().flat_map(|host| {
        both(|family @ Family { ip, version, .. }| {
            let host = family.address(&view.plan, host);
            format!("{ip} saddr {host} {ip} daddr @base_own_internal{version} return")
        })
    });
    let rules = rules![from_own_host.collect::<Vec<_>>(), "goto base_refused"];
    table.chain("base_to_internal", rules);

    rules![
        "ip saddr @base_hosts4 ip daddr @base_internal4 jump base_to_internal",
        "ip6 saddr @base_hosts6 ip6 daddr @base_internal6 jump base_to_internal",
    ]
}

/// Adds the chain that counts a TCP or UDP packet in [`UNMATCHED`]. Only flows that are not in the
/// set yet count against the client's rate, so a busy flow hides no other flow.
pub(super) fn record_chain(table: &mut Table) {
    let mut rules = Vec::new();
    for (Family { ip, version, addr }, seen) in Family::BOTH.into_iter().zip(UNMATCHED) {
        table.dynamic_set(
            seen,
            SetKind::Expiring(MAX_UNMATCHED, Some(UNMATCHED_TIMEOUT)),
            &format!("{addr} . {addr} . inet_proto . inet_service"),
        );
        let rates = format!("base_record_rates{version}");
        table.dynamic_set(
            &rates,
            SetKind::Expiring(MAX_UNMATCHED, Some(RECORDING_RATE_TIMEOUT)),
            addr,
        );

        let flow = format!("{ip} saddr . {ip} daddr . meta l4proto . th dport");
        rules.extend(rules![
            "{flow} != @{seen} \
             update @{rates} {{ {ip} saddr limit rate over {RECORDING_RATE} }} return",
            "update @{seen} {{ {flow} counter }}",
        ]);
    }
    table.chain("base_record", rules);
}

fn unmatched_chain(table: &mut Table, local: &LocalFacts) {
    let source = match local.kube_proxy {
        true => format!("!= {}", carriers_text(true)),
        false => format!("\"{VETH_PREFIX}*\""),
    };

    // Each connection is recorded by the client's host.
    let record = rules![
        "iifname {source} tcp flags & (syn | ack) == syn jump base_record",
        "iifname {source} meta l4proto udp jump base_record"
    ];

    // An internal network may be watched, too. Hosts have addresses of `default`, but its policy
    // does not cover them.
    let rules = rules![
        record,
        "ip saddr . ip daddr @base_watched4 return",
        "ip6 saddr . ip6 daddr @base_watched6 return",
        "ip saddr @base_closed4 goto base_refused",
        "ip6 saddr @base_closed6 goto base_refused",
        "ip daddr @base_hosts4 return",
        "ip6 daddr @base_hosts6 return",
        "ip daddr @base_closed4 goto base_refused",
        "ip6 daddr @base_closed6 goto base_refused",
    ];
    table.chain("base_unruled", rules);
}

/// Adds a set for the clients of each rule, for both IP versions.
fn clients(table: &mut Table, view: &View, admissions: &Admissions) {
    let admitted = admissions.values().flatten().map(|one| &one.from);
    let ruled = view.rules.iter().map(|rule| &rule.from);
    for selector in admitted.chain(ruled).collect::<BTreeSet<&Selector>>() {
        let ips: Vec<_> = view
            .endpoints_of(selector)
            .into_iter()
            .map(|e| e.ip)
            .collect();
        address_sets(table, view, &client_set(selector), &ips);
    }
}

/// Name of the set without the IP version.
fn client_set(selector: &Selector) -> String {
    format!("base_from_{}_", hash(&selector.stored()))
}

/// Adds the containers that admit clients, grouped by their rules.
fn servers(table: &mut Table, view: &View, admissions: &Admissions) {
    let mut groups: BTreeMap<&[Arc<Admission>], Vec<Ipv4Addr>> = BTreeMap::new();
    for (ip, admissions) in admissions {
        groups.entry(admissions).or_default().push(*ip);
    }

    for direction in [TO_SERVER, FROM_SERVER] {
        let mut jumps = Vec::new();
        for (admissions, ips) in &groups {
            let rules = admissions.iter().map(|one| {
                both(|family| direction.matching(family, one.ports, &one.from) + " accept")
            });
            let chain = hashed_chain(table, direction.chain, sorted(rules));
            jumps.extend(ips.iter().map(|ip| (*ip, chain.clone())));
        }

        for family in Family::BOTH {
            let jumps = jumps
                .iter()
                .map(|(ip, chain)| (family.address(&view.plan, *ip), chain));
            jump_map(table, direction.map, family, jumps);
        }
    }
}

/// Sorts pairs of rules and removes duplicates, so that equal rules give the same chain.
fn sorted(rules: impl Iterator<Item = [String; 2]>) -> Vec<String> {
    let pairs: BTreeSet<_> = rules.collect();
    pairs.into_iter().flatten().collect()
}

/// Adds a chain that is named after its rules, and returns the name. The hashed text determines the
/// name, so it must not change between versions.
pub(super) fn hashed_chain(table: &mut Table, prefix: &str, rules: Vec<String>) -> String {
    let text: String = rules.iter().flat_map(|rule| ["  ", rule, "\n"]).collect();
    let name = format!("{prefix}_{}", hash(&text));
    table.chain(&name, rules);
    name
}

/// Adds a map from addresses of one IP version to chains.
pub(super) fn jump_map<'a>(
    table: &mut Table,
    name: &str,
    Family { version, addr, .. }: Family,
    jumps: impl Iterator<Item = (IpAddr, &'a String)>,
) {
    let jumps = jumps.map(|(ip, chain)| format!("{ip} : jump {chain}"));
    let types = format!("{addr} : verdict");
    table.set(format!("{name}{version}"), SetKind::Map, types, jumps);
}

/// Returns the condition for these ports, with a space at the end. Empty for all traffic.
pub(super) fn ports(span: Option<Span>, end: &str) -> String {
    span.map_or(String::new(), |span| {
        format!("{} {end} {} ", span.proto, span.numbers())
    })
}

/// Returns 16 hexadecimal digits.
fn hash(text: &str) -> String {
    let hash = sha256(text.as_bytes());
    hash[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}
