//! The rules for [`Sources`](crate::Sources). They see every packet, so a client's open connections
//! end when it is no longer listed. Without restricted ports there is no chain.

use ipnet::IpNet;
use weft_model::layout::{HOST_VETH, PEER_MARK_MASK, carriers_text};
use weft_model::nftables::{Family, Policy, Table, anonymous};
use weft_model::rules;

use super::{skip_exceptions, to_ports};
use crate::plan::LbPlan;

/// Runs after connection tracking and before the translation.
const HOOK: &str = "filter hook prerouting priority mangle + 10";

/// Adds the chain of the host's namespace. `elsewhere`: rules that skip addresses without published
/// ports.
pub(super) fn on_host(plan: &LbPlan, elsewhere: &[String], table: &mut Table) {
    if plan.sources.published.is_empty() {
        return;
    }

    let mut rules = rules![
        "iifname {{ \"{HOST_VETH}\", \"lo\" }} return",
        "ct direction reply return",
        "fib daddr type != local return",
        elsewhere.to_vec(),
        skip_exceptions(plan),
    ];

    // As in the translation, ports at one address come first.
    let at_one = plan
        .published
        .keys()
        .filter(|published| published.addr.is_some());
    let at_all = plan
        .sources
        .published
        .keys()
        .filter(|published| published.addr.is_none());
    for published in at_one.chain(at_all) {
        let ports = to_ports(published.addr, published.span());
        match plan.sources.published.get(published) {
            Some(sources) => {
                rules.extend(drop_others(&ports, sources, published.addr.map(Family::of)))
            }
            None => rules.push(format!("{ports} return")),
        }
    }

    table.base_chain("lb_sources", HOOK, Policy::Accept, rules);
}

/// Adds the chain of weft's namespace, for clients that come through other hosts.
pub(super) fn at_backends(plan: &LbPlan, table: &mut Table) {
    if plan.sources.targets.is_empty() {
        return;
    }

    let mut rules = vec![
        format!("iifname != {} return", carriers_text(plan.vxlan.is_some())),
        format!("ip saddr {} return", plan.plan.range),
        format!("ip6 saddr {} return", plan.plan.range6()),
    ];
    rules.extend(plan.sources.lans.iter().map(|(peer, subnet)| {
        format!(
            "ct mark and {PEER_MARK_MASK:#x} == {:#x} {} saddr {subnet} return",
            peer.0,
            Family::of(subnet.addr()).ip
        )
    }));

    for (target, sources) in &plan.sources.targets {
        for family in Family::BOTH {
            let ports = to_ports(Some(family.address(&plan.plan, target.ip)), target.span);
            rules.extend(drop_others(&ports, sources, Some(family)));
        }
    }

    table.base_chain("lb_sources", HOOK, Policy::Accept, rules);
}

/// Returns the rules that drop other sources. `version`: the IP version, if `ports` matches only
/// one.
fn drop_others(ports: &str, sources: &[IpNet], version: Option<Family>) -> Vec<String> {
    let mut rules = Vec::new();
    for family @ Family { ip, .. } in Family::BOTH {
        if version.is_some_and(|version| version != family) {
            continue;
        }

        let allowed: Vec<_> = sources
            .iter()
            .filter(|net| Family::of(net.addr()) == family)
            .collect();
        if !allowed.is_empty() {
            rules.push(format!("{ports} {ip} saddr {} return", anonymous(allowed)));
        }
    }

    rules.push(format!("{ports} counter drop"));
    rules
}
