//! Limits the number of open connections per container. All connections of a namespace share one
//! kernel table, so a container that keeps opening connections could fill it and lock out all
//! others.
//!
//! To count an address's open connections, the kernel walks the list of those that it counted
//! before. weft gives each address [`LISTS`] lists, which take its new connections in turn and
//! share the limit. So a new connection only costs a walk of one sixteenth of the open ones: about
//! 500 of 8,192. Other packets cost nothing, because chains of type `nat` only see the first packet
//! of a connection. The lists fill unevenly, so each may exceed its share by an eighth.
//!
//! Above the limit, only the excess is dropped. As soon as a connection ends, another one may be
//! opened.

use weft_model::layout::VETH_PREFIX;
use weft_model::nftables::{Family, Policy, SetKind, Table};
use weft_model::rules;

/// Number of lists per address.
const LISTS: u32 = 16;
/// Maximum number of elements of each set.
const SET_SIZE: u32 = 65_535;
/// How long a container is reported after its last dropped connection.
const REPORTED: &str = "10s";

/// Sets of the containers whose connections were recently dropped, with counters, for IPv4 and
/// IPv6.
pub(crate) const CROWDED: [&str; 2] = ["base_crowded4", "base_crowded6"];

/// Returns the chains and sets that limit each container to about `max` open connections, for
/// weft's namespace.
pub fn connection_limit_filter(max: u32) -> Table {
    let mut table = Table::default();
    let limit = (max / LISTS * 9 / 8).max(1);

    let mut rules = rules!["meta mark set numgen inc mod {LISTS}"];
    for (Family { ip, version, addr }, crowded) in Family::BOTH.into_iter().zip(CROWDED) {
        let open = format!("base_open{version}");
        table.dynamic_set(&open, SetKind::Dynamic(SET_SIZE), &format!("{addr} . mark"));
        table.dynamic_set(crowded, SetKind::Expiring(SET_SIZE, None), addr);
        rules.push(format!(
            "add @{open} {{ {ip} saddr . meta mark ct count over {limit} }} update @{crowded} {{ \
             {ip} saddr timeout {REPORTED} counter }} drop"
        ));
    }
    table.chain("base_opening", rules![rules, "meta mark set 0"]);

    let hook = "nat hook prerouting priority dstnat - 20";
    let rules = rules!["iifname \"{VETH_PREFIX}*\" jump base_opening"];
    table.base_chain("base_crowd", hook, Policy::Accept, rules);
    table
}
