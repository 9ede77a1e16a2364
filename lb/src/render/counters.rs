//! The rules that count the connections which this host sends to each backend, and their refusals.
//! Packets add the elements, so a new service or backend changes nothing here.

use weft_model::layout::HOST_VETH;
use weft_model::nftables::{Family, Policy, SetKind, Table};

use super::families;
use super::retry::IS_REFUSAL;
use crate::plan::LbPlan;

/// Sets of `address . protocol . port` of backends with a counter each, for IPv4 and IPv6.
pub const COUNTED_CONNECTIONS: [&str; 2] = ["lb_sent4", "lb_sent6"];
pub const COUNTED_REFUSALS: [&str; 2] = ["lb_resets4", "lb_resets6"];
/// Maximum number of elements of each set.
pub const MAX_COUNTED: u32 = 4096;

pub(super) fn in_netns(plan: &LbPlan, table: &mut Table) {
    if !plan.services.is_empty() {
        count(plan, "", "", table);
    }
}

/// Counts the connections that the host translates directly to its containers. The others count for
/// their VIP here, which is no backend.
pub(super) fn on_host(plan: &LbPlan, table: &mut Table) {
    if !plan.published.is_empty() {
        let [to, from] = ["oifname", "iifname"].map(|side| format!("{side} \"{HOST_VETH}\" "));
        count(plan, &to, &from, table);
    }
}

/// `to` and `from` are matches for the packets to and from backends.
fn count(plan: &LbPlan, to: &str, from: &str, table: &mut Table) {
    let mut connections = Vec::new();
    let mut refusals = Vec::new();
    let sets = COUNTED_CONNECTIONS.into_iter().zip(COUNTED_REFUSALS);
    for (Family { ip, addr, .. }, (sent, resets)) in families(plan).zip(sets) {
        let types = format!("{addr} . inet_proto . inet_service");
        table.dynamic_set(sent, SetKind::Counting(MAX_COUNTED), &types);
        table.dynamic_set(resets, SetKind::Counting(MAX_COUNTED), &types);
        connections.push(format!(
            "{to}ct status dnat update @{sent} {{ {ip} daddr . meta l4proto . th dport counter }}"
        ));
        refusals.push(format!(
            "update @{resets} {{ {ip} saddr . meta l4proto . th sport counter }}"
        ));
    }

    // Only a connection's first packet passes a chain of this type, and only if the policy allows it.
    let hook = "nat hook postrouting priority srcnat - 10";
    table.base_chain("lb_count_sent", hook, Policy::Accept, connections);

    let hook = "filter hook forward priority filter - 6";
    let rule = format!("{from}{IS_REFUSAL} ct status dnat goto lb_count_reset");
    table.base_chain("lb_count_refused", hook, Policy::Accept, vec![rule]);
    table.chain("lb_count_reset", refusals);
}
