//! ICMP errors between hosts, such as "host unreachable" for the address of a container that has ended.
//!
//! The kernel sends them from the name server's address, because weft's namespace has no other routable one. Peers accept
//! only addresses that the sender owns, so the errors get the host's address instead.

use std::fmt::Write as _;

use weft_model::host::LocalFacts;
use weft_model::layout::carriers_text;
use weft_model::view::View;

/// Writes the chains for weft's namespace.
///
/// Clients of a virtual IP don't get another host's error about a missing backend. The backend is about to be removed
/// from the service, and their next attempt then reaches another one.
pub(super) fn icmp_errors(out: &mut String, view: &View, local: &LocalFacts) {
    let _ = writeln!(
        out,
        "chain base_related {{
  ct status dnat ip saddr @base_hosts4 icmp type destination-unreachable icmp code host-unreachable counter drop
  ct status dnat ip6 saddr @base_hosts6 icmpv6 type destination-unreachable icmpv6 code no-route counter drop
  accept
}}"
    );
    // Rules in a user namespace may not change packets.
    let Some(ip) = local.host_ip.filter(|_| !local.in_user_namespace) else {
        return;
    };
    let (dns4, dns6, ip6) = (view.plan.dns4(), view.plan.dns6(), view.plan.v6(ip));
    let carriers = carriers_text(view.vxlan.is_some());
    let _ = writeln!(
        out,
        "chain base_errors {{ type filter hook output priority mangle; policy accept;
  oifname {carriers} ip saddr {dns4} meta l4proto 1 ip saddr set {ip}
  oifname {carriers} ip6 saddr {dns6} meta l4proto 58 ip6 saddr set {ip6}
}}"
    );
}
