//! Runs the same clients over weft and over a plain tunnel, and fails where weft does worse.
//!
//! ```text
//! outside --> published port --> client's host ==== tunnel ==== server's host --> server
//! client  --> virtual IP, or the server's address --^
//! ```

mod plain;
mod stack;

use std::net::{IpAddr, SocketAddr};

use crate::{Container, Host, Lab, Spawned};
use plain::PlainTunnel;
pub use stack::Site;
use stack::{Entry, Origin, Stack};

/// The host that a disturbance hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Client,
    Server,
}

/// Two hosts with weft and two with wireguard-go, all with running clients.
pub struct Comparison<'a> {
    lab: &'a Lab,
    weft: Stack,
    plain: Stack,
    /// A machine outside both.
    pub outside: Host,
    _containers: [Container; 2],
    _tunnel: PlainTunnel,
}

impl<'a> Comparison<'a> {
    /// `hosts` are the client's and the server's host, which are in one cluster.
    pub fn start(lab: &'a Lab, hosts: &[Host; 2]) -> Self {
        println!("starting the plain tunnel and the containers");
        let outside = lab.client("outside", &lab.subnet("o"));
        let tunnel = PlainTunnel::start(lab, hosts.each_ref().map(Host::subnet));
        let containers = [
            hosts[0].serve("client", &[]),
            hosts[1].serve_with("server", &["--name", "web", "-p", "8081:80"]),
        ];
        hosts[0].publish_web();

        println!("starting the clients");
        let mut weft = weft_stack(hosts, &containers);
        let mut plain = tunnel.stack();
        weft.start_clients(lab, &outside);
        plain.start_clients(lab, &outside);

        println!("the disturbance begins");
        Self {
            lab,
            weft,
            plain,
            outside,
            _containers: containers,
            _tunnel: tunnel,
        }
    }

    /// Returns weft's site and the plain tunnel's.
    pub fn sites(&self, side: Side) -> [&Site; 2] {
        [&self.weft, &self.plain].map(|stack| &stack.sites[side as usize])
    }

    /// Makes both client containers send 4 Mbit/s of UDP to their servers.
    pub fn flood(&self) -> [Spawned; 2] {
        [&self.weft, &self.plain].map(Stack::flood)
    }

    /// Waits until `weft why` on this side explains the way to the service with this text, such as
    /// the code of a fault.
    #[track_caller]
    pub fn wait_for_why(&self, side: Side, works: bool, text: &str) {
        let [site, _] = self.sites(side);
        let mut output = String::new();
        let is_true = self.lab.becomes_true(20, || {
            let out = site.host.weft(&["why", "client", "web:80", "--json"]);
            output.clone_from(&out.stdout);
            out.is_ok() == works && output.contains(text)
        });
        assert!(is_true, "expected works={works} and {text:?}: {output}");
    }

    /// Waits until `status`, `ready` and `why` say that both hosts serve.
    pub fn wait_until_reported_working(&self) {
        for Site { host, .. } in &self.weft.sites {
            self.lab
                .wait("status shows both hosts", 30, || host.alive() == 2);
            self.lab
                .wait("the host is ready", 30, || host.weft(&["ready"]).is_ok());
        }
        self.wait_for_why(Side::Client, true, "");
    }

    /// Ends the clients after the disturbance, and prints their results. Panics if a client failed
    /// only with weft, unless its name begins with one of `excused`.
    pub fn finish(mut self, excused: &[&str]) {
        println!("the disturbance is over");
        self.wait_until_reported_working();
        let weft = self.weft.stop_clients();
        let plain = self.plain.stop_clients();

        let mut table = format!("{:<32}{:<32}plain\n", "slowest request", "weft");
        let mut worse = Vec::new();
        for (name, outcome) in &weft {
            // Variants such as IPv6 are compared with the basic case.
            let reference = &plain[name.split(',').next().unwrap_or(name)];
            table += &format!("{name:<32}{:<31} {reference}\n", outcome.to_string());
            let is_excused = excused.iter().any(|prefix| name.starts_with(prefix));
            if outcome.error.is_some() && reference.error.is_none() && !is_excused {
                worse.push(name);
            }
        }
        println!("{table}");
        assert!(worse.is_empty(), "weft does worse: {worse:?}");

        self.lab
            .wait("weft leaves no more connections on the server", 20, || {
                self.weft.server_connections() <= self.plain.server_connections()
            });
        self.weft.wait_until_reachable(self.lab, &self.outside);
    }
}

fn weft_stack(hosts: &[Host; 2], containers: &[Container; 2]) -> Stack {
    let [near, _] = hosts;
    let [_, server] = containers;
    let service = near.weft(&["service", "inspect", "web", "--json"]).json();
    let [vip, vip6] = ["vip", "vip6"].map(|field| -> IpAddr {
        let text = service[field].as_str().expect("a service has addresses");
        text.parse().expect("an address")
    });

    let entries = vec![
        Entry::new("direct", Origin::Container, server.ip(), 80),
        Entry::new("direct, IPv6", Origin::Container, server.ip6(), 80),
        Entry::new("virtual IP", Origin::Container, vip, 80),
        Entry::new("virtual IP, IPv6", Origin::Container, vip6, 80),
        Entry::new("published", Origin::Outside, near.v4(), 8080),
        Entry::new("published, IPv6", Origin::Outside, near.v6(), 8080),
        Entry::new("published, by -p", Origin::Outside, near.v4(), 8081),
    ];
    let sites = [0, 1].map(|index| Site {
        host: hosts[index].clone(),
        daemon: hosts[index].daemon_pid(),
        container: format!("/proc/{}/ns/net", containers[index].pid()),
    });
    Stack::new(sites, entries, SocketAddr::from(([10, 47, 0, 1], 53)))
}
