//! Compares the hosts' tables of ports with real connections, after each step of generated stories.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use weft_lab::{Container, Host, Lab, Spawned};
use weft_model::Proto;
use weft_model::ports::rows::{PortList, PortRow};

use super::{also_at, server};
use crate::labels::words;

const STEPS: usize = 8;

/// The hosts that all stories share. The second one has `--no-respect-firewall`.
struct Stage {
    hosts: [Host; 2],
    outside: Host,
    floating: Ipv4Addr,
    /// The host that has the floating address.
    owner: Option<usize>,
    lab: Lab,
}

struct Story {
    rng: StdRng,
    proto: Proto,
    /// Each story has its own ports.
    ports: [u16; 2],
    running: BTreeMap<String, (Vec<Spawned>, Container)>,
    /// Applications with a UDP range at all addresses. A host's own programs don't reach these.
    udp_ranges: BTreeSet<String>,
    /// A program of a host, with that host and its port.
    program: Option<(usize, u16, Spawned)>,
    told: Vec<String>,
}

impl Stage {
    fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let subnet = lab.subnet("a");
        let hosts = lab.pair_with(&subnet, [&[], &["--no-respect-firewall"]]);
        for host in &hosts {
            // A closed UDP port must answer at once.
            host.netns().sysctl("net.ipv4.icmp_ratemask", "0");
        }
        let [a, b, c, _] = hosts[0].v4().octets();
        Self {
            outside: lab.client("outside", &subnet),
            floating: [a, b, c, 200].into(),
            owner: None,
            hosts,
            lab,
        }
    }

    fn move_address(&mut self, to: usize) {
        let from = self.owner.replace(to).map(|from| ("del", from));
        for (verb, host) in from.into_iter().chain([("add", to)]) {
            let command = format!("ip addr {verb} {}/24 dev eth0", self.floating);
            self.hosts[host].run(&words(&command)).ok();
        }
        self.outside.run(&words("ip neigh flush all")).ok();
    }

    /// Returns the first connection that contradicts the tables.
    fn contradiction(&self, story: &Story) -> Option<String> {
        let list = self.hosts[0].weft(&words("port ls --json")).json();
        let list: PortList = serde_json::from_value(list).unwrap();
        let is_listed = |name: &String| {
            list.ports
                .iter()
                .any(|row| row.publication.leads_to == *name)
        };
        if let Some(name) = story.running.keys().find(|name| !is_listed(name)) {
            return Some(format!("{name} is not listed"));
        }

        for (nth, host) in self.hosts.iter().enumerate() {
            let mut clients = vec![(&self.outside, host.v4()), (host, Ipv4Addr::LOCALHOST)];
            clients.extend((self.owner == Some(nth)).then_some((&self.outside, self.floating)));
            for ((client, at), port) in clients
                .into_iter()
                .flat_map(|c| story.ports.map(|p| (c, p)))
            {
                let rows = list
                    .ports
                    .iter()
                    .filter(|row| row.publication.ports.has(story.proto, port));
                let open = rows.filter(|row| is_open(row, host, at.into()));
                let mut expected =
                    Vec::from_iter(open.map(|row| row.publication.leads_to.as_str()));
                if matches!(story.program, Some((on, own, _)) if (on, own) == (nth, port)) {
                    expected.push("program");
                }

                let found = server(client, &story.proto.to_string(), &format!("{at}:{port}"));
                let is_exempt = at.is_loopback() && story.udp_ranges.contains(&expected.concat());
                if found != expected.concat() && !(is_exempt && found.is_empty()) {
                    return Some(format!(
                        "{found:?} answers at {at}:{port} of {}, not {expected:?}",
                        host.name()
                    ));
                }
            }
        }
        None
    }
}

fn is_open(row: &PortRow, host: &Host, at: IpAddr) -> bool {
    let mut open = row.open_on.iter().filter(|on| on.host == host.name());
    let mut closed = row.closed_on.iter().filter(|on| on.host == host.name());
    row.publication.address.is_none_or(|only| only == at)
        && open.any(|on| on.state.only_at.is_empty() || on.state.only_at.contains(&at))
        && !closed.any(|on| on.state.at == Some(at))
}

impl Story {
    fn new(nth: u16) -> Self {
        let seed: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
        Self {
            rng: StdRng::seed_from_u64(seed << 16 | u64::from(nth)),
            proto: if nth % 3 == 2 { Proto::Udp } else { Proto::Tcp },
            ports: [0, 1].map(|port| 10_000 + 2 * nth + port),
            running: BTreeMap::new(),
            udp_ranges: BTreeSet::new(),
            program: None,
            told: vec![format!("story {nth} of PROPTEST_RNG_SEED={seed}")],
        }
    }

    fn step(&mut self, stage: &mut Stage) {
        let nth = self.rng.random_range(0..2);
        let host = stage.hosts[nth].clone();
        let port = *self.ports.choose(&mut self.rng).unwrap();
        let name = format!("app{}-{}", self.rng.random_range(0..4), self.ports[0]);

        let done = match self.rng.random_range(0..12) {
            0 => {
                stage.move_address(nth);
                "gets the floating address".to_owned()
            }
            1 => host
                .weft(&["port", "release", &format!("{port}/{}", self.proto)])
                .to_string(),
            2..5 if self.told.len() == 1 => {
                let mut program = host.spawn_tool(
                    "program",
                    &words(&format!(
                        "serve --name program --port {port} --floating {}",
                        stage.floating
                    )),
                );
                program.wait_for("ready", Duration::from_secs(10));
                self.program = Some((nth, port, program));
                format!("a program takes {port}")
            }
            3 if self.program.is_some() => {
                self.program = None;
                "the program ends".to_owned()
            }
            _ if self.running.contains_key(&name) => {
                self.stop(stage, &name);
                format!("{name} stops")
            }
            _ => self.start(stage, &host, name, port),
        };
        self.told.push(format!("{}: {done}", host.name()));
    }

    fn start(&mut self, stage: &Stage, host: &Host, name: String, port: u16) -> String {
        let [first, last] = self.ports;
        let floating = format!("{}:", stage.floating);
        let at = *["", "", "", "127.0.0.1:", &floating]
            .choose(&mut self.rng)
            .unwrap();
        let proto = self.proto;
        let is_range = self.rng.random_ratio(1, 3);
        let own = if is_range {
            format!("{first}-{last}")
        } else {
            "80".to_owned()
        };
        let on_host = if is_range {
            own.clone()
        } else {
            port.to_string()
        };
        let ports = format!("{at}{on_host}:{own}/{proto}");

        let (command, flags) = match self.rng.random_range(0..6) {
            0 => (
                format!("service create {name} --port {own}/{proto} --publish {ports}"),
                "--drain 0s".to_owned(),
            ),
            1 => (
                "status".to_owned(),
                format!("--drain 0s --label weft.service={name} --label weft.ports={ports}"),
            ),
            _ => (
                format!("run --name {name} -p {ports} -- true"),
                format!("--drain 0s -p {ports}"),
            ),
        };
        let tried = host.weft(&words(&command));
        if !tried.is_ok() {
            assert!(tried.stderr.contains("publish"), "{tried}");
            return format!("refuses {command}");
        }

        let container = host.serve_with(&name, &words(&flags));
        let servers = also_at(&container, host, if is_range { &self.ports } else { &[] });
        if is_range && proto == Proto::Udp && at.is_empty() {
            self.udp_ranges.insert(name.clone());
        }
        self.running.insert(name, (servers, container));
        format!("{command}; {flags}")
    }

    fn stop(&mut self, stage: &Stage, name: &str) {
        let (servers, container) = self.running.remove(name).unwrap();
        drop(servers);
        container.stop();
        self.udp_ranges.remove(name);
        // Fails for an application without a service.
        stage.hosts[0].weft(&["service", "rm", name]);
    }
}

fn tell(name: &str, stories: Range<u16>) {
    let mut stage = Stage::new(name);
    for nth in stories {
        let mut story = Story::new(nth);
        for _ in 0..STEPS {
            story.step(&mut stage);
            let mut found = None;
            stage.lab.becomes_true(30, || {
                found = stage.contradiction(&story);
                found.is_none()
            });
            assert_eq!(
                found,
                None,
                "{:#?}\n{}",
                story.told,
                stage.hosts[0].weft(&words("port ls"))
            );
        }

        for name in Vec::from_iter(story.running.keys().cloned()) {
            story.stop(&stage, &name);
        }
    }
}

#[test]
fn tables_match_real_connections() {
    tell("port-stories", 0..3);
}

#[test]
#[ignore = "takes minutes"]
fn tables_match_in_200_stories() {
    std::thread::scope(|scope| {
        for part in 0..4 {
            scope.spawn(move || tell(&format!("port-stories-{part}"), 50 * part..50 * (part + 1)));
        }
    });
}
