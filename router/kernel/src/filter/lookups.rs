//! Exempts DNS queries to weft's name server from connection tracking. An answered query would
//! otherwise stay in the connection table for half a minute and count as an open connection.
//!
//! Queries to the host's resolvers are redirected to weft's name server. The replies must come from
//! the resolver that was asked. For UDP, dynamic sets remember which resolver a client used. Each
//! resolver has its own set, because nft 1.0.6 can't add an IPv6 address and a port to a map from a
//! rule. TCP uses connection tracking.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_model::host::LocalFacts;
use weft_model::layout::VETH_PREFIX;
use weft_model::nftables::{Family, Policy, SetKind, Table};
use weft_model::rules;
use weft_model::view::View;

use super::{address_sets, both};

/// How long a query is remembered: longer than any client waits for the reply.
const QUERY_TIMEOUT: &str = "10s";
/// Maximum number of remembered queries per set. A container has 65,535 ports, so a single one
/// can't fill the set.
const MAX_QUERIES: u32 = 131_072;

/// Adds the chains and sets for weft's namespace.
pub(super) fn lookups(table: &mut Table, view: &View, local: &LocalFacts) {
    let exemptions = of_pods(table, view);

    // Rules in a user namespace may not change packets, so UDP is tracked there, too. Answered
    // queries then count as open connections for half a minute.
    let tracked = if local.in_user_namespace {
        table.chain("base_lookups", Vec::new());
        "meta l4proto { tcp, udp } th"
    } else {
        untracked(table, view, local, exemptions.clone());
        "tcp"
    };

    let mut rules = exemptions;
    for family @ Family { ip, .. } in Family::BOTH {
        let server = server(view, family);
        rules.extend(resolvers(local, family).iter().map(|resolver| {
            format!(
                "iifname \"{VETH_PREFIX}*\" {ip} daddr {resolver} {tracked} dport 53 \
                 dnat {ip} to {server}"
            )
        }));
    }
    let hook = "nat hook prerouting priority dstnat - 10";
    table.base_chain("base_dns", hook, Policy::Accept, rules);
}

/// Returns the rules that leave the queries of pods alone. A resolver of their node may be a service
/// of Kubernetes, and a NetworkPolicy applies to the server behind it.
fn of_pods(table: &mut Table, view: &View) -> Vec<String> {
    let pods: Vec<_> = view.own_pods().collect();
    if pods.is_empty() {
        return Vec::new();
    }

    address_sets(table, view, "base_unredirected", &pods);
    both(|Family { ip, version, .. }| format!("{ip} saddr @base_unredirected{version} return"))
        .into()
}

/// Returns the address of weft's name server.
pub(super) fn server(view: &View, family: Family) -> IpAddr {
    family.address(&view.plan, view.plan.dns4())
}

fn resolvers(local: &LocalFacts, family: Family) -> BTreeSet<IpAddr> {
    local
        .resolvers
        .iter()
        .copied()
        .filter(|ip| !ip.is_loopback() && !ip.is_unspecified())
        .filter(|ip| Family::of(*ip) == family)
        .collect()
}

/// Adds the chains and sets that redirect UDP without connection tracking.
fn untracked(table: &mut Table, view: &View, local: &LocalFacts, exemptions: Vec<String>) {
    let mut queries = Vec::new();
    let mut direct = Vec::new();
    let mut redirected = Vec::new();
    let mut answers = Vec::new();

    for family @ Family { ip, addr, .. } in Family::BOTH {
        let server = server(view, family);
        let query = format!("{ip} saddr . udp sport");
        let mut sources = rules!["notrack"];
        for (number, resolver) in resolvers(local, family).iter().enumerate() {
            let set = format!("base_asked_{ip}_{number}");
            let types = format!("{addr} . inet_service");
            table.dynamic_set(&set, SetKind::Expiring(MAX_QUERIES, None), &types);

            // Only the last resolver that a client port used counts.
            queries.push(format!("delete @{set} {{ {query} }}"));
            redirected.push(format!(
                "{ip} daddr {resolver} update @{set} {{ {query} timeout {QUERY_TIMEOUT} }} \
                 {ip} daddr set {server} notrack"
            ));
            sources.push(format!(
                "{ip} daddr . udp dport @{set} {ip} saddr set {resolver} accept"
            ));
        }

        table.chain(format!("base_answers_{ip}"), sources);
        direct.push(format!("{ip} daddr {server} notrack return"));
        answers.push(format!(
            "udp sport 53 {ip} saddr {server} goto base_answers_{ip}"
        ));
    }

    let others = format!("iifname != \"{VETH_PREFIX}*\" return");
    table.chain(
        "base_lookups",
        rules![queries, direct, [others], exemptions, redirected],
    );
    let hook = "filter hook output priority raw";
    table.base_chain("base_answers", hook, Policy::Accept, answers);
}
