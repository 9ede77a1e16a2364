//! Indexes for frequent lookups, by name and by address.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;
use std::net::{IpAddr, Ipv4Addr};

use weft_model::admissions::{admissions, clients, is_closed_to_own_host};
use weft_model::objects::{Domain, Endpoint, Liveness, ProjectService, Selector};
use weft_model::view::{Away, View};
use weft_model::{Label, NetworkName, NodeId};

use super::ClientKind;
use ipnet::IpNet;

/// Index of a view, whose services and `weft dns add` names are sorted by name already.
///
/// It is rebuilt after each change, however many containers exist. So it stores little for each,
/// and nothing that a lookup can derive.
pub(super) struct Index {
    /// Hashes of container names, sorted, with the containers' positions in the view.
    containers: Vec<(u64, u32)>,
    /// Hashes of the names that Compose projects have on any member, each with its project.
    project_names: HashSet<u64>,
    /// Positions of the services for `endpoint_mode: vip`, by project and name.
    project_vips: HashMap<String, HashMap<String, Vec<usize>>>,
    hash: RandomState,
    /// Overlay addresses of hosts by name. Two hosts may share a name, which then resolves to both.
    pub(super) nodes: HashMap<String, Vec<Ipv4Addr>>,
    hosts: BTreeSet<Ipv4Addr>,
    /// Overlay address of this host.
    pub(super) own_host: Option<Ipv4Addr>,
    down: BTreeSet<NodeId>,
    pub(super) own_pods: BTreeSet<Ipv4Addr>,
    /// Subnets of this host's LANs, each with the address of its endpoint.
    pub(super) own_lans: Vec<(IpNet, Ipv4Addr)>,
    /// Outside targets by each of their names, also while their gateways are down.
    pub(super) targets: HashMap<String, Vec<Endpoint>>,
    /// Networks from which policy rules allow connections to a container.
    opened: BTreeMap<Ipv4Addr, BTreeSet<NetworkName>>,
    /// Names outside of the cluster that policy rules have.
    pub(super) outside: BTreeSet<Domain>,
}

impl Index {
    pub(super) fn new(view: &View) -> Self {
        let hash = RandomState::new();
        let mut containers = Vec::with_capacity(view.endpoints.len());
        let mut nodes: HashMap<String, Vec<Ipv4Addr>> = HashMap::new();
        let mut hosts = BTreeSet::new();
        let mut own_host = None;
        for (index, endpoint) in (0u32..).zip(&view.endpoints) {
            if endpoint.is_workload() {
                let names = all_names(endpoint);
                containers.extend(names.map(|name| (hash.hash_one(name), index)));
                continue;
            }

            hosts.insert(endpoint.ip);
            if endpoint.node == view.me {
                own_host.get_or_insert(endpoint.ip);
            }
            if let Some(member) = view.member(&endpoint.node) {
                let ips = nodes.entry(member.name.as_str().to_owned()).or_default();
                ips.push(endpoint.ip);
            }
        }
        containers.sort_unstable();

        let down = view.members.iter().filter(|m| m.liveness == Liveness::Down);
        Self {
            containers,
            project_names: project_names(view, &hash),
            project_vips: project_vips(view),
            hash,
            nodes,
            hosts,
            own_host,
            down: down.map(|m| m.id).collect(),
            own_pods: view.own_pods().collect(),
            own_lans: view
                .own_externals()
                .flat_map(|e| e.subnets().iter().map(|&subnet| (subnet, e.ip)))
                .collect(),
            targets: targets(view),
            opened: opened(view),
            outside: view
                .rules
                .iter()
                .filter_map(|rule| rule.to.at.domain())
                .collect(),
        }
    }

    /// Containers of this name that the client can see, without spare copies.
    pub(super) fn visible<'a>(
        &self,
        view: &'a View,
        client_kind: &ClientKind,
        name: &str,
    ) -> impl Iterator<Item = &'a Endpoint> {
        let named = self.named(view, name);
        named.filter(move |endpoint| !endpoint.is_spare && self.sees(client_kind, endpoint))
    }

    /// Containers of this name in all networks.
    pub(super) fn named<'a>(
        &self,
        view: &'a View,
        name: &str,
    ) -> impl Iterator<Item = &'a Endpoint> + Clone {
        let hash = self.hash.hash_one(name);
        let first = self.containers.partition_point(|(other, _)| *other < hash);
        let alike = self.containers[first..].iter();
        let alike = alike.take_while(move |(other, _)| *other == hash);
        let endpoints = alike.map(|(_, index)| &view.endpoints[*index as usize]);
        endpoints.filter(move |endpoint| endpoint.has_name(name))
    }

    /// Whether a Compose project has a stopped or unreachable container of this name.
    pub(super) fn is_project_name(&self, project: &str, name: &str) -> bool {
        let hash = self.hash.hash_one((project, name));
        self.project_names.contains(&hash)
    }

    /// Returns the positions of the services for a name of a project, one for each network.
    pub(super) fn vips_of(&self, project: &str, name: &str) -> &[usize] {
        let names = self.project_vips.get(project);
        let positions = names.and_then(|names| names.get(name));
        positions.map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether the client sees a container's names: in its own networks, and where a policy rule
    /// opens the container to one of them.
    pub(super) fn sees(&self, client_kind: &ClientKind, endpoint: &Endpoint) -> bool {
        let opened = self.opened.get(&endpoint.ip).into_iter().flatten();
        client_kind.sees(&endpoint.network)
            || opened.into_iter().any(|network| client_kind.sees(network))
    }

    /// Returns the containers that new connections should go to. It prefers the client's networks,
    /// and then its Compose project.
    pub(super) fn preferred<'a>(
        view: &View,
        client_kind: &ClientKind,
        endpoints: impl Iterator<Item = &'a Endpoint>,
    ) -> Vec<&'a Endpoint> {
        let mut preferred: Vec<&Endpoint> = endpoints.collect();
        prefer(&mut preferred, |e| client_kind.sees(&e.network));
        match client_kind {
            ClientKind::Project(_, project) => {
                prefer(&mut preferred, |e| e.project() == Some(&project.name))
            }
            ClientKind::Host => prefer(&mut preferred, |e| !is_closed_to_own_host(view, e)),
            ClientKind::Container(_) | ClientKind::Pod(_) => {}
        }
        view.replicas_by_name(preferred, |e| client_kind.is(e))
    }

    pub(super) fn is_up(&self, endpoint: &Endpoint) -> bool {
        !self.down.contains(&endpoint.node)
    }

    pub(super) fn is_host(&self, ip: Ipv4Addr) -> bool {
        self.hosts.contains(&ip)
    }
}

fn project_names(view: &View, hash: &RandomState) -> HashSet<u64> {
    let mut hashes = HashSet::new();
    for (_, part) in &view.projects {
        let names = part.services.iter().flat_map(ProjectService::query_names);
        hashes.extend(names.map(|name| hash.hash_one((part.project.as_str(), name.as_str()))));
    }

    // Other engines announce no projects.
    for Away { endpoint, .. } in view.away.iter().filter(|away| !away.is_removed) {
        if let Some(project) = endpoint.project() {
            let names = all_names(endpoint);
            hashes.extend(names.map(|name| hash.hash_one((project, name))));
        }
    }
    hashes
}

fn project_vips(view: &View) -> HashMap<String, HashMap<String, Vec<usize>>> {
    let mut projects: HashMap<String, HashMap<String, Vec<usize>>> = HashMap::new();
    for (position, service) in view.services.iter().enumerate() {
        if let Some(vip) = service.spec.project_vip() {
            let names = projects.entry(vip.project.to_owned()).or_default();
            names.entry(vip.name.to_owned()).or_default().push(position);
        }
    }
    projects
}

fn targets(view: &View) -> HashMap<String, Vec<Endpoint>> {
    let mut targets: HashMap<String, Vec<Endpoint>> = HashMap::new();
    for target in view.outside_targets() {
        let names = target.names.iter().map(Label::to_string);
        let outside_name = target.outside_name().map(Domain::to_string);
        for name in names.chain(outside_name) {
            targets.entry(name).or_default().push(target.clone());
        }
    }
    targets
}

fn opened(view: &View) -> BTreeMap<Ipv4Addr, BTreeSet<NetworkName>> {
    let admissions = admissions(view);
    let networks = clients(view, &admissions)
        .into_iter()
        .map(|(from, clients)| {
            let containers = clients.iter().filter(|client| client.is_workload());
            let networks = containers.map(|client| client.network.clone());
            (from, networks.collect())
        });
    let networks: BTreeMap<&Selector, BTreeSet<NetworkName>> = networks.collect();

    let opened = admissions.iter().map(|(ip, admissions)| {
        let from = admissions
            .iter()
            .map(|admission| &networks[&admission.from]);
        (*ip, from.flatten().cloned().collect())
    });
    opened.collect()
}

/// Keeps the elements that match, if there are any.
pub(super) fn prefer(endpoints: &mut Vec<&Endpoint>, matches: impl Fn(&Endpoint) -> bool) {
    if endpoints.iter().any(|e| matches(e)) {
        endpoints.retain(|e| matches(e));
    }
}

/// Keeps one endpoint of each container, in a network that is not internal if there is one.
pub(super) fn keep_one_per_container(view: &View, endpoints: &mut Vec<&Endpoint>) {
    let is_internal = |e: &Endpoint| view.network(e.network.as_str()).is_some_and(|n| n.internal);
    endpoints.sort_by_key(|&e| (is_internal(e), &e.network));

    // An engine's containers differ in their first names. Namesakes of `weft attach` need not.
    let mut seen: HashMap<_, &Endpoint> = HashMap::new();
    endpoints.retain(|&e| {
        let first = *seen
            .entry((e.node, e.project(), e.names.first()))
            .or_insert(e);
        let is_joined = e.project().is_some() || e.networks().contains(&first.network);
        first.network == e.network || !is_joined
    });
}

fn all_names(endpoint: &Endpoint) -> impl Iterator<Item = &str> {
    let names = endpoint.names.iter().map(Label::as_str);
    names.chain(endpoint.full_names())
}

/// Names of addresses, in order of preference.
pub(super) struct Reverse(BTreeMap<IpAddr, Vec<String>>);

impl Reverse {
    pub(super) fn new(view: &View) -> Self {
        let mut names = Self(BTreeMap::new());
        names.add(view.plan.dns4().into(), "dns".to_owned());
        for service in &view.services {
            names.add(service.vip.into(), service.spec.name.to_string());
        }

        let mut holders: HashMap<(&NetworkName, &str), usize> = HashMap::new();
        for endpoint in view.endpoints.iter().filter(|e| !e.is_spare) {
            for name in all_names(endpoint) {
                *holders.entry((&endpoint.network, name)).or_default() += 1;
            }
        }

        for endpoint in &view.endpoints {
            if endpoint.is_workload() {
                // Compose numbers the replicas of each host from 1. The last of their own names is
                // the container's id, which is also its default hostname.
                let is_shared = |name: &str| holders.get(&(&endpoint.network, name)) > Some(&1);
                let first = endpoint.names.first();
                if endpoint.project().is_some()
                    && first.is_some_and(|name| is_shared(name.as_str()))
                {
                    let own = all_names(endpoint).filter(|name| !is_shared(name));
                    for name in own.map(str::to_owned).chain([endpoint.id.to_string()]) {
                        names.add(endpoint.ip.into(), name);
                    }
                }

                // A service of the same name, or a drain, keeps an endpoint out of the answer for
                // its plain name.
                let own = &endpoint.names;
                let plain = own.iter().map(Label::to_string);
                let with_all = own.iter().map(|name| format!("all.{name}"));
                let with_network = own
                    .iter()
                    .map(|name| format!("{name}.{}", endpoint.network));
                for name in plain.chain(with_all).chain(with_network) {
                    names.add(endpoint.ip.into(), name);
                }
            }
        }

        for bound in &view.names {
            names.add(bound.ip, bound.name.to_string());
        }
        for endpoint in &view.endpoints {
            if endpoint.is_host()
                && let Some(member) = view.member(&endpoint.node)
            {
                names.add(endpoint.ip.into(), format!("{}.node", member.name));
            }
        }
        names
    }

    fn add(&mut self, ip: IpAddr, name: String) {
        self.0.entry(ip).or_default().push(name);
    }

    /// Names of an address, without the zone. The client may not see all of them.
    pub(super) fn of(&self, ip: IpAddr) -> impl Iterator<Item = &str> {
        self.0.get(&ip).into_iter().flatten().map(String::as_str)
    }
}
