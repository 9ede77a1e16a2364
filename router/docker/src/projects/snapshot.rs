//! A project's networks before a move, to go back to if the move fails.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use weft_host::error::ApiError;
use weft_model::compose::HeldProject;

use super::hold::create_bridge;
use crate::Driver;
use crate::engine::Engine;
use crate::networks::{self, Listed};

/// Fields of an inspected network that a request to create it has too.
const SETTINGS: [&str; 9] = [
    "Name",
    "Driver",
    "Internal",
    "Attachable",
    "EnableIPv4",
    "EnableIPv6",
    "IPAM",
    "Options",
    "Labels",
];

pub(super) struct Snapshot {
    project: String,
    held: Option<HeldProject>,
    /// Names of the networks that the move replaces or creates.
    names: BTreeSet<String>,
    /// All networks of the engine.
    listed: Vec<Listed>,
    /// Requests that create the replaced networks of other drivers again, by name.
    requests: BTreeMap<String, Value>,
    /// A move drops fixed addresses that the new network lacks.
    fixed: Vec<FixedAddress>,
}

struct FixedAddress {
    container: String,
    network: String,
    /// The container's settings in the network, as the engine writes them.
    settings: Value,
}

impl Snapshot {
    pub(super) async fn take(
        driver: &Driver,
        engine: &Engine,
        project: &str,
        names: BTreeSet<String>,
        listed: &[Listed],
    ) -> Result<Self, ApiError> {
        let mut requests = BTreeMap::new();
        for network in listed {
            if names.contains(&network.name) && network.cluster_name().is_none() {
                let inspected: Value = engine.get(&format!("/networks/{}", network.id)).await?;
                requests.insert(network.name.clone(), creation_request(&inspected));
            }
        }

        let mut fixed = Vec::new();
        for container in driver.private.summaries() {
            let id = &container.details.id;
            for network in container
                .networks
                .keys()
                .filter(|name| names.contains(*name))
            {
                let settings = networks::settings_in(engine, id, network).await?;
                if settings["IPAMConfig"]
                    .as_object()
                    .is_some_and(|ips| !ips.is_empty())
                {
                    fixed.push(FixedAddress {
                        container: id.clone(),
                        network: network.clone(),
                        settings,
                    });
                }
            }
        }

        Ok(Self {
            project: project.to_owned(),
            held: driver
                .state
                .read(|state| state.projects.held().get(project).cloned()),
            names,
            listed: listed.to_vec(),
            requests,
            fixed,
        })
    }

    /// Restores as much as the engine permits. The containers must be stopped.
    pub(super) async fn restore(&self, driver: &Driver, engine: &Engine) -> Result<(), ApiError> {
        let _guard = driver.state.syncing.lock().await;
        driver.store_held(&self.project, self.held.clone());

        let present: Vec<Listed> = engine.get("/networks").await?;
        let mut result = Ok(());
        for name in &self.names {
            let before = called(&self.listed, name);
            let now = called(&present, name);
            if before.map(|network| &network.id) == now.map(|network| &network.id) {
                continue;
            }

            if let Some(now) = now {
                result = result.and(driver.remove_from_engine(engine, now).await);
            }
            if let Some(before) = before {
                result = result.and(self.create_again(engine, before).await);
            }
        }
        // This creates the networks that were on weft.
        driver.sync_networks_of(engine).await?;

        let mut recreated: Vec<Listed> = engine.get("/networks").await?;
        recreated.retain(|network| self.listed.iter().all(|before| before.id != network.id));
        for fixed in &self.fixed {
            if let Some(network) = called(&recreated, &fixed.network) {
                let connected =
                    networks::connect_with(engine, &fixed.container, network, &fixed.settings);
                result = result.and(connected.await.map_err(ApiError::from));
            }
        }
        result
    }

    async fn create_again(&self, engine: &Engine, network: &Listed) -> Result<(), ApiError> {
        let name = &network.name;
        let Some(request) = self.requests.get(name) else {
            return Ok(());
        };
        let Err(error) = networks::create(engine, name, request).await else {
            return Ok(());
        };

        // The containers can at least start on a bridge with other addresses.
        if let Some(bridge) = network.as_bridge() {
            create_bridge(engine, name, &bridge).await?;
        }
        Err(ApiError::conflict(format!(
            "Docker refuses the previous settings of network {name}: {error:#}"
        )))
    }
}

fn creation_request(inspected: &Value) -> Value {
    let settings = SETTINGS
        .into_iter()
        .filter_map(|key| Some((key, inspected.get(key)?.clone())));
    settings
        .chain([("CheckDuplicate", Value::Bool(true))])
        .collect()
}

fn called<'a>(networks: &'a [Listed], name: &str) -> Option<&'a Listed> {
    networks.iter().find(|network| network.name == name)
}
