//! Turns policies into the permits of pods. No I/O.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use weft_model::EndpointId;
use weft_model::PodId;
use weft_model::isolation::{Direction, GroupId, Isolation, Permit, PodRules, Port, Transport};
use weft_model::objects::POD_NAMESPACE_LABEL;
use weft_model::view::View;

use crate::cluster::{Cluster, Namespaces, PeerRule, Pod, PodQuery, Policy, PortRule};

/// Returns the rules for these pods, and for all others that are attached to this host.
pub(crate) fn compile(cluster: &Cluster, view: &View, pods: &BTreeSet<PodId>) -> Isolation {
    let mut compiler = Compiler::new(cluster, view);
    let attached = view.own_endpoints();
    let mut local: BTreeSet<PodId> = attached
        .filter_map(|endpoint| compiler.isolation.pod_of(endpoint))
        .collect();
    local.extend(pods);

    for id in local {
        if let Some(pod) = cluster.pods.get(&id) {
            let rules = PodRules {
                ingress: compiler.all_permits(pod, Direction::Ingress),
                egress: compiler.all_permits(pod, Direction::Egress),
            };
            compiler.isolation.pods.insert(id, rules);
        }
    }
    compiler.isolation
}

/// Returns the policies that isolate a pod in this direction, with their names.
pub(crate) fn isolating<'a>(
    cluster: &'a Cluster,
    pod: &'a Pod,
    direction: Direction,
) -> impl Iterator<Item = (&'a str, &'a Policy)> {
    let policies = cluster.policies_in(&pod.namespace);
    policies.filter(move |(_, policy)| {
        policy.rules(direction).is_some() && policy.pods.selects(&pod.labels)
    })
}

/// For each number that a named port has, the group of pods in which it has that number.
type PortGroups = Vec<(Port, GroupId)>;

pub(crate) struct Compiler<'a> {
    cluster: &'a Cluster,
    by_namespace: BTreeMap<&'a str, Vec<(PodId, &'a Pod)>>,
    /// By the group among which they are searched, and the protocol and name of the port.
    port_groups: BTreeMap<(Option<GroupId>, Transport, &'a str), PortGroups>,
    /// Has the groups of all permits that were returned.
    pub(crate) isolation: Isolation,
}

impl<'a> Compiler<'a> {
    pub(crate) fn new(cluster: &'a Cluster, view: &View) -> Self {
        let mut by_namespace: BTreeMap<&str, Vec<(PodId, &Pod)>> = BTreeMap::new();
        for (id, pod) in &cluster.pods {
            let pods = by_namespace.entry(&pod.namespace).or_default();
            pods.push((*id, pod));
        }

        let isolation = Isolation {
            unlabelled: unlabelled(&by_namespace, view),
            ..Isolation::default()
        };
        Self {
            cluster,
            by_namespace,
            port_groups: BTreeMap::new(),
            isolation,
        }
    }

    fn all_permits(&mut self, pod: &'a Pod, direction: Direction) -> Option<BTreeSet<Permit>> {
        let mut all: Option<BTreeSet<Permit>> = None;
        for (_, policy) in isolating(self.cluster, pod, direction) {
            let permits = self.permits(policy, pod, direction);
            all.get_or_insert_default().extend(permits);
        }
        all
    }

    /// Returns the connections that one policy allows a pod.
    pub(crate) fn permits(
        &mut self,
        policy: &'a Policy,
        pod: &Pod,
        direction: Direction,
    ) -> Vec<Permit> {
        let mut permits = Vec::new();
        for rule in policy.rules(direction).unwrap_or_default() {
            for peer in &rule.peers {
                let any_port = self.permit_for(peer);
                for port in &rule.ports {
                    permits.extend(self.at_port(&any_port, port, pod, direction));
                }
            }
        }
        permits
    }

    fn permit_for(&mut self, peer: &PeerRule) -> Permit {
        let mut permit = Permit::default();
        match peer {
            PeerRule::Any => {}
            PeerRule::Block(block) => permit.block = Some(block.clone()),
            PeerRule::Pods(group, query) => {
                if !self.isolation.groups.contains_key(group) {
                    let members = self.members(query);
                    self.isolation.groups.insert(*group, members);
                }
                permit.group = Some(*group);
            }
        }
        permit
    }

    /// Restricts a permit of `pod` to a port. A name is that of the server's port.
    fn at_port(
        &mut self,
        permit: &Permit,
        port: &'a PortRule,
        pod: &Pod,
        direction: Direction,
    ) -> Vec<Permit> {
        let restricted = |ports, group| Permit {
            ports,
            group,
            block: permit.block.clone(),
        };

        match (port, direction) {
            (PortRule::Any, _) => vec![permit.clone()],
            (PortRule::Range(range), _) => vec![restricted(Some(*range), permit.group)],
            (PortRule::Named(transport, name), Direction::Ingress) => {
                let ports = named_ports(pod, *transport, name);
                ports
                    .map(|port| restricted(Some(port.into()), permit.group))
                    .collect()
            }
            (PortRule::Named(transport, name), Direction::Egress) => {
                let groups = self.port_groups(permit.group, *transport, name).into_iter();
                groups
                    .map(|(port, group)| restricted(Some(port.into()), Some(group)))
                    .collect()
            }
        }
    }

    /// Divides a group, or all pods, by the number of a named port.
    fn port_groups(
        &mut self,
        among: Option<GroupId>,
        transport: Transport,
        name: &'a str,
    ) -> PortGroups {
        if let Some(known) = self.port_groups.get(&(among, transport, name)) {
            return known.clone();
        }

        let candidates: Vec<PodId> = match among {
            Some(group) => self.isolation.groups[&group].iter().copied().collect(),
            None => self.cluster.pods.keys().copied().collect(),
        };
        let mut by_port: BTreeMap<Port, BTreeSet<PodId>> = BTreeMap::new();
        for id in candidates {
            for port in named_ports(&self.cluster.pods[&id], transport, name) {
                by_port.entry(port).or_default().insert(id);
            }
        }

        let mut groups = Vec::new();
        for (port, members) in by_port {
            let group = GroupId::new(&format!("{among:?} {name} {port:?}"));
            self.isolation.groups.insert(group, members);
            groups.push((port, group));
        }
        self.port_groups
            .insert((among, transport, name), groups.clone());
        groups
    }

    fn members(&self, query: &PodQuery) -> BTreeSet<PodId> {
        let namespaces: Vec<&str> = match &query.namespaces {
            Namespaces::Named(name) => vec![name],
            Namespaces::Selected(selector) => {
                let all = self.cluster.namespaces.iter();
                all.filter(|(_, namespace)| selector.selects(&namespace.labels))
                    .map(|(name, _)| name.as_str())
                    .collect()
            }
        };

        namespaces
            .into_iter()
            .filter_map(|name| self.by_namespace.get(name))
            .flatten()
            .filter(|(_, pod)| query.pods.selects(&pod.labels))
            .map(|(id, _)| *id)
            .collect()
    }
}

fn named_ports(pod: &Pod, transport: Transport, name: &str) -> impl Iterator<Item = Port> {
    let ports = pod.named_ports.iter();
    ports
        .filter(move |(own, port)| own == name && port.transport == transport)
        .map(|(_, port)| *port)
}

/// Finds the pods of endpoints without a UID. The name counts more than the address, which appears
/// late in the API server, and stays there for a pod on a lost node.
fn unlabelled(
    by_namespace: &BTreeMap<&str, Vec<(PodId, &Pod)>>,
    view: &View,
) -> BTreeMap<EndpointId, PodId> {
    let mut found = BTreeMap::new();
    for endpoint in view
        .known_endpoints()
        .filter(|e| e.is_pod() && e.pod_id().is_none())
    {
        // A full record may lack the namespace.
        let candidates: Vec<&(PodId, &Pod)> = match endpoint.labels.get(POD_NAMESPACE_LABEL) {
            Some(namespace) => by_namespace
                .get(namespace.as_str())
                .into_iter()
                .flatten()
                .collect(),
            None => by_namespace.values().flatten().collect(),
        };

        let (namesakes, others): (Vec<_>, Vec<_>) = candidates
            .into_iter()
            .partition(|(_, pod)| endpoint.is_pod_called(&pod.namespace, &pod.name));

        // A namesake with another address may have replaced a pod that was deleted by force. Or it
        // is the pod itself after a reboot, and then other pods' addresses are outdated too.
        let id = if namesakes.is_empty() {
            pod_at(&others, Some(endpoint.ip))
        } else {
            pod_at(&namesakes, Some(endpoint.ip)).or_else(|| pod_at(&namesakes, None))
        };
        found.extend(id.map(|id| (endpoint.id, id)));
    }
    found
}

/// Returns a pod with this address. Of several, every host selects the same one.
fn pod_at(pods: &[&(PodId, &Pod)], address: Option<Ipv4Addr>) -> Option<PodId> {
    let matching = pods.iter().filter(|(_, pod)| pod.address == address);
    matching.map(|(id, _)| *id).max()
}
