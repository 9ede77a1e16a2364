//! `weft up --on` in the networks that people have: clouds with 1:1 NAT, homes and jump hosts.

use std::fmt::Display;

use weft_lab::{Cloud, Host, Lab, Out, SecurityGroup, Server, Subnet, assert_no_warning};

use super::{Laptop, done};
use crate::clouds::PRIVATE;

/// A laptop, and servers that it reaches by their names.
struct World {
    laptop: Laptop,
    servers: Vec<Server>,
    internet: Subnet,
    lab: Lab,
}

impl World {
    fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let internet = lab.subnet("a");
        Self {
            laptop: Laptop::boot(&lab.host("laptop", &internet)),
            servers: Vec::new(),
            internet,
            lab,
        }
    }

    /// Boots a server that has the program. `ssh` has its lines of the laptop's configuration.
    fn add(&mut self, host: &Host, ssh: impl Display) {
        let server = Server::boot(host);
        server
            .run(&["ln", "-s", &Host::binary("weft"), "/usr/bin/weft"])
            .ok();
        server.write("/etc/weft/weft.toml", "esp = \"never\"\n");
        self.laptop.may_enter(&server, "root");
        let entry = format!("Host {}\n{ssh}", host.name());
        self.laptop
            .0
            .sh(&format!("echo '{entry}' >>~root/.ssh/config"))
            .ok();
        self.servers.push(server);
    }

    fn rent(&mut self, name: &str, cloud: &Cloud) {
        let host = cloud.host(&self.lab, name);
        self.add(&host, format!("HostName {}", cloud.public(&host)));
    }

    fn rent_in_new_cloud(&mut self, name: &str, prefix: [u8; 3]) -> Cloud {
        let cloud = self.lab.cloud(&format!("c-{name}"), &self.internet, prefix);
        self.rent(name, &cloud);
        cloud
    }

    /// Adds a server behind a router that forwards only SSH, and has another port for each peer.
    fn add_at_home(&mut self, name: &str) {
        let home = self.lab.random_nat(&format!("r-{name}"), &self.internet);
        let host = self.lab.host(name, &home);
        let router = home.forward(2222, &host, 22);
        self.add(&host, format!("HostName {router}\nPort 2222"));
    }

    fn up(&self, hosts: &str) -> Out {
        self.laptop.weft(&["up", "--json", "--on", hosts])
    }

    /// Creates the cluster with the hosts in each order, checks it, and removes it.
    fn in_each_order(&self, check: impl Fn()) {
        let names = Vec::from_iter(self.servers.iter().map(|server| server.host().name()));
        for order in orders(&names) {
            println!("order: {order:?}");
            self.up(&order.join(",")).ok();
            self.assert_whole();
            check();
            self.reset();
        }
    }

    fn reset(&self) {
        for server in &self.servers {
            server.sh("weft reset --yes").ok();
        }
    }

    /// All hosts exchange packets in the overlay, and none reports a problem.
    fn assert_whole(&self) {
        let addresses = Vec::from_iter(
            self.servers
                .iter()
                .map(|server| server.status()["host_ip"].clone()),
        );
        for server in &self.servers {
            for address in &addresses {
                let ping = format!("ping -c1 -W1 {address}");
                self.lab.wait(&ping, 20, || server.sh(&ping).is_ok());
            }
            assert_no_warning(&server.status());
        }
    }

    /// Waits until a server's path to a peer is a direct one, to an address with this beginning.
    fn wait_for_path(&self, from: usize, to: &str, beginning: &str) {
        self.lab
            .wait(&format!("the path to {to} goes to {beginning}"), 30, || {
                let peers = self.servers[from].sh("weft peers --json").json();
                let mut rows = peers.as_array().unwrap().iter();
                let row = rows.find(|row| row["name"] == to);
                row.and_then(|row| row["path"].as_str())
                    .is_some_and(|path| path.starts_with(beginning))
            });
    }
}

fn orders<'a>(names: &[&'a str]) -> Vec<Vec<&'a str>> {
    if names.is_empty() {
        return vec![Vec::new()];
    }
    let with_first = |first: &&'a str| {
        let rest = Vec::from_iter(names.iter().copied().filter(|name| name != first));
        let each = orders(&rest).into_iter();
        Vec::from_iter(each.map(|order| [vec![*first], order].concat()))
    };
    names.iter().flat_map(with_first).collect()
}

#[test]
fn two_clouds_with_one_image_and_one_private_address() {
    let mut world = World::new("two-clouds");
    for name in ["h1", "h2"] {
        world.rent_in_new_cloud(name, PRIVATE);
    }
    for server in &world.servers {
        server.sh("hostname debian").ok();
        server.write("/root/.bashrc", "echo Welcome; printf '{no line end'\n");
    }
    assert!(world.laptop.0.sh("ssh h1 true").ok().contains("Welcome"));

    world.in_each_order(|| {
        let statuses = world
            .laptop
            .weft(&["--on", "h1,h2", "status", "--json"])
            .json();
        let mut names = [0, 1].map(|host| statuses[host]["output"]["name"].as_str().unwrap());
        names.sort_unstable();
        assert_eq!(names, ["debian", "debian-2"]);
        let alone = world
            .laptop
            .weft(&["--on", "h1", "status", "--json"])
            .json();
        assert_eq!(alone["nodes_alive"], 2);

        // Both outputs share one pipe, which fills up.
        let weft = Host::binary("weft");
        let piped = |command| {
            let line = format!("{weft} --on h1 {command} 2>&1 | (sleep 0.5; wc -c)");
            world.laptop.0.run(&["bash", "-o", "pipefail", "-c", &line])
        };
        assert_eq!(piped("exec -- head -c 1000000 /dev/zero").ok(), "1000000");
        let mistake = piped("status --nonsense");
        assert!(
            !mistake.is_ok() && mistake.stdout.trim() != "0",
            "{mistake}"
        );
    });
}

#[test]
fn three_clouds_of_which_one_has_ipv6() {
    let mut world = World::new("three-clouds");
    let cloud = world.lab.cloud_with_ipv6("dual", &world.internet, PRIVATE);
    world.rent("h1", &cloud);
    world.rent_in_new_cloud("h2", PRIVATE);
    world.rent_in_new_cloud("h3", [10, 128, 0]);
    world.in_each_order(|| {
        for (from, to) in [(0, "h2"), (1, "h3"), (2, "h1")] {
            world.wait_for_path(from, to, "192.0.2.");
        }
    });
}

#[test]
fn two_machines_of_one_cloud_use_their_private_network() {
    let mut world = World::new("one-cloud");
    let cloud = world.rent_in_new_cloud("a1", PRIVATE);
    world.rent("a2", &cloud);
    world.rent_in_new_cloud("far", PRIVATE);
    world.in_each_order(|| {
        world.wait_for_path(0, "a2", "172.20.0.12:");
        world.wait_for_path(1, "a1", "172.20.0.11:");
        world.wait_for_path(1, "far", "192.0.2.");
    });
}

#[test]
fn home_server_and_rented_one_join_either_cluster() {
    let mut world = World::new("home");
    world.add_at_home("home");
    world.rent_in_new_cloud("rented", PRIVATE);
    world.in_each_order(|| {});

    let error = world.up("home,root@home").fails_with(1);
    assert!(
        error.contains("root@home: is the same machine as home"),
        "{error}"
    );
    world.servers[0].sh("weft reset --yes").ok();

    for (existing, rows) in [(0, ["was up", "joined"]), (1, ["joined", "was up"])] {
        world.servers[existing].sh("weft up").ok();
        assert_eq!(done(&world.up("home,rented").json()), rows);
        world.assert_whole();
        world.reset();
    }
}

#[test]
fn two_homes_wait_for_the_rented_server_that_both_reach() {
    let mut world = World::new("homes");
    world.add_at_home("home1");
    world.add_at_home("home2");
    world.rent_in_new_cloud("rented", PRIVATE);
    world.in_each_order(|| {});
}

#[test]
fn jump_host_and_tunnel_hide_addresses_of_all_but_one_host() {
    let mut world = World::new("jump");
    let cloud = world.rent_in_new_cloud("bastion", PRIVATE);
    let inner = cloud.host(&world.lab, "inner");
    let entry = format!("echo {} inner.internal >>/etc/hosts", inner.v4());
    world.servers[0].sh(&entry).ok();
    world.add(&inner, "HostName inner.internal\nProxyJump bastion");

    let other = world.lab.cloud("other", &world.internet, [10, 128, 0]);
    let far = other.host(&world.lab, "far");
    world.add(&far, "HostName 127.0.0.1\nPort 2200");
    let tunnel = format!(
        "ssh -fN -L 2200:{}:22 bastion >/dev/null 2>&1",
        other.public(&far)
    );
    world.laptop.0.sh(&tunnel).ok();
    world.in_each_order(|| {});
}

#[test]
fn blocked_port_is_named_and_new_public_addresses_are_found() {
    let mut world = World::new("security-group");
    let clouds = ["h1", "h2"].map(|name| world.rent_in_new_cloud(name, PRIVATE));
    let public = [0, 1].map(|n| clouds[n].public(world.servers[n].host()));
    let bridge = "ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0
        ip link add port master docker0 up type veth peer name end; ip link set end up";
    world.servers[1].sh(bridge).ok();

    clouds[0].set_security_group(SecurityGroup::Blocked);
    let error = world.up("h1,h2").fails_with(1);
    let tried = public.map(|ip| format!("{ip}:6783"));
    for part in [
        &tried[0],
        &tried[1],
        "UDP port 6783 on h1",
        "security group",
    ] {
        assert!(error.contains(part), "{error}");
    }
    assert!(
        !error.contains("172.17.") && !error.contains("--via"),
        "{error}"
    );

    // One open port is enough.
    clouds[0].set_security_group(SecurityGroup::Closed);
    assert_eq!(done(&world.up("h1,h2").json()), ["was up", "joined"]);
    world.assert_whole();

    // Both machines are stopped and started.
    let mut hosts = Vec::new();
    for (cloud, server) in clouds.iter().zip(&world.servers) {
        server.sh("weft down").ok();
        hosts.push(cloud.readdress(server.host()).to_string());
    }
    clouds[0].set_security_group(SecurityGroup::Blocked);
    let error = world.up(&hosts.join(",")).fails_with(1);
    let advice = format!(
        "lacks contact with other hosts; open UDP port 6783 on {}",
        hosts[0]
    );
    assert!(error.contains(&advice), "{error}");

    clouds[0].set_security_group(SecurityGroup::Open);
    assert_eq!(done(&world.up(&hosts.join(",")).json()), ["was up"; 2]);
    world.assert_whole();
}
