//! Refuses connections to containers that have ended, while other hosts can't learn that.
//!
//! Normally, a client of a virtual IP gets no error (`icmp_errors.rs`), and its next attempt
//! reaches another backend. But other hosts keep the backend until its host has stored the removal.

use weft_model::layout::PEER_MARK_MASK;
use weft_model::nftables::{Family, Policy, Table, anonymous};
use weft_model::rules;
use weft_model::view::View;

/// Returns the chains that refuse TCP and UDP to unused addresses of this host.
pub fn ended_filter(view: &View) -> Table {
    let mut table = Table::default();
    let Some(me) = view.me().filter(|me| !me.prefixes.is_empty()) else {
        return table;
    };

    let mut rules = Vec::new();
    for family @ Family { ip, .. } in Family::BOTH {
        let own = anonymous(me.prefixes.iter().map(|net| family.block(&view.plan, *net)));
        let unused = format!("{ip} daddr {own} fib daddr type != local fib daddr oif missing");
        rules.extend(rules![
            "meta l4proto tcp {unused} counter reject with tcp reset",
            "meta l4proto udp {unused} counter reject with icmpx type port-unreachable",
        ]);
    }
    let hook = "filter hook prerouting priority filter";
    table.base_chain("base_ended", hook, Policy::Accept, rules);

    refusals_return(&mut table, "base_ended_replies");
    table
}

/// Adds a chain by which clients of a published port get a refusal through the host that they
/// connected to.
pub(super) fn refusals_return(table: &mut Table, chain: &str) {
    let peer = format!("ct mark and {PEER_MARK_MASK:#x}");
    let rules = rules!["{peer} != 0 ct direction reply meta mark set {peer}"];
    let hook = "route hook output priority mangle - 1";
    table.base_chain(chain, hook, Policy::Accept, rules);
}
