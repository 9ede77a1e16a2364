//! Daily deployments. Each has names of its own, and is removed two days later, often on another
//! host.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_core::node::{Command, Reply};
use weft_model::objects::{
    EndpointKind, NameSpec, NetworkSpec, PolicyChange, Rule, ServicePort, ServiceSpec,
};
use weft_model::{EndpointId, Label, Proto};

use super::Year;
use crate::nodes::some_address;

/// Number of services, of rules and of names per deployment.
pub(super) const SIZE: usize = 12;
pub(super) const NETWORKS: [&str; 2] = ["default", "blue"];

pub(super) struct Deployment {
    pub(super) names: Vec<String>,
    containers: Vec<(usize, EndpointId)>,
}

fn label(text: &str) -> Label {
    Label::parse(text).expect("letters, digits and hyphens")
}

fn rule(name: &str) -> Rule {
    Rule {
        from: name.parse().expect("a name"),
        to: "db:5432".parse().expect("a name and a port"),
    }
}

/// Commands that create a service, a rule and a dotted name, each with records of the later kinds.
pub fn create(name: &str) -> [Command; 3] {
    let service = ServiceSpec {
        description: Some(format!("deployment {name}")),
        ..ServiceSpec::new(label(name), vec![ServicePort::new(Proto::Tcp, 80)])
    };
    let bound = NameSpec {
        name: format!("www.{name}").parse().expect("two labels"),
        ip: some_address(1),
    };
    [
        Command::CreateService(service),
        Command::ChangePolicy(vec![PolicyChange::Allow(rule(name))]),
        Command::AddName(bound),
    ]
}

/// Commands that remove the objects of [`create`].
pub fn remove(name: &str) -> [Command; 3] {
    [
        Command::RemoveService(label(name)),
        Command::ChangePolicy(vec![PolicyChange::Remove(rule(name))]),
        Command::RemoveName(format!("www.{name}").parse().expect("two labels"), None),
    ]
}

pub fn attach(network: &str) -> Command {
    Command::Attach {
        kind: EndpointKind::Container,
        names: Vec::new(),
        network: label(network),
        ip: None,
        labels: BTreeMap::new(),
    }
}

pub fn network(name: &str, prefix_len: u8) -> Command {
    let spec = NetworkSpec {
        name: label(name),
        prefix_len: Some(prefix_len),
        subnet: None,
        internal: false,
        multicast: None,
        docker_name: None,
    };
    Command::CreateNetwork(spec, Vec::new())
}

impl Year {
    pub(super) fn create_network(&mut self) {
        self.succeed(0, network(NETWORKS[1], 20));
        self.cluster.world.run_for(Duration::from_secs(5));
    }

    fn some_permanent_host(&mut self) -> usize {
        let mut hosts = self.live();
        hosts.retain(|host| *host < self.options.permanent);
        hosts[self.random.range(hosts.len() as u64) as usize]
    }

    pub(super) fn deploy(&mut self) {
        let host = self.some_permanent_host();
        let names = Vec::from_iter((0..SIZE).map(|nth| format!("app-{}-{nth}", self.day)));
        for command in names.iter().flat_map(|name| create(name)) {
            self.succeed(host, command);
        }
        let containers = self.attach_everywhere();
        self.deployments.push(Deployment { names, containers });
        if self.deployments.len() > 2 {
            let old = self.deployments.remove(0);
            let host = self.some_permanent_host();
            for command in old.names.iter().flat_map(|name| remove(name)) {
                self.succeed(host, command);
            }
            let live = self.live();
            for (host, id) in old
                .containers
                .into_iter()
                .filter(|(host, _)| live.contains(host))
            {
                self.succeed(host, Command::Release(id));
            }
        }
    }

    /// Starts a container on each live host in each network.
    pub(super) fn attach_everywhere(&mut self) -> Vec<(usize, EndpointId)> {
        let mut containers = Vec::new();
        for host in self.live() {
            for network in NETWORKS {
                let reply = match self.cluster.ask(host, attach(network)) {
                    Some(Ok(reply)) => Some(reply),
                    // The few unlocked addresses of a small network may run out while its owner's
                    // voters are dead.
                    _ if network != NETWORKS[0] => {
                        self.apply_advice();
                        self.succeed(host, attach(network))
                    }
                    _ => self.succeed(host, attach(network)),
                };
                if let Some(Reply::Attached(endpoint)) = reply {
                    containers.push((host, endpoint.id));
                }
            }
        }
        containers
    }

    pub(super) fn forget_containers(&mut self, host: usize) {
        for deployment in &mut self.deployments {
            deployment.containers.retain(|(at, _)| *at != host);
        }
    }
}
