//! The DNS queries of pods pass through the daemon only if it needs to see them.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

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
    nodes.lab.wait("weft answers for its names", 20, || {
        look_up(&pod, &server, "a.weft.internal") == own
    });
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
    nodes.lab.wait("weft answers for its names", 20, || {
        look_up(&pod, &server, "a.weft.internal") == own
    });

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

/// Sends 800 queries per second to each port, each from a new socket. Returns how many got no answer
/// within a second.
fn unanswered(server: Ipv4Addr, ports: [u16; 2], queries: u32) -> [u32; 2] {
    const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x02db\x07cluster\x05local\0\0\x01\0\x01";
    let begun = Instant::now();
    let mut waiting = VecDeque::new();
    let mut lost = [0; 2];
    let mut sent = 0;
    while sent < queries || !waiting.is_empty() {
        // A thread that has fallen behind must also close sockets.
        let last = queries.min(sent + 50);
        while sent < last && begun.elapsed() > Duration::from_secs(1) * sent / 800 {
            for (place, port) in ports.into_iter().enumerate() {
                let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
                socket.set_nonblocking(true).unwrap();
                socket.send_to(QUERY, (server, port)).unwrap();
                waiting.push_back((place, socket, Instant::now()));
            }
            sent += 1;
        }

        waiting.retain(|(place, socket, at)| {
            let is_late = at.elapsed() > Duration::from_secs(1);
            let is_answered = socket.recv(&mut [0; 512]).is_ok();
            lost[*place] += u32::from(is_late && !is_answered);
            !is_late && !is_answered
        });
        std::thread::sleep(Duration::from_millis(1));
    }
    lost
}

#[test]
#[ignore = "a measurement"]
fn measure_queries_lost_beside_busy_loops() {
    const QUERIES: u32 = 4000;
    let nodes = Nodes::stopped("busy-queries");
    let host = &nodes.hosts[0];
    let machine = nodes.lab.client("resolver", host.subnet());
    let ports = [53, 5300];
    let _servers = ports.map(|port| {
        let at = format!("{}:{port}", machine.v4());
        let mut server = machine.spawn_tool(&format!("dns{port}"), &["dns", &at]);
        server.wait_for("ready", Duration::from_secs(10));
        server
    });
    host.up(&["--kubernetes", &nodes.accounts[0]]);
    let pod = nodes.pod(0, "x/a");
    let netns = std::fs::File::open(pod.sandbox.netns.path()).unwrap();

    let spin = ["timeout", "60", "sh", "-c", "while :; do :; done"];
    let _loops = Vec::from_iter((0..20).map(|n| host.spawn(&format!("loop{n}"), &spin)));
    for _ in 0..3 {
        let ask = || unanswered(machine.v4(), ports, QUERIES);
        let begun = Instant::now();
        let lost = weft_kernel::inside(netns.as_fd(), ask).unwrap();
        let took = begun.elapsed();
        println!("lost of {QUERIES} in {took:.1?} at the ports {ports:?}: {lost:?}");
    }
}
