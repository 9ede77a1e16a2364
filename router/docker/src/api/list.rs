//! Derives the list of containers from a view and their details, and the events between two lists.
//! No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_host::core_thread::Clock;
use weft_host::engine::derived_id;
use weft_host::engine::summary::{Membership, Summary};
use weft_model::objects::{
    Condition, ContainerPorts, Details, Endpoint, Liveness, Role, Sidecar, WEFT_PREFIX,
    default_network,
};
use weft_model::view::{View, node_name};
use weft_model::{EndpointId, NetworkName, NodeId, NodeName};

use super::fetch::Key;

/// A host is unreachable after it was silent for this long. A restart of its daemon takes less.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// Endpoints that belong in the list, including those of hosts that are down. Any label can claim a
/// domain, which hosts without the right to publish must not do.
pub(super) fn listed(view: &View) -> impl Iterator<Item = &Endpoint> {
    let away = view
        .away
        .iter()
        .filter(|away| !away.is_removed)
        .map(|away| &away.endpoint);
    let all = view.endpoints.iter().chain(away);
    all.filter(|e| e.is_workload() && !e.is_spare && view.may_publish(&e.node))
}

/// Outside targets and WireGuard devices have all their labels in their records.
#[deny(clippy::wildcard_enum_match_arm)]
fn external_details(view: &View) -> BTreeMap<EndpointId, Arc<Details>> {
    listed(view)
        .filter(|e| match e.role() {
            Role::Outside(_) | Role::Device(_) => true,
            Role::Host | Role::Container | Role::Lan(_) => false,
        })
        .map(|endpoint| {
            let mut labels = endpoint.labels.to_map();
            labels.retain(|key, _| !key.starts_with(WEFT_PREFIX));
            let details = Details {
                id: derived_id(&endpoint.node, &endpoint.id.to_string()),
                name: endpoint.called().to_string(),
                labels,
                ..Details::default()
            };
            (endpoint.id, Arc::new(details))
        })
        .collect()
}

/// Since when members are silent.
#[derive(Default)]
pub(super) struct Silence(BTreeMap<NodeId, Instant>);

impl Silence {
    /// Returns the members that are unreachable.
    pub(super) fn update(&mut self, view: &View, now: Instant) -> BTreeSet<NodeId> {
        let with = |liveness| {
            view.members
                .iter()
                .filter(move |m| m.liveness == liveness)
                .map(|m| m.id)
        };
        self.0 = with(Liveness::Silent)
            .map(|id| (id, self.0.get(&id).copied().unwrap_or(now)))
            .collect();

        let silent = self
            .0
            .iter()
            .filter(|(_, since)| now - **since >= MAX_SILENCE);
        silent
            .map(|(id, _)| *id)
            .chain(with(Liveness::Down))
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Container {
    /// Unique in the cluster.
    pub(super) id: String,
    pub(super) details: Arc<Details>,
    pub(super) host: NodeName,
    /// `None` while it is ready.
    pub(super) condition: Option<Condition>,
    pub(super) addresses: BTreeMap<NetworkName, (Ipv4Addr, Ipv6Addr)>,
    pub(super) published: BTreeSet<ContainerPorts>,
    /// Its networks that only this host's Docker has, such as bridges and `host`, by name.
    pub(super) local_networks: BTreeMap<String, Membership>,
}

/// The networks that a client is in. `None` for a program of the host, which reaches all.
pub(super) type ClientNetworks = Option<BTreeSet<NetworkName>>;

impl Container {
    pub(super) fn name(&self) -> &str {
        match self.details.name.as_str() {
            "" => self.id.get(..12).unwrap_or(&self.id),
            name => name,
        }
    }

    pub(super) fn state(&self) -> &'static str {
        if self.details.is_paused {
            "paused"
        } else {
            "running"
        }
    }

    /// Returns the engine's id of its image, or one that is derived from the image's name.
    pub(super) fn image_id(&self) -> String {
        match self.details.image_id.as_str() {
            "" => format!(
                "sha256:{}",
                derived_id(&NodeId([0; 32]), &self.details.image)
            ),
            id => id.to_owned(),
        }
    }

    pub(super) fn health(&self) -> &'static str {
        match self.condition {
            None | Some(Condition::Ready) => "healthy",
            Some(Condition::Starting) => "starting",
            Some(Condition::Failing | Condition::Draining) => "unhealthy",
        }
    }

    /// Returns its networks that the client is in, or else `default`, or else all. Traefik picks
    /// any that it is shown.
    pub(super) fn networks_for(&self, client: &ClientNetworks) -> Vec<&NetworkName> {
        let rank = |network: &NetworkName| match client {
            Some(own) if !own.contains(network) => 1 + u8::from(*network != default_network()),
            _ => 0,
        };
        let best = self.addresses.keys().map(rank).min();
        self.addresses
            .keys()
            .filter(|network| Some(rank(network)) == best)
            .collect()
    }
}

#[derive(Debug, Default)]
pub(super) struct List {
    /// Time of the last change in microseconds since 1970, so that it also grows from one daemon to
    /// the next.
    pub(super) revision: u64,
    pub(super) view_revision: u64,
    /// By id. Shared between lists of the same revision.
    pub(super) containers: Arc<BTreeMap<String, Container>>,
}

impl List {
    pub(super) fn new(
        view: &View,
        details: &BTreeMap<Key, Arc<Details>>,
        local: &[Arc<Summary>],
        unreachable: &BTreeSet<NodeId>,
        before: Option<&Self>,
    ) -> Self {
        let unready = view.unready();
        let mut of_services = service_ports(view);
        let external = external_details(view);

        let mut by_host = ByHost::new();
        for endpoint in listed(view) {
            let Some(details) = details
                .get(&(endpoint.node, endpoint.id))
                .or(external.get(&endpoint.id))
            else {
                continue;
            };
            let container = by_host
                .entry((endpoint.node, details.id.clone()))
                .or_insert_with(|| Container {
                    id: details.id.clone(),
                    details: details.clone(),
                    host: node_name(view, &endpoint.node),
                    condition: unreachable
                        .contains(&endpoint.node)
                        .then_some(Condition::Failing),
                    addresses: BTreeMap::new(),
                    published: BTreeSet::new(),
                    local_networks: BTreeMap::new(),
                });

            // Each `weft attach` of one namespace has its own labels.
            if !Arc::ptr_eq(&container.details, details)
                && container.details.labels != details.labels
            {
                Arc::make_mut(&mut container.details)
                    .labels
                    .extend(details.labels.clone());
            }
            container.condition = container.condition.max(unready.get(&endpoint.id).copied());
            container.addresses.insert(
                endpoint.network.clone(),
                (endpoint.ip, view.plan.v6(endpoint.ip)),
            );
            container.published.extend(endpoint.published_ports());
            container
                .published
                .extend(of_services.remove(&endpoint.id).unwrap_or_default());
        }

        add_local(view, local, &mut by_host);
        add_sidecars(unreachable, &mut by_host);
        Self::following(before, view, by_host)
    }

    /// Returns the list of these containers, with a new revision unless `before` has the same ones.
    fn following(before: Option<&Self>, view: &View, by_host: ByHost) -> Self {
        let mut containers = BTreeMap::new();
        for ((node, id), mut container) in by_host {
            // Copies of a virtual machine have containers with the same ids.
            if containers.contains_key(&id) {
                container.id = derived_id(&node, &id);
            }
            containers.insert(container.id.clone(), container);
        }

        if let Some(before) = before
            && *before.containers == containers
        {
            return Self {
                revision: before.revision,
                view_revision: view.revision,
                containers: before.containers.clone(),
            };
        }

        let min_revision = before.map_or(0, |before| before.revision + 1);
        Self {
            revision: Clock::wall().0.max(min_revision),
            view_revision: view.revision,
            containers: Arc::new(containers),
        }
    }

    /// Returns the containers with this id, or else this name, or else this beginning of an id.
    pub(super) fn find(&self, text: &str) -> Vec<&Container> {
        if let Some(container) = self.containers.get(text) {
            return vec![container];
        }

        let named: Vec<_> = self
            .containers
            .values()
            .filter(|c| c.name() == text)
            .collect();
        if named.is_empty() {
            self.containers
                .values()
                .filter(|c| c.id.starts_with(text))
                .collect()
        } else {
            named
        }
    }

    /// Returns Docker's events that lead from `before` to this list. Traefik reads the list again
    /// only after these three kinds.
    pub(super) fn events_since<'a>(&'a self, before: &'a Self) -> Vec<(String, &'a Container)> {
        if self.revision == before.revision {
            return Vec::new();
        }

        let ended = before
            .containers
            .values()
            .filter(|old| !self.containers.contains_key(&old.id));
        let changed = self.containers.values().flat_map(|now| {
            let actions = actions(before.containers.get(&now.id), now);
            actions.into_iter().map(move |action| (action, now))
        });
        ended
            .map(|old| ("die".to_owned(), old))
            .chain(changed)
            .collect()
    }
}

/// Containers by their host and id.
type ByHost = BTreeMap<(NodeId, String), Container>;

/// Returns the actions of the events for a container that runs now.
fn actions(old: Option<&Container>, now: &Container) -> Vec<String> {
    let Some(old) = old else {
        return vec!["start".to_owned()];
    };

    let mut actions = Vec::new();
    match (old.details.is_paused, now.details.is_paused) {
        (false, true) => actions.push("pause".to_owned()),
        (true, false) => actions.push("unpause".to_owned()),
        _ => {}
    }
    if old.condition != now.condition {
        actions.push(format!("health_status: {}", now.health()));
    } else if old != now {
        actions.push("start".to_owned());
    }
    actions
}

/// Adds what Docker's own socket shows besides: this host's containers outside of weft's networks,
/// and the other networks of those inside.
fn add_local(view: &View, local: &[Arc<Summary>], containers: &mut ByHost) {
    for summary in local.iter().filter(|summary| summary.state.is_running()) {
        let parent = summary
            .parent()
            .and_then(|id| local.iter().find(|other| other.is(id)));
        let networked = parent.unwrap_or(summary);
        let key = (view.me, summary.details.id.clone());
        // It is listed once its endpoint has its details.
        if networked.on_weft().next().is_some() && !containers.contains_key(&key) {
            continue;
        }

        let container = containers.entry(key).or_insert_with(|| Container {
            id: summary.details.id.clone(),
            details: Arc::new(summary.details.clone()),
            host: node_name(view, &view.me),
            condition: summary.condition(),
            addresses: BTreeMap::new(),
            published: BTreeSet::new(),
            local_networks: BTreeMap::new(),
        });
        container.published.extend(&summary.published);
        container.local_networks.clone_from(&networked.networks);
        container
            .local_networks
            .retain(|_, member| !member.is_on_weft);
    }
}

/// Adds the containers that share the network namespace of a listed one, with its addresses.
fn add_sidecars(unreachable: &BTreeSet<NodeId>, containers: &mut ByHost) {
    let mut sidecars = ByHost::new();
    for ((node, _), parent) in containers.iter() {
        // The checks of the parent don't concern its sidecars.
        let is_leaving =
            unreachable.contains(node) || parent.condition == Some(Condition::Draining);
        let inherited = parent.condition.filter(|_| is_leaving);
        for Sidecar { details, condition } in &parent.details.sidecars {
            let sidecar = Container {
                id: details.id.clone(),
                details: Arc::new(details.clone()),
                condition: inherited.max(*condition),
                published: BTreeSet::new(),
                ..parent.clone()
            };
            sidecars.insert((*node, details.id.clone()), sidecar);
        }
    }
    containers.extend(sidecars);
}

/// Returns the ports that services publish for each of their backends.
fn service_ports(view: &View) -> BTreeMap<EndpointId, Vec<ContainerPorts>> {
    let mut found: BTreeMap<EndpointId, Vec<ContainerPorts>> = BTreeMap::new();
    for service in view
        .publishing()
        .filter(|service| !service.is_of_containers())
    {
        for backend in view.selected(service) {
            let ports = service
                .spec
                .published()
                .map(|(public, forwarded)| ContainerPorts {
                    count: public.count,
                    ..ContainerPorts::one(public.proto, public.addr, public.port, forwarded.target)
                });
            found.entry(backend.id).or_default().extend(ports);
        }
    }
    found
}
