//! Decides which nodes may create the cluster. The others must reach the founder to join, or get
//! its calls, and neither works between two NATs. A node can't test that alone, so all nodes rank
//! each other by their addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hyper::StatusCode;
use serde_json::Value;
use weft_kubernetes::client::{ApiClient, RequestError};
use weft_model::public::is_public;

use super::election::FOUNDING_DELAY;
use super::nodes::Node;

const API_SERVERS: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
/// The label of the manifest's pods.
const OWN_PODS: &str = "labelSelector=app%3Dweft";
/// Addresses with this many common bits are in one subnet. More say nothing further.
const SUBNET_BITS: u32 = 24;
/// The usual size of a cloud's private network.
const SITE_BITS: u32 = 16;

/// Evidence that other nodes can reach a node. Later variants are stronger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    /// Its address has this many leading bits in common with that of another node or an API server.
    /// A node behind NAT is in a network of its own.
    Private {
        common_bits: u32,
    },
    /// All nodes connect to its address.
    ApiServer,
    Public,
}

/// Returns the names of the Nodes to which the Node `own` leaves the creation of the cluster. It
/// has waited for an invitation for `waited`.
pub(super) async fn awaited(
    api: &ApiClient,
    own: &str,
    nodes: &[Node],
    waited: Duration,
) -> Result<Vec<String>, RequestError> {
    let mut better = easier_to_reach(own, nodes, &api_servers(api).await?);

    // By now, most Nodes that will run weft have a pod, which may take any time to start.
    if !better.is_empty() && waited >= FOUNDING_DELAY {
        let scheduled = nodes_with_weft(api).await?;
        better.retain(|name| scheduled.contains(name) || would_be_locked_out(name, own, nodes));
    }
    Ok(better)
}

/// Whether the Node `name` still needs a pod network, and is at another site than the Node `own`.
fn would_be_locked_out(name: &str, own: &str, nodes: &[Node]) -> bool {
    let find = |name: &str| nodes.iter().find(|node| node.id.name == name);
    let sites = |node: &Node| -> BTreeSet<u32> {
        let addresses = ipv4_addresses(node).into_iter();
        addresses
            .map(|ip| ip.to_bits() >> (Ipv4Addr::BITS - SITE_BITS))
            .collect()
    };
    find(name)
        .zip(find(own))
        .is_some_and(|(other, own)| !other.is_ready && sites(other).is_disjoint(&sites(own)))
}

/// Returns the names of the Nodes that rank above the Node `own`.
fn easier_to_reach(own: &str, nodes: &[Node], api_servers: &[Ipv4Addr]) -> Vec<String> {
    let all = nodes.iter().flat_map(ipv4_addresses);
    let all: BTreeSet<Ipv4Addr> = all.chain(api_servers.iter().copied()).collect();
    let reach_of = |node| reach(&ipv4_addresses(node), &all, api_servers);

    let own = nodes.iter().find(|node| node.id.name == own);
    let own = own.and_then(reach_of);
    let better = nodes.iter().filter(|node| reach_of(node) > own);
    better.map(|node| node.id.name.clone()).collect()
}

/// Returns `None` for a node without addresses.
fn reach(own: &[Ipv4Addr], all: &BTreeSet<Ipv4Addr>, api_servers: &[Ipv4Addr]) -> Option<Reach> {
    let of_address = |&ip: &Ipv4Addr| {
        if is_public(ip.into()) {
            return Reach::Public;
        }
        if api_servers.contains(&ip) {
            return Reach::ApiServer;
        }

        let below = all.range(..ip).rfind(|other| !own.contains(other));
        let above = all.range(ip..).find(|other| !own.contains(other));
        let neighbours = below.into_iter().chain(above);
        let common = neighbours.map(|other| (ip.to_bits() ^ other.to_bits()).leading_zeros());
        Reach::Private {
            common_bits: common.max().unwrap_or(0).min(SUBNET_BITS),
        }
    };
    own.iter().map(of_address).max()
}

/// A global IPv6 address says nothing, because the firewall of a NAT router also guards it.
fn ipv4_addresses(node: &Node) -> Vec<Ipv4Addr> {
    let addresses = node.addresses.iter().filter_map(|ip| match ip {
        IpAddr::V4(ip) => Some(*ip),
        IpAddr::V6(_) => None,
    });
    addresses.collect()
}

async fn api_servers(api: &ApiClient) -> Result<Vec<Ipv4Addr>, RequestError> {
    let slice: Value = match api.get(API_SERVERS).await {
        Err(error) if error.is(StatusCode::NOT_FOUND) || error.is(StatusCode::FORBIDDEN) => {
            return Ok(Vec::new());
        }
        found => found?,
    };

    let endpoints = slice["endpoints"].as_array().into_iter().flatten();
    let addresses = endpoints.filter_map(|one| one["addresses"][0].as_str()?.parse().ok());
    Ok(addresses.collect())
}

/// Returns the names of the Nodes on which one of weft's pods is scheduled.
pub(super) async fn nodes_with_weft(api: &ApiClient) -> Result<BTreeSet<String>, RequestError> {
    let namespace = api.own_namespace().await?;
    let path = format!("/api/v1/namespaces/{namespace}/pods?{OWN_PODS}");
    let pods: Vec<Value> = api.list(&path).await?.items;

    let names = pods
        .iter()
        .filter_map(|pod| pod["spec"]["nodeName"].as_str());
    Ok(names.map(str::to_owned).collect())
}

#[cfg(test)]
mod tests;
