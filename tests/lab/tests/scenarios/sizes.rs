//! Packets that exceed the path MTU: the sender is informed or they are fragmented, and the data
//! arrives.

use std::net::IpAddr;

use weft_lab::{Container, Lab};

use crate::mtu::{mtu, pair};

fn ping(from: &Container, to: IpAddr, flags: &[&str]) -> weft_lab::Out {
    let to = to.to_string();
    let all = [&["ping", "-c2", "-i0.2", "-w5"], flags, &[&to]].concat();
    from.run(&all)
}

#[test]
fn packets_that_may_not_be_fragmented_get_an_error_with_the_mtu() {
    let lab = Lab::profiled("toobig");
    // With both IP versions, the hosts may change to the faster one at any time, and the MTU
    // changes with it.
    let ([h1, _h2], a, b) = pair(&lab, |_| {});
    lab.wait("the way's size is known", 20, || mtu(&h1) > 1400);
    let mtu = mtu(&h1);
    // Headers of ICMP and IP: 28 bytes for IPv4, 48 for IPv6.
    let (v4, v6) = (IpAddr::from(b.ip()), IpAddr::from(b.ip6()));
    // The error comes from the container's gateway, or from its name server where a link-local
    // address can't be used.
    for (to, head, who) in [(v4, 28, "From 169.254.1.1 "), (v6, 48, ":f0::a2f:1 ")] {
        let fits = (mtu - head).to_string();
        ping(&a, to, &["-M", "do", "-s", &fits]).ok();
        let refused = ping(&a, to, &["-M", "do", "-s", "4000"]);
        assert!(!refused.is_ok(), "{refused}");
        let output = format!("{}{}", refused.stdout, refused.stderr);
        assert!(output.contains(who), "{output}");
        assert!(
            output.contains(&format!("mtu = {mtu}")) || output.contains(&format!("mtu={mtu}")),
            "{output}"
        );
    }
}

#[test]
fn packets_that_may_be_fragmented_arrive() {
    let lab = Lab::profiled("cut");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let text = "0123456789".repeat(600);
    for to in [IpAddr::from(b.ip()), IpAddr::from(b.ip6())] {
        // Routers fragment IPv4; with IPv6 the sender does, after an error from a router (RFC 8200
        // §5).
        lab.wait("a large ping is answered", 10, || {
            ping(&a, to, &["-M", "dont", "-s", "4000"]).is_ok()
        });
        let to = std::net::SocketAddr::new(to, 80).to_string();
        let answer = a.tool(&["ask", "udp", &to, "--text", &text]).ok();
        assert!(answer.ends_with(&text), "{}", answer.len());
    }
    // The host's own processes, by `weft0`.
    h1.run(&[
        "ping",
        "-c2",
        "-i0.2",
        "-w5",
        "-M",
        "dont",
        "-s",
        "4000",
        &b.ip().to_string(),
    ])
    .ok();
}

#[test]
fn a_smaller_path_mtu_is_detected_by_traffic() {
    let lab = Lab::new("narrow");
    let [h1, h2] = lab.pair();
    let a = h1.serve("a", &[]);
    let b = Container::drain(&h2, "b", &[]);
    let pour = |to: IpAddr| a.uploads(to, 2);
    pour(b.ip().into());
    let before = mtu(&h1);
    h2.reduce_path_mtu(1400);
    pour(b.ip().into());
    pour(b.ip6().into());
    assert!(mtu(&h1) < before.min(1400), "{} of {before}", mtu(&h1));
}
