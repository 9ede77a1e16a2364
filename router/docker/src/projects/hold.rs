//! Keeps the networks of a Compose project on weft, and takes them back to bridges.
//!
//! Compose uses an existing Docker network that has the right name and labels, whatever its driver.
//! So a *held* project stays on weft for as long as this host keeps such networks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ipnet::IpNet;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;
use weft_compose::leaving::Departure;
use weft_core::node::Command;
use weft_host::containers::private_names::Listing;
use weft_host::engine::summary::Summary;
use weft_host::error::ApiError;
use weft_host::services::Services;
use weft_model::compose::{
    BridgeSpec, ContainerOwner, DockerNetwork, EngineState, HeldNetwork, HeldProject, HoldRequest,
    LeaveRequest, Left, Moved,
};
use weft_model::objects::compose_network;
use weft_model::ports::{assign, claims};
use weft_model::{ErrorKind, NetworkName};

use super::moving::{Move, strangers};
use super::release::{Release, check_ports};
use super::snapshot::Snapshot;
use crate::Driver;
use crate::engine::Engine;
use crate::networks::{self, Listed};

/// How long to wait for an engine that has just started.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long stopped containers may take to give up their addresses in a network that they have left.
const FREE_TIMEOUT: Duration = Duration::from_secs(5);
const FREE_INTERVAL: Duration = Duration::from_millis(100);

impl Driver {
    /// Returns the engine once all of its containers are known.
    pub(super) async fn listed_engine(&self) -> Result<Engine, ApiError> {
        // A daemon that waits for other members after its start has not asked the engine yet.
        self.core.may_write().await;

        let mut changes = self.private.changes();
        let listed = async {
            while self.private.listing() != Listing::Complete {
                let _ = changes.changed().await;
            }
        };
        let engine = match timeout(ENGINE_TIMEOUT, listed).await {
            Ok(()) => {
                // Callers must not see the networks in the middle of a change.
                let _guard = self.state.syncing.lock().await;
                self.state.engine()
            }
            Err(_) => None,
        };

        engine.ok_or_else(|| {
            let text = if self.state.engine().is_none() {
                "weft is not connected to Docker; start Docker and try again, and if weft's \
                 network driver is off: weft up --docker on"
            } else {
                "Docker runs, but has not yet answered weft's requests for networks and \
                 containers; try again, or see: weft status"
            };
            ApiError::new(ErrorKind::Unavailable, text)
        })
    }

    pub async fn engine_state(&self) -> Result<EngineState, ApiError> {
        let engine = self.listed_engine().await?;
        let info = self.state.read(|state| state.info.clone());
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
            let network = DockerNetwork {
                cluster_name: listed.cluster_name(),
                containers: inside.map(|c| owner_of(c)).collect(),
                options: listed.as_bridge().unwrap_or_default().options,
                driver: listed.driver,
                internal: listed.internal,
            };
            (listed.name, network)
        });
        // A volume driver that hangs must not fail the command. Without volumes, the planner refuses more.
        let volumes = engine.filled_volumes().await.unwrap_or_default();
        let view = self.core.current_view()?;
        let disconnected = containers
            .iter()
            .filter(|c| c.has_left_its_network() && !c.is_one_off());
        Ok(EngineState {
            disconnected: disconnected.map(|c| owner_of(c)).collect(),
            volumes,
            id,
            plan: view.plan,
            cluster_networks: view.networks.clone(),
            networks: networks.collect(),
            default_address: self.state.read(|state| state.scopes.default_address()),
        })
    }

    /// Puts a project's networks on weft, with the containers that they have.
    pub async fn hold(&self, services: &Services, request: HoldRequest) -> Result<Moved, ApiError> {
        let HoldRequest {
            mut project,
            move_all,
            config_hashes,
            dependencies,
        } = request;
        let engine = self.listed_engine().await?;
        let _one_at_a_time = self.state.moving.lock().await;
        let listed: Vec<Listed> = engine.get("/networks").await?;

        let view = self.core.current_view()?;
        let is_replaced = |found: &&Listed| {
            let mut held = project
                .networks
                .iter()
                .filter(|held| held.name == found.name);
            held.any(|held| {
                let network = view.network(held.cluster_name().as_str());
                found.lacks_labels_of(held) || network.is_none_or(|n| !found.stands_for(n))
            })
        };
        let replaced: Vec<Listed> = listed.iter().filter(is_replaced).cloned().collect();

        let all = self.private.summaries();
        for Listed { name, .. } in &replaced {
            let others = strangers(name, &project.name, &all);
            if !others.is_empty() && !move_all {
                return Err(ApiError::conflict(format!(
                    "weft must replace network {name}, which other containers use too: {}. To \
                     restart them on weft, where their ports may open on all hosts and they lose \
                     fixed addresses: weft compose --move-all up",
                    others.join(", ")
                )));
            }
        }
        let names = replaced.iter().map(|found| found.name.as_str()).collect();
        let containers = Move::of(&names, &all, &project.name, &dependencies)?;
        containers
            .check_ports_beside(&project.name, &self.publisher)
            .await?;

        let requested = project.networks.clone();
        self.add_what_is_stored(&mut project, &replaced);
        // A container that comes from a bridge counts as new, even if it was on weft before.
        let from_bridges = all.iter().filter(|c| {
            c.on_weft().next().is_none()
                && replaced.iter().any(|n| c.networks.contains_key(&n.name))
        });
        self.forget_scopes(|id| from_bridges.clone().any(|c| c.is(id)));

        let name = project.name.clone();
        let stays = |network: &String| {
            listed.iter().any(|found| found.name == *network) && !names.contains(network.as_str())
        };
        let networks = project.networks.iter().map(|held| held.name.clone());
        let changed = networks.filter(|network| !stays(network)).collect();
        let before = Snapshot::take(self, &engine, &name, changed, &listed).await?;
        let created: Vec<NetworkName> = requested
            .iter()
            .map(HeldNetwork::cluster_name)
            .filter(|network| view.network(network.as_str()).is_none())
            .collect();

        let is_outdated = |c: &Summary| c.project() == Some(&name) && c.is_outdated(&config_hashes);
        let moving = async {
            for network in &requested {
                let bridge = listed.iter().filter(|found| found.name == network.name);
                let leaving: Vec<IpNet> = bridge.flat_map(Listed::subnets).collect();
                self.ensure_network(services, network, &leaving).await?;
            }
            let replacing = self.replace_by_weft(&engine, &replaced, project);
            self.while_stopped(&engine, &containers, &before, is_outdated, replacing)
                .await
        };
        let moved = moving.await;
        let announced = self.announce_projects().await;

        if moved.is_err() {
            for network in created {
                if let Err(error) = self.free(network).await
                    && error.0.kind != ErrorKind::NotFound
                {
                    warn!(error = %error.0, "a network of the failed move stays in the cluster");
                }
            }
        }
        moved.and_then(|moved| announced.map(|()| moved))
    }

    /// Adds the former bridges, the services' data, and the networks and services that commands
    /// with other files or profiles have used.
    fn add_what_is_stored(&self, project: &mut HeldProject, replaced: &[Listed]) {
        let held = self.state.read(|state| state.projects.held().clone());
        for network in &mut project.networks {
            let present = replaced.iter().filter(|found| found.name == network.name);
            let stored = held.values().flat_map(|project| &project.networks);
            let stored = stored.filter(|held| held.name == network.name);
            let stored = stored.filter_map(|held| held.bridge.clone());
            network.bridge = present.filter_map(Listed::as_bridge).chain(stored).next();
        }

        let mut before = held.get(&project.name).cloned().unwrap_or_default();
        before.links.append(&mut project.links);
        before.links.retain(|_, links| !links.is_empty());
        before.local_ports.append(&mut project.local_ports);
        before.local_ports.retain(|_, ports| !ports.is_empty());

        project.links = before.links;
        project.local_ports = before.local_ports;
        project.data = before.data;
        project.versions = before.versions;
        for network in &before.networks {
            if project
                .networks
                .iter()
                .all(|held| held.name != network.name)
            {
                project.networks.push(network.clone());
            }
        }
    }

    async fn replace_by_weft(
        &self,
        engine: &Engine,
        replaced: &[Listed],
        project: HeldProject,
    ) -> Result<(), ApiError> {
        let _guard = self.state.syncing.lock().await;
        let names: Vec<String> = project
            .networks
            .iter()
            .map(|held| held.name.clone())
            .collect();
        self.store_held(&project.name.clone(), Some(project));

        for network in replaced {
            self.remove_from_engine(engine, network).await?;
        }
        self.sync_networks_of(engine).await?;

        let warning = self.state.read(|state| {
            let warnings = state.networks.warnings();
            names.iter().find_map(|name| warnings.get(name)).cloned()
        });
        match warning {
            Some(warning) => Err(ApiError::conflict(warning)),
            None => Ok(()),
        }
    }

    /// Takes a project's networks on this host back to bridges, with the containers that they have.
    /// Removes those from the cluster that no host uses any more.
    pub async fn release(&self, request: LeaveRequest) -> Result<Left, ApiError> {
        let engine = self.listed_engine().await?;
        let _one_at_a_time = self.state.moving.lock().await;

        let held = self.state.read(|state| state.projects.held().clone());
        let all = self.private.summaries();
        let Release {
            bridges,
            kept,
            remaining,
        } = Release::of(&request, &held, &all);
        let mut left = Left {
            kept,
            ..Left::default()
        };

        let listed: Vec<Listed> = engine.get("/networks").await?;
        let mut replaced = listed.clone();
        replaced.retain(|found| {
            bridges.contains_key(found.name.as_str()) && found.cluster_name().is_some()
        });
        let names = replaced.iter().map(|found| found.name.as_str()).collect();
        let containers = Move::of(&names, &all, &request.project, &request.dependencies)?;
        self.check_ports_on_bridges(&containers, &names).await?;

        let changed = replaced.iter().map(|found| found.name.clone()).collect();
        let before = Snapshot::take(self, &engine, &request.project, changed, &listed).await?;
        let replacing = self.replace_by_bridges(&engine, remaining, &replaced, &bridges);
        left.moved = self
            .while_stopped(&engine, &containers, &before, |_| false, replacing)
            .await?;

        self.leave_layout(&request.project, Departure::ToBridges, |_| true)
            .await?;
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

    async fn check_ports_on_bridges(
        &self,
        containers: &Move,
        networks: &BTreeSet<&str>,
    ) -> Result<(), ApiError> {
        let publishing = self.publisher.publishing().await;
        let view = self.core.current_view()?;
        let table = assign(&claims(&view), &publishing.facts(&view));
        let containers = containers.containers().map(|container| &**container);
        check_ports(containers, networks, &view, &table)
            .map_err(|conflict| ApiError::conflict(conflict.to_string()))
    }

    /// `remaining` is the project with the networks that stay on weft.
    async fn replace_by_bridges(
        &self,
        engine: &Engine,
        remaining: HeldProject,
        replaced: &[Listed],
        bridges: &BTreeMap<&str, Option<BridgeSpec>>,
    ) -> Result<(), ApiError> {
        let _guard = self.state.syncing.lock().await;
        for network in replaced {
            self.remove_from_engine(engine, network).await?;
            if let Some(bridge) = &bridges[network.name.as_str()] {
                create_bridge(engine, &network.name, bridge).await?;
            }
        }

        let name = remaining.name.clone();
        self.store_held(
            &name,
            Some(remaining).filter(|project| !project.networks.is_empty()),
        );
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

    pub(super) async fn remove_from_engine(
        &self,
        engine: &Engine,
        network: &Listed,
    ) -> Result<(), ApiError> {
        // Otherwise the driver would create it again.
        self.store(|state| state.networks.remove(&network.id));

        let removed = engine.delete(&format!("/networks/{}", network.id)).await;
        removed.map(drop).map_err(|error| {
            ApiError::conflict(format!(
                "can't replace network \"{}\": {error:#}",
                network.name
            ))
        })
    }

    pub(super) fn store_held(&self, name: &str, project: Option<HeldProject>) {
        self.store(|state| {
            let batch = state.projects.set_held(name, project);
            self.private.set_held(state.projects.held().values());
            batch
        });
    }
}

/// Returns a container's name with its owner.
fn owner_of(container: &Summary) -> (String, ContainerOwner) {
    let owner = ContainerOwner {
        project: container.project().map(str::to_owned),
        service: container.service().map(str::to_owned),
        is_stopped: !container.state.is_running() && !container.is_restarting,
    };
    (container.details.name.clone(), owner)
}

pub(super) async fn create_bridge(
    engine: &Engine,
    name: &str,
    bridge: &BridgeSpec,
) -> Result<(), ApiError> {
    let mut request = json!(bridge);
    request["Name"] = json!(name);
    request["Driver"] = json!("bridge");
    request["CheckDuplicate"] = json!(true);

    let mut created = networks::create(engine, name, &request).await;
    if let Err(error) = &created
        && !bridge.ipam.config.is_empty()
    {
        // Docker may have given the subnet to another network meanwhile.
        warn!(network = name, %error, "can't create the bridge with its subnet; trying any other");
        request["IPAM"] = json!({});
        created = networks::create(engine, name, &request).await;
    }
    created.map_err(|error| {
        ApiError::conflict(format!(
            "Docker refuses to create the bridge \"{name}\": {error:#}"
        ))
    })
}
