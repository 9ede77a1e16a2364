//! Creates the cluster's networks in the engine, and removes them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::Result;
use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};
use tracing::{info, warn};
use weft_host::error::ApiError;
use weft_model::compose::{
    BridgeAddresses, BridgeSpec, COMPOSE_NETWORK_LABEL, HOST_BINDING_OPTION, HeldNetwork,
};
use weft_model::objects::{Labels, NetworkView};
use weft_model::view::View;
use weft_model::{ErrorKind, Label, NetworkName, command};

use super::engine::{Engine, encoded, escaped};
use super::state::{DockerState, EngineNetwork, NetworkRole, Role};
use super::{DRIVER, Driver, ENGINE_GATEWAY, WEFT_NETWORK, selinux};

/// Names of the engine's predefined networks. Containers have no names there.
pub(super) const PREDEFINED: [&str; 4] = ["bridge", "host", "none", "default"];

/// Network in the engine's list.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Listed {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) driver: String,
    #[serde(default, rename = "IPAM")]
    addresses: Addresses,
    #[serde(default)]
    pub(super) internal: bool,
    #[serde(default)]
    attachable: bool,
    #[serde(default, rename = "EnableIPv6")]
    enable_ipv6: bool,
    #[serde(default)]
    labels: Option<Labels>,
    #[serde(default)]
    options: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Addresses {
    config: Option<Vec<Pool>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Pool {
    subnet: String,
    #[serde(rename = "IPRange")]
    ip_range: String,
    gateway: String,
}

impl Listed {
    /// Whether the network was created by weft, or by a user with weft's options.
    fn is_ours(&self) -> bool {
        let mut options = self.options.iter();
        self.driver == DRIVER && options.any(|options| options.contains_key(WEFT_NETWORK))
    }

    /// Name of the cluster's network, if it has weft's driver.
    pub(super) fn cluster_name(&self) -> Option<NetworkName> {
        let name = self.options.as_ref()?.get(WEFT_NETWORK)?;
        Label::parse(name).ok().filter(|_| self.is_ours())
    }

    pub(super) fn host_binding(&self) -> Option<IpAddr> {
        self.options
            .as_ref()?
            .get(HOST_BINDING_OPTION)?
            .parse()
            .ok()
    }

    pub(super) fn subnets(&self) -> impl Iterator<Item = IpNet> {
        let pools = self.addresses.config.iter().flatten();
        pools.filter_map(|pool| pool.subnet.parse().ok())
    }

    /// Whether it stands for this network, and not for an earlier one with other addresses.
    pub(super) fn stands_for(&self, network: &NetworkView) -> bool {
        self.cluster_name().as_ref() == Some(&network.name)
            && self
                .subnets()
                .any(|own| network.blocks().any(|block| own == block.into()))
    }

    /// Whether Compose would refuse it as `held`, because it was created for `external` use.
    pub(super) fn lacks_labels_of(&self, held: &HeldNetwork) -> bool {
        let mut labels = self.labels.iter();
        !held.is_external && !labels.any(|labels| labels.contains_key(COMPOSE_NETWORK_LABEL))
    }

    /// Returns the settings that create it again, if it is a bridge.
    pub(super) fn as_bridge(&self) -> Option<BridgeSpec> {
        let pools = self.addresses.config.iter().flatten().map(|pool| {
            let fields = [
                ("Subnet", &pool.subnet),
                ("IPRange", &pool.ip_range),
                ("Gateway", &pool.gateway),
            ];
            let set = fields.into_iter().filter(|(_, value)| !value.is_empty());
            set.map(|(key, value)| (key.to_owned(), value.clone()))
                .collect()
        });
        (self.driver == "bridge").then(|| BridgeSpec {
            internal: self.internal,
            attachable: self.attachable,
            enable_ipv6: self.enable_ipv6,
            ipam: BridgeAddresses {
                config: pools.collect(),
            },
            options: self.options.clone().unwrap_or_default(),
            labels: self.labels.clone().unwrap_or_default(),
        })
    }

    fn role(&self) -> NetworkRole {
        let role = match self.driver.as_str() {
            DRIVER => Role::Weft,
            "null" | "host" => Role::Internal,
            _ if self.internal => Role::Internal,
            _ => Role::External,
        };
        let has_gateway = self.driver == "bridge" && role == Role::External;
        let subnets = self
            .subnets()
            .filter(|net| has_gateway && net.addr().is_ipv4());
        NetworkRole {
            id: self.id.clone(),
            name: self.name.clone(),
            role,
            bridge_subnets: subnets.map(|net| net.trunc()).collect(),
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

impl Driver {
    /// Creates the networks that the engine lacks, and removes those that the cluster no longer
    /// has.
    pub(super) async fn sync_networks(&self) -> Result<()> {
        let _guard = self.state.syncing.lock().await;
        let Some(engine) = self.state.engine() else {
            return Ok(());
        };
        self.sync_networks_of(&engine).await
    }

    /// Returns the engine's networks, and notes their roles.
    pub(super) async fn learn_roles(&self, engine: &Engine) -> Result<Vec<Listed>> {
        let _guard = self.state.listing.lock().await;
        let listed: Vec<Listed> = engine.get("/networks").await?;
        let roles = listed.iter().map(Listed::role);
        self.state.change(|state| state.networks.set_roles(roles));
        Ok(listed)
    }

    /// Like [`Self::sync_networks`]. The caller must hold the lock `syncing`.
    pub(super) async fn sync_networks_of(&self, engine: &Engine) -> Result<()> {
        let Ok(view) = self.core.current_view() else {
            return Ok(());
        };

        let listed = self.learn_roles(engine).await?;
        let held = self.state.read(|state| state.projects.held_networks());
        for found in listed.iter().filter(|listed| listed.is_ours()) {
            let is_restored = self.restore(found, &view.networks);
            // Without its network, Compose would put a held project on a bridge.
            if !is_restored && !held.contains_key(&found.name) {
                remove(engine, found).await;
            }
        }

        let mut warnings = BTreeMap::new();
        for network in held.values() {
            let warning = self.sync_held(engine, network, &listed, &view).await;
            warnings.extend(warning.map(|text| (network.name.clone(), text)));
        }
        for network in &view.networks {
            let Some(name) = engine_name(&network.name) else {
                let text = format!(
                    "Docker containers can't join network \"{}\", because Docker reserves this \
                     name",
                    network.name
                );
                warnings.insert(network.name.to_string(), text);
                continue;
            };

            // A held project has its own network of the typed name.
            let typed = network
                .docker_name
                .as_deref()
                .filter(|name| !held.contains_key(*name));
            for name in [name].into_iter().chain(typed) {
                let warning = match listed.iter().find(|l| l.name == name) {
                    Some(found) if found.is_ours() => None,
                    Some(_) => Some(format!(
                        "Docker containers can't join the cluster's network \"{}\", because \
                         Docker has another network \"{name}\"; to remove that: {}",
                        network.name,
                        command!("docker network rm {}", name)
                    )),
                    None => {
                        self.create_in_engine(engine, name, network, &Labels::new())
                            .await
                    }
                };
                warnings.extend(warning.map(|text| (network.name.to_string(), text)));
            }
        }

        self.state
            .change(|state| state.networks.set_warnings(warnings));
        Ok(())
    }

    /// Creates the network of a held project if the engine lacks it. Returns a warning if the
    /// project can't use it.
    async fn sync_held(
        &self,
        engine: &Engine,
        held: &HeldNetwork,
        listed: &[Listed],
        view: &View,
    ) -> Option<String> {
        let name = &held.name;
        let found = listed.iter().find(|listed| listed.name == *name);
        let cause = match (view.network(held.cluster_name().as_str()), found) {
            (Some(network), Some(found)) if found.stands_for(network) => return None,
            (Some(network), None) => {
                return self
                    .create_in_engine(engine, name, network, &held.labels)
                    .await;
            }
            (Some(_), Some(found)) if found.is_ours() => "its addresses have changed",
            (Some(_), Some(_)) => "Docker has created it again without weft",
            (None, _) => "it was removed from the cluster",
        };
        Some(format!(
            "the Compose network \"{name}\" does not span hosts, because {cause}; in its project, \
             run: weft compose up -d"
        ))
    }

    /// Returns a warning if the engine refuses the network.
    async fn create_in_engine(
        &self,
        engine: &Engine,
        name: &str,
        network: &NetworkView,
        labels: &Labels,
    ) -> Option<String> {
        let request = json!({
            "Name": name,
            "CheckDuplicate": true,
            "Driver": DRIVER,
            "IPAM": {"Driver": DRIVER, "Config": [{"Subnet": network.net}]},
            "Options": {WEFT_NETWORK: network.name},
            "Labels": labels,
        });

        let error = format!("{:#}", create(engine, name, &request).await.err()?);
        let advice = selinux::advice(&error).unwrap_or_default();
        Some(format!(
            "Docker containers can't join network \"{name}\", because Docker refuses to create it: \
             {error}{advice}"
        ))
    }

    /// Adds an existing network of weft's driver again, in case this host has lost its state.
    /// Returns false if the cluster no longer has it.
    fn restore(&self, found: &Listed, networks: &[NetworkView]) -> bool {
        let options = found.options.as_ref();
        let option = |key: &str| options?.get(key).map(String::as_str);
        let name = option(WEFT_NETWORK).unwrap_or_default();
        let mut networks = networks.iter();
        let Some(network) = networks.find(|network| network.name.as_str() == name) else {
            return false;
        };

        let network = EngineNetwork {
            network: network.name.clone(),
            engine_gateway: option(ENGINE_GATEWAY) == Some("docker"),
        };
        self.store(|state| state.networks.add(&found.id, network));
        true
    }
}

impl DockerState {
    /// Removes all networks after this host has left its cluster. They must be removed while the
    /// driver still runs, because Docker needs a minute to remove a network without a driver.
    /// Networks with containers remain, and belong to the next cluster that this host joins.
    pub async fn leave(&self) -> Result<(), ApiError> {
        let Some(engine) = self.take_engine().await else {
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
             removing these containers, run: {}",
            command!("docker network rm").args(&in_use)
        );
        Err(ApiError::new(ErrorKind::Conflict, text))
    }

    /// For `weft down`: removes the networks that no container uses, running or not. `weft up`
    /// creates them again. Those of held projects stay, or Compose would replace them by bridges.
    pub async fn remove_unused_networks(&self) -> Result<()> {
        let Some(engine) = self.take_engine().await else {
            return Ok(());
        };
        let held = self.read(|state| state.projects.held_networks());
        for network in ours(&engine).await? {
            if !held.contains_key(&network.name)
                && containers_of(&engine, &network).await?.is_empty()
            {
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

/// Creates a network, and connects the stopped containers of an earlier one with its name.
pub(super) async fn create(engine: &Engine, name: &str, request: &Value) -> Result<()> {
    engine.post("/networks/create", request).await?;
    info!(network = name, "created the network in Docker");

    if let Err(error) = rejoin(engine, name).await {
        warn!(
            network = name,
            %error,
            "can't connect stopped containers to the new network, so they may fail to start"
        );
    }
    Ok(())
}

/// Connects stopped containers to a network that was created again. They still refer to the id of
/// the previous one, so Docker would not start them.
async fn rejoin(engine: &Engine, network: &str) -> Result<()> {
    let filters = encoded(&json!({"network": [network], "status": ["created", "exited"]}));
    let path = format!("/containers/json?all=true&filters={filters}");
    let stopped: Vec<Container> = engine.get(&path).await?;
    if stopped.is_empty() {
        return Ok(());
    }

    let created: Listed = engine
        .get(&format!("/networks/{}", escaped(network)))
        .await?;
    let mut result = Ok(());
    for Container { id } in stopped {
        result = result.and(reconnect(engine, &id, &created).await);
    }
    result
}

async fn reconnect(engine: &Engine, container: &str, network: &Listed) -> Result<()> {
    let settings = settings_in(engine, container, &network.name).await?;
    connect_with(engine, container, network, &settings).await
}

/// Returns a container's settings in a network.
pub(super) async fn settings_in(engine: &Engine, container: &str, network: &str) -> Result<Value> {
    let inspected: Value = engine.get(&format!("/containers/{container}/json")).await?;
    Ok(inspected["NetworkSettings"]["Networks"][network].clone())
}

/// Replaces a stopped container's settings in a network by those from [`settings_in`].
pub(super) async fn connect_with(
    engine: &Engine,
    container: &str,
    network: &Listed,
    joined: &Value,
) -> Result<()> {
    let kept = ["IPAMConfig", "Links", "Aliases", "DriverOpts", "GwPriority"];
    let mut requested: BTreeMap<_, _> = kept.map(|key| (key, joined[key].clone())).into();

    // The engine would refuse a fixed address from the previous network's subnet.
    if let Some(Value::Object(fixed)) = requested.get_mut("IPAMConfig") {
        fixed.retain(|_, value| {
            let ip = value.as_str().and_then(|text| text.parse::<IpAddr>().ok());
            ip.is_none_or(|ip| network.subnets().any(|subnet| subnet.contains(&ip)))
        });
    }

    let leave = json!({"Container": container, "Force": true});
    let join = json!({"Container": container, "EndpointConfig": requested});
    let path = format!("/networks/{}", escaped(&network.name));
    engine.post(&format!("{path}/disconnect"), &leave).await?;
    engine.post(&format!("{path}/connect"), &join).await?;
    Ok(())
}

/// A container that has lost one of weft's networks.
pub struct Disconnected {
    pub network: String,
    pub container: String,
}

/// Removes all networks of weft's driver, after disconnecting their containers.
pub(super) async fn remove_all(engine: &Engine, report: impl Fn(Disconnected)) -> Result<()> {
    for network in ours(engine).await? {
        for container in containers_of(engine, &network).await? {
            let path = format!("/networks/{}/disconnect", network.id);
            // The name only serves the report.
            let inspected = engine.get(&format!("/containers/{container}/json")).await;
            let inspected: Value = inspected.unwrap_or_default();
            let name = inspected["Name"].as_str().unwrap_or(&container);

            let request = json!({"Container": container, "Force": true});
            engine.post(&path, &request).await?;
            report(Disconnected {
                network: network.name.clone(),
                container: name.trim_start_matches('/').to_owned(),
            });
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
