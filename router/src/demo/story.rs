//! The steps of the demo. Each statement is verified, and the demo fails if one is not true.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde::Serialize;
use weft_model::control::Status;
use weft_model::objects::ServiceRow;

use super::part::parse;
use super::tell::Output;
use super::testbed::{PART, Testbed};
use super::wire::{Count, Wire};

pub(super) const HOSTS: [&str; 3] = ["alpha", "beta", "gamma"];
/// Number of requests to the virtual address. The chance that one of two backends gets none is 2 in
/// 2^24.
const QUESTIONS: u32 = 24;

/// Results, printed with `--json`.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Figures {
    /// Seconds until each host was ready, in order.
    pub(crate) up_secs: Vec<f64>,
    /// Responses from the virtual address, by node.
    pub(crate) vip: BTreeMap<String, usize>,
    /// Responses from the published port of each host.
    pub(crate) published: BTreeMap<String, usize>,
    /// Container engine that was used, if any.
    pub(crate) engine: Option<&'static str>,
    /// Traffic that passed the router.
    pub(crate) wire: Count,
    /// Median round-trip time of a request between containers on two hosts, in microseconds.
    pub(crate) round_trip_micros: u64,
    /// Throughput between containers on two hosts.
    pub(crate) mbit_per_second: f64,
    /// Requests while both servers were replaced. The demo fails unless all are answered.
    pub(crate) update_requests: usize,
    /// Seconds from a host's failure until all other hosts have declared it down.
    pub(crate) death_secs: f64,
    /// Seconds from the failure until the virtual address answered all requests again.
    pub(crate) recovery_secs: f64,
    /// Resources that could not be removed.
    pub(crate) leftovers: Vec<String>,
}

impl Figures {
    /// Summary as text.
    pub(crate) fn lines(&self) -> Vec<String> {
        let ups: Vec<String> = self.up_secs.iter().map(|s| format!("{s:.1}")).collect();
        vec![
            format!("hosts ready after            {} s", ups.join(", ")),
            format!(
                "HTTP request                 {} us (median, one connection, host to host, \
                 encrypted)",
                self.round_trip_micros
            ),
            format!(
                "download                     {:.1} Gbit/s (both hosts and the router share this \
                 machine)",
                self.mbit_per_second / 1000.0
            ),
            format!(
                "encrypted traffic            {} in {} packets or bursts, readable: {}",
                size(self.wire.bytes),
                self.wire.datagrams,
                self.wire.readable
            ),
            format!(
                "update of both servers       {} requests, none failed",
                self.update_requests
            ),
            format!(
                "failure of a host            detected after {:.1} s, service complete after \
                 {:.1} s",
                self.death_secs, self.recovery_secs
            ),
        ]
    }
}

/// A running demo.
pub(crate) struct Story {
    pub(crate) testbed: Testbed,
    pub(crate) figures: Figures,
    pub(super) output: Output,
}

impl Story {
    /// Performs all steps.
    pub(crate) fn tell(&mut self, keep: bool) -> anyhow::Result<()> {
        self.introduce();
        self.bring_up()?;
        let laptop = &self.testbed.site("laptop").addr;
        let wire = Wire::watch(&self.testbed.net.router, laptop)?;

        self.serve()?;
        self.resolve()?;
        self.ask_the_vip()?;
        self.ask_published_ports()?;
        self.attach_a_target()?;
        self.attach_a_container()?;
        self.measure()?;
        self.look_at_the_wire(wire.count())?;
        self.update()?;
        self.lose_a_host()?;

        if keep {
            self.open_a_shop()?;
            self.wait_for_ctrl_c();
        }
        Ok(())
    }

    fn introduce(&self) {
        self.title("weft demo: three simulated hosts on this machine, made of network namespaces");
        for site in &self.testbed.net.sites {
            let role = match site.name {
                "laptop" => "without weft: an outside client",
                _ => "will run weft",
            };
            self.note(&format!("{:<7} {:<15} {role}", site.name, site.addr));
        }
        self.note("A router namespace forwards between them; they have no other connection.");
    }

    /// Prints a command of weft, and runs it.
    pub(super) fn run(&self, host: &str, command: &str) -> anyhow::Result<String> {
        self.typed(host, &format!("weft {command}"));
        self.testbed.weft(host, command)
    }

    fn bring_up(&mut self) -> anyhow::Result<()> {
        self.chapter("One command per host");
        for host in HOSTS {
            let token = match host {
                "alpha" => None,
                _ => Some(self.run("alpha", "token")?),
            };
            let join = token.as_ref().map_or("", |_| " --join weft1_...");
            self.typed(host, &format!("weft up{join}"));
            let start = Instant::now();
            self.testbed.start_daemon(host, token.as_deref())?;
            self.figures.up_secs.push(start.elapsed().as_secs_f64());
        }

        self.testbed
            .wait_until("all three hosts see each other", || {
                self.all_see(&HOSTS, HOSTS.len())
            })?;
        let status: Status = self.testbed.ask("alpha", "status")?;
        self.success(&format!(
            "cluster {}: three equal nodes, addresses for containers from {}",
            status.cluster, status.range
        ));
        Ok(())
    }

    /// Whether each of `hosts` sees this number of nodes alive.
    pub(super) fn all_see(&self, hosts: &[&str], alive: usize) -> anyhow::Result<bool> {
        for host in hosts {
            if self.testbed.ask::<Status>(host, "status")?.nodes_alive != alive {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn serve(&self) -> anyhow::Result<()> {
        self.chapter("Two web servers in their own network namespaces, on two hosts");
        for host in ["alpha", "beta"] {
            self.start_web_server(host, &format!("web-{host}"))?;
        }

        self.run("gamma", "service create web --port 80 --publish 8080:80")?;
        self.wait_for_two_backends()?;
        self.success(
            "on every host, the service \"web\" has the same virtual address and two backends",
        );
        Ok(())
    }

    pub(super) fn start_web_server(&self, host: &str, name: &str) -> anyhow::Result<()> {
        self.typed(
            host,
            &format!("weft run --name {name} --name web -- SERVER"),
        );
        self.testbed.start_server(host, name)
    }

    pub(super) fn wait_for_two_backends(&self) -> anyhow::Result<()> {
        self.testbed
            .wait_until("every host knows both backends", || {
                for host in HOSTS {
                    let services: Vec<ServiceRow> = self.testbed.ask(host, "service ls")?;
                    if services.first().is_none_or(|s| s.backends.len() != 2) {
                        return Ok(false);
                    }
                }
                Ok(true)
            })
    }

    fn resolve(&self) -> anyhow::Result<()> {
        self.chapter("Name resolution in a container on gamma");
        for (name, kind) in [
            ("web-alpha", "container"),
            ("web-beta", "container"),
            ("web", "virtual address of the service"),
        ] {
            let found = self.wait_for_name(name)?;
            self.success(&format!("{name:<10} {found}   ({kind})"));
        }
        Ok(())
    }

    /// Waits until a name resolves on gamma, and returns its addresses.
    fn wait_for_name(&self, name: &str) -> anyhow::Result<String> {
        let mut found = String::new();
        self.testbed.wait_until(&format!("{name} resolves"), || {
            found = self.lookup(name).unwrap_or_default();
            Ok(!found.is_empty())
        })?;
        Ok(found)
    }

    fn lookup(&self, name: &str) -> anyhow::Result<String> {
        self.testbed.part("gamma", &format!("resolve {name}"))
    }

    fn ask_the_vip(&mut self) -> anyhow::Result<()> {
        self.chapter("Load balancing by the virtual address");
        self.typed(
            "gamma",
            &format!("weft run -- GET http://web/      ({QUESTIONS} requests)"),
        );
        let responses = self.ask_web()?;
        self.figures.vip = by_node(&responses)?;
        for (node, count) in &self.figures.vip {
            self.success(&format!("{count:>2} responses from {node}"));
        }

        ensure!(
            self.figures.vip.len() == 2,
            "all responses came from one backend"
        );
        if let Some((_, client)) = responses.lines().next().and_then(parse) {
            self.note(&format!(
                "The servers see the container's own address as the client's: {client}"
            ));
        }
        Ok(())
    }

    /// Sends requests to the virtual address from a container on gamma.
    fn ask_web(&self) -> anyhow::Result<String> {
        self.testbed
            .part("gamma", &format!("get web:80 {QUESTIONS}"))
    }

    fn attach_a_target(&self) -> anyhow::Result<()> {
        self.chapter("A server on the laptop, which runs no weft, joins through alpha");
        self.testbed.start_server("laptop", "nas")?;
        let attach = format!(
            "attach --outside {} --name nas",
            self.testbed.site("laptop").addr
        );
        self.typed("alpha", &format!("weft {attach}"));
        self.testbed.weft("alpha", &attach)?;
        self.wait_for_name("nas")?;

        self.typed("gamma", "weft run -- GET http://nas/");
        let response = self.testbed.part("gamma", "get nas:80 1")?;
        let alpha = &self.testbed.site("alpha").addr;
        ensure!(
            parse(response.trim()).is_some_and(|(_, client)| client == alpha),
            "the server did not see alpha's address: {response}"
        );
        self.success(&format!(
            "the laptop answers, and sees alpha's address: {alpha}"
        ));
        self.testbed.weft("alpha", "detach nas").map(drop)
    }

    fn ask_published_ports(&mut self) -> anyhow::Result<()> {
        self.chapter(
            "Published port 8080 on every host, from an outside client (gamma runs no server)",
        );
        let laptop = &self.testbed.site("laptop").addr;
        for host in HOSTS {
            let addr = &self.testbed.site(host).addr;
            let responses = self.ask_port("laptop", addr, 8)?;
            let nodes = by_node(&responses)?;
            let mut clients = responses.lines().filter_map(parse);
            ensure!(
                clients.all(|(_, client)| client == laptop),
                "a server did not see the client's address {laptop}: {responses}"
            );

            self.figures
                .published
                .insert(host.to_owned(), nodes.values().sum());
            let from: Vec<String> = nodes
                .iter()
                .map(|(node, count)| format!("{count} from {node}"))
                .collect();
            self.success(&format!(
                "http://{addr}:8080/  {}; client address {laptop}",
                from.join(", ")
            ));
        }

        by_node(&self.ask_port("gamma", "127.0.0.1", 4)?)?;
        self.success("http://127.0.0.1:8080/ works on gamma itself, too");
        Ok(())
    }

    /// Sends requests to the published port at an address, from a host itself.
    fn ask_port(&self, site: &str, addr: &str, times: u32) -> anyhow::Result<String> {
        self.testbed
            .weft(site, &format!("{PART} get {addr}:8080 {times}"))
    }

    /// Attaches a container of this machine's engine, if there is one.
    fn attach_a_container(&mut self) -> anyhow::Result<()> {
        let Some(engine) = self.testbed.find_engine() else {
            return Ok(());
        };

        let program = engine.program();
        self.chapter(&format!("A {program} container joins the network"));
        let name = match self.testbed.start_container(engine, "alpha") {
            Ok(name) => name,
            Err(error) => {
                self.note(&format!(
                    "Skipped, because {program} can't run a container here: {error:#}"
                ));
                return Ok(());
            }
        };

        self.typed("alpha", &format!("{program} run -d --name {name} IMAGE"));
        self.run("alpha", &format!("attach --container {name} --name shop"))?;
        self.wait_for_name("shop")?;
        by_node(&self.testbed.part("gamma", "get shop:80 1")?)?;
        self.success("http://shop/ works in a container on gamma");
        self.note(&format!(
            "If weft runs on the machine itself, `{program} run --network weft` does this \
             automatically."
        ));
        self.figures.engine = Some(program);
        Ok(())
    }

    fn measure(&mut self) -> anyhow::Result<()> {
        self.chapter("Performance between containers on gamma and alpha");
        let micros = self
            .testbed
            .part("gamma", "latency web-alpha:80")?
            .parse()?;
        let mbit = self.testbed.part("gamma", "load web-alpha:80")?.parse()?;
        self.figures.round_trip_micros = micros;
        self.figures.mbit_per_second = mbit;

        self.success(&format!("HTTP request: {micros} us (median)"));
        let gbit = mbit / 1000.0;
        self.success(&format!("download: {gbit:.1} Gbit/s, encrypted"));
        Ok(())
    }

    fn look_at_the_wire(&mut self, count: Count) -> anyhow::Result<()> {
        self.chapter("The hosts' traffic as seen by the router");
        self.figures.wire = count;
        let Count {
            datagrams,
            bytes,
            readable,
            others,
        } = count;
        ensure!(datagrams > 0, "no traffic between the hosts");
        ensure!(readable == 0, "{readable} packets were readable");
        ensure!(
            others == 0,
            "{others} packets between the hosts were not encrypted by weft"
        );

        self.success(&format!(
            "{datagrams} packets to UDP port 6783, {} (a burst counts as one)",
            size(bytes)
        ));
        self.success("none contains readable requests, responses or names");
        self.success("the hosts exchanged no other packets");
        self.note(
            "The keys come from a Noise handshake between the hosts. The laptop's plain \
            HTTP is not counted.",
        );
        Ok(())
    }

    fn lose_a_host(&mut self) -> anyhow::Result<()> {
        self.chapter("beta fails");
        self.typed(
            "beta",
            "kill -9 of the daemon, and its network cable is disconnected",
        );
        self.testbed.crash("beta")?;

        let start = Instant::now();
        let mut recovery = None;
        let mut death = None;
        self.testbed.wait_until(
            "the other hosts have detected the failure, and the service answers every request",
            || {
                if recovery.is_none() && self.has_recovered()? {
                    recovery = Some(start.elapsed().as_secs_f64());
                }
                if death.is_none() && self.all_see(&["alpha", "gamma"], 2)? {
                    death = Some(start.elapsed().as_secs_f64());
                }
                Ok(recovery.is_some() && death.is_some())
            },
        )?;
        let recovery = recovery.unwrap_or_default();
        let death = death.unwrap_or_default();
        self.figures.recovery_secs = recovery;
        self.figures.death_secs = death;

        let nodes = by_node(&self.ask_web()?)?;
        ensure!(
            nodes.keys().eq(["alpha"]),
            "responses from a dead backend: {nodes:?}"
        );
        self.success(&format!(
            "http://web/ answers {QUESTIONS} of {QUESTIONS} requests from alpha; complete after \
             {recovery:.1} s"
        ));
        self.success(&format!(
            "the other hosts declared beta down after {death:.1} s"
        ));

        for host in ["alpha", "gamma"] {
            let addr = &self.testbed.site(host).addr;
            by_node(&self.ask_port("laptop", addr, 4)?)?;
            self.success(&format!("http://{addr}:8080/ still works"));
        }
        Ok(())
    }

    /// Whether the service answers all requests of a series immediately. They have a short timeout,
    /// so that the time of the recovery is measured precisely.
    fn has_recovered(&self) -> anyhow::Result<bool> {
        let responses = self.testbed.part("gamma", "get web:80 8 250")?;
        Ok(responses.lines().all(|response| parse(response).is_some()))
    }

    fn wait_for_ctrl_c(&self) {
        self.title(
            "The demo keeps running (--keep). To end it, press ctrl-C. Some commands to try:",
        );
        let dir = self.testbed.run_dir("alpha");
        for command in ["ui", "flows --cluster", "status"] {
            self.note(&format!("WEFT_RUN_DIR={} weft {command}", dir.display()));
        }
        let netns = &self.testbed.site("alpha").netns;
        self.note(&format!("ip netns exec {netns} ip route"));

        while !self.testbed.is_stopped() {
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Counts the responses of each node. Returns an error if a request failed.
pub(super) fn by_node(responses: &str) -> anyhow::Result<BTreeMap<String, usize>> {
    let mut nodes = BTreeMap::new();
    for response in responses.lines() {
        let (node, _) = parse(response).with_context(|| format!("a request failed: {response}"))?;
        *nodes.entry(node.to_owned()).or_default() += 1;
    }
    Ok(nodes)
}

fn size(bytes: u64) -> String {
    match bytes {
        0..10_000 => format!("{bytes} bytes"),
        10_000..10_000_000 => format!("{} kB", bytes / 1000),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}
