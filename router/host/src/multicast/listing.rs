//! Rows of `weft multicast ls`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_model::NetworkName;
use weft_model::multicast::{GroupMember, GroupRow, containers};
use weft_model::objects::{Endpoint, Groups, is_for_all};
use weft_model::view::{View, node_name};

/// Stands for all groups.
const WILDCARD: &str = "*";

/// Returns all groups with members, and those to which this host's containers sent or from which
/// they got packets.
pub(super) fn rows(view: &View, packets: &BTreeMap<(NetworkName, IpAddr), u64>) -> Vec<GroupRow> {
    let member = |endpoint: &Endpoint| GroupMember {
        name: endpoint.called(),
        node: node_name(view, &endpoint.node),
    };

    let mut members: BTreeMap<(&NetworkName, String), Vec<GroupMember>> = BTreeMap::new();
    let networks = view.networks.iter().filter(|network| network.multicast);
    for network in networks.map(|network| &network.name) {
        for container in containers(view, network) {
            for group in groups_of(container) {
                let joined = members.entry((network, group)).or_default();
                joined.push(member(container));
            }
        }
    }

    for (network, group) in packets.keys() {
        let joined = members.entry((network, group.to_string())).or_default();
        if is_for_all(*group) {
            joined.extend(containers(view, network).map(member));
        }
    }

    let mut rows = Vec::new();
    for ((network, group), members) in members {
        let address = group.parse().ok();
        let counted = address.and_then(|ip: IpAddr| packets.get(&(network.clone(), ip)));
        rows.push(GroupRow {
            network: network.clone(),
            group,
            members,
            packets: counted.copied().unwrap_or_default(),
        });
    }
    rows
}

fn groups_of(endpoint: &Endpoint) -> Vec<String> {
    match endpoint.groups() {
        Groups::Every => vec![WILDCARD.to_owned()],
        Groups::Listed(groups) => groups.iter().map(IpAddr::to_string).collect(),
    }
}
