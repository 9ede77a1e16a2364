//! State of the network driver. [`State`] has the data, and decides without I/O. [`DockerState`]
//! owns it, and lends it to one closure at a time, so no caller can hold it while it waits.

mod lives;
mod networks;
mod projects;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use weft_core::store::{Batch, Stored};
use weft_host::containers::Containers;
use weft_host::engine::summary::Summary;
use weft_host::warning::DaemonWarning;
use weft_host::warning::stack::StackWarning;
use weft_model::compose::HeldNetwork;

use super::Driver;
use super::candidate::Candidate;
use super::engine::{Engine, Info};
use super::scopes::{Scope, Scopes};
pub(super) use lives::{Life, LifeEvent, Lives};
pub(super) use networks::{EngineNetwork, NetworkRole, Networks, Role};
use projects::Projects;
pub(super) use projects::is_in_cluster;
use replicas::Replicas;

/// How long a daemon that ends waits for a container that it is starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// While this exists, weft starts no waiting container.
pub type PausedStarts<'a> = tokio::sync::MutexGuard<'a, ()>;

#[derive(Debug, Default)]
pub(super) struct State {
    /// The engine that has the cluster's networks, while it runs.
    pub(super) engine: Option<Engine>,
    pub(super) projects: Projects,
    pub(super) networks: Networks,
    pub(super) scopes: Scopes,
    pub(super) replicas: Replicas,
    pub(super) lives: Lives,
    /// Warnings by the id of a running container.
    pub(super) container_warnings: BTreeMap<String, StackWarning>,
    /// The engine's ids of the endpoints whose containers have disabled IPv6.
    pub(super) without_ipv6: BTreeSet<String>,
    pub(super) info: Option<Info>,
    /// The engine's seconds for containers without their own, if it sets any.
    pub(super) default_stop_timeout: Option<i64>,
    /// Seconds since 1970.
    pub(super) engine_started: Option<u64>,
}

/// Owner of the driver's state. Its asynchronous locks keep long operations from overlapping.
#[derive(Debug, Default)]
pub struct DockerState {
    state: Mutex<State>,
    /// Locked while the engine's networks are created and removed. That can wait for a container
    /// that is starting, so the calls for a start must not wait for it.
    pub(super) syncing: tokio::sync::Mutex<()>,
    /// Locked while the engine lists its networks, so that no older list replaces a newer one.
    pub(super) listing: tokio::sync::Mutex<()>,
    /// Locked while a Compose project moves between bridges and weft.
    pub(super) moving: tokio::sync::Mutex<()>,
    /// Locked while this host's records of Compose projects are written.
    pub(super) announcing: tokio::sync::Mutex<()>,
    /// Locked while weft starts a container that has waited for it.
    pub(super) starting: tokio::sync::Mutex<()>,
    /// Signals that the engine may have deleted volumes, or that a container's history has changed.
    pub(super) news: tokio::sync::Notify,
}

impl DockerState {
    /// Loads the stored networks and projects.
    pub fn restore(stored: &Stored) -> Self {
        let state = State {
            projects: Projects::restore(stored),
            networks: Networks::restore(stored),
            scopes: Scopes::restore(stored),
            ..State::default()
        };
        Self {
            state: Mutex::new(state),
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

    pub(super) fn engine(&self) -> Option<Engine> {
        self.read(|state| state.engine.clone())
    }

    /// Returns the engine once its networks have been changed for the last time.
    pub(super) async fn take_engine(&self) -> Option<Engine> {
        let _guard = self.syncing.lock().await;
        self.change(|state| state.engine.take())
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.lock())
    }

    /// Changes a part that is not on disk. [`Driver::store`] changes the others.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.state.lock())
    }

    pub fn warnings(&self, containers: &Containers) -> Vec<DaemonWarning> {
        // `weft attach` has read the labels of these.
        let attached = containers
            .attachments()
            .containers_of(weft_model::objects::Engine::Docker);
        self.read(|state| state.warnings(|id| attached.contains(id)))
    }
}

impl Driver {
    /// Changes the state, and queues the returned batch before the next change can begin. So the
    /// disk gets all changes in their order.
    pub(super) fn store(&self, change: impl FnOnce(&mut State) -> Batch) {
        self.state.change(|state| {
            let batch = change(state);
            if !batch.is_empty() {
                self.disk.write(None, batch);
            }
        });
    }
}

impl State {
    /// Sets or ends the warning about a container.
    pub(super) fn set_warning(&mut self, container: &str, warning: Option<StackWarning>) {
        let warnings = &mut self.container_warnings;
        match warning {
            Some(warning) => warnings.insert(container.to_owned(), warning),
            None => warnings.remove(container),
        };
    }

    /// Whether the engine's network with this id is that of a held project.
    pub(super) fn is_held_id(&self, id: &str) -> bool {
        let held = self.projects.held_networks();
        let mut known = held.keys().filter_map(|name| self.networks.role(name));
        self.networks.get(id).is_some() && known.any(|network| network.id == id)
    }

    /// Fixes the scope of an inspected container. The batch stores it.
    pub(super) fn settle_scope(&mut self, container: &Summary) -> Batch {
        let new = self.new_scope(container);
        self.scopes.settle(container, new)
    }

    pub(super) fn scope_of(&self, container: &Summary) -> Scope {
        self.scopes
            .of(&container.details.id, self.new_scope(container))
    }

    /// Returns the scope that a container would get if it were created now.
    fn new_scope(&self, container: &Summary) -> Scope {
        let is_joined = |held: &HeldNetwork| container.networks.contains_key(&held.name);
        let of_engine = self.scopes.default_address();
        Scope {
            address: self.projects.default_address_in(of_engine, is_joined),
            local: self.projects.local_targets(&container.details.labels),
        }
    }

    /// Returns a scope that is safe for each container that may be starting in the engine's
    /// network with this id.
    pub(super) fn scope_of_starting(&self, network: &str, candidates: &[Candidate]) -> Scope {
        let (projects, scopes) = (&self.projects, &self.scopes);
        let network = self.networks.get(network);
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

    /// Leaves out the containers whose ids `is_attached` accepts.
    fn warnings(&self, is_attached: impl Fn(&str) -> bool) -> Vec<DaemonWarning> {
        let of_networks = self.networks.warnings().iter();
        let of_networks = of_networks.map(|(network, why)| DaemonWarning::DockerNetwork {
            network: network.clone(),
            why: why.clone(),
        });
        let warnings = self.container_warnings.iter();
        let warnings = warnings.filter_map(|(id, warning)| (!is_attached(id)).then_some(warning));
        let of_containers = warnings.chain(self.scopes.warnings()).cloned();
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
        let mut state = State::default();
        let blue = EngineNetwork {
            network: Label::parse("blue").unwrap(),
            engine_gateway: false,
        };
        stored.apply(&state.networks.add("7114", blue.clone()));
        let unchanged = state.networks.add("7114", blue.clone());
        assert_eq!(unchanged, Batch::new());
        let mut restored = DockerState::restore(&stored).state.into_inner();
        assert_eq!(restored.networks.get("7114"), Some(&blue));
        stored.apply(&restored.networks.remove("7114"));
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
