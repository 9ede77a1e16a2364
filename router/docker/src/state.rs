//! State of the network driver. Each part has its own lock, which must not be held while waiting.
//! Code that needs several takes them in the order of the fields.

mod homes;
mod networks;
mod projects;
mod replicas;

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use weft_core::store::{Batch, Stored};
use weft_host::containers::Containers;
use weft_host::engine::summary::Summary;
use weft_host::warning::DaemonWarning;
use weft_host::warning::stack::StackWarning;
use weft_model::compose::HeldNetwork;

use super::candidate::Candidate;
use super::engine::{Engine, Info};
use super::scopes::{Scope, Scopes};
use homes::Homes;
pub(super) use networks::{EngineNetwork, NetworkRole, Networks, Role};
use projects::Projects;
pub(super) use projects::is_in_cluster;
use replicas::Replicas;

/// How long a daemon that ends waits for a container that it is starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// While this exists, weft starts no waiting container.
pub type PausedStarts<'a> = tokio::sync::MutexGuard<'a, ()>;

#[derive(Debug, Default)]
pub struct DockerState {
    projects: Mutex<Projects>,
    homes: Mutex<Homes>,
    networks: Mutex<Networks>,
    scopes: Mutex<Scopes>,
    replicas: Mutex<Replicas>,
    /// Warnings by the id of a running container.
    container_warnings: Mutex<BTreeMap<String, StackWarning>>,
    info: Mutex<Option<Info>>,
    /// The engine that has the cluster's networks, while it runs. Locked while these are created
    /// and removed.
    pub(super) engine: tokio::sync::Mutex<Option<Engine>>,
    /// Locked while a Compose project moves between bridges and weft.
    pub(super) moving: tokio::sync::Mutex<()>,
    /// Locked while this host's records of Compose projects are written.
    pub(super) announcing: tokio::sync::Mutex<()>,
    /// Locked while a command claims homes.
    pub(super) claiming: tokio::sync::Mutex<()>,
    /// Locked while weft starts a container that has waited for it.
    pub(super) starting: tokio::sync::Mutex<()>,
    /// Signals that the engine may have deleted volumes.
    pub(super) deletions: tokio::sync::Notify,
}

impl DockerState {
    /// Loads the stored networks and projects.
    pub fn restore(stored: &Stored) -> Self {
        Self {
            projects: Mutex::new(Projects::restore(stored)),
            homes: Mutex::new(Homes::restore(stored)),
            networks: Mutex::new(Networks::restore(stored)),
            scopes: Mutex::new(Scopes::restore(stored)),
            ..Self::default()
        }
    }

    /// Waits for the container that weft is starting. Docker repeats an interrupted request without
    /// its body, so that start would fail. Returns `None` after a timeout.
    pub async fn pause_starts(&self) -> Option<PausedStarts<'_>> {
        tokio::time::timeout(START_TIMEOUT, self.starting.lock())
            .await
            .ok()
    }

    pub(super) fn projects(&self) -> MutexGuard<'_, Projects> {
        self.projects.lock()
    }

    pub(super) fn homes(&self) -> MutexGuard<'_, Homes> {
        self.homes.lock()
    }

    pub(super) fn networks(&self) -> MutexGuard<'_, Networks> {
        self.networks.lock()
    }

    pub(super) fn scopes(&self) -> MutexGuard<'_, Scopes> {
        self.scopes.lock()
    }

    pub(super) fn replicas(&self) -> MutexGuard<'_, Replicas> {
        self.replicas.lock()
    }

    pub(super) fn info(&self) -> Option<Info> {
        self.info.lock().clone()
    }

    pub(super) fn set_info(&self, info: Info) {
        *self.info.lock() = Some(info);
    }

    /// Sets or ends the warning about a container.
    pub(super) fn set_warning(&self, container: &str, warning: Option<StackWarning>) {
        let mut warnings = self.container_warnings.lock();
        match warning {
            Some(warning) => warnings.insert(container.to_owned(), warning),
            None => warnings.remove(container),
        };
    }

    pub(super) fn clear_warnings(&self) {
        self.container_warnings.lock().clear();
    }

    /// Whether the engine's network with this id is that of a held project.
    pub(super) fn is_held_id(&self, id: &str) -> bool {
        let held = self.projects().held_networks();
        let networks = self.networks();
        let mut known = held.keys().filter_map(|name| networks.role(name));
        networks.get(id).is_some() && known.any(|network| network.id == id)
    }

    /// Returns the scope of an inspected container. The batch stores it.
    pub(super) fn settle_scope(&self, container: &Summary) -> (Scope, Batch) {
        let projects = self.projects();
        let mut scopes = self.scopes();
        let new = Scope {
            address: projects.default_address_in(scopes.default_address(), |held| {
                container.networks.contains_key(&held.name)
            }),
            local: projects.local_targets(&container.details.labels),
        };
        let batch = scopes.settle(container, new.clone());
        (scopes.of(&container.details.id, new), batch)
    }

    /// Returns a scope that is safe for each container that may be starting in the engine's
    /// network with this id.
    pub(super) fn scope_of_starting(&self, network: &str, candidates: &[Candidate]) -> Scope {
        let projects = self.projects();
        let networks = self.networks();
        let scopes = self.scopes();
        let network = networks.get(network);
        let is_it =
            |held: &HeldNetwork| network.is_some_and(|own| own.network == held.cluster_name());
        let address = projects.default_address_in(scopes.default_address(), is_it);

        let possible = candidates.iter().map(|candidate| {
            let local = projects.local_targets(&candidate.labels);
            scopes.of(&candidate.id, Scope { address, local })
        });
        possible.reduce(Scope::intersection).unwrap_or_else(|| {
            let local = projects
                .held()
                .values()
                .filter(|project| project.networks.iter().any(is_it))
                .flat_map(|project| project.local_ports.values().flatten())
                .copied()
                .collect();
            scopes.of_unknown(Scope { address, local })
        })
    }

    pub fn warnings(&self, containers: &Containers) -> Vec<DaemonWarning> {
        // `weft attach` has read the labels of these.
        let attached = containers
            .attachments()
            .containers_of(weft_model::objects::Engine::Docker);

        let networks = self.networks();
        let scopes = self.scopes();
        let warnings = self.container_warnings.lock();
        let of_networks =
            networks
                .warnings()
                .iter()
                .map(|(network, why)| DaemonWarning::DockerNetwork {
                    network: network.clone(),
                    why: why.clone(),
                });
        let warnings = warnings.iter().filter(|(id, _)| !attached.contains(*id));
        let warnings = warnings.map(|(_, warning)| warning);
        let of_containers = warnings.chain(scopes.warnings()).cloned();
        of_networks
            .chain(of_containers.map(DaemonWarning::Stack))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_model::Label;
    use weft_model::compose::{BridgeSpec, HOST_BINDING_OPTION, HeldProject};

    #[test]
    fn rows_of_older_daemons_are_read() {
        crate::vectors::unchanged::<EngineNetwork>("engine-network.json");
        crate::vectors::value_of_0_5_0::<HeldProject>("project on weft");
        crate::vectors::unchanged::<HeldProject>("held-project.json");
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
        stored.apply(&state.networks().add("7114", blue.clone()));
        let unchanged = state.networks().add("7114", blue.clone());
        assert_eq!(unchanged, Batch::new());
        let restored = DockerState::restore(&stored);
        assert_eq!(restored.networks().get("7114"), Some(&blue));
        stored.apply(&restored.networks().remove("7114"));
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
        let loopback = Some([127, 0, 0, 1].into());
        let mut state = Projects::default();
        state.set_held("shop", Some(project));

        assert_eq!(state.default_address_in(loopback, |_| true), None);
        assert_eq!(state.default_address_in(loopback, |_| false), loopback);
    }
}
