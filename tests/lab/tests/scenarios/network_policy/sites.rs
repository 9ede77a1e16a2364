//! Members outside of Kubernetes.

use serde_json::json;

use super::nodes::Nodes;
use super::only_from;
use super::probes::Site;
use crate::external::{Client, weft};

#[test]
fn a_private_block_admits_a_node_but_no_member_of_another_site() {
    let nodes = Nodes::new("netpol-sites");
    let [h1, h2] = &nodes.hosts;
    let far = nodes.lab.host("far", &nodes.lab.subnet("c"));
    for (host, address) in [(h2, "192.168.77.6"), (&far, "192.168.77.7")] {
        host.command(&format!("ip address add {address}/24 dev eth0"))
            .ok();
    }
    far.join(h1);
    nodes.lab.wait("the addresses are known", 30, || {
        let members = weft(h1, "node ls --json").ok();
        members.contains("192.168.77.6") && members.contains("192.168.77.7")
    });

    let server = nodes.pod(0, "x/a");
    let to = server.port(80);
    let [node, member] = [h2, &far].map(|host| Site::open(&host.netns().path()));
    let admit = |cidr: &str| {
        let mut spec = only_from("a", "");
        spec["ingress"][0]["from"] = json!([{"ipBlock": {"cidr": cidr}}]);
        nodes.policy("x/p", spec);
    };

    admit(&format!("{}/32", far.overlay_ip()));
    nodes.refuses(&node, &server.site, to);
    nodes.admits(&member, &server.site, to);

    admit("192.168.77.0/24");
    nodes.admits(&node, &server.site, to);
    nodes.refuses(&member, &server.site, to);
    let why = weft(h1, &format!("why --json far {to}"));
    assert!(why.stdout.contains("network-policy"), "{why}");
}
