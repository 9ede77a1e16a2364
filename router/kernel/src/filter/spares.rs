//! Closes the addresses of this host's [spare](weft_model::placement) containers. Names and
//! balancers leave them out, but a client can remember an address.

use std::net::Ipv4Addr;

use weft_model::host::LocalFacts;
use weft_model::nftables::{Family, Table};
use weft_model::rules;
use weft_model::view::View;

use super::{address_sets, both, for_host};

pub(super) fn own_spares(view: &View) -> Vec<Ipv4Addr> {
    let spares = view.own_endpoints().filter(|e| e.is_spare);
    spares.map(|e| e.ip).collect()
}

/// Adds the chain that refuses new connections, and returns the rules that jump to it. The host's
/// own programs, and the ports that stay on this host, still reach a spare.
pub(super) fn netns_chain(table: &mut Table, view: &View, local: &LocalFacts) -> Vec<String> {
    let spares = own_spares(view);
    if spares.is_empty() {
        return Vec::new();
    }

    let range = view.plan.range;
    let range6 = view.plan.range6();
    let rules = rules![
        // The spare's own connections are not tracked, so their replies and errors come here.
        "tcp flags & (syn | ack) != syn return",
        "icmp type {{ destination-unreachable, time-exceeded, parameter-problem }} return",
        "icmpv6 type {{ destination-unreachable, packet-too-big, time-exceeded, parameter-problem }} \
         return",
        for_host(view, local.host_ip, "saddr", "return"),
        "ct status dnat return",
        "ip saddr != {range} ip daddr . meta l4proto . th dport @published4 return",
        "ip6 saddr != {range6} ip6 daddr . meta l4proto . th dport @published6 return",
        // A refusal would not find the host at which such a client has entered.
        "ip saddr != {range} counter drop",
        "ip6 saddr != {range6} counter drop",
        "meta l4proto tcp counter reject with tcp reset",
        "counter reject with icmpx type admin-prohibited",
    ];
    table.chain("base_spare", rules);

    address_sets(table, view, "base_spares", &spares);
    both(|Family { ip, version, .. }| format!("{ip} daddr @base_spares{version} jump base_spare"))
        .into()
}
