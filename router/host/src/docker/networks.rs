//! Creates the cluster's networks in the engine, and removes them.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Deserialize;
use serde_json::{Value, json};
use tracing::{info, warn};
use weft_model::objects::NetworkView;
use weft_model::{ErrorKind, Label};

use super::engine::{Engine, encoded};
use super::state::{DockerState, EngineNetwork, Inner};
use super::{DRIVER, Driver, ENGINE_GATEWAY, WEFT_NETWORK};
use crate::error::ApiError;

/// Names of the engine's predefined networks. Containers have no names there.
pub(super) const PREDEFINED: [&str; 4] = ["bridge", "host", "none", "default"];

/// Network in the engine's list.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    id: String,
    name: String,
    driver: String,
    #[serde(default)]
    internal: bool,
    #[serde(default)]
    options: Option<BTreeMap<String, String>>,
}

/// Destinations that containers reach through one of the engine's networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The cluster, and other destinations through weft.
    Weft,
    /// Other hosts.
    External,
    /// Only containers in the same network.
    Internal,
}

/// One of the engine's networks, whatever its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NetworkRole {
    pub(super) id: String,
    pub(super) role: Role,
}

impl Listed {
    /// Whether the network was created by weft, or by a user with weft's options.
    fn is_ours(&self) -> bool {
        let mut options = self.options.iter();
        self.driver == DRIVER && options.any(|options| options.contains_key(WEFT_NETWORK))
    }

    fn role(&self) -> Role {
        match self.driver.as_str() {
            DRIVER => Role::Weft,
            "null" | "host" => Role::Internal,
            _ if self.internal => Role::Internal,
            _ => Role::External,
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    id: String,
}

/// Returns the name of one of the cluster's networks in Docker, or `None` if Docker reserves this
/// name. The network "default" is called "weft" there.
pub(super) fn engine_name(network: &Label) -> Option<&str> {
    match network.as_str() {
        "default" => Some("weft"),
        name if PREDEFINED.contains(&name) => None,
        name => Some(name),
    }
}

impl Inner {
    fn set_roles(&mut self, listed: &[Listed]) {
        let roles = listed.iter().flat_map(|network| {
            let role = NetworkRole {
                id: network.id.clone(),
                role: network.role(),
            };
            [&network.name, &network.id].map(|key| (key.clone(), role.clone()))
        });
        self.roles = roles.collect();
    }
}

impl Driver {
    /// Creates the networks that the engine lacks, and removes those that the cluster no longer
    /// has.
    pub(super) async fn sync_networks(&self) -> Result<()> {
        let engine = self.state.engine.lock().await;
        let Some(engine) = engine.as_ref() else {
            return Ok(());
        };
        let Ok(view) = self.core.current_view() else {
            return Ok(());
        };

        let listed: Vec<Listed> = engine.get("/networks").await?;
        self.state.lock().set_roles(&listed);
        for found in listed.iter().filter(|listed| listed.is_ours()) {
            self.restore_or_remove(engine, found, &view.networks).await;
        }

        for network in &view.networks {
            let Some(name) = engine_name(&network.name) else {
                let text = format!(
                    "Docker containers can't join network \"{}\", because Docker reserves this \
                     name",
                    network.name
                );
                self.set_warning(&network.name, Some(text));
                continue;
            };

            let warning = match listed.iter().find(|l| l.name == name) {
                Some(found) if found.is_ours() => None,
                Some(_) => Some(format!(
                    "Docker containers can't join the cluster's network \"{}\", because Docker \
                     has another network \"{name}\"; to \
                     remove that: docker network rm {name}",
                    network.name
                )),
                None => self.create_in_engine(engine, name, network).await,
            };
            self.set_warning(&network.name, warning);
        }
        Ok(())
    }

    /// Returns a warning if the engine refuses the network.
    async fn create_in_engine(
        &self,
        engine: &Engine,
        name: &str,
        network: &NetworkView,
    ) -> Option<String> {
        let request = json!({
            "Name": name,
            "CheckDuplicate": true,
            "Driver": DRIVER,
            "IPAM": {"Driver": DRIVER, "Config": [{"Subnet": network.net}]},
            "Options": {WEFT_NETWORK: network.name},
        });

        match engine.post("/networks/create", &request).await {
            Ok(_) => {
                info!(network = name, "created the network in Docker");
                if let Err(error) = rejoin(engine, name).await {
                    warn!(
                        network = name,
                        %error,
                        "can't connect stopped containers to the new network, so they may fail to \
                         start"
                    );
                }
                None
            }
            Err(error) => Some(format!(
                "Docker containers can't join network \"{}\", because Docker refuses to create \
                 it: {error:#}",
                network.name
            )),
        }
    }

    /// Adds an existing network of weft's driver again, in case this host has lost its state.
    /// Removes the network if the cluster no longer has it.
    async fn restore_or_remove(&self, engine: &Engine, found: &Listed, networks: &[NetworkView]) {
        let options = found.options.as_ref();
        let option = |key: &str| options?.get(key).map(String::as_str);
        let name = option(WEFT_NETWORK).unwrap_or_default();
        let mut networks = networks.iter();
        let Some(network) = networks.find(|network| network.name.as_str() == name) else {
            remove(engine, found).await;
            return;
        };

        let network = EngineNetwork {
            network: network.name.clone(),
            engine_gateway: option(ENGINE_GATEWAY) == Some("docker"),
        };
        let batch = self.state.lock().add_network(&found.id, network);
        self.disk.write(None, batch);
    }

    fn set_warning(&self, network: &Label, text: Option<String>) {
        let mut state = self.state.lock();
        match text {
            Some(text) => drop(state.warnings.insert(network.to_string(), text)),
            None => drop(state.warnings.remove(network.as_str())),
        }
    }
}

impl DockerState {
    /// Removes all networks after this host has left its cluster. They must be removed while the
    /// driver still runs, because Docker needs a minute to remove a network without a driver.
    /// Networks with containers remain, and belong to the next cluster that this host joins.
    pub async fn leave(&self) -> Result<(), ApiError> {
        let Some(engine) = self.engine.lock().await.take() else {
            return Ok(());
        };

        let mut in_use = Vec::new();
        for network in ours(&engine).await? {
            let is_removed = remove(&engine, &network).await;
            if !is_removed {
                in_use.push(network.name);
            }
        }
        if in_use.is_empty() {
            return Ok(());
        }

        let text = format!(
            "this host has left the cluster, but Docker keeps networks that containers use; after \
             removing these containers, run: docker network rm {}",
            in_use.join(" ")
        );
        Err(ApiError::new(ErrorKind::Conflict, text))
    }

    /// For `weft down`: removes the networks that no container uses, running or not. `weft up`
    /// creates them again.
    pub async fn remove_unused_networks(&self) -> Result<()> {
        let Some(engine) = self.engine.lock().await.take() else {
            return Ok(());
        };
        for network in ours(&engine).await? {
            if containers_of(&engine, &network).await?.is_empty() {
                remove(&engine, &network).await;
            }
        }
        Ok(())
    }
}

/// Returns the engine's networks that belong to the cluster.
async fn ours(engine: &Engine) -> Result<Vec<Listed>> {
    let mut listed: Vec<Listed> = engine.get("/networks").await?;
    listed.retain(Listed::is_ours);
    Ok(listed)
}

/// Returns the ids of all containers that use a network, running or not.
async fn containers_of(engine: &Engine, network: &Listed) -> Result<Vec<String>> {
    let filters = encoded(&json!({"network": [network.id]}));
    let path = format!("/containers/json?all=true&filters={filters}");
    let containers: Vec<Container> = engine.get(&path).await?;
    Ok(containers.into_iter().map(|found| found.id).collect())
}

/// Connects stopped containers to a network that was created again. They still refer to the id of
/// the previous one, which was pruned, so Docker would not start them.
async fn rejoin(engine: &Engine, network: &str) -> Result<()> {
    let filters = encoded(&json!({"network": [network], "status": ["created", "exited"]}));
    let path = format!("/containers/json?all=true&filters={filters}");
    let stopped: Vec<Container> = engine.get(&path).await?;

    for Container { id } in stopped {
        let inspected: Value = engine.get(&format!("/containers/{id}/json")).await?;
        let joined = &inspected["NetworkSettings"]["Networks"][network];
        let requested = ["IPAMConfig", "Links", "Aliases", "DriverOpts"];
        let requested: BTreeMap<_, _> = requested.map(|key| (key, &joined[key])).into();

        let leave = json!({"Container": id, "Force": true});
        let join = json!({"Container": id, "EndpointConfig": requested});
        let path = format!("/networks/{network}");
        engine.post(&format!("{path}/disconnect"), &leave).await?;
        engine.post(&format!("{path}/connect"), &join).await?;
    }
    Ok(())
}

/// Removes all networks of weft's driver, after disconnecting their containers.
pub(super) async fn remove_all(engine: &Engine) -> Result<()> {
    for network in ours(engine).await? {
        for container in containers_of(engine, &network).await? {
            let path = format!("/networks/{}/disconnect", network.id);
            let container = json!({"Container": container, "Force": true});
            engine.post(&path, &container).await?;
        }
        engine.delete(&format!("/networks/{}", network.id)).await?;
    }
    Ok(())
}

/// Returns false if the engine refuses, as it does for networks with containers.
async fn remove(engine: &Engine, network: &Listed) -> bool {
    let path = format!("/networks/{}", network.id);
    let network = &network.name;
    match engine.delete(&path).await {
        Ok(_) => info!(network, "removed the network from Docker"),
        Err(error) => {
            warn!(network, %error, "can't remove the network from Docker");
            return false;
        }
    }
    true
}
