//! A hub, and two sites that use the same private subnet. Each site has a client and a server of
//! each kind.

use std::cell::RefCell;
use std::collections::BTreeMap;

use weft_lab::{Container, Engine, Host, Lab, Out, Spawned, Subnet};

use super::cells::{Cell, Event, Feature, Kind, Party, Site};
use crate::external::outside::{NAME, name_server};
use crate::external::wireguard::Tunnel;
use crate::external::{Client, add_address, attach, serve, text, weft};
use crate::labels::words;

const GATEWAY: &str = "192.168.77.2";
const TARGET: &str = "192.168.77.5";
const LAN: &str = "192.168.77.128/25";
const LAN_MACHINE: &str = "192.168.77.130";
const LIMIT: &str = "weft.limit-egress=16mbit";
pub(super) const HOST_FLAGS: [&str; 2] = ["--allow-host=80", "--allow-host=80@hosts"];

/// The end of a connection that a party is.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum End {
    Client,
    Server,
}

/// A party as one end of connections.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Actor(pub(super) Party, pub(super) End);

/// Fields are dropped in this order.
pub(super) struct World {
    containers: RefCell<BTreeMap<String, Container>>,
    tunnels: Vec<Tunnel>,
    processes: Vec<Spawned>,
    engines: Vec<Engine>,
    machines: BTreeMap<String, Host>,
    /// A container on the hub. It is a second backend, and the other end of open connections.
    pub(super) spare: Container,
    pub(super) hub: Host,
    gateways: [Host; 2],
    pub(super) actors: Vec<Actor>,
    pub(super) event: Event,
    cells: Vec<Cell>,
    pub(super) lab: Lab,
}

impl Cell {
    pub(super) fn ends(&self) -> [Actor; 2] {
        [
            Actor(self.client, End::Client),
            Actor(self.server, End::Server),
        ]
    }
}

impl Actor {
    /// Its name in the cluster, or that of its machine.
    pub(super) fn name(self) -> String {
        let Self(Party { kind, site }, end) = self;
        let site = format!("{site:?}").to_lowercase();
        match (kind, end) {
            (Kind::Run, End::Client) => format!("job-{site}"),
            (Kind::Run, End::Server) => format!("web-{site}"),
            (Kind::Docker, End::Client) => format!("task-{site}"),
            (Kind::Docker, End::Server) => format!("shop-{site}"),
            (Kind::Host, _) => site,
            (Kind::Outsider, _) => "stranger".to_owned(),
            (Kind::TargetByAddress, _) => format!("nas-{site}"),
            (Kind::TargetByName, _) => "db".to_owned(),
            (Kind::Lan, _) => format!("office-{site}"),
            (Kind::Device, End::Client) => format!("phone-{site}"),
            (Kind::Device, End::Server) => format!("laptop-{site}"),
        }
    }

    pub(super) fn kind(self) -> Kind {
        self.0.kind
    }

    /// The port of the hosts that it publishes with `-p`.
    pub(super) fn published_port(self) -> u16 {
        match self.kind() {
            Kind::TargetByName => 8000,
            kind => 8000 + 10 * kind as u16 + self.0.site as u16 + 1,
        }
    }
}

impl World {
    pub(super) fn start(event: Event, cells: &[Cell]) -> Self {
        let with_docker = cells.iter().any(|cell| cell.has(Kind::Docker));
        let lab = Lab::new(&format!("table-{event:?}").to_lowercase());
        // The last subnet has no public addresses.
        let [berlin, paris, internet, cloud] = ["a", "b", "c", "d"].map(|name| lab.subnet(name));
        let hub = lab.host("hub", &cloud);
        let gateways = [lab.host("berlin", &berlin), lab.host("paris", &paris)];
        let [db, stranger] = ["db", "stranger"].map(|name| lab.client(name, &internet));

        let addresses = format!("{},{}", db.v4(), db.v6());
        let mut processes = vec![name_server(&lab, &db, addresses)];
        let mut engines = Vec::new();
        hub.use_name_server(db.v4().into());
        hub.up(&[]);
        for gateway in &gateways {
            gateway.use_name_server(db.v4().into());
            add_address(gateway, GATEWAY);
            engines.extend(with_docker.then(|| Engine::docker(gateway, &[])));
            gateway.join(&hub);
            gateway.up(&HOST_FLAGS);
        }
        lab.wait_members(&[hub.clone(), gateways[0].clone(), gateways[1].clone()]);
        processes.extend([&db, &stranger, &gateways[0], &gateways[1]].map(serve));

        let actors = actors(with_docker);
        let spare = start_spare(&hub, &actors);
        processes.push(spare.spawn_tool(&hub, "health", &words("serve --port 81")));

        let mut world = Self {
            containers: RefCell::default(),
            tunnels: Vec::new(),
            processes,
            engines,
            machines: [db, stranger].map(|m| (m.name().to_owned(), m)).into(),
            spare,
            hub,
            gateways,
            actors,
            event,
            cells: cells.to_vec(),
            lab,
        };
        for actor in world.actors.clone() {
            world.add(actor, &internet);
        }
        world
    }

    fn add(&mut self, actor: Actor, internet: &Subnet) {
        let name = actor.name();
        let gateway = self.gateway(actor.0.site).clone();
        let flags = format!("--name {name} {}", self.flags(actor));

        match (actor.kind(), actor.1) {
            (Kind::Run | Kind::Docker, _) => self.start_container(actor),
            (Kind::Device, _) => {
                let machine = self.add_machine(&name, internet);
                let flags = format!("--wireguard --gateway {} {flags}", gateway.v4());
                let attached = attach(&gateway, &flags);
                let tunnel = Tunnel::up(&machine, text(&attached["configuration"]));
                self.tunnels.push(tunnel);
            }
            (Kind::Host | Kind::Outsider, _) | (_, End::Client) => {}
            (Kind::TargetByName, _) => drop(attach(&gateway, &format!("--outside {NAME} {flags}"))),
            (Kind::TargetByAddress, _) => {
                let machine = self.add_machine(&name, gateway.subnet());
                add_address(&machine, TARGET);
                add_route(&machine);
                attach(&gateway, &format!("--outside {TARGET} {flags}"));
            }
            (Kind::Lan, _) => {
                let machine = self.add_machine(&name, gateway.subnet());
                add_address(&machine, LAN_MACHINE);
                add_route(&machine);
                machine.write_resolv_conf(&format!(
                    "search weft.internal\nnameserver {}\n",
                    text(&gateway.status()["dns"])
                ));
                attach(&gateway, &format!("--lan {LAN} {flags}"));
            }
        }
    }

    fn add_machine(&mut self, name: &str, subnet: &Subnet) -> Host {
        // Names of interfaces are short.
        let machine = self.lab.client(&name.replace("berlin", "b"), subnet);
        let server = machine.spawn_tool("server", &["serve", "--name", name]);
        self.processes.push(server);
        self.machines.insert(name.to_owned(), machine.clone());
        machine
    }

    /// Flags of `weft attach`, `weft run` and `docker run` alike.
    fn flags(&self, actor: Actor) -> String {
        let name = actor.name();
        let mut flags = format!("--label party={name}");
        if actor.1 == End::Client || actor.kind() == Kind::Lan {
            return flags;
        }

        flags += &format!(" --label {name}=pool -p {}:80", actor.published_port());
        let mut limits = self.cells.iter().filter(|c| c.feature == Feature::Limit);
        if limits.any(|cell| cell.server == actor.0 && cell.exception().is_none()) {
            flags += &format!(" --label {LIMIT}");
        }
        let admitted = self.admitted(actor);
        if !admitted.is_empty() {
            flags += &format!(" --label weft.allow-from={}", admitted.join(","));
        }
        flags
    }

    /// The clients that a server declares.
    pub(super) fn admitted(&self, server: Actor) -> Vec<String> {
        let cells = self.cells.iter().filter(|cell| {
            cell.feature == Feature::RuleOfServer
                && cell.exception().is_none()
                && cell.server.kind.is_workload()
                && cell.ends()[1].name() == server.name()
        });
        Vec::from_iter(cells.map(|cell| cell.ends()[0].name()))
    }

    /// Starts a container, in place of an earlier one.
    pub(super) fn start_container(&self, actor: Actor) {
        let name = actor.name();
        let flags = self.flags(actor);
        let gateway = self.gateway(actor.0.site);
        if actor.kind() == Kind::Run {
            let container = gateway.serve_with(&name, &words(&flags));
            self.containers.borrow_mut().insert(name, container);
            return;
        }

        let engine = &self.engines[actor.0.site as usize];
        self.lab.wait("Docker lists the network", 20, || {
            engine.run(&words("network inspect weft")).is_ok()
        });
        engine.serve(&name, &words(&format!("--network weft {flags}")));
    }

    pub(super) fn kill_container(&self, actor: Actor) {
        if actor.kind() == Kind::Run {
            self.containers.borrow_mut().remove(&actor.name());
        } else {
            let engine = &self.engines[actor.0.site as usize];
            engine.run(&["rm", "-f", &actor.name()]).ok();
        }
    }

    pub(super) fn gateway(&self, site: Site) -> &Host {
        &self.gateways[site as usize]
    }

    pub(super) fn machine(&self, actor: Actor) -> &Host {
        let machine = self.machines.get(&actor.name());
        machine.unwrap_or_else(|| self.gateway(actor.0.site))
    }

    /// Changes the mode of the network.
    pub(super) fn set_policy(&self, verb: &str) {
        weft(&self.hub, &format!("policy {verb} default")).ok();
    }

    pub(super) fn run(&self, actor: Actor, line: &str) -> Out {
        let name = actor.name();
        match actor.kind() {
            Kind::Run => self.containers.borrow()[&name].command(line),
            Kind::Docker => self.engines[actor.0.site as usize].exec(&name, &words(line)),
            _ => self.machine(actor).command(line),
        }
    }

    /// Opens a connection that is never idle.
    pub(super) fn hold(&self, actor: Actor, address: &str, log: &str) -> Spawned {
        let name = actor.name();
        let to = format!("{address}:80");
        let host = self.machine(actor);
        match actor.kind() {
            Kind::Run => self.containers.borrow()[&name].spawn_tool(host, log, &["hold", &to]),
            Kind::Docker => host.spawn(log, &["docker", "exec", &name, "lab-tool", "hold", &to]),
            _ => host.spawn_tool(log, &["hold", &to]),
        }
    }

    /// The IPv4 address at which clients reach a server.
    pub(super) fn address(&self, server: Actor) -> String {
        let gateway = self.gateway(server.0.site);
        match server.kind() {
            Kind::Outsider => self.machine(server).v4().to_string(),
            Kind::Host => gateway.overlay_ip().to_string(),
            _ => {
                let rows = weft(gateway, "ps --local --json").json();
                let name = server.name().into();
                let mut rows = rows.as_array().unwrap().iter();
                let row = rows.find(|row| row["names"].as_array().unwrap().contains(&name));
                text(&row.unwrap()["ip"]).to_owned()
            }
        }
    }
}

fn actors(with_docker: bool) -> Vec<Actor> {
    let mut actors = Vec::new();
    for kind in Kind::ALL {
        for site in [Site::Berlin, Site::Paris] {
            if with_docker || kind != Kind::Docker {
                actors
                    .extend([End::Server, End::Client].map(|end| Actor(Party { kind, site }, end)));
            }
        }
    }
    actors
}

fn start_spare(hub: &Host, actors: &[Actor]) -> Container {
    let servers = actors.iter().filter(|actor| actor.1 == End::Server);
    let labels = String::from_iter(servers.map(|actor| format!(" --label {}=pool", actor.name())));
    hub.serve_with("spare", &words(labels.trim()))
}

fn add_route(machine: &Host) {
    let line = format!("ip route add 10.32.0.0/12 via {GATEWAY}");
    machine.command(&line).ok();
}
