//! Tries every kind of client against every listening socket of a generated layout, at every address.
//!
//! The reference is a twin with all containers on Docker's bridges. A plain server beside each
//! published port shows what a host's firewall admits.

mod layout;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use weft_lab::{Engine, Host, Lab, Release, Spawned};

use crate::firewalls::incoming::DENY;
use crate::labels::words;
use layout::{App, Layout, Network, Port, TO_PLAIN};

/// The virtual IP of containers' ports.
const SHARED: Ipv4Addr = Ipv4Addr::new(10, 47, 255, 255);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Client {
    Stranger,
    /// A machine on the LAN of this host, which routes all private addresses through it.
    Neighbour(usize),
    Host(usize),
    App(usize),
}

/// The names of the servers that answer a client, by their addresses.
type Answers = BTreeMap<SocketAddr, String>;

struct World {
    layout: Layout,
    _plain: Vec<Spawned>,
    engines: [Engine; 2],
    twin: Engine,
    neighbours: [Host; 2],
    stranger: Host,
    lab: Lab,
}

fn start(engine: &Engine, app: &App, is_twin: bool) {
    let App { name, port, .. } = app;
    let network = app.network.name();
    let publish = match app.kind {
        Port::Published => format!("-p {port}:80"),
        Port::OfService if is_twin => format!("-p {port}:80"),
        Port::OnLoopback => format!("-p 127.0.0.1:{port}:80"),
        Port::OfService | Port::Unpublished => String::new(),
    };
    let run = format!(
        "docker run -d --name {name} --network {network} {publish} --stop-timeout 0 \
         -l com.docker.compose.project={network} -l com.docker.compose.service={name} lab \
         sh -c 'lab-tool serve --name {name}:90 --port 90 & lab-tool serve --name {name}:80'"
    );
    engine.host().paste(&run).ok();
}

fn addresses(engine: &Engine, app: &App) -> Vec<IpAddr> {
    let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}";
    let listed = engine.run(&["inspect", "-f", format, &app.name]).ok();
    Vec::from_iter(listed.split_whitespace().map(|ip| ip.parse().unwrap()))
}

fn scan(run: impl FnOnce(&[&str]) -> String, all: &[SocketAddr]) -> Answers {
    let all = Vec::from_iter(all.iter().map(ToString::to_string));
    let output = run(&words(&format!("scan {}", all.join(" "))));
    let lines = output.lines().map(|line| line.split_once(' ').unwrap());
    lines
        .map(|(to, name)| (to.parse().unwrap(), name.to_owned()))
        .collect()
}

fn from_host(host: &Host, all: &[SocketAddr]) -> Answers {
    scan(|args| host.tool(args).ok(), all)
}

fn from_app(engine: &Engine, app: &App, all: &[SocketAddr]) -> Answers {
    let run = |args: &[&str]| engine.exec(&app.name, &[&["lab-tool"], args].concat()).ok();
    scan(run, all)
}

fn product(ips: &[IpAddr], ports: &[u16]) -> Vec<SocketAddr> {
    let all = ips
        .iter()
        .flat_map(|ip| ports.iter().map(|port| (*ip, *port)));
    all.map(SocketAddr::from).collect()
}

impl World {
    fn new(release: Release, seed: u64) -> Self {
        let lab = Lab::new(&format!("matrix-{seed}"));
        let hosts = lab.two();
        let outside = lab.subnet("o");
        let engines = hosts.each_ref().map(|host| Engine::docker(host, &[]));
        let twin = Engine::docker(&lab.host("twin", &outside), &[]);
        for host in &hosts {
            host.install(release);
        }
        lab.cluster(&hosts);

        let layout = Layout::new(seed);
        let plain = hosts.iter().flat_map(|host| {
            layout.apps.iter().map(|app| {
                let port = app.port + TO_PLAIN;
                let serve = format!("serve --name plain --port {port}");
                host.spawn_tool(&format!("plain-{port}"), &words(&serve))
            })
        });
        let world = Self {
            _plain: plain.collect(),
            layout,
            engines,
            twin,
            neighbours: [0, 1].map(|nth| lab.client(&format!("n{nth}"), hosts[nth].subnet())),
            stranger: lab.client("stranger", &outside),
            lab,
        };
        world.start_firewalls();
        world.start_apps();
        world
    }

    fn host(&self, nth: usize) -> &Host {
        self.engines[nth].host()
    }

    fn start_firewalls(&self) {
        for (nth, neighbour) in self.neighbours.iter().enumerate() {
            let host = self.host(nth);
            let (v4, v6) = (host.v4(), host.v6());
            let routes = format!(
                "ip route add 10.32.0.0/12 via {v4}; ip route add 172.16.0.0/12 via {v4}; ip route add fd00::/8 via {v6}"
            );
            neighbour.paste(&routes).ok();

            let Some(rules) = &self.layout.firewalls[nth] else {
                continue;
            };
            host.paste(DENY).ok();
            for (program, ip) in ["iptables", "ip6tables"].into_iter().zip(neighbour.addrs()) {
                for rule in rules {
                    let rule = rule.replace("NEIGHBOUR", &ip.to_string());
                    host.paste(&format!("{program} -A INPUT {rule} -j ACCEPT"))
                        .ok();
                }
            }
        }
    }

    fn start_apps(&self) {
        let create =
            "network create shop; $0 network create blog; $0 network create back --internal";
        for (host, program) in [(self.host(0), "weft"), (self.twin.host(), "docker")] {
            let create = create.replace("$0", program);
            host.paste(&format!("{program} {create}; docker network create legacy"))
                .ok();
        }
        for engine in &self.engines {
            self.lab.wait("Docker has the networks", 30, || {
                engine.run(&words("network inspect shop blog back")).is_ok()
            });
        }

        for app in &self.layout.apps {
            start(&self.engines[app.host], app, false);
            start(&self.twin, app, true);
            if app.kind == Port::OfService {
                let App { name, port, .. } = app;
                let create = format!("service create {name} --port 80 --publish {port}:80");
                self.host(0).weft(&words(&create)).ok();
            }
        }
    }

    fn clients(&self) -> Vec<Client> {
        let machines = [0, 1].map(|nth| [Client::Neighbour(nth), Client::Host(nth)]);
        let apps = (0..self.layout.apps.len()).map(Client::App);
        apps.chain(machines.concat())
            .chain([Client::Stranger])
            .collect()
    }

    fn ports(&self) -> Vec<u16> {
        self.layout.apps.iter().map(|app| app.port).collect()
    }

    fn vip(&self) -> IpAddr {
        let services = self.host(0).weft(&words("service ls --json")).json();
        services[0]["vip"].as_str().unwrap().parse().unwrap()
    }

    /// Returns all addresses that may lead to a server.
    fn targets(&self) -> Vec<SocketAddr> {
        let mut hosts = vec![SHARED.into(), Ipv4Addr::LOCALHOST.into()];
        for host in [self.host(0), self.host(1)] {
            hosts.extend(host.addrs().into_iter().chain([host.overlay_ip().into()]));
        }
        let apps = self.layout.apps.iter();
        let mut own = Vec::from_iter(apps.flat_map(|app| addresses(&self.engines[app.host], app)));
        own.push(self.vip());

        let ports = self.ports();
        let plain = Vec::from_iter(ports.iter().map(|port| port + TO_PLAIN));
        let public = [self.host(0).addrs(), self.host(1).addrs()].concat();
        [
            product(&hosts, &ports),
            product(&own, &[80, 90]),
            product(&public, &plain),
        ]
        .concat()
    }

    fn answers(&self, client: Client, all: &[SocketAddr]) -> Answers {
        match client {
            Client::Stranger => from_host(&self.stranger, all),
            Client::Neighbour(nth) => from_host(&self.neighbours[nth], all),
            Client::Host(nth) => from_host(self.host(nth), all),
            Client::App(nth) => {
                let app = &self.layout.apps[nth];
                from_app(&self.engines[app.host], app, all)
            }
        }
    }

    /// Returns the paths that the twin has for a client, at the addresses of the cluster.
    fn reference(&self, client: Client, seen: &Answers) -> Answers {
        let twin = self.twin.host();
        let apps = &self.layout.apps;
        let on_twin = Vec::from_iter(apps.iter().map(|app| addresses(&self.twin, app)[0]));
        let doors = [twin.v4().into(), Ipv4Addr::LOCALHOST.into()];
        let all = [product(&on_twin, &[80, 90]), product(&doors, &self.ports())].concat();
        let (answers, here) = match client {
            Client::App(nth) => (from_app(&self.twin, &apps[nth], &all), Some(apps[nth].host)),
            Client::Host(nth) => (from_host(twin, &all), Some(nth)),
            Client::Stranger | Client::Neighbour(_) => (from_host(&self.stranger, &all), None),
        };

        let mut expected = Answers::new();
        for (app, ip) in apps.iter().zip(on_twin) {
            let mut expect = |from: (IpAddr, u16), to: Vec<IpAddr>| {
                let name = answers.get(&from.into()).into_iter();
                expected.extend(name.flat_map(|name| {
                    product(&to, &[from.1])
                        .into_iter()
                        .map(|to| (to, name.clone()))
                }));
            };
            let is_here = here == Some(app.host);

            let is_local = app.network.is_bridge() || app.network == Network::Internal;
            if is_here || !(is_local && matches!(client, Client::Host(_))) {
                for port in [80, 90] {
                    expect((ip, port), addresses(&self.engines[app.host], app));
                }
            }
            if is_here || app.kind != Port::OnLoopback {
                let serves = !app.network.is_bridge() || is_here;
                expect(
                    (doors[1], app.port),
                    Vec::from_iter(serves.then_some(doors[1])),
                );
            }

            let mut public = [self.host(0).addrs(), self.host(1).addrs()].concat();
            if app.network.is_bridge() {
                public = vec![self.host(app.host).v4().into()];
            } else if here.is_none() {
                public.retain(|ip| seen.contains_key(&(*ip, app.port + TO_PLAIN).into()));
            }
            if let Client::App(nth) = client {
                // From one bridge to another, Docker's own proxy meets the firewall.
                let is_served = |ip: &IpAddr| ip.is_ipv4() && !app.network.is_bridge();
                public.retain(|ip| is_served(ip) || !apps[nth].network.is_bridge());
            }
            expect((doors[0], app.port), public);
        }
        expected
    }

    /// Returns a line for each path that differs from the reference.
    fn differences(&self, client: Client, targets: &[SocketAddr]) -> Vec<String> {
        let seen = self.answers(client, targets);
        let expected = self.reference(client, &seen);
        let who = match client {
            Client::App(nth) => format!("{:?}", self.layout.apps[nth].network),
            other => format!("{other:?}"),
        };
        let line = |what: &str, to: &SocketAddr, name: &str| {
            let mut apps = self.layout.apps.iter();
            let app = apps.find(|app| name.starts_with(&app.name)).unwrap();
            format!(
                "{what}: {who} to {:?} {:?} {name} at {to}",
                app.network, app.kind
            )
        };

        // A client may use any address of a server that it may reach. But each host's firewall
        // decides about its own addresses.
        let is_outside = matches!(client, Client::Stranger | Client::Neighbour(_));
        let asked = BTreeSet::from_iter(expected.values());
        let unasked = seen.iter().filter(|(to, name)| {
            let is_asked = match to.ip() {
                ip if self.is_docker_s(ip, name) => true,
                _ if is_outside => expected.get(to) == Some(name),
                _ => asked.contains(name),
            };
            *name != "plain" && !is_asked
        });
        let missing = expected
            .iter()
            .filter(|(to, name)| seen.get(to) != Some(name));
        let unasked = unasked.map(|(to, name)| line("unasked", to, name));
        unasked
            .chain(missing.map(|(to, name)| line("missing", to, name)))
            .collect()
    }

    /// Whether it is the published server of a bridge, which Docker also opens at other addresses
    /// than its host's IPv4 one.
    fn is_docker_s(&self, ip: IpAddr, name: &str) -> bool {
        let mut apps = self.layout.apps.iter();
        let is_published = apps.any(|app| {
            app.network.is_bridge()
                && app.kind == Port::Published
                && name == format!("{}:80", app.name)
        });
        is_published && ip != IpAddr::from(SHARED)
    }

    fn all_differences(&self) -> Vec<String> {
        let targets = &self.targets();
        std::thread::scope(|scope| {
            let clients = self.clients().into_iter();
            let each = clients.map(|client| scope.spawn(move || self.differences(client, targets)));
            let each = Vec::from_iter(each).into_iter();
            each.flat_map(|one| one.join().unwrap()).collect()
        })
    }
}

/// Returns the paths of a layout that are unasked or missing with this release.
pub(crate) fn differences(release: Release, seed: u64) -> Vec<String> {
    let world = World::new(release, seed);
    let mut found = BTreeSet::new();
    // A path may open a moment after its container has started, but must never leak.
    for _ in 0..3 {
        found.retain(|line: &String| line.starts_with("unasked"));
        let now = world.all_differences();
        let is_complete = !now.iter().any(|line| line.starts_with("missing"));
        found.extend(now);
        if is_complete {
            break;
        }
    }
    found.into_iter().collect()
}

fn has_no_differences(seed: u64) {
    let found = differences(Release::Current, seed);
    assert!(found.is_empty(), "{:?}\n{found:#?}", Layout::new(seed));
}

#[test]
fn a_layout_has_no_unasked_path_and_no_missing_one() {
    has_no_differences(2);
}

#[test]
#[ignore = "takes minutes"]
fn ten_layouts_have_no_unasked_path_and_no_missing_one() {
    let seed: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    (0..10).for_each(|nth| has_no_differences(seed << 8 | nth));
}
