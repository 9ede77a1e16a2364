//! weft repairs a long link that loses packets at random, and leaves all other links alone.

use std::net::SocketAddr;

use serde_json::Value;
use weft_lab::{Container, Host, Lab, Link, LongLink, Spawned};

use crate::labels::words;

const LONG: Link = Link::clean(20, 50);

/// Two hosts, and a stream of pings between their containers.
struct Scene {
    _pings: Spawned,
    client: Container,
    server: Container,
    hosts: [Host; 2],
    lab: Lab,
}

impl Scene {
    fn new(name: &str, flags: [&str; 2]) -> Self {
        let lab = Lab::new(name);
        let hosts = lab.two();
        let flags = flags.map(|text| Vec::from_iter(text.split_whitespace()));
        lab.cluster_with(&hosts, [&flags[0], &flags[1]]);

        let client = hosts[0].serve("client", &[]);
        let server = Container::drain(&hosts[1], "server", &[]);
        let to = server.ip().to_string();
        lab.wait("they talk", 30, || client.pings(&to));
        Self {
            _pings: client.spawn(&hosts[0], "pings", &["ping", "-qi0.02", "-w900", &to]),
            client,
            server,
            hosts,
            lab,
        }
    }

    fn behind(&self, link: Link) -> LongLink {
        self.hosts[1].behind(link).in_real_time()
    }

    fn rows(&self) -> [Value; 2] {
        self.hosts.each_ref().map(Host::only_peer)
    }

    fn wait_for(&self, states: [&str; 2]) {
        self.lab.wait(&format!("the repair is {states:?}"), 60, || {
            let rows = self.rows();
            rows[0]["link"]["repair"] == states[0] && rows[1]["link"]["repair"] == states[1]
        });
    }

    /// Lost pings of 200, each as long as the path permits. They stay below the rate that weft
    /// takes for a transfer, whose repair must make it faster.
    fn lost_pings(&self) -> usize {
        let size = self.rows()[0]["mtu"].as_u64().unwrap().min(1400) - 28;
        let flags = format!("-i0.08 -Mdo -s{size} {}", self.server.ip());
        self.client.lost_pings(200, &words(&flags)).len()
    }

    fn assert_no_parity(&self) {
        assert_eq!(self.rows().map(|row| row["parity_bytes"].clone()), [0, 0]);
    }
}

/// The inner MTU with the outer IP header. Both IP versions cross the lossy link, and lost probes
/// can move a pair to the other one.
fn path_mtu(row: &Value) -> u64 {
    let path: SocketAddr = row["path"].as_str().unwrap().parse().unwrap();
    row["mtu"].as_u64().unwrap() + if path.is_ipv4() { 20 } else { 40 }
}

#[test]
fn a_lossy_link_is_repaired_until_it_is_clean() {
    let scene = Scene::new("repair", ["--metrics 127.0.0.1:9783", ""]);
    let h1 = &scene.hosts[0];
    scene.wait_for(["not-needed"; 2]);
    scene.client.uploads(scene.server.ip(), 8);
    scene.assert_no_parity();
    let mtu = path_mtu(&scene.rows()[0]);

    let link = scene.behind(LONG.losing(40));
    scene.wait_for(["on"; 2]);
    // Without a repair, that happens once in ten million tries.
    scene
        .lab
        .wait("no ping is lost", 60, || scene.lost_pings() == 0);
    scene.client.uploads(scene.server.ip(), 4);
    for row in scene.rows() {
        assert_eq!(path_mtu(&row), mtu, "{row}");
        let drops = row["drops"].as_object().unwrap();
        assert!(drops.keys().all(|reason| reason == "congested"), "{row}");
    }

    for command in ["peers", "path h2"] {
        scene.lab.wait(&format!("weft {command} shows it"), 30, || {
            let text = h1.weft(&words(command)).ok();
            text.contains("of the recent packets to h2") && text.contains("after weft's repair")
        });
    }
    scene.lab.wait("the metrics show it", 60, || {
        let all = h1.paste("curl -sS 127.0.0.1:9783/metrics").ok();
        let names = [
            "link_loss_ratio",
            "remaining_loss_ratio",
            "parity_bytes_total",
        ];
        let [loss, remaining, parity] = names.map(|name| {
            let start = format!("weft_peer_{name}{{peer=\"h2\"}} ");
            let value = all.lines().find_map(|line| line.strip_prefix(&start));
            value.map_or(f64::NAN, |text| text.parse().unwrap())
        });
        (0.025..0.06).contains(&loss) && remaining < 0.005 && parity > 100_000.0
    });

    drop(link);
    scene.wait_for(["not-needed"; 2]);
    let before = scene.rows()[0]["parity_bytes"].clone();
    scene.client.uploads(scene.server.ip(), 8);
    assert_eq!(scene.rows()[0]["parity_bytes"], before);
}

#[test]
fn one_host_switches_the_repair_off_in_both_directions() {
    let scene = Scene::new("repair-off", ["--no-repair", ""]);
    let _link = scene.behind(LONG.losing(50));
    scene.wait_for(["switched-off", "peer-declines"]);
    assert!(scene.lost_pings() > 2);
    scene.assert_no_parity();
    let text = scene.hosts[0].weft(&["peers"]).ok();
    assert!(text.contains("weft config set repair true"), "{text}");
}

#[test]
fn bursts_get_no_parity() {
    let scene = Scene::new("repair-bursts", [""; 2]);
    let _link = scene.behind(Link {
        burst: 10,
        ..LONG.losing(50)
    });
    scene.wait_for(["bursts"; 2]);
    scene.assert_no_parity();
}

#[test]
fn the_loss_of_a_full_link_is_not_hidden() {
    let scene = Scene::new("repair-full", [""; 2]);
    let _link = scene.behind(Link::clean(20, 10));
    let reno = "sysctl -w net.ipv4.tcp_congestion_control=reno";
    scene.client.run(&words(reno)).ok();
    scene.client.uploads(scene.server.ip(), 24);
    scene.assert_no_parity();
}

#[test]
fn a_pair_leaves_vxlan_while_it_needs_the_repair() {
    let trusted = "--trusted-subnet 192.0.2.0/24 --trusted-subnet 198.51.100.0/24";
    let scene = Scene::new("repair-vxlan", [trusted; 2]);
    let use_carrier = |name: &str| scene.rows().iter().all(|row| row["carrier"] == name);
    scene
        .lab
        .wait("both use VXLAN", 30, || use_carrier("vxlan"));

    let link = scene.behind(LONG.losing(40));
    scene.wait_for(["on"; 2]);
    scene.lab.wait("no ping is lost over UDP", 60, || {
        scene.lost_pings() == 0 && use_carrier("udp")
    });

    drop(link);
    scene.lab.wait("both return", 90, || use_carrier("vxlan"));
}
