//! Limits the number of open connections per container. All connections of a namespace share one
//! kernel table, so a container that keeps opening connections could fill it and lock out all
//! others.
//!
//! To count an address's open connections, the kernel walks the list of those that it counted
//! before. weft gives each address several lists, which take its new connections in turn and share
//! the limit. So a new connection only costs a walk of a part of the open ones: about 500 of 8,192,
//! or 1,000 of 65,536. Other packets cost nothing, because chains of type `nat` only see the first
//! packet of a connection. The lists fill unevenly, so each may exceed its share by an eighth.
//!
//! Above the limit, only the excess is dropped. As soon as a connection ends, another one may be
//! opened.
//!
//! DNS queries over UDP have lists of their own. Most clients use a new socket for each query, and
//! the kernel tracks it for 30 seconds, so they would otherwise use up the limit.

use weft_model::layout::VETH_PREFIX;
use weft_model::nftables::{Family, Policy, SetKind, Table};
use weft_model::rules;

/// Bounds of the number of lists per address. Each list in use is an element of a set.
const MIN_LISTS: u32 = 16;
const MAX_LISTS: u32 = 64;
/// Intended number of connections in a full list.
const LIST_LENGTH: u32 = 512;
/// Maximum number of elements of each set.
const SET_SIZE: u32 = 65_535;
/// How long a container is reported after its last dropped connection.
const REPORTED: &str = "10s";

/// Sets of the containers whose connections were recently dropped, with counters, for IPv4 and
/// IPv6.
pub(crate) const CROWDED: [&str; 2] = ["base_crowded4", "base_crowded6"];

/// Approximate limits of each container, for each IP version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionLimit {
    pub connections: u32,
    /// Tracked DNS queries over UDP.
    pub queries: u32,
}

/// Returns the chains and sets that enforce the limit, for weft's namespace.
pub fn connection_limit_filter(limit: ConnectionLimit) -> Table {
    let mut table = Table::default();
    for (Family { addr, .. }, crowded) in Family::BOTH.into_iter().zip(CROWDED) {
        table.dynamic_set(crowded, SetKind::Expiring(SET_SIZE, None), addr);
    }

    let rules = counting_rules(&mut table, "base_open", limit.connections);
    table.chain("base_opening", rules);
    let rules = counting_rules(&mut table, "base_queries", limit.queries);
    table.chain("base_querying", rules);

    let hook = "nat hook prerouting priority dstnat - 20";
    let rules = rules![
        "iifname \"{VETH_PREFIX}*\" udp dport 53 goto base_querying",
        "iifname \"{VETH_PREFIX}*\" jump base_opening",
    ];
    table.base_chain("base_crowd", hook, Policy::Accept, rules);
    table
}

/// Adds the sets with the lists. Returns the rules that count a new connection, or drop it.
fn counting_rules(table: &mut Table, name: &str, max: u32) -> Vec<String> {
    let lists = (max / LIST_LENGTH).clamp(MIN_LISTS, MAX_LISTS);
    let per_list = (max / lists * 9 / 8).max(1);

    let mut rules = rules!["meta mark set numgen inc mod {lists}"];
    for (Family { ip, version, addr }, crowded) in Family::BOTH.into_iter().zip(CROWDED) {
        let open = format!("{name}{version}");
        table.dynamic_set(&open, SetKind::Dynamic(SET_SIZE), &format!("{addr} . mark"));
        rules.push(format!(
            "add @{open} {{ {ip} saddr . meta mark ct count over {per_list} }} update @{crowded} \
             {{ {ip} saddr timeout {REPORTED} counter }} drop"
        ));
    }
    rules![rules, "meta mark set 0"]
}
