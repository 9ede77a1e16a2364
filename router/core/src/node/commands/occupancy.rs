//! Watches the use of networks: warns before a network is full, and of endpoints whose network is
//! gone.

use std::collections::BTreeSet;

use ipnet::Ipv4Net;

use crate::node::changes::Changes;
use crate::node::io::Output;
use crate::node::replica::Replica;
use crate::node::space::Space;
use weft_model::NetworkName;
use weft_model::objects::{
    Endpoint, Network, NetworkSettings, NetworkView, default_network, is_low, size_of,
};
use weft_model::warning::ClusterWarning;

#[derive(Debug, Default)]
pub(in crate::node) struct Occupancy {
    /// Networks that are nearly full.
    low: BTreeSet<NetworkName>,
    /// Blocks of all networks when endpoints were last checked.
    checked_blocks: Option<Vec<(NetworkName, Ipv4Net)>>,
    /// Keys of own endpoints that changed since then.
    changed_endpoints: BTreeSet<Vec<u8>>,
}

impl Occupancy {
    /// Notes changes of own endpoints.
    pub(in crate::node) fn on_endpoints(&mut self, keys: impl Iterator<Item = Vec<u8>>) {
        self.changed_endpoints.extend(keys);
    }

    /// All networks, `default` first.
    pub(in crate::node) fn networks(&self, replica: &Replica, space: &Space) -> Vec<NetworkView> {
        let lost = replica.catalog.lost_networks();
        let others = replica.catalog.networks().into_iter();
        let default = Network {
            name: default_network(),
            net: replica.plan.default_network(),
        };

        std::iter::once(default)
            .chain(others.filter(|n| replica.plan.is_network(&n.net)))
            .map(|network| {
                let namesakes = lost.iter().filter(|lost| lost.name == network.name);
                let other_blocks = namesakes.map(|lost| lost.net);
                let also = other_blocks
                    .filter(|net| replica.plan.is_network(net) && *net != network.net)
                    .collect();
                NetworkView {
                    also,
                    ..self.view_of(network, replica, space)
                }
            })
            .collect()
    }

    /// Describes a network, without the blocks of namesakes that were created during a split.
    pub(in crate::node) fn view_of(
        &self,
        network: Network,
        replica: &Replica,
        space: &Space,
    ) -> NetworkView {
        let Network { name, net } = network;
        let NetworkSettings {
            internal,
            policy,
            multicast,
            spelling,
        } = replica.catalog.network_settings(&name);

        NetworkView {
            docker_name: spelling.apply(&name),
            low: self.low.contains(&name),
            internal,
            policy,
            multicast,
            size: size_of(&net),
            used: space.allocator().used(&net),
            free_here: space.allocator().free(&net),
            name,
            net,
            also: Vec::new(),
        }
    }

    /// Warns of each network that has become nearly full.
    pub(in crate::node) fn check_low(
        &mut self,
        networks: &[NetworkView],
        changes: &mut Changes,
        out: &mut Vec<Output>,
    ) {
        let mut low = BTreeSet::new();
        for network in networks {
            let free = network.size.saturating_sub(network.used);
            if is_low(network.size, free, network.low) {
                low.insert(network.name.clone());
                if !network.low {
                    out.push(Output::ClusterWarning(ClusterWarning::nearly_full(network)));
                }
            }
        }

        changes.mark_view_if(low != self.low);
        self.low = low;
    }

    /// Returns warnings for own endpoints that lie in no network any more. Checks all endpoints if
    /// networks changed, otherwise only changed endpoints.
    pub(in crate::node) fn check_endpoints(
        &mut self,
        networks: &[NetworkView],
        replica: &Replica,
    ) -> Vec<ClusterWarning> {
        let blocks = networks.iter().flat_map(|network| {
            let blocks = network.blocks();
            blocks.map(|block| (network.name.clone(), block))
        });
        let blocks = Some(blocks.collect());

        let changed = std::mem::take(&mut self.changed_endpoints);
        let unchecked: Vec<&Endpoint> = if self.checked_blocks == blocks {
            changed
                .iter()
                .filter_map(|key| replica.catalog.endpoint(&replica.id(), key))
                .collect()
        } else {
            replica.catalog.endpoints_of(&replica.id()).collect()
        };
        self.checked_blocks = blocks;

        unchecked
            .into_iter()
            .filter(|endpoint| !has_network(endpoint, networks))
            .map(|endpoint| ClusterWarning::NetworkGone {
                endpoint: endpoint.id,
                names: endpoint.names.clone(),
                ip: endpoint.ip,
                node: replica.describe_node(&endpoint.node),
                network: endpoint.network.clone(),
            })
            .collect()
    }
}

fn has_network(endpoint: &Endpoint, networks: &[NetworkView]) -> bool {
    // A new network of the same name may have other addresses.
    networks
        .iter()
        .any(|network| network.name == endpoint.network && network.contains(endpoint.ip))
}
