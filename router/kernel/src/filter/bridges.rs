//! Keeps the cluster from containers on Docker's bridges, as Docker keeps one bridge from another.
//! Docker's own rules don't, because they know only its bridges, and weft's traffic passes the
//! default of `FORWARD`.

use std::collections::BTreeSet;

use weft_model::nftables::{Family, Table, anonymous};
use weft_model::rules;
use weft_model::view::View;

use super::host::quoted_name;
use crate::firewall::bridges::{Bridges, NETWORK_PREFIX};

/// Returns a set of devices, or `None` if it would be empty.
pub(super) fn device_set(names: &BTreeSet<String>) -> Option<String> {
    let names: Vec<String> = names.iter().filter_map(|name| quoted_name(name)).collect();
    (!names.is_empty()).then(|| anonymous(names))
}

/// Returns the rules for packets from the cluster, and adds their chain. A bridge that Docker
/// creates while no daemon runs is covered by its name.
pub(super) fn isolation(table: &mut Table, view: &View, bridges: &Bridges) -> Vec<String> {
    let lans = view.own_externals().filter(|endpoint| endpoint.is_lan());
    let lans = lans.flat_map(|lan| lan.subnets());
    let (dns4, dns6) = (view.plan.dns4(), view.plan.dns6());
    let rules = rules![
        "ct state established,related return",
        // Ports that the bridge's containers publish.
        "ct status dnat return",
        device_set(&bridges.others).map(|others| format!("oifname {others} return")),
        // Packets to this host's outside targets have the name server's address.
        "ip saddr {dns4} return",
        "ip6 saddr {dns6} return",
        lans.map(|net| format!("{} daddr {net} return", Family::of(net.addr()).ip)),
        "counter reject with icmpx type admin-prohibited",
    ];
    table.chain("base_to_bridge", rules);

    rules![
        device_set(&bridges.of_docker).map(|set| format!("oifname {set} jump base_to_bridge")),
        "oifname \"{NETWORK_PREFIX}*\" jump base_to_bridge",
    ]
}
