//! weft with its defaults, and between hosts that trust the network between them.

use serde_json::Value as Json;
use weft_lab::{Container, Host, Lab};

use crate::pair::{End, Pair};

/// Label by which services select their backend.
const FAR: &str = "end=far";
/// Number of services beside the measured traffic.
const SERVICES: usize = 1000;
/// Number of containers on each host that the policy is about.
const CONTAINERS: usize = 100;
/// A process that only keeps the container alive.
const IDLE: [&str; 3] = ["sh", "-c", "echo ready; exec sleep infinity"];

pub(crate) fn make() -> Pair {
    let (lab, hosts) = testbed("weft");
    lab.cluster(&hosts);
    between(lab, hosts)
}

pub(crate) fn make_without_repair() -> Pair {
    let (lab, hosts) = testbed("weft-no-repair");
    lab.cluster_with(&hosts, [&["--no-repair"]; 2]);
    between(lab, hosts)
}

/// Restarts the pair's daemons, if it has any. They would remember the link's loss and congestion.
pub(crate) fn forget_link(pair: &Pair) {
    for host in pair.hosts.iter().filter(|host| host.socket().exists()) {
        host.weft(&["restart"]).ok();
    }
    pair.near
        .run(&["ping", "-qc3", "-i0.2", "-w30", &pair.address])
        .ok();
}

/// Adds a third member.
pub(crate) fn with_relay(pair: Pair) -> Pair {
    let relay = pair.lab.host("h3", &pair.lab.subnet("b"));
    relay.join(&pair.hosts[0]);
    pair
}

/// Containers with these flags: the near one, and the far one.
pub(super) fn make_limited(name: &str, flags: [&[&str]; 2]) -> Pair {
    let (lab, hosts) = testbed(name);
    lab.cluster(&hosts);
    between_with(lab, hosts, flags)
}

/// The kernel's VXLAN, as configured by weft.
pub(super) fn make_vxlan() -> Pair {
    with_carrier("vxlan", &["--trusted-subnet", "192.0.2.0/24"])
}

/// The same, encrypted by the kernel.
pub(super) fn make_esp() -> Pair {
    with_carrier("esp", &["--esp", "always"])
}

fn with_carrier(carrier: &str, flags: &[&str]) -> Pair {
    let (lab, hosts) = testbed(&format!("weft-{carrier}"));
    lab.cluster_with(&hosts, [flags; 2]);
    lab.wait("the hosts use this carrier", 30, || {
        hosts.iter().all(|host| {
            let rows = host.weft(&["peers", "--json"]).json();
            rows[0]["carrier"] == carrier
        })
    });
    between(lab, hosts)
}

/// VXLAN with services that select the far container, each published on both hosts.
pub(super) fn make_services() -> Pair {
    let pair = make_vxlan();
    let [host, other] = &pair.hosts;
    for n in 0..SERVICES {
        let (name, published) = (format!("s{n}"), format!("{}:80", 20_000 + n));
        let create = ["service", "create", &name, "--port", "80"];
        let of = ["--publish", &published, "--select", FAR];
        host.weft(&[&create[..], &of[..]].concat()).ok();
    }
    // The host where a connection starts balances it, so it must know all services.
    pair.lab.wait("both hosts know the services", 60, || {
        [host, other].iter().all(|host| {
            let rows = host.weft(&["service", "ls", "--json"]).json();
            let rows = rows.as_array().map_or(&[][..], Vec::as_slice);
            let served = |row: &&Json| row["backends"].as_array().is_some_and(|b| !b.is_empty());
            rows.iter().filter(served).count() == SERVICES
        })
    });
    pair
}

/// VXLAN under a policy that allows many pairs of containers, the measured one among them.
pub(super) fn make_policy() -> Pair {
    let mut pair = make_vxlan();
    let [clients, servers] = ["client", "server"];
    let many = |host: &Host, name: &str| -> Vec<Container> {
        let start = |_| Container::start(host, name, &[], &IDLE);
        (0..CONTAINERS).map(start).collect()
    };
    let started = std::thread::scope(|scope| {
        let [h1, h2] = &pair.hosts;
        let near = scope.spawn(|| many(h1, clients));
        let far = many(h2, servers);
        (near.join().expect("they start"), far)
    });
    pair.parts.push(Box::new(started));
    let [host, other] = &pair.hosts;
    for rule in [[clients, servers], ["near", "far"], ["far", "near"]] {
        host.weft(&[&["policy", "allow"], &rule[..]].concat()).ok();
    }
    host.weft(&["policy", "enforce", "default"]).ok();
    pair.lab.wait("both hosts enforce the policy", 60, || {
        let ls = other.weft(&["policy", "ls"]).ok();
        ls.contains("enforce: default")
    });
    pair
}

pub(crate) fn testbed(name: &str) -> (Lab, [Host; 2]) {
    let lab = Lab::new(name);
    let wire = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &wire));
    (lab, hosts)
}

/// Starts a container on each host of a cluster.
pub(crate) fn between(lab: Lab, hosts: [Host; 2]) -> Pair {
    between_with(lab, hosts, [&[], &["--label", FAR]])
}

fn between_with(lab: Lab, hosts: [Host; 2], flags: [&[&str]; 2]) -> Pair {
    let start = |host: &Host, name, flags: &[&str]| Container::start(host, name, flags, &IDLE);
    let near = start(&hosts[0], "near", flags[0]);
    let far = start(&hosts[1], "far", flags[1]);
    let ends = [&near, &far].map(|container| End::of_process(container.pid()));
    let address = far.ip().to_string();
    Pair::new(lab, hosts, ends, address, vec![Box::new((near, far))])
}
