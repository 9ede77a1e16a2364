//! The DNS queries of pods pass through the daemon only if it needs to see them.

use std::time::Duration;

use super::nodes::{Nodes, Pod};

/// The lab's name server gives this address for every name.
const ANSWER: &str = "198.18.0.1";
const OF_KUBERNETES: &str = "db.shop.svc.cluster.local";

fn look_up(pod: &Pod, server: &str, name: &str) -> String {
    let server = format!("@{server}");
    let dig = ["dig", "+short", "+time=2", "+tries=1", &server, name];
    pod.sandbox.netns.run(&dig).stdout.trim().to_owned()
}

#[test]
fn pod_resolves_without_the_daemon_unless_weft_needs_the_name() {
    let nodes = Nodes::stopped("pod-queries");
    let host = &nodes.hosts[0];
    let machine = nodes.lab.client("resolver", host.subnet());
    let server = machine.v4().to_string();
    let mut answering = machine.spawn_tool("dns", &["dns", &format!("{server}:53")]);
    answering.wait_for("ready", Duration::from_secs(10));
    host.use_name_server(machine.v4().into());
    host.up(&["--kubernetes", &nodes.accounts[0]]);
    let pod = nodes.pod(0, "x/a");
    let own = pod.addresses[0].to_string();

    // A sidecar that captures DNS gives the queries a zone.
    pod.sandbox.netns.nft(
        "table ip sidecar { chain out { type filter hook output priority raw; \
         udp dport 53 ct original zone set 1; }; }",
    );

    let while_stopped = |name: &str| {
        let pid = host.status()["pid"].to_string();
        host.run(&["kill", "-STOP", &pid]).ok();
        let answer = look_up(&pod, &server, name);
        host.run(&["kill", "-CONT", &pid]).ok();
        answer
    };
    assert_eq!(look_up(&pod, &server, "a.weft.internal"), own);
    assert_eq!(while_stopped(OF_KUBERNETES), ANSWER);
    assert_eq!(while_stopped("example.com"), ANSWER);

    // The next daemon changes the rules that it has taken over.
    host.weft(&["restart"]).ok();
    assert_eq!(while_stopped("example.com"), ANSWER);
    host.weft(&["policy", "allow", "a", "example.com:80"]).ok();
    host.weft(&["policy", "enforce", "default"]).ok();
    nodes.lab.wait("only weft answers, for its rule", 20, || {
        look_up(&pod, &server, OF_KUBERNETES) != ANSWER
            && look_up(&pod, &server, "example.com") == ANSWER
    });
    assert_ne!(look_up(&pod, &server, "example.org"), ANSWER);
    assert_eq!(look_up(&pod, &server, "a.weft.internal"), own);

    host.weft(&["policy", "off", "default"]).ok();
    let target = "at-198-18-0-9.example.com";
    host.weft(&["attach", "--outside", target]).ok();
    nodes
        .lab
        .wait("the target has its address in weft", 20, || {
            look_up(&pod, &server, target).starts_with("10.32.")
        });
    assert_eq!(while_stopped(OF_KUBERNETES), ANSWER);
}
