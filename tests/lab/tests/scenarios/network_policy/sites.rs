//! Members outside of Kubernetes.

use serde_json::{Value, json};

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

#[test]
fn a_node_with_many_addresses_is_admitted_by_its_main_ones() {
    let nodes = Nodes::new("netpol-many");
    let [h1, h2] = &nodes.hosts;
    // They sort before the main ones, and exceed the room in the node's record.
    let script = "for n in $(seq 100); do ip address add 10.1.0.$n/32 dev eth0; \
        ip address add 2001:2::$n/128 dev eth0 nodad; done";
    h2.run(&["sh", "-ec", script]).ok();
    nodes.lab.wait("the addresses are known", 30, || {
        let members = weft(h1, "node ls --json").ok();
        members.contains("10.1.0.63") && members.contains("2001:2::11")
    });

    let server = nodes.pod(0, "x/a");
    let node = Site::open(&h2.netns().path());
    let admit = |block: Value| {
        let mut spec = only_from("a", "");
        spec["ingress"][0]["from"] = json!([{"ipBlock": block}]);
        nodes.policy("x/p", spec);
    };
    let (v4, v6) = (server.port(80), (server.addresses[1], 80).into());

    admit(json!({"cidr": format!("{}/32", h2.v4())}));
    nodes.refuses(&node, &server.site, v6);
    nodes.admits(&node, &server.site, v4);
    admit(json!({"cidr": format!("{}/128", h2.v6())}));
    nodes.refuses(&node, &server.site, v4);
    nodes.admits(&node, &server.site, v6);

    admit(json!({"cidr": "10.1.0.40/32"}));
    nodes.admits(&node, &server.site, v4);
    admit(json!({"cidr": "0.0.0.0/0", "except": [format!("{}/32", h2.v4())]}));
    nodes.refuses(&node, &server.site, v4);
}
