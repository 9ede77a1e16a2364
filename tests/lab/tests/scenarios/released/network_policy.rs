//! Pods that 0.4.0 has attached, on a node that is upgraded and goes back.

use serde_json::json;
use weft_lab::Release;

use crate::network_policy::nodes::Nodes;
use crate::network_policy::only_from;

#[test]
fn policies_apply_to_pods_of_0_4_0_and_end_when_their_node_goes_back() {
    let nodes = Nodes::stopped("older-pods");
    for host in &nodes.hosts {
        host.install(Release::Fourth);
    }
    nodes.lab.cluster_with(&nodes.hosts, [&["--kube-proxy"]; 2]);
    nodes.policy("x/p", only_from("a", "b"));
    let [server, friend, stranger] = [(0, "a"), (1, "b"), (1, "c")].map(|(node, name)| {
        let pod = nodes.pod(node, &format!("x/{name}"));
        nodes.api.change("pods", "x", name, |object| {
            object["status"] = json!({"podIPs": [{"ip": pod.addresses[0]}]});
        });
        pod
    });
    nodes.admits(&stranger.site, &server.site, server.port(80));

    let host = &nodes.hosts[0];
    host.install(Release::Current);
    host.weft(&["up", "--kubernetes", &nodes.accounts[0]]).ok();
    nodes.refuses(&stranger.site, &server.site, server.port(80));
    nodes.admits(&friend.site, &server.site, server.port(80));
    let new = nodes.pod(0, "x/new");
    nodes.admits(&stranger.site, &new.site, new.port(80));

    host.install(Release::Fourth);
    host.weft(&["restart"]).ok();
    for pod in [&server, &new] {
        nodes.admits(&stranger.site, &pod.site, pod.port(80));
    }
    assert_eq!(host.status()["warnings"], json!([]));
}
