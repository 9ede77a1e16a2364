//! The cluster in which commands are timed.

use std::fmt::Write as _;

use weft_lab::{Container, Host, Lab};

use crate::hosts::is_idle;

const HOSTS: usize = 3;
/// Numbers of the small cluster.
const CONTAINERS: usize = 10;
const SERVICES: usize = 100;
const NAMES: usize = 30;
const RULES: usize = 30;
/// Containers with the same label, which are the backends of a service.
const REPLICAS: usize = 2;

pub(super) struct Cluster {
    containers: Vec<Container>,
    hosts: Vec<Host>,
    lab: Lab,
    size: usize,
}

impl Cluster {
    /// Starts the hosts, and writes `cluster.toml` for the first. `size`: multiple of the small
    /// cluster.
    pub(super) fn begin(size: usize) -> Self {
        let lab = Lab::new("commands");
        let wire = lab.subnet("a");
        let hosts = (0..HOSTS).map(|n| lab.host(&format!("h{n}"), &wire));
        let hosts = Vec::from_iter(hosts);
        lab.cluster(&hosts);

        let file = hosts[0].dir().join("cluster.toml");
        std::fs::write(file, objects(size)).expect("the host's directory can be written");
        Self {
            containers: Vec::new(),
            hosts,
            lab,
            size,
        }
    }

    pub(super) fn start_containers(&mut self) {
        let count = CONTAINERS * self.size;
        for (place, host) in self.hosts.iter().enumerate() {
            for n in (place..count).step_by(self.hosts.len()) {
                let label = format!("tier=t{}", n / REPLICAS);
                let container = host.serve_with(&format!("c{n}"), &["--label", &label]);
                self.containers.push(container);
            }
        }
    }

    pub(super) fn settle(&self) {
        self.lab.wait_members(&self.hosts);
        self.lab.becomes_true(10, is_idle);
    }

    /// Returns the host on which commands run.
    pub(super) fn host(&self) -> &Host {
        &self.hosts[0]
    }
}

fn objects(size: usize) -> String {
    let tiers = CONTAINERS * size / REPLICAS;
    let mut file = String::new();
    for n in 0..SERVICES * size {
        let (port, tier) = (10_000 + 3 * n, n % tiers);
        let _ = writeln!(
            file,
            "[services.s{n}]\npublish = '{port}:80'\nselect = 'tier=t{tier}'"
        );
    }

    file += "[names]\n";
    for n in 0..NAMES * size {
        let _ = writeln!(file, "n{n} = '198.18.{}.{}'", n / 200, n % 200 + 1);
    }

    let rule = |n| {
        format!(
            "tier=t{} tier=t{}:{}",
            n % tiers,
            (7 * n + 1) % tiers,
            80 + n
        )
    };
    let rules = Vec::from_iter((0..RULES * size).map(rule));
    file + &format!("[policy]\nallow = {rules:?}\n")
}
