use axum::routing::get;
use axum::{Json, Router};
use proptest::prelude::*;
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;
use crate::election::tests::node;

/// The API server's address, and those of two Nodes that all others reach.
const SITES: [[&str; 3]; 6] = [
    ["198.51.100.1", "198.51.100.1", "203.0.113.2"],
    ["10.0.0.1", "10.0.0.1", "10.0.0.2"],
    ["10.0.0.1", "10.0.0.1", "172.16.0.2"],
    // The control plane is hosted, and is no Node.
    ["203.0.113.9", "198.51.100.1", "10.0.0.2"],
    ["203.0.113.9", "10.0.1.5", "10.0.2.5"],
    ["203.0.113.9", "192.168.50.2", "192.168.50.3"],
];
/// Position of the Node that is behind NAT.
const HIDDEN: usize = 2;

/// Returns the Nodes `n0`, `n1` and so on.
fn nodes_at(addresses: &[IpAddr]) -> Vec<Node> {
    let nodes = addresses.iter().enumerate().map(|(number, ip)| Node {
        addresses: vec![*ip],
        ..node(&format!("n{number}"), None)
    });
    nodes.collect()
}

/// Starts an API server with this address in its EndpointSlice, and weft's pods on these Nodes.
async fn mock(address: &str, scheduled: &[&str]) -> (ApiClient, TempDir) {
    let slice = Json(json!({"endpoints": [{"addresses": [address]}]}));
    let pods = scheduled.iter().map(|n| json!({"spec": {"nodeName": n}}));
    let pods = Json(json!({"metadata": {}, "items": pods.collect::<Vec<_>>()}));
    let routes = Router::new()
        .route(API_SERVERS, get(slice))
        .route("/api/v1/namespaces/kube-system/pods", get(pods));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let account = tempfile::tempdir().unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::fs::write(account.path().join("server"), url).unwrap();
    std::fs::write(account.path().join("namespace"), "kube-system").unwrap();
    tokio::spawn(async { axum::serve(listener, routes).await });
    (ApiClient::new(account.path()), account)
}

/// Returns the first of the Nodes in `order` that creates the cluster.
async fn founder(
    api: &ApiClient,
    nodes: &[Node],
    order: &[usize],
    waited: Duration,
) -> Option<usize> {
    for &number in order {
        let own = &nodes[number].id.name;
        if awaited(api, own, nodes, waited).await.unwrap().is_empty() {
            return Some(number);
        }
    }
    None
}

#[tokio::test]
async fn reachable_node_creates_the_cluster_in_every_order_of_starting() {
    let orders = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];
    for [api_server, first, second] in SITES {
        let (api, _account) = mock(api_server, &["n0", "n1", "n2"]).await;
        let addresses = [first, second, "192.168.1.7"].map(|ip| ip.parse().unwrap());
        let mut nodes = nodes_at(&addresses);
        nodes[HIDDEN].addresses.push("2001:db8::7".parse().unwrap());

        for order in orders {
            for waited in [Duration::ZERO, Duration::MAX] {
                let founder = founder(&api, &nodes, &order, waited).await;
                assert!(matches!(founder, Some(0 | 1)), "{addresses:?} {order:?}");
            }
        }
    }
}

#[tokio::test]
async fn node_that_gets_no_pod_of_weft_delays_the_others_only_briefly() {
    let (api, _account) = mock("10.0.0.1", &["n1"]).await;
    let nodes = nodes_at(&[[10, 0, 0, 1].into(), [10, 0, 0, 2].into()]);
    assert_eq!(founder(&api, &nodes, &[1], Duration::ZERO).await, None);
    assert_eq!(founder(&api, &nodes, &[1], FOUNDING_DELAY).await, Some(1));
}

#[tokio::test]
async fn node_behind_nat_waits_for_a_control_plane_that_gets_its_pod_late() {
    let (api, _account) = mock("10.0.0.1", &["n1"]).await;
    let mut nodes = nodes_at(&[[10, 0, 0, 1].into(), [192, 168, 1, 7].into()]);
    assert_eq!(founder(&api, &nodes, &[1], Duration::MAX).await, None);

    // It has another pod network.
    nodes[0].is_ready = true;
    assert_eq!(founder(&api, &nodes, &[1], Duration::MAX).await, Some(1));
}

proptest! {
    #[test]
    fn some_node_always_may_create_the_cluster(
        addresses in prop::collection::vec(any::<IpAddr>(), 1..8),
        api_server in any::<Ipv4Addr>(),
    ) {
        let nodes = nodes_at(&addresses);
        let may_found = |n: &Node| easier_to_reach(&n.id.name, &nodes, &[api_server]).is_empty();
        prop_assert!(nodes.iter().any(may_found));
    }

    #[test]
    fn node_in_a_private_network_of_its_own_leaves_the_cluster_to_the_others(
        site in prop::sample::select(&SITES[..]),
        network in 0..48u8,
        host in 1..255u8,
    ) {
        let [api_server, first, second]: [Ipv4Addr; 3] = site.map(|ip| ip.parse().unwrap());
        let addresses = [first, second, [192, 168, network, host].into()];
        let nodes = nodes_at(&addresses.map(IpAddr::V4));
        prop_assert!(!easier_to_reach(&nodes[HIDDEN].id.name, &nodes, &[api_server]).is_empty());
    }
}
