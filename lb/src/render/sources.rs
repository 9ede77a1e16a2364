//! The rules for [`Sources`](crate::Sources). They see every packet, so a client's open connections
//! end when it is no longer listed. Without restricted ports there is no chain.

use ipnet::IpNet;
use weft_model::layout::{HOST_VETH, PEER_MARK_MASK, carriers_text};
use weft_model::nftables::{Family, Policy, Table, anonymous};
use weft_model::rules;

use super::{but_for, to_ports};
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
        but_for(&plan.publishing.occupied),
    ];
    // As in the translation, ports at one address come first.
    let at_one = plan.published.keys().filter(|place| place.addr.is_some());
    let at_all = plan
        .sources
        .published
        .keys()
        .filter(|place| place.addr.is_none());
    for place in at_one.chain(at_all) {
        let ports = to_ports(place.addr, place.span());
        match plan.sources.published.get(place) {
            Some(sources) => rules.extend(only(&ports, sources, place.addr.map(Family::of))),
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
            rules.extend(only(&ports, sources, Some(family)));
        }
    }
    table.base_chain("lb_sources", HOOK, Policy::Accept, rules);
}

/// Returns the rules that drop other sources. `version`: the IP version, if `ports` matches only
/// one.
fn only(ports: &str, sources: &[IpNet], version: Option<Family>) -> Vec<String> {
    let families = Family::BOTH.into_iter();
    let families = families.filter(|family| version.is_none_or(|only| only == *family));
    let listed = families.filter_map(|family @ Family { ip, .. }| {
        let own = Vec::from_iter(
            sources
                .iter()
                .filter(|net| Family::of(net.addr()) == family),
        );
        (!own.is_empty()).then(|| format!("{ports} {ip} saddr {} return", anonymous(own)))
    });
    listed.chain([format!("{ports} counter drop")]).collect()
}
