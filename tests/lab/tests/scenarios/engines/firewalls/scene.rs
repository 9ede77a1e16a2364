//! A server with a firewall, three published ports and a private network, and two outside clients.

use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::Value;
use weft_lab::{Host, Lab, Server, Spawned};

use crate::external::serve;

/// The reference: a container on Docker's default bridge.
const BRIDGE: u16 = 8080;
/// weft's ports, with a backend on the server and on another host.
const PORTS: [u16; 2] = [8081, 8082];
const VERSIONS: [Version; 2] = [Version::V4, Version::V6];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Version {
    V4,
    V6,
}

impl Version {
    fn of(self, host: &Host) -> IpAddr {
        match self {
            Self::V4 => host.v4().into(),
            Self::V6 => host.v6().into(),
        }
    }

    /// Returns an address of the private network: 1 is the server, and 2 the machine.
    fn private(self, number: u8) -> IpAddr {
        match self {
            Self::V4 => [192, 168, 7, number].into(),
            Self::V6 => [0xfd07, 0, 0, 0, 0, 0, 0, u16::from(number)].into(),
        }
    }
}

pub(super) struct Setup<'a> {
    pub(super) name: &'a str,
    /// Shell script, with the clients' addresses in `ALLOWED4`, `ALLOWED6` and `STRANGER4`.
    pub(super) install: &'a str,
    pub(super) reload: &'a str,
    /// Versions in which the stranger does not reach the bridge.
    pub(super) closed: &'a [Version],
    /// Whether the rules for incoming traffic keep the stranger from weft's ports in both versions.
    pub(super) denies_incoming: bool,
    /// Versions in which the allowed client needs the rules that `weft doctor` prints.
    pub(super) advised: &'a [Version],
    /// Whether the rules exist at boot by the time that weft starts.
    pub(super) loads_before_weft: bool,
}

impl Setup<'_> {
    /// Returns the versions in which the stranger does not reach weft's ports.
    fn closed_on_weft(&self) -> &[Version] {
        if self.denies_incoming {
            &VERSIONS
        } else {
            self.closed
        }
    }
}

struct Scene<'a> {
    setup: &'a Setup<'a>,
    lab: &'a Lab,
    server: Server,
    stranger: Host,
    allowed: Host,
    /// The other member, which is also the outside server of the containers.
    h2: Host,
}

pub(super) fn compare(setup: &Setup<'_>) {
    let lab = Lab::new(setup.name);
    let [h1, h2] = lab.two();
    let outside = lab.subnet("o");
    let _servers = [serve(&h2), private_machine(&lab, &h1)];
    let mut scene = Scene {
        setup,
        lab: &lab,
        server: Server::with_docker(&h1),
        stranger: lab.client("stranger", &outside),
        allowed: lab.client("allowed", &outside),
        h2: h2.clone(),
    };
    scene.install_firewall();
    scene.stranger_stays_out("without weft");

    h2.up(&[]);
    let _far = h2.serve_with("far", &["-p", "8082:80"]);
    // For each new network, Docker deletes its jump to DOCKER-USER and inserts it again
    // (`EnsureJumpRule` in libnetwork). Its own ports are open meanwhile too.
    let jump = |flag| {
        scene
            .server
            .sh(&format!("iptables {flag} FORWARD -j DOCKER-USER"))
    };
    let has_second_jump = jump("-C").is_ok() && jump("-I").is_ok();
    scene.stranger_stays_out_during("the installation", setup.closed_on_weft(), |scene| {
        scene.install_weft()
    });
    if has_second_jump {
        scene.server.sh("iptables -D FORWARD -j DOCKER-USER").ok();
    }
    scene.follow_doctor();
    scene.check("at first");
    // iptables must understand weft's rules. After a reload by nft, it can refuse even Docker's.
    scene.server.sh("iptables -S; ip6tables -S").ok();

    scene.server.sh(setup.reload).ok();
    scene.check("after a reload");
    scene.server.switch_off();
    let closed = if setup.loads_before_weft {
        setup.closed_on_weft()
    } else {
        &[]
    };
    scene.stranger_stays_out_during("the boot", closed, |scene| {
        scene.server.switch_on();
        scene.check("after a reboot");
    });

    scene.server.sh("weft down --yes").ok();
    scene.stranger_stays_out("after weft down");
    assert!(!scene.rules().contains("\"weft\""), "{}", scene.rules());
    scene.private_machine_answers_through_a_router();
}

/// Connects a machine to a second card of the host. The provider routes its addresses to the host.
fn private_machine(lab: &Lab, host: &Host) -> Spawned {
    let machine = lab.netns("private");
    let name = machine.name();
    let mut script = format!(
        "ip link add eth1 up type veth peer name eth0 netns {name}; ip -n {name} link set eth0 up"
    );
    for (version, length) in VERSIONS.into_iter().zip(["24", "64 nodad"]) {
        let [near, far] = [1, 2].map(|number| version.private(number).to_string());
        script += &format!(
            "; ip addr add {near}/{length} dev eth1; ip -n {name} addr add {far}/{length} dev eth0
            ip -n {name} route add default via {near}"
        );
        lab.router()
            .ip(&["route", "add", &far, "via", &version.of(host).to_string()])
            .ok();
    }
    host.netns().run(&["sh", "-ec", &script]).ok();

    let tool = Host::binary("lab-tool");
    let serve = [
        "ip", "netns", "exec", name, &tool, "serve", "--name", "private",
    ];
    let mut served = lab.spawn_on_router("private", &serve);
    served.wait_for("ready", Duration::from_secs(10));
    served
}

fn reaches(client: &Host, to: SocketAddr) -> bool {
    client
        .tool(&["ask", "tcp", &to.to_string(), "--wait", "1"])
        .is_ok()
}

impl Scene<'_> {
    fn at(&self, version: Version, port: u16) -> SocketAddr {
        SocketAddr::new(version.of(self.server.host()), port)
    }

    fn rules(&self) -> String {
        self.server.sh("nft list ruleset").ok()
    }

    fn wait(&self, what: &str, condition: impl FnMut() -> bool) {
        let is_true = self.lab.becomes_true(30, condition);
        assert!(
            is_true,
            "not true: {what}\n{}\n{}",
            self.server.sh("weft doctor"),
            self.rules()
        );
    }

    fn install_firewall(&self) {
        let variables = format!(
            "ALLOWED4={} ALLOWED6={} STRANGER4={}",
            self.allowed.v4(),
            self.allowed.v6(),
            self.stranger.v4()
        );
        self.server
            .sh(&format!("{variables}\n{}", self.setup.install))
            .ok();
        self.server.has_image("lab", "near", 80);
        self.server
            .sh("docker run -d --init --restart always -p 8080:80 lab")
            .ok();
    }

    fn install_weft(&self) {
        let server = &self.server;
        server.run(&[&Host::binary("weft"), "install"]).ok();
        let join = ["weft", "up", "--esp", "never", "--join", "-"];
        server.run_with(&join, self.h2.token(&[]).as_bytes()).ok();
        self.wait("Docker has the network", || {
            server.sh("docker network inspect weft").is_ok()
        });

        server
            .sh("docker run -d --init --restart always --network weft --name near -p 8081:80 lab")
            .ok();
        for port in PORTS {
            let get = format!("curl -sS --max-time 2 http://127.0.0.1:{port}/");
            self.wait("the port is published", || server.sh(&get).is_ok());
        }
    }

    /// Runs the printed commands once. They must last through the reload and the reboot.
    fn follow_doctor(&self) {
        let output = self.server.sh("weft doctor --json").stdout;
        let diagnosis: Value = serde_json::from_str(&output).unwrap();
        let all = ["findings", "notes"].map(|list| diagnosis[list].as_array().unwrap().clone());

        let mut commands = Vec::new();
        for found in all.concat() {
            let version = if found["fields"]["is_v6"] == "true" {
                Version::V6
            } else {
                Version::V4
            };
            let is_optional = found["code"] == "port-restricted"
                || found["code"] == "published-port-dropped"
                    && !self.setup.advised.contains(&version);
            if !is_optional && let Some(remedy) = found["remedy"].as_str() {
                let client = version.of(&self.allowed).to_string();
                commands.push(
                    remedy
                        .replace("192.0.2.0/24", &client)
                        .replace("2001:db8::/32", &client),
                );
            }
        }

        for version in self.setup.advised {
            assert!(
                !reaches(&self.allowed, self.at(*version, PORTS[0])),
                "no rule is needed"
            );
        }
        self.server.sh(&commands.join("\n")).ok();
    }

    fn check(&self, when: &str) {
        for version in VERSIONS {
            for to in PORTS.map(|port| self.at(version, port)) {
                self.wait(&format!("{when}, the allowed client reaches {to}"), || {
                    reaches(&self.allowed, to)
                });
            }

            let to = SocketAddr::new(version.of(&self.h2), 80);
            let ask = format!("docker exec near lab-tool ask tcp '{to}' --wait 1");
            self.wait(&format!("{when}, a container reaches {to}"), || {
                self.server.sh(&ask).is_ok()
            });
        }
        self.wait(&format!("{when}, nothing warns"), || {
            self.server.status()["warnings"] == serde_json::json!([])
        });
        self.stranger_stays_out(when);
    }

    /// Lets the stranger try weft's ports in these versions again and again while `work` runs.
    fn stranger_stays_out_during(
        &mut self,
        what: &str,
        versions: &[Version],
        work: impl FnOnce(&mut Self),
    ) {
        let stranger = &self.stranger.clone();
        std::thread::scope(|scope| {
            // Dropping the senders ends the probes, also after a panic.
            let mut senders = Vec::new();
            for to in versions
                .iter()
                .flat_map(|version| PORTS.map(|port| self.at(*version, port)))
            {
                let (sender, done) = channel::<()>();
                senders.push(sender);
                scope.spawn(move || {
                    while done.recv_timeout(Duration::from_millis(200))
                        == Err(RecvTimeoutError::Timeout)
                    {
                        assert!(!reaches(stranger, to), "{to} is open during {what}");
                    }
                });
            }
            work(self);
        });
    }

    fn stranger_stays_out(&self, when: &str) {
        self.wait(
            &format!("{when}, the bridge serves the allowed client"),
            || reaches(&self.allowed, self.at(Version::V4, BRIDGE)),
        );

        let mut closed = Vec::new();
        for version in VERSIONS {
            let is_closed = self.setup.closed.contains(&version);
            self.wait(
                &format!("{when}, the bridge is as expected in {version:?}"),
                || reaches(&self.stranger, self.at(version, BRIDGE)) != is_closed,
            );
            closed.push(SocketAddr::new(version.private(2), 80));
            if self.setup.closed_on_weft().contains(&version) {
                closed.extend(PORTS.map(|port| self.at(version, port)));
            }
        }

        let stranger = &self.stranger;
        let open: Vec<_> = std::thread::scope(|scope| {
            let probes: Vec<_> = closed
                .iter()
                .map(|to| scope.spawn(move || reaches(stranger, *to).then_some(to)))
                .collect();
            probes
                .into_iter()
                .filter_map(|probe| probe.join().unwrap())
                .collect()
        });
        assert!(
            open.is_empty(),
            "{when}, the stranger reaches {open:?}\n{}",
            self.rules()
        );
    }

    /// Shows that only the server has kept the stranger from the machine.
    fn private_machine_answers_through_a_router(&mut self) {
        self.server.switch_off();
        for switch in ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"] {
            self.server.host().netns().sysctl(switch, "1");
        }
        for version in VERSIONS {
            let to = SocketAddr::new(version.private(2), 80);
            self.lab.wait("the private machine answers", 20, || {
                reaches(&self.stranger, to)
            });
        }
    }
}
