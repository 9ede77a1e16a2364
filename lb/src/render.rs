//! Rules for nft(8), version 0.9.8 or later. nft's JSON interface lacks some of the features
//! (hashes, concatenated keys).

mod affinity;
pub(crate) mod counters;
pub(crate) mod host;
pub(crate) mod netns;
mod retry;
mod slots;
mod sources;
pub(crate) mod turns;

use std::net::{IpAddr, Ipv4Addr};

use weft_model::Proto;
use weft_model::nftables::Family;
use weft_model::objects::Span;
use weft_model::service_map::ServiceMap;

use crate::frontend::Frontend;
use crate::plan::LbPlan;
use crate::scheduler::hash::CONNECTION_HASH;

/// Returns the contents of the table for the frontends without chains of their own.
pub fn service_map(plan: &LbPlan) -> ServiceMap {
    ServiceMap {
        plan: plan.plan,
        ipv6: plan.ipv6,
        hash: CONNECTION_HASH,
        asks_vip: netns::ASKS_VIP,
        asks_host: netns::ASKS_HOST,
        fronts: plan.in_service_table(),
        published: plan.published_by_address(),
    }
}

/// Returns the IP versions that are enabled.
fn families(plan: &LbPlan) -> impl Iterator<Item = Family> + use<> {
    Family::BOTH.into_iter().take(if plan.ipv6 { 2 } else { 1 })
}

/// Returns the name of a frontend's chain, which consists of numbers only.
fn name(at: &Frontend) -> String {
    format!("lb_{}", chain_suffix(at))
}

/// Returns the port of a VIP as used in chain names.
fn chain_suffix(at: &Frontend) -> String {
    let [a, b, c, d] = at.vip.octets();
    let range = if at.is_range() {
        format!("_{}", at.span().last)
    } else {
        String::new()
    };
    format!("{a}_{b}_{c}_{d}_{}_{}{range}", at.proto, at.port)
}

/// Returns a match for this port range, and for an address if given. Ranges are matched by rules
/// instead of maps, because nft can only replace maps with ranges as a whole. A cluster has few of
/// them.
pub(crate) fn to_ports(at: Option<IpAddr>, span: Span) -> String {
    let at = at.map_or(String::new(), |ip| {
        format!("{} daddr {ip} ", Family::of(ip).ip)
    });
    let Span { proto, first, last } = span;
    format!("{at}{proto} dport {first}-{last}")
}

/// Returns the rules that skip the rest of a chain for [`LbPlan::exceptions`].
fn skip_exceptions(plan: &LbPlan) -> impl Iterator<Item = String> {
    let exceptions = plan.exceptions.iter();
    exceptions.map(|place| format!("{} return", to_ports(place.addr, place.span())))
}

/// Returns a rule that translates to an address, and to `port` if given. The kernel ignores it for
/// the other IP version.
fn dnat(to: IpAddr, proto: Proto, port: Option<u16>) -> String {
    let port = port.map_or_else(String::new, |port| format!(":{port}"));
    match to {
        IpAddr::V4(_) => format!("meta l4proto {proto} dnat ip to {to}{port}"),
        IpAddr::V6(_) => format!("meta l4proto {proto} dnat ip6 to [{to}]{port}"),
    }
}

/// Returns the name of the chain that sends a connection to one backend.
fn backend_chain(at: &Frontend, backend: Ipv4Addr) -> String {
    format!("{}_to_{}", name(at), underscored(backend))
}

fn underscored(ip: Ipv4Addr) -> String {
    let [a, b, c, d] = ip.octets();
    format!("{a}_{b}_{c}_{d}")
}

/// Returns rules that translate to an address in each IP version, and to `port` if given.
fn dnat_rules(plan: &LbPlan, ip: Ipv4Addr, proto: Proto, port: Option<u16>) -> Vec<String> {
    let rules = families(plan).map(|family| dnat(family.address(&plan.plan, ip), proto, port));
    rules.collect()
}
