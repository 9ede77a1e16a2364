//! The host's rules for outside clients that the daemon relays, so that they pass the rules for
//! incoming traffic.

use std::collections::BTreeMap;

use weft_model::Proto;
use weft_model::layout::{HOST_VETH, RELAY_MARK, RELAY_MARK_MASK};
use weft_model::nftables::{Policy, Table, anonymous};
use weft_model::objects::{Published, Span};
use weft_model::rules;

use super::{skip_exceptions, to_ports};
use crate::plan::LbPlan;

/// A link-local address can't be a source in the cluster.
const IPV6_CLIENTS: &str = "ip6 saddr != fe80::/10";

/// The daemon uses its clients' addresses towards the cluster, so the replies must be marked to
/// reach its sockets.
pub(super) fn mark_replies(table: &mut Table) {
    let keep = !RELAY_MARK_MASK;
    let replies = format!(
        "iifname \"{HOST_VETH}\" meta l4proto {{ tcp, udp }} ct direction reply \
         ct status & dnat == 0"
    );
    let rules = rules![
        // `socket` also finds a listener at all addresses for a packet that is only forwarded.
        "{replies} socket wildcard 1 return",
        "{replies} socket transparent 1 meta mark set meta mark and {keep:#x} or {RELAY_MARK:#x}"
    ];
    // After reverse path filters such as firewalld's, which would follow the mark's route.
    let hook = "filter hook prerouting priority 1000";
    table.base_chain("lb_relay", hook, Policy::Accept, rules);
}

/// Adds the chains for [`LbPlan::relayed_ipv6`], and returns the rules that keep these clients from
/// being translated. `elsewhere`: rules that skip addresses without published ports.
pub(super) fn ipv6_clients(plan: &LbPlan, elsewhere: &[String], table: &mut Table) -> Vec<String> {
    if plan.relayed_ipv6.is_none() {
        return Vec::new();
    }
    mark_replies(table);

    let parts = relayed_parts(plan);
    select_listeners(plan, &parts, elsewhere, table);

    let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (place, ports) in parts {
        groups
            .entry((place.addr, place.proto))
            .or_default()
            .push(ports.numbers());
    }
    let rules = groups.into_iter().map(|((addr, proto), ports)| {
        let at = addr
            .map(|ip| format!("ip6 daddr {ip} "))
            .unwrap_or_default();
        format!(
            "{IPV6_CLIENTS} {at}{proto} dport {} goto base_relayed",
            anonymous(ports)
        )
    });
    rules.collect()
}

/// Returns each relayed span with the published ports that contain it, those at one address first.
fn relayed_parts(plan: &LbPlan) -> Vec<(&Published, Span)> {
    let mut parts = Vec::new();
    for place in plan.published.keys() {
        if place
            .addr
            .is_none_or(|ip| ip.is_ipv6() && !ip.is_loopback())
        {
            let relayed = plan.relayed_ipv6.iter().flatten();
            let own = relayed.filter(|ports| place.span().has(ports.proto, ports.first));
            parts.extend(own.map(|ports| (place, *ports)));
        }
    }
    parts.sort_by_key(|(place, _)| place.addr.is_none());
    parts
}

/// Delivers connections to listeners at other ports. Unlike a redirection, `tproxy` lets the
/// firewall see the published port.
fn select_listeners(
    plan: &LbPlan,
    parts: &[(&Published, Span)],
    elsewhere: &[String],
    table: &mut Table,
) {
    let redirected = &plan.publishing.redirected;
    let mut selections = Vec::new();
    for (place, ports) in parts.iter().filter(|(place, _)| place.proto == Proto::Tcp) {
        // With a list of allowed addresses, each of them has a listener of its own.
        let allowed = plan.publishing.at.iter().flatten();
        let allowed = allowed.filter(|ip| ip.is_ipv6() && place.addr.is_none());
        for addr in allowed.copied().map(Some).chain([place.addr]) {
            let matching = to_ports(addr, *ports);
            match redirected.get(&place.span().at(addr)) {
                Some(port) => selections.push(format!(
                    "{IPV6_CLIENTS} {matching} tproxy ip6 to :{port} accept"
                )),
                None if place.addr.is_some() => selections.push(format!("{matching} return")),
                None => {}
            }
        }
    }
    if selections.is_empty() {
        return;
    }

    let rules = rules![
        "meta nfproto ipv4 return",
        "iifname {{ \"{HOST_VETH}\", \"lo\" }} return",
        "fib daddr type != local return",
        elsewhere.to_vec(),
        skip_exceptions(plan),
        selections,
    ];
    // After the translation, which older connections keep.
    let hook = "filter hook prerouting priority dstnat + 10";
    table.base_chain("lb_listeners", hook, Policy::Accept, rules);
}
