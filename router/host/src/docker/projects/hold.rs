//! Keeps the networks of a Compose project on weft, and takes them back to bridges.
//!
//! Compose uses an existing Docker network that has the right name and labels, whatever its driver.
//! So a *held* project stays on weft for as long as this host keeps such networks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ipnet::IpNet;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use weft_core::node::Command;
use weft_model::compose::{
    BridgeSpec, DockerNetwork, EngineState, HeldNetwork, HeldProject, LeaveRequest, Left, Moved,
};
use weft_model::objects::compose_network;
use weft_model::{ErrorKind, NetworkName};

use super::moving::Move;
use crate::containers::private_names::Listing;
use crate::docker::Driver;
use crate::docker::engine::Engine;
use crate::docker::networks::{self, Listed};
use crate::error::ApiError;
use crate::services::Services;

/// How long to wait for an engine that has just started.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long stopped containers may take to give up their addresses in a network that they have left.
const FREE_TIMEOUT: Duration = Duration::from_secs(5);
const FREE_INTERVAL: Duration = Duration::from_millis(100);

impl Driver {
    /// Returns the engine once all of its containers are known.
    async fn listed_engine(&self) -> Result<Engine, ApiError> {
        let mut changes = self.private.changes();
        let listed = async {
            while self.private.listing() != Listing::Complete {
                changes.next().await;
            }
        };
        let engine = match timeout(ENGINE_TIMEOUT, listed).await {
            Ok(()) => self.state.engine.lock().await.clone(),
            Err(_) => None,
        };

        engine.ok_or_else(|| {
            let text = "weft finds no running Docker on this host; start Docker, and if weft's \
                network driver is off: weft up --docker on";
            ApiError::new(ErrorKind::Unavailable, text)
        })
    }

    pub async fn engine_state(&self) -> Result<EngineState, ApiError> {
        let engine = self.listed_engine().await?;
        let info = self.state.lock().info.clone();
        let id = match info {
            Some(info) => info.id,
            None => self.engine_info(&engine).await?.id,
        };

        let listed: Vec<Listed> = engine.get("/networks").await?;
        let containers = self.private.summaries();
        let networks = listed.into_iter().map(|listed| {
            let inside = containers
                .iter()
                .filter(|c| c.networks.contains_key(&listed.name));
            let inside = inside.map(|c| (c.details.name.clone(), c.project().map(str::to_owned)));
            let network = DockerNetwork {
                cluster_name: listed.cluster_name(),
                containers: inside.collect(),
                driver: listed.driver,
                internal: listed.internal,
            };
            (listed.name, network)
        });
        let view = self.core.current_view()?;
        Ok(EngineState {
            id,
            plan: view.plan,
            cluster_networks: view.networks.clone(),
            networks: networks.collect(),
        })
    }

    /// Puts a project's networks on weft, with the containers that they have.
    pub async fn hold(
        &self,
        services: &Services,
        mut project: HeldProject,
    ) -> Result<Moved, ApiError> {
        let engine = self.listed_engine().await?;
        let _one_at_a_time = self.state.moving.lock().await;
        let mut replaced: Vec<Listed> = engine.get("/networks").await?;
        for network in &project.networks {
            let bridge = replaced.iter().filter(|found| found.name == network.name);
            let leaving: Vec<IpNet> = bridge.flat_map(Listed::subnets).collect();
            self.ensure_network(services, network, &leaving).await?;
        }

        let view = self.core.current_view()?;
        replaced.retain(|found| {
            let mut held = project
                .networks
                .iter()
                .filter(|held| held.name == found.name);
            held.any(|held| {
                let network = view.network(held.cluster_name().as_str());
                found.lacks_labels_of(held) || network.is_some_and(|n| !found.stands_for(n))
            })
        });
        let names = replaced.iter().map(|found| found.name.as_str()).collect();
        let containers = Move::of(&names, &self.private.summaries())?;

        // A command with other files or profiles may have used further networks.
        let before = self.state.lock().held.get(&project.name).cloned();
        for network in before.into_iter().flat_map(|before| before.networks) {
            if project
                .networks
                .iter()
                .all(|held| held.name != network.name)
            {
                project.networks.push(network);
            }
        }

        let replacing = async {
            containers.stop(&engine).await?;
            self.replace_by_weft(&engine, &replaced, project).await
        };
        let result = replacing.await;
        let moved = containers.start(&engine).await;
        result?;

        self.announce_projects().await?;
        Ok(moved)
    }

    async fn replace_by_weft(
        &self,
        engine: &Engine,
        replaced: &[Listed],
        project: HeldProject,
    ) -> Result<(), ApiError> {
        let _guard = self.state.engine.lock().await;
        let names: Vec<String> = project
            .networks
            .iter()
            .map(|held| held.name.clone())
            .collect();
        self.store_held(&project.name.clone(), Some(project));

        let mut removed = Ok(());
        for network in replaced {
            removed = removed.and(self.remove_from_engine(engine, network).await);
        }
        self.sync_networks_of(engine).await?;
        removed?;

        let state = self.state.lock();
        match names.iter().find_map(|name| state.warnings.get(name)) {
            Some(warning) => Err(ApiError::conflict(warning)),
            None => Ok(()),
        }
    }

    /// Takes a project's networks on this host back to bridges, with the containers that they have.
    /// Removes those from the cluster that no host uses any more.
    pub async fn release(&self, request: LeaveRequest) -> Result<Left, ApiError> {
        let engine = self.listed_engine().await?;
        let _one_at_a_time = self.state.moving.lock().await;
        let mut left = Left::default();

        let held = self.state.lock().held.clone();
        let own = held
            .get(&request.project)
            .into_iter()
            .flat_map(|p| &p.networks);
        let mut bridges: BTreeMap<&str, BridgeSpec> = BTreeMap::new();
        for network in own {
            let mut others = held.values().filter(|other| other.name != request.project);
            match others.find(|other| other.networks.iter().any(|n| n.name == network.name)) {
                Some(other) => {
                    let why = format!("project {} uses it on this host", other.name);
                    left.kept.insert(network.name.clone(), why);
                }
                None => {
                    let bridge = request.bridges.get(&network.name).cloned();
                    bridges.insert(
                        &network.name,
                        bridge.unwrap_or_else(|| plain_bridge(network)),
                    );
                }
            }
        }

        let mut replaced: Vec<Listed> = engine.get("/networks").await?;
        replaced.retain(|found| {
            bridges.contains_key(found.name.as_str()) && found.cluster_name().is_some()
        });
        let names = replaced.iter().map(|found| found.name.as_str()).collect();
        let containers = Move::of(&names, &self.private.summaries())?;

        let replacing = async {
            containers.stop(&engine).await?;
            self.replace_by_bridges(&engine, &request.project, &replaced, &bridges)
                .await
        };
        let result = replacing.await;
        left.moved = containers.start(&engine).await;
        result?;

        self.announce_projects().await?;
        // Also those that stayed at an earlier release, because another host used them.
        let names = bridges
            .into_keys()
            .chain(request.bridges.keys().map(String::as_str));
        for name in names.collect::<BTreeSet<_>>() {
            let network = compose_network(name);
            if left.kept.contains_key(name)
                || self
                    .core
                    .current_view()?
                    .network(network.as_str())
                    .is_none()
            {
                continue;
            }
            match self.free(network).await {
                Ok(()) => left.freed.push(name.to_owned()),
                Err(error) => drop(left.kept.insert(name.to_owned(), error.0.text)),
            }
        }
        Ok(left)
    }

    /// If Docker refuses a bridge, the project stays held, and that network is on weft again.
    async fn replace_by_bridges(
        &self,
        engine: &Engine,
        project: &str,
        replaced: &[Listed],
        bridges: &BTreeMap<&str, BridgeSpec>,
    ) -> Result<(), ApiError> {
        let _guard = self.state.engine.lock().await;
        for network in replaced {
            let name = &network.name;
            let mut request = json!(bridges.get(name.as_str()));
            request["Name"] = json!(name);
            request["Driver"] = json!("bridge");
            request["CheckDuplicate"] = json!(true);

            self.remove_from_engine(engine, network).await?;
            if let Err(error) = networks::create(engine, name, &request).await {
                self.sync_networks_of(engine).await?;
                let text = format!("Docker refuses to create the bridge \"{name}\": {error:#}");
                return Err(ApiError::conflict(text));
            }
        }

        self.store_held(project, None);
        Ok(self.sync_networks_of(engine).await?)
    }

    /// Removes a network from the cluster, unless a host uses it.
    async fn free(&self, network: NetworkName) -> Result<(), ApiError> {
        let end = Instant::now() + FREE_TIMEOUT;
        loop {
            let view = self.core.current_view()?;
            let is_used_here = view.own_endpoints().any(|e| e.network == network);
            let mut parts = view.projects.iter();
            let is_held = parts.any(|(_, part)| part.networks.contains(&network));
            if !is_used_here || is_held || Instant::now() > end {
                self.core.command(Command::RemoveNetwork(network)).await?;
                return Ok(());
            }
            sleep(FREE_INTERVAL).await;
        }
    }

    async fn remove_from_engine(&self, engine: &Engine, network: &Listed) -> Result<(), ApiError> {
        // Otherwise the driver would create it again.
        let batch = self.state.lock().remove_network(&network.id);
        self.disk.write(None, batch);

        let removed = engine.delete(&format!("/networks/{}", network.id)).await;
        removed.map(drop).map_err(|error| {
            ApiError::conflict(format!(
                "can't replace network \"{}\": {error:#}",
                network.name
            ))
        })
    }

    fn store_held(&self, name: &str, project: Option<HeldProject>) {
        let batch = {
            let mut state = self.state.lock();
            let batch = state.set_held(name, project);
            self.private.set_links(state.held.values());
            batch
        };
        if !batch.is_empty() {
            self.disk.write(None, batch);
        }
    }
}

/// The bridge for a network whose file is not at hand.
fn plain_bridge(network: &HeldNetwork) -> BridgeSpec {
    BridgeSpec {
        internal: network.internal,
        labels: network.labels.clone(),
        ..BridgeSpec::default()
    }
}
