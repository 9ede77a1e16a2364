//! Loads generated rule sets on a host with weft and on a twin without it. The twin has plain
//! sockets as the reference for incoming traffic, and Docker's bridge for forwarded traffic.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use weft_lab::{Container, Engine, Host, Lab, Spawned};
use weft_model::Proto;

use super::managers::Manager;
use super::rule_sets::{Dialect, RuleSet};
use crate::labels::words;
use crate::ports::also_at;

const SINGLE: u16 = 8080;
const IN_RANGE: u16 = 20500;
/// Distance from a plain socket's port to the same one of the bridge.
const TO_BRIDGE: u16 = 1000;
/// Waits for an answer in milliseconds. Each later one only confirms a difference.
const WAITS: [u64; 4] = [300, 600, 1200, 2400];

struct Outcome {
    probe: String,
    by_weft: bool,
    by_bridge: bool,
    by_socket: bool,
}

impl Outcome {
    fn is_right(&self) -> bool {
        self.by_weft == (self.by_bridge && self.by_socket)
    }
}

struct Stage {
    _web: Container,
    _servers: Vec<Spawned>,
    /// Absent if the rules concern only incoming traffic.
    docker: Option<Engine>,
    h1: Host,
    twin: Host,
    clients: [Host; 3],
    lab: Lab,
}

fn ask(proto: Proto, to: SocketAddr, wait: Duration) -> io::Result<String> {
    let kind = if proto == Proto::Tcp {
        Type::STREAM
    } else {
        Type::DGRAM
    };
    let mut socket = Socket::new(Domain::for_address(to), kind, None)?;
    socket.connect_timeout(&to.into(), wait)?;
    socket.set_read_timeout(Some(wait))?;
    socket.write_all(b"hello\n")?;

    let mut answer = Vec::new();
    while !answer.ends_with(b"\n") {
        let mut part = [0; 128];
        match socket.read(&mut part)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => answer.extend(&part[..length]),
        }
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

impl Stage {
    /// `version`: the position of the IP version among a host's addresses.
    fn probe(
        &self,
        client: &Host,
        version: usize,
        (proto, port): (Proto, u16),
        wait: Duration,
    ) -> Outcome {
        let netns = File::open(client.netns().path()).unwrap();
        let client = client.addrs()[version];
        let answers = |host: &Host, port| {
            let to = SocketAddr::new(host.addrs()[version], port);
            let answer = weft_kernel::inside(netns.as_fd(), || ask(proto, to, wait)).unwrap();
            // Docker's proxy would hide the address, and be no reference for forwarded traffic.
            answer
                .inspect(|text| assert!(text.contains(&client.to_string()), "{to}: {text}"))
                .is_ok()
        };
        std::thread::scope(|scope| {
            let by_bridge =
                scope.spawn(|| self.docker.is_none() || answers(&self.twin, port + TO_BRIDGE));
            let by_socket = scope.spawn(|| answers(&self.twin, port));
            Outcome {
                probe: format!("{client} to {port}/{proto}"),
                by_weft: answers(&self.h1, port),
                by_bridge: by_bridge.join().unwrap(),
                by_socket: by_socket.join().unwrap(),
            }
        })
    }

    fn probe_all(&self, millis: u64) -> Vec<Outcome> {
        let ports = [Proto::Tcp, Proto::Udp].map(|proto| [(proto, SINGLE), (proto, IN_RANGE)]);
        let wait = Duration::from_millis(millis);
        std::thread::scope(|scope| {
            let mut probes = Vec::new();
            for client in &self.clients {
                for port in ports.concat() {
                    probes.extend([0, 1].map(|version| {
                        scope.spawn(move || self.probe(client, version, port, wait))
                    }));
                }
            }
            probes
                .into_iter()
                .map(|probe| probe.join().unwrap())
                .collect()
        })
    }

    fn check(&self, rules: &RuleSet) -> Vec<Outcome> {
        let script = rules.script(&self.clients);
        for host in [&self.h1, &self.twin] {
            host.run(&["sh", "-ec", &script]).ok();
        }
        self.lab
            .wait(&format!("weft has read {}", rules.name), 60, || {
                self.h1.status().to_string().contains(&rules.name)
            });
        self.verdicts(&script)
    }

    /// Returns the outcomes, which must all be right, with the rules that this script has loaded.
    fn verdicts(&self, script: &str) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for millis in WAITS {
            outcomes = self.probe_all(millis);
            if outcomes.iter().all(Outcome::is_right) {
                return outcomes;
            }
        }
        outcomes.retain(|one| !one.is_right());
        let wrong = Vec::from_iter(outcomes.iter().map(|one| (&one.probe, one.by_weft)));
        panic!(
            "{script}\nserved by weft: {wrong:?}\n{}",
            self.h1.weft(&["doctor"])
        );
    }

    /// Creates the ipsets, and gives each client its own source ports.
    fn distinguish_clients(&self) {
        for (client, first) in self.clients.iter().zip([30_000, 40_000, 50_000]) {
            let ports = format!("{first} {}", first + 9999);
            client
                .netns()
                .sysctl("net.ipv4.ip_local_port_range", &ports);
        }

        let sets = format!(
            "ipset create ip hash:ip; ipset add ip {}
            ipset create ip6 hash:ip family inet6; ipset add ip6 {}",
            self.clients[1].v4(),
            self.clients[1].v6()
        );
        for host in [&self.h1, &self.twin] {
            host.netns().run(&["sh", "-ec", &sets]).ok();
        }
    }
}

fn bridge(twin: &Host) -> Engine {
    let flags = "--experimental --ip6tables --ipv6 --fixed-cidr-v6=fd07::/64";
    let docker = Engine::docker(twin, &words(flags));
    let ports = "-p 9080:80 -p 9080:80/udp -p 21500:20500 -p 21500:20500/udp";
    docker.serve("bridge", &words(ports));
    let serve = "exec -d bridge lab-tool serve --name bridge --port 20500";
    docker.run(&words(serve)).ok();
    docker
}

fn stage(name: &str, has_bridge: bool) -> Stage {
    let lab = Lab::new(&name.to_lowercase());
    let [h1, twin] = lab.two();
    let outside = lab.subnet("o");
    let mut servers = Vec::from([SINGLE, IN_RANGE].map(|port| {
        let serve = format!("serve --name plain --port {port}");
        twin.spawn_tool(&format!("plain-{port}"), &words(&serve))
    }));

    h1.up(&[]);
    let range = "20000-20999:20000-20999";
    let ports = format!("-p 8080:80 -p 8080:80/udp -p {range} -p {range}/udp");
    let web = h1.serve_with("web", &words(&ports));
    servers.extend(also_at(&web, &h1, &[IN_RANGE]));

    let stage = Stage {
        _web: web,
        _servers: servers,
        docker: has_bridge.then(|| bridge(&twin)),
        h1,
        twin,
        clients: ["c1", "c2", "c3"].map(|name| lab.client(name, &outside)),
        lab,
    };
    stage.distinguish_clients();
    stage.lab.wait("all ports are open without rules", 60, || {
        let all = stage.probe_all(1000);
        all.iter().all(|one| one.by_weft && one.is_right())
    });
    stage
}

/// Checks `count` rule sets, whose seeds differ for each `kind`.
fn check_all(name: &str, kind: u64, count: u64, check: impl FnMut(u64) -> Vec<Outcome>) {
    let seed: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let seeds = (0..count).map(|nth| seed << 16 | kind << 12 | nth);
    let all = Vec::from_iter(seeds.flat_map(check));

    let open = all.iter().filter(|one| one.by_weft).count();
    println!("{name}: {} equal verdicts, {open} open", all.len());
    assert!(open > 0 && open < all.len());
}

fn compare(dialect: Dialect, count: u64) {
    let name = format!("rules-{dialect:?}-{count}");
    let stage = stage(&name, true);
    check_all(&name, dialect as u64, count, |seed| {
        stage.check(&RuleSet::new(dialect, seed))
    });
}

fn compare_managed(manager: Manager, count: u64) {
    let name = format!("rules-{manager:?}");
    let stage = stage(&name, false);
    let firewalls = [&stage.h1, &stage.twin].map(|host| manager.start(host));
    check_all(&name, 8 + manager as u64, count, |seed| {
        let script = manager.script(seed, &stage.clients);
        for firewall in &firewalls {
            firewall.run(&script);
        }
        stage.verdicts(&script)
    });
}

#[test]
fn verdicts_match_for_a_few_rule_sets() {
    compare(Dialect::Nftables, 8);
    compare(Dialect::Iptables, 8);
}

#[test]
#[ignore = "takes minutes"]
fn verdicts_match_for_300_rule_sets() {
    std::thread::scope(|scope| {
        for (dialect, count) in [
            (Dialect::Nftables, 120),
            (Dialect::Iptables, 110),
            (Dialect::Legacy, 30),
        ] {
            scope.spawn(move || compare(dialect, count));
        }
        for manager in [Manager::Ufw, Manager::Firewalld] {
            scope.spawn(move || compare_managed(manager, 20));
        }
    });
}
