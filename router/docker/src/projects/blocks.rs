//! Addresses for the networks of Compose projects, and for their containers.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use rand::seq::SliceRandom;
use tracing::warn;
use weft_core::crypto::Random;
use weft_host::error::ApiError;
use weft_host::services::Services;
use weft_model::NetworkName;
use weft_model::compose::HeldNetwork;
use weft_model::objects::{Endpoint, Liveness, NetworkSpec};
use weft_model::view::View;

use crate::Driver;

/// How long to wait for the record of a network that another host is creating.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of blocks or addresses that are tried before any will do.
const MAX_TRIES: usize = 3;

impl Driver {
    /// Creates the cluster's network for a project unless it exists. `leaving` has the subnets of
    /// the bridge that it replaces.
    ///
    /// Hosts that do this at the same moment ask for the same block, which its owner gives to only
    /// one of them. With different blocks they would get one network too, but use two blocks.
    pub(super) async fn ensure_network(
        &self,
        services: &Services,
        held: &HeldNetwork,
        leaving: &[IpNet],
    ) -> Result<(), ApiError> {
        let name = held.cluster_name();
        let spec = |subnet| NetworkSpec {
            name: name.clone(),
            prefix_len: None,
            subnet,
            internal: held.internal,
            multicast: None,
            docker_name: None,
        };

        let mut tried = BTreeSet::new();
        loop {
            let view = self.core.current_view()?;
            if view.network(name.as_str()).is_some() {
                return Ok(());
            }

            let block = match held.subnet {
                Some(subnet) => Some(view.plan.enclosing_block(subnet)),
                None if tried.len() < MAX_TRIES => last_free_block(&view, &tried),
                None => None,
            };
            let Err(error) = services.create_network_over(spec(block), leaving).await else {
                return Ok(());
            };

            let is_last_try = block.is_none() || held.subnet.is_some();
            if view.may_publish(&view.me) && view.members.len() > 1 {
                self.wait_for_record(&name, block).await;
            }
            let is_created = self.core.current_view()?.network(name.as_str()).is_some();
            if is_last_try && !is_created {
                let text = format!("can't create network \"{}\": {}", held.name, error.0);
                return Err(ApiError::new(error.0.kind, text));
            }
            tried.extend(block);
        }
    }

    /// Waits until a network has this name or this block.
    async fn wait_for_record(&self, name: &NetworkName, block: Option<Ipv4Net>) {
        let mut views = self.core.watch();
        let known = views.wait_for(|view| {
            let mut networks = view.iter().flat_map(|view| &view.networks);
            networks.any(|network| network.name == *name || Some(network.net) == block)
        });
        let _ = tokio::time::timeout(RECORD_TIMEOUT, known).await;
    }

    /// Creates an endpoint for a container without a fixed address. If its project has set a
    /// subnet, the address is from there: programs in such projects admit clients by that subnet.
    pub(crate) async fn reserve_any(&self, network: NetworkName) -> Result<Endpoint, ApiError> {
        let held = self.state.read(|state| state.projects.held_networks());
        let held = held
            .into_values()
            .find(|held| held.subnet.is_some() && held.cluster_name() == network);
        if let Some(held) = held {
            let mut random = Random::from_kernel();
            let candidates = free_addresses(&*self.core.current_view()?, &held, &mut random);
            for ip in candidates.into_iter().take(MAX_TRIES) {
                if let Ok(endpoint) = self.reserve(network.clone(), Some(ip)).await {
                    return Ok(endpoint);
                }
            }
            warn!(
                network = held.name,
                "no live host has a free address in the project's subnet; the container gets one \
                 from the rest of the network"
            );
        }
        self.reserve(network, None).await
    }
}

/// Returns the last of the smallest blocks that is free, and whose owners are up. Overrides for
/// subnets suggest the first ones.
fn last_free_block(view: &View, tried: &BTreeSet<Ipv4Net>) -> Option<Ipv4Net> {
    let used = view.networks.iter().flat_map(|network| network.blocks());
    let unreachable = view
        .members
        .iter()
        .filter(|m| m.id != view.me && m.liveness != Liveness::Alive);
    let unreachable = unreachable.flat_map(|member| member.prefixes.iter().copied());
    let blocked = view
        .blocked
        .iter()
        .flat_map(|node| node.prefixes.iter().copied());
    let taken: Vec<Ipv4Net> = used
        .chain(unreachable)
        .chain(blocked)
        .chain(tried.clone())
        .collect();

    let smallest = *view.plan.network_sizes().end();
    view.plan.free_blocks(smallest, &taken).last()
}

/// Returns the free addresses for containers without a fixed one, in random order. Those that this
/// host owns come first, and those of hosts that don't answer are left out.
fn free_addresses(view: &View, held: &HeldNetwork, random: &mut Random) -> Vec<Ipv4Addr> {
    let Some(subnet) = held.subnet else {
        return Vec::new();
    };
    let pool = held.ip_range.unwrap_or(subnet);
    let away = view.away.iter().map(|away| &away.endpoint);
    let used: BTreeSet<Ipv4Addr> = view.endpoints.iter().chain(away).map(|e| e.ip).collect();

    let alive = view
        .members
        .iter()
        .filter(|m| m.id == view.me || m.liveness == Liveness::Alive);
    let mut owned: Vec<(bool, Ipv4Net)> = Vec::new();
    for member in alive {
        let prefixes = member.prefixes.iter();
        let inside = prefixes.filter(|net| net.contains(&pool) || pool.contains(*net));
        owned.extend(inside.map(|net| (member.id != view.me, *net)));
    }

    // On a bridge, the first address is the gateway.
    let hosts = subnet.hosts().skip(1);
    let free =
        hosts.filter(|ip| pool.contains(ip) && !used.contains(ip) && !held.fixed.contains(ip));
    let mut free: Vec<(bool, Ipv4Addr)> = free
        .filter_map(|ip| {
            let (is_remote, _) = owned.iter().find(|(_, net)| net.contains(&ip))?;
            Some((*is_remote, ip))
        })
        .collect();
    free.shuffle(random);
    free.sort_by_key(|(is_remote, _)| *is_remote);
    free.into_iter().map(|(_, ip)| ip).collect()
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{Member, NetworkView};
    use weft_model::{AddressPlan, ClusterId, EndpointId, Generation, Label, NodeId, PeerNumber};

    use super::*;

    fn view(owners: &[(&str, Liveness)]) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(NodeId([0; 32]), cluster, plan);
        for ((prefix, liveness), number) in owners.iter().zip(0..) {
            view.members.push(Member {
                id: NodeId([number; 32]),
                name: Label::parse("host").unwrap(),
                generation: Generation(1),
                liveness: *liveness,
                number: PeerNumber(number.into()),
                prefixes: vec![prefix.parse().unwrap()],
                host_addrs: Vec::new(),
                mtu: None,
                voters: 1,
            });
        }
        view
    }

    #[test]
    fn default_range_has_room_for_a_hundred_projects_of_two_networks() {
        let mut view = view(&[("10.32.0.0/12", Liveness::Alive)]);
        while let Some(block) = last_free_block(&view, &BTreeSet::new()) {
            let name = Label::parse("project").unwrap();
            view.networks.push(NetworkView::new(name, block));
        }
        assert_eq!(view.networks.len(), 224);
    }

    #[test]
    fn addresses_are_free_and_belong_to_live_hosts() {
        let mut view = view(&[
            ("10.40.0.4/30", Liveness::Alive),
            ("10.40.0.0/30", Liveness::Alive),
            ("10.40.0.8/29", Liveness::Down),
        ]);
        view.endpoints.push(Endpoint::new(
            EndpointId([1; 8]),
            view.me,
            [10, 40, 0, 5].into(),
        ));
        let held = HeldNetwork {
            subnet: "10.40.0.0/28".parse().ok(),
            fixed: [3, 6, 7].map(|last| Ipv4Addr::new(10, 40, 0, last)).into(),
            ..HeldNetwork::default()
        };

        let free = free_addresses(&view, &held, &mut Random::from_seed([0; 32]));
        assert_eq!(free, [4, 2].map(|last| Ipv4Addr::new(10, 40, 0, last)));
    }
}
