//! UDP between fixed ports, where either end may be the client.

use std::fs::File;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use serde_json::json;
use weft_lab::Netns;

use super::nodes::Nodes;
use super::probes::Site;
use super::{only_from, only_to};

fn bind(netns: &Netns, at: SocketAddr) -> UdpSocket {
    let netns = File::open(netns.path()).unwrap();
    let socket = weft_kernel::inside(netns.as_fd(), || UdpSocket::bind(at));
    let socket = socket.unwrap().unwrap();
    let timeout = Duration::from_millis(300);
    socket.set_read_timeout(Some(timeout)).unwrap();
    socket
}

/// Sends one datagram, and returns whether it arrives.
fn delivers(from: &UdpSocket, to: SocketAddr, receiver: &UdpSocket, text: &str) -> bool {
    from.send_to(text.as_bytes(), to).unwrap();
    let mut buffer = [0; 64];
    while let Ok(length) = receiver.recv(&mut buffer) {
        if buffer[..length] == *text.as_bytes() {
            return true;
        }
    }
    false
}

#[test]
fn an_allowed_flow_continues_when_the_end_that_spoke_first_is_refused() {
    let nodes = Nodes::new("netpol-udp");
    let first = nodes.pod(0, "x/a");
    let others = [nodes.pod(0, "x/b"), nodes.pod(1, "y/b")];
    let policies = [
        only_from("b", "nobody"),
        only_to("a", &json!([{"ipBlock": {"cidr": "192.0.2.200/32"}}])),
    ];

    for (port, policy) in (5000..).zip(policies) {
        let a = bind(&first.sandbox.netns, first.port(port));
        let sockets = others
            .each_ref()
            .map(|pod| bind(&pod.sandbox.netns, pod.port(port)));
        for (pod, b) in others.iter().zip(&sockets) {
            nodes.admits(&first.site, &pod.site, pod.port(80));
            assert!(delivers(&a, pod.port(port), b, "first"));
            assert!(delivers(b, first.port(port), &a, "second"));
        }

        for name in ["x/p", "y/p"] {
            nodes.policy(name, policy.clone());
        }
        for (pod, b) in others.iter().zip(&sockets) {
            nodes.refuses(&first.site, &pod.site, pod.port(80));
            assert!(!delivers(&a, pod.port(port), b, "refused"), "{policy}");
            nodes.lab.wait("the allowed flow continues", 10, || {
                delivers(b, first.port(port), &a, "allowed")
            });
            assert!(delivers(&a, pod.port(port), b, "reply"), "{policy}");
        }
        nodes.api.delete_all("networkpolicies");
    }
}

#[test]
fn a_client_of_a_node_port_continues_when_the_pod_may_no_longer_send_to_it() {
    let nodes = Nodes::new("netpol-udp-out");
    let host = &nodes.hosts[0];
    let pod = nodes.pod(0, "x/a");
    let machine = nodes.lab.client("outside", host.subnet());
    let outside = Site::open(&machine.netns().path());
    host.netns().nft(&format!(
        "table ip kube-proxy {{ chain services {{ type nat hook prerouting priority dstnat; \
         fib daddr type local udp dport 30500 dnat to {}; }}; }}",
        pod.addresses[0]
    ));
    let [at_node, at_machine] = [host, &machine].map(|at| SocketAddr::from((at.v4(), 30500)));
    let a = bind(&pod.sandbox.netns, pod.port(30500));
    let b = bind(machine.netns(), at_machine);
    assert!(delivers(&a, at_machine, &b, "first"));
    assert!(delivers(&b, at_node, &a, "second"));

    nodes.policy("x/p", only_to("a", &json!([{"podSelector": {}}])));
    nodes.refuses(&pod.site, &outside, (machine.v4(), 80).into());
    assert!(!delivers(&a, at_machine, &b, "refused"));
    nodes.lab.wait("the allowed flow continues", 10, || {
        delivers(&b, at_node, &a, "allowed")
    });
    assert!(delivers(&a, at_machine, &b, "reply"));
}
