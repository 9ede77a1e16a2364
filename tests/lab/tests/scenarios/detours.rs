//! A path that loses packets is left for one that does not.

use serde_json::Value;
use weft_lab::{Container, Host, Lab, Spawned, hold, wait_for_answers};

use crate::labels::words;

/// Three hosts, with a connection and a stream of pings between the first two.
pub(crate) struct Triangle {
    _pings: Spawned,
    connection: Spawned,
    containers: [Container; 2],
    pub(crate) hosts: [Host; 3],
    pub(crate) lab: Lab,
}

impl Triangle {
    pub(crate) fn new(name: &str, flags: [&str; 3], prepare: fn(&Lab, &[Host; 3])) -> Self {
        let lab = Lab::new(name);
        let subnet = lab.subnet("a");
        let hosts = [
            lab.host("h1", &subnet),
            lab.host("h2", &subnet),
            lab.host("h3", &lab.subnet("b")),
        ];
        prepare(&lab, &hosts);
        let flags = flags.map(|text| Vec::from_iter(text.split_whitespace()));
        hosts[0].up(&flags[0]);
        for (host, flags) in hosts.iter().zip(flags).skip(1) {
            let flags = [vec!["--join", "-"], flags].concat();
            host.up_with(&flags, hosts[0].token(&[]).as_bytes()).ok();
        }
        lab.wait_members(&hosts);

        let containers = [hosts[0].serve("a", &[]), hosts[1].serve("b", &[])];
        let to = containers[1].ip().to_string();
        lab.wait("they talk", 30, || containers[0].pings(&to));
        Self {
            _pings: containers[0].spawn(&hosts[0], "pings", &["ping", "-qi0.1", "-w900", &to]),
            connection: hold(&hosts[0], containers.each_ref(), 10, 30),
            containers,
            hosts,
            lab,
        }
    }

    fn rows(&self) -> [Value; 2] {
        [self.hosts[0].peer("h2"), self.hosts[1].peer("h1")]
    }

    /// Makes all direct paths lossy, from h1 to h2 only.
    pub(crate) fn lose(&self, percent: u8) {
        self.hosts[0].drop_percent_to(&self.hosts[1].addrs(), percent);
    }

    pub(crate) fn wait_for_detours(&self) {
        self.lab.wait("both hosts take a detour", 120, || {
            self.rows()
                .iter()
                .all(|row| row["detour"].is_string() && row["relay"] == "h3")
        });
    }

    pub(crate) fn assert_no_loss(&self) {
        let [a, b] = &self.containers;
        self.lab.wait("a hundred long pings are answered", 60, || {
            let ping = format!("ping -qc100 -i0.02 -s1400 {}", b.ip());
            a.run(&words(&ping)).stdout.contains(" 0% packet loss")
        });
        wait_for_answers(&self.lab, &self.connection);
    }

    fn wait_for_warning(&self) {
        self.lab.wait("status warns", 180, || {
            self.hosts[0]
                .weft(&["status"])
                .stdout
                .contains("echo requests to h2")
        });
    }

    fn assert_metric(&self, holds: fn(f64) -> bool, name: &str) {
        let all = self.hosts[0].paste("curl -sS 127.0.0.1:9783/metrics").ok();
        let start = format!("weft_peer_{name}{{peer=\"h2\"}} ");
        let value = all.lines().find_map(|line| line.strip_prefix(&start));
        assert!(holds(value.unwrap().parse().unwrap()), "{value:?}");
    }
}

const METRICS: &str = "--metrics 127.0.0.1:9783";

#[test]
fn a_lossy_path_is_left_for_a_relay_with_a_smaller_mtu() {
    let scene = Triangle::new("detour", [""; 3], |_, hosts| hosts[2].set_mtu(1420));
    scene.lose(15);
    scene.wait_for_detours();
    scene.assert_no_loss();

    for command in ["peers", "path", "path h2", "why a b:80", "events"] {
        scene
            .lab
            .wait(&format!("weft {command} gives the reason"), 30, || {
                scene.hosts[0]
                    .weft(&words(command))
                    .stdout
                    .contains("% of the probes")
            });
    }
}

#[test]
fn a_pair_leaves_lossy_vxlan_and_returns_to_it() {
    let trusted = "--trusted-subnet 192.0.2.0/24";
    let flags = [&format!("{trusted} {METRICS}"), trusted, ""];
    let scene = Triangle::new("detour-vxlan", flags, |_, _| ());
    let uses_vxlan = || scene.rows().iter().all(|row| row["carrier"] == "vxlan");
    scene.lab.wait("both use VXLAN", 30, uses_vxlan);

    scene.lose(15);
    scene.wait_for_detours();
    scene.assert_no_loss();
    scene.assert_metric(|value| value > 0.0, "detour");

    scene.lose(0);
    scene.lab.wait("both return", 240, uses_vxlan);
    scene.assert_no_loss();
}

#[test]
fn the_other_ip_version_comes_before_a_relay() {
    let scene = Triangle::new("detour-version", [""; 3], |_, _| ());
    let [h1, h2, _] = &scene.hosts;
    let address = || {
        h1.peer("h2")["path"]
            .as_str()?
            .parse::<std::net::SocketAddr>()
            .ok()
    };
    let lossy = address().unwrap();

    h1.drop_percent_to(&[lossy.ip()], 15);
    scene.lab.wait("h1 takes the other address", 120, || {
        address().is_some_and(|now| now != lossy && h2.addrs().contains(&now.ip()))
    });
    scene.assert_no_loss();
}

#[test]
fn loss_without_a_permitted_relay_is_a_warning() {
    let scene = Triangle::new("detour-none", [METRICS, "", "--no-relay"], |_, _| ());
    scene.lose(15);
    scene.wait_for_warning();
    scene.assert_metric(|value| value > 0.03, "lasting_loss_ratio");
    assert!(scene.rows().iter().all(|row| row["relay"].is_null()));
}

#[test]
fn detours_can_be_switched_off() {
    let scene = Triangle::new("detour-off", ["--no-detours", "", ""], |_, _| ());
    scene.lose(15);
    scene.wait_for_warning();
    assert!(scene.rows()[0]["detour"].is_null());
    scene.lab.wait("weft path names the option", 180, || {
        scene.hosts[0]
            .weft(&["path", "h2"])
            .stdout
            .contains("detours true")
    });
}

#[test]
fn a_lossy_uplink_is_left_for_the_other_one() {
    let scene = Triangle::new("detour-uplink", ["", "", "--no-relay"], |lab, hosts| {
        lab.two_uplinks(&hosts[0], &lab.subnet("c"));
        hosts.iter().for_each(Host::use_ipv4_alone);
    });
    let [h1, h2, _] = &scene.hosts;
    h2.netns().nft(&format!(
        "table ip lab {{ chain lose {{ type filter hook prerouting priority -500;
            ip saddr {} numgen random mod 100 < 15 drop; }}; }}",
        h1.v4()
    ));
    scene.lab.wait("h1 takes a detour", 120, || {
        h1.peer("h2")["detour"].is_string()
    });
    scene.assert_no_loss();
}
