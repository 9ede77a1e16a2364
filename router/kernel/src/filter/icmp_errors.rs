//! ICMP errors between hosts, such as "host unreachable" for the address of a container that has
//! ended.
//!
//! The kernel sends them from the name server's address, because weft's namespace has no other
//! routable one. Peers accept only addresses that the sender owns, so the errors get the host's
//! address instead.

use weft_model::host::LocalFacts;
use weft_model::layout::carriers_text;
use weft_model::nftables::{Policy, Table};
use weft_model::rules;
use weft_model::view::View;

/// Adds the chains for weft's namespace.
///
/// Clients of a virtual IP don't get another host's error about a missing backend. The backend is
/// about to be removed from the service, and their next attempt then reaches another one.
pub(super) fn icmp_errors(table: &mut Table, view: &View, local: &LocalFacts) {
    let rules = rules![
        "ct status dnat ip saddr @base_hosts4 icmp type destination-unreachable icmp code \
         host-unreachable counter drop",
        "ct status dnat ip6 saddr @base_hosts6 icmpv6 type destination-unreachable icmpv6 code \
         no-route counter drop",
        "accept",
    ];
    table.chain("base_related", rules);

    // Rules in a user namespace may not change packets.
    if local.in_user_namespace {
        return;
    }
    let Some(ip) = local.host_ip else {
        return;
    };

    let dns4 = view.plan.dns4();
    let dns6 = view.plan.dns6();
    let ip6 = view.plan.v6(ip);
    let carriers = carriers_text(view.vxlan.is_some());
    let rules = rules![
        "oifname {carriers} ip saddr {dns4} meta l4proto 1 ip saddr set {ip}",
        "oifname {carriers} ip6 saddr {dns6} meta l4proto 58 ip6 saddr set {ip6}",
    ];
    let hook = "filter hook output priority mangle";
    table.base_chain("base_errors", hook, Policy::Accept, rules);
}
