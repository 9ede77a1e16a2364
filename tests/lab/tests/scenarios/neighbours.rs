//! One container can't take a shared queue or table from the others on its host.

use std::net::{IpAddr, SocketAddr};

use nix::sys::signal::Signal;
use weft_lab::{Container, Host, Lab, signal};

use crate::disks::warning;

/// A query for the address of `quiet.weft.internal` (RFC 1035 §4.1).
const QUERY: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x05quiet\x04weft\x08internal\0\0\x01\0\x01";

/// Lets `noisy` send queries and then `quiet` a single one, while the daemon gets no processor.
fn look_up_behind(
    lab: &Lab,
    host: &Host,
    containers: &[Container; 2],
    server: IpAddr,
    queries: &str,
) {
    let [noisy, quiet] = containers;
    let file = host.dir().join("query");
    std::fs::write(&file, QUERY).unwrap();
    let sent = || {
        quiet
            .run(&["nstat", "-asz", "UdpOutDatagrams", "Udp6OutDatagrams"])
            .ok()
    };
    let before = sent();
    let pid = host.daemon_pid();

    signal(pid, Signal::SIGSTOP);
    let to = SocketAddr::new(server, 53).to_string();
    noisy
        .tool(&["burst", file.to_str().unwrap(), &to, queries])
        .ok();
    let at = format!("@{server}");
    let dig = [
        "dig",
        "+short",
        "+tries=1",
        "+time=60",
        &at,
        "quiet.weft.internal",
    ];
    let mut lookup = quiet.spawn(host, "lookup", &dig);
    lab.wait("the query is sent", 30, || sent() != before);
    signal(pid, Signal::SIGCONT);

    lab.wait("the lookup ends", 60, || lookup.ended().is_some());
    assert_eq!(lookup.stdout().trim(), quiet.ip().to_string());
}

#[test]
fn only_the_sender_of_too_many_queries_loses_some() {
    let lab = Lab::new("noisydns");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let containers = ["noisy", "quiet"].map(|name| host.serve(name, &[]));
    let sockets = host
        .weft(&["exec", "--", "ss", "-Hlun", "sport", "53"])
        .ok();
    let servers: Vec<SocketAddr> = sockets
        .split_whitespace()
        .filter_map(|word| word.parse().ok())
        .collect();
    assert_eq!(servers.len(), 2, "{sockets}");

    for server in servers {
        // The shared queue holds the first burst, but would not hold the second one.
        for queries in ["1000", "20000"] {
            look_up_behind(&lab, &host, &containers, server.ip(), queries);
        }

        let mut found = None;
        lab.wait("status names the sender", 30, || {
            containers[0].run(&["dig", &format!("@{}", server.ip()), "quiet.weft.internal"]);
            found = warning(&host, "too-many-queries");
            found.is_some()
        });
        assert_eq!(found.unwrap()["fields"]["container"], "noisy");
        assert!(!host.weft(&["status"]).ok().contains("quiet"));

        // The next daemon inherits the shared sockets, and no warning.
        host.weft(&["restart"]).ok();
    }
}

#[test]
fn a_container_that_uses_many_ports_hides_no_suggestion_of_another() {
    let lab = Lab::new("noisyports");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let [noisy, quiet, db] = ["noisy", "quiet", "db"].map(|name| host.serve(name, &[]));
    host.weft(&["policy", "watch", "default"]).ok();
    let suggests = |rule: &str| {
        host.weft(&["policy", "suggest", "default"])
            .ok()
            .contains(rule)
    };
    let send = |client: &Container, ports: &str| {
        let script = format!(
            "for port in {ports}; do echo >/dev/udp/{}/$port; done",
            db.ip()
        );
        client.run(&["bash", "-c", &script]).ok();
    };
    let record = |port: &str| {
        lab.wait("the connection is recorded", 30, || {
            send(&quiet, port);
            std::thread::sleep(std::time::Duration::from_millis(500));
            suggests(&format!("quiet db:{port}/udp"))
        });
    };

    record("81");
    send(&noisy, "{1000..5200}");
    // Together they fill the kernel's set, so the daemon must make room.
    for name in ["scan1", "scan2", "scan3", "scan4"] {
        send(&host.serve(name, &[]), "{1000..1999}");
    }
    record("82");
    assert!(suggests("quiet db:81/udp"));

    // A single packet is recorded even before the daemon can make room.
    let pid = host.daemon_pid();
    signal(pid, Signal::SIGSTOP);
    send(&noisy, "{6000..10200}");
    send(&quiet, "83");
    signal(pid, Signal::SIGCONT);
    lab.wait("the packet behind the flood is recorded", 30, || {
        suggests("quiet db:83/udp")
    });
}
