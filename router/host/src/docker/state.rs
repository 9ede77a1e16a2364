//! State of Docker's engine that the network driver must store, because the engine reports it only
//! once: which of its networks belong to which of the cluster's, and the endpoints of its
//! containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weft_core::store::{Batch, Stored, Table};
use weft_model::compose::{HeldNetwork, HeldProject, PlanRequest};
use weft_model::objects::{COMPOSE_SERVICE_LABEL, Endpoint, Labels, PROJECT_LABEL, Span};
use weft_model::{EndpointId, ErrorKind, NetworkName};

use super::default_route::Candidate;
use super::engine::{Engine, Info};
use super::networks::{NetworkRole, Role, host_binding};
use super::scopes::{Scope, Scopes};
use crate::containers::project_names::Remembered;
use crate::containers::{Containers, DriverEndpoints};
use crate::core_thread::Core;
use crate::engine::summary::Summary;
use crate::error::ApiError;
use crate::warning::DaemonWarning;
use crate::warning::stack::StackWarning;

/// How long an address stays reserved for a container that was not started. An engine that was
/// killed never releases it.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Network of an engine that belongs to one of the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineNetwork {
    /// The cluster's network.
    pub network: NetworkName,
    /// The engine provides the containers' default route, and publishes their ports on this host
    /// only.
    #[serde(default)]
    pub(super) engine_gateway: bool,
}

#[derive(Debug, Default)]
pub struct DockerState {
    inner: Mutex<Inner>,
    /// The engine that has the cluster's networks, while it runs. Locked while these are created
    /// and removed.
    pub engine: tokio::sync::Mutex<Option<Engine>>,
    /// Locked while a Compose project moves between bridges and weft.
    pub(super) moving: tokio::sync::Mutex<()>,
    /// Locked while this host's records of Compose projects are written.
    pub(super) announcing: tokio::sync::Mutex<()>,
    /// Number of addresses that are being requested from the core.
    requested: AtomicUsize,
}

/// Exists while an address is being requested.
pub(super) struct Reserving<'a>(&'a AtomicUsize);

impl Drop for Reserving<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

#[derive(Clone, Debug)]
pub(super) struct Reservation {
    pub(super) endpoint: Endpoint,
    since: Instant,
}

#[derive(Debug, Default)]
pub struct Inner {
    /// The cluster's networks by the engine's id.
    pub networks: BTreeMap<String, EngineNetwork>,
    /// Addresses that the engine has requested, but not yet assigned to a container.
    pub(super) reserved: BTreeMap<Ipv4Addr, Reservation>,
    /// Endpoints by the engine's id, from their creation on.
    pub endpoints: BTreeMap<String, EndpointId>,
    /// Endpoints as they were last sent to the core. The view may be older.
    pub(super) described: BTreeMap<EndpointId, Endpoint>,
    /// The engine's ids of the endpoints' containers.
    pub containers: BTreeMap<EndpointId, String>,
    /// Role and id of all networks of the engine, by name and by id.
    pub(super) roles: BTreeMap<String, NetworkRole>,
    /// Warnings by the cluster's network.
    pub warnings: BTreeMap<String, String>,
    /// Warnings by the id of a running container.
    pub(super) ignored: BTreeMap<String, StackWarning>,
    pub(super) info: Option<Info>,
    /// Compose projects whose networks this host keeps on weft, by name.
    pub(super) held: BTreeMap<String, HeldProject>,
    /// Services that `weft compose` is about to create, by project and process.
    pub(super) plans: BTreeMap<(String, u32), PlanRequest>,
    /// Ids of the containers that are stopped for a move, in the order of their start.
    pub(super) interrupted: Vec<String>,
    /// The stored names of the containers' projects, by the container's id.
    pub(super) remembered: BTreeMap<String, Remembered>,
    pub(super) scopes: Scopes,
}

impl DockerState {
    /// Loads the stored networks and projects.
    pub fn restore(stored: &Stored) -> Self {
        let inner = Inner {
            networks: read_rows(stored, Table::EngineNetworks),
            held: read_rows(stored, Table::HeldProjects),
            interrupted: read_rows(stored, Table::InterruptedContainers)
                .remove("")
                .unwrap_or_default(),
            remembered: read_rows(stored, Table::ProjectNames),
            scopes: Scopes::restore(stored),
            ..Inner::default()
        };
        Self {
            inner: Mutex::new(inner),
            ..Self::default()
        }
    }

    /// Must be called before an address is requested from the core. The guard must live until the
    /// endpoint is stored here.
    pub(super) fn reserving(&self) -> Reserving<'_> {
        self.requested.fetch_add(1, Ordering::AcqRel);
        Reserving(&self.requested)
    }

    /// Must not be held while waiting.
    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    pub fn warnings(&self, containers: &Containers) -> Vec<DaemonWarning> {
        // `weft attach` has read the labels of these.
        let attached = containers
            .lock()
            .containers_of(weft_model::objects::Engine::Docker);

        let inner = self.lock();
        let of_networks =
            inner
                .warnings
                .iter()
                .map(|(network, why)| DaemonWarning::DockerNetwork {
                    network: network.clone(),
                    why: why.clone(),
                });
        let ignored = inner
            .ignored
            .iter()
            .filter(|(id, _)| !attached.contains(*id));
        let ignored = ignored.map(|(_, warning)| warning);
        let of_containers = ignored.chain(inner.scopes.warnings()).cloned();
        of_networks
            .chain(of_containers.map(DaemonWarning::Stack))
            .collect()
    }
}

impl DriverEndpoints for DockerState {
    fn container(&self, id: &EndpointId) -> Option<String> {
        self.lock().containers.get(id).cloned()
    }

    fn awaits(&self, id: &EndpointId) -> bool {
        if self.requested.load(Ordering::Acquire) > 0 {
            return true;
        }

        let inner = self.lock();
        let mut reserved = inner.reserved.values();
        reserved.any(|reservation| reservation.endpoint.id == *id)
            || inner.endpoints.values().any(|endpoint| endpoint == id)
    }

    fn endpoint(&self, core: &Core, id: &EndpointId) -> Result<Endpoint, ApiError> {
        let described = self.lock().described.get(id).cloned();
        if let Some(endpoint) = described {
            return Ok(endpoint);
        }

        let view = core.current_view()?;
        let found = view.endpoints.iter().find(|endpoint| endpoint.id == *id);
        found.cloned().ok_or_else(|| {
            let text = format!("the cluster no longer has endpoint {id}");
            ApiError::new(ErrorKind::NotFound, text)
        })
    }

    fn forget_endpoint(&self, id: &EndpointId) {
        let mut inner = self.lock();
        inner.endpoints.retain(|_, known| known != id);
        inner.described.remove(id);
        inner.containers.remove(id);
    }

    fn forget_descriptions(&self, ids: &[EndpointId]) {
        self.lock().described.retain(|id, _| !ids.contains(id));
    }
}

impl Inner {
    /// Adds a network of the engine. The batch stores it.
    pub(super) fn add_network(&mut self, id: &str, network: EngineNetwork) -> Batch {
        if self.networks.get(id) == Some(&network) {
            return Batch::new();
        }

        let row = json_row(&network);
        self.networks.insert(id.to_owned(), network);
        Batch(vec![(key(id), Some(row))])
    }

    /// Removes a network that the engine has removed.
    pub fn remove_network(&mut self, id: &str) -> Batch {
        match self.networks.remove(id) {
            Some(_) => Batch(vec![(key(id), None)]),
            None => Batch::new(),
        }
    }

    /// Whether the engine's network with this name or id has weft's driver.
    pub(super) fn is_on_weft(&self, name: &str, id: &str) -> bool {
        let role = self.roles.get(name).map(|network| network.role);
        self.networks.contains_key(id) || role == Some(Role::Weft)
    }

    /// Returns the networks of all held projects by name. The project that defines a shared one
    /// decides about its settings.
    pub(super) fn held_networks(&self) -> BTreeMap<String, HeldNetwork> {
        let mut networks: Vec<&HeldNetwork> =
            self.held.values().flat_map(|p| &p.networks).collect();
        networks.sort_by_key(|network| !network.is_external);
        let by_name = networks.into_iter().map(|n| (n.name.clone(), n.clone()));
        by_name.collect()
    }

    /// Whether the engine's network with this id is that of a held project.
    pub(super) fn is_held_id(&self, id: &str) -> bool {
        let held = self.held.values().flat_map(|project| &project.networks);
        let mut known = held.filter_map(|network| self.roles.get(&network.name));
        self.networks.contains_key(id) && known.any(|network| network.id == id)
    }

    /// Replaces or removes a held project. The batch stores that.
    pub(super) fn set_held(&mut self, name: &str, project: Option<HeldProject>) -> Batch {
        if self.held.get(name) == project.as_ref() {
            return Batch::new();
        }

        let row = project.as_ref().map(json_row);
        match project {
            Some(project) => self.held.insert(name.to_owned(), project),
            None => self.held.remove(name),
        };
        Batch(vec![(Table::HeldProjects.key(&[name.as_bytes()]), row)])
    }

    /// Replaces the stored names of the containers' projects. The batch stores the difference.
    pub(super) fn set_remembered(&mut self, now: BTreeMap<String, Remembered>) -> Batch {
        let key = |id: &String| Table::ProjectNames.key(&[id.as_bytes()]);
        let mut batch = Batch::new();
        for id in self.remembered.keys().filter(|id| !now.contains_key(*id)) {
            batch.delete(key(id));
        }
        for (id, names) in &now {
            if self.remembered.get(id) != Some(names) {
                batch.put(key(id), json_row(names));
            }
        }

        self.remembered = now;
        batch
    }

    /// Returns the ports that a container with these labels publishes on this host only.
    fn local_targets(&self, labels: &Labels) -> BTreeSet<Span> {
        let project = labels
            .get(PROJECT_LABEL)
            .and_then(|name| self.held.get(name));
        let targets = project
            .zip(labels.get(COMPOSE_SERVICE_LABEL))
            .and_then(|(project, service)| project.local_ports.get(service));
        targets.cloned().unwrap_or_default()
    }

    /// Returns the address for the ports of a new container in the selected networks. A bridge
    /// that weft has replaced takes precedence over the engine's default, as it did in Docker.
    fn default_address_in(&self, is_selected: impl Fn(&HeldNetwork) -> bool) -> Option<IpAddr> {
        let held = self.held.values().flat_map(|project| &project.networks);
        let of_bridge = held
            .filter(|network| is_selected(network))
            .find_map(|network| host_binding(&network.bridge.as_ref()?.options));
        let selected = of_bridge.or(self.scopes.default_address());
        selected.filter(|address| !address.is_unspecified())
    }

    /// Returns the scope of an inspected container. The batch stores it.
    pub(super) fn settle_scope(&mut self, container: &Summary) -> (Scope, Batch) {
        let new = Scope {
            address: self.default_address_in(|held| container.networks.contains_key(&held.name)),
            local: self.local_targets(&container.details.labels),
        };
        let batch = self.scopes.settle(container, new.clone());
        (self.scopes.of(&container.details.id, new), batch)
    }

    /// Returns a scope that is safe for each container that may be starting in the engine's
    /// network with this id.
    pub(super) fn scope_of_starting(&self, network: &str, candidates: &[Candidate]) -> Scope {
        let network = self.networks.get(network);
        let is_it =
            |held: &HeldNetwork| network.is_some_and(|own| own.network == held.cluster_name());
        let address = self.default_address_in(is_it);

        let scopes = candidates.iter().map(|candidate| {
            let local = self.local_targets(&candidate.labels);
            self.scopes.of(&candidate.id, Scope { address, local })
        });
        scopes.reduce(Scope::intersection).unwrap_or_else(|| {
            let projects = self.held.values();
            let local = projects
                .filter(|project| project.networks.iter().any(is_it))
                .flat_map(|project| project.local_ports.values().flatten())
                .copied()
                .collect();
            self.scopes.of_unknown(Scope { address, local })
        })
    }

    /// Replaces the ids of the containers that a move has to start again. The batch stores that.
    pub(super) fn set_interrupted(&mut self, ids: Vec<String>) -> Batch {
        let row = (!ids.is_empty()).then(|| json_row(&ids));
        self.interrupted = ids;
        Batch(vec![(Table::InterruptedContainers.key(&[]), row)])
    }

    pub(super) fn reserve(&mut self, endpoint: Endpoint) {
        let since = Instant::now();
        self.reserved
            .insert(endpoint.ip, Reservation { endpoint, since });
    }

    /// Removes the reservations that have expired, and returns their endpoints.
    pub(super) fn take_expired(&mut self) -> Vec<EndpointId> {
        let (expired, valid): (BTreeMap<_, _>, _) = std::mem::take(&mut self.reserved)
            .into_iter()
            .partition(|(_, reservation)| reservation.since.elapsed() > RESERVATION_TIMEOUT);
        self.reserved = valid;
        expired.values().map(|old| old.endpoint.id).collect()
    }
}

/// Reads a table with texts as keys and JSON as values. Unreadable rows stay on disk.
pub(super) fn read_rows<T: DeserializeOwned>(stored: &Stored, table: Table) -> BTreeMap<String, T> {
    let rows = stored.rows(table).filter_map(|(key, value)| {
        let key = String::from_utf8(key.to_vec()).ok()?;
        Some((key, serde_json::from_slice(value).ok()?))
    });
    rows.collect()
}

pub(super) fn json_row(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain data always encodes")
}

fn key(id: &str) -> Vec<u8> {
    Table::EngineNetworks.key(&[id.as_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_model::Label;
    use weft_model::compose::{BridgeSpec, HOST_BINDING_OPTION};

    #[test]
    fn rows_of_older_daemons_are_read() {
        crate::vectors::unchanged::<EngineNetwork>("engine-network.json");
        crate::vectors::value_of_0_5_0::<HeldProject>("project on weft");
        crate::vectors::value_of_0_5_0::<Vec<String>>("containers that are stopped for a move");
    }

    #[test]
    fn networks_are_restored_after_a_restart() {
        let mut stored = Stored::default();
        let state = DockerState::default();
        let blue = EngineNetwork {
            network: Label::parse("blue").unwrap(),
            engine_gateway: false,
        };
        stored.apply(&state.lock().add_network("7114", blue.clone()));
        let unchanged = state.lock().add_network("7114", blue.clone());
        assert_eq!(unchanged, Batch::new());
        let restored = DockerState::restore(&stored);
        assert_eq!(restored.lock().networks.get("7114"), Some(&blue));
        stored.apply(&restored.lock().remove_network("7114"));
        assert_eq!(stored, Stored::default());
    }

    #[test]
    fn bridge_that_binds_all_addresses_overrides_the_engine() {
        let bridge = BridgeSpec {
            options: [(HOST_BINDING_OPTION.to_owned(), "0.0.0.0".to_owned())].into(),
            ..BridgeSpec::default()
        };
        let network = HeldNetwork {
            bridge: Some(bridge),
            ..HeldNetwork::default()
        };
        let project = HeldProject {
            networks: vec![network],
            ..HeldProject::default()
        };
        let loopback = Some(Ipv4Addr::LOCALHOST.into());
        let mut state = Inner::default();
        state.set_held("shop", Some(project));
        state.scopes.set_default_address(loopback);

        assert_eq!(state.default_address_in(|_| true), None);
        assert_eq!(state.default_address_in(|_| false), loopback);
    }
}
