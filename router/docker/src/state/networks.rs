//! The engine's networks, and which of them belong to the cluster's.

use std::collections::BTreeMap;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_core::store::{Batch, Stored, Table};
use weft_model::NetworkName;

use crate::stored::{json_row, read_rows};

/// Network of an engine that belongs to one of the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EngineNetwork {
    /// The cluster's network.
    pub(crate) network: NetworkName,
    /// The engine provides the containers' default route, and publishes their ports on this host
    /// only.
    #[serde(default)]
    pub(crate) engine_gateway: bool,
}

/// Destinations that containers reach through one of the engine's networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The cluster, and other destinations through weft.
    Weft,
    /// Other hosts.
    External,
    /// Only containers in the same network.
    Internal,
}

/// One of the engine's networks, whatever its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NetworkRole {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) role: Role,
    /// The IPv4 subnets of a bridge that has a gateway. Empty for other networks.
    pub(crate) bridge_subnets: Vec<IpNet>,
}

#[derive(Debug, Default)]
pub(crate) struct Networks {
    /// The cluster's networks by the engine's id.
    networks: BTreeMap<String, EngineNetwork>,
    /// All networks of the engine, by name and by id.
    roles: BTreeMap<String, NetworkRole>,
    /// By the name of the network.
    warnings: BTreeMap<String, String>,
}

impl Networks {
    pub(crate) fn restore(stored: &Stored) -> Self {
        Self {
            networks: read_rows(stored, Table::EngineNetworks),
            ..Self::default()
        }
    }

    pub(crate) fn get(&self, id: &str) -> Option<&EngineNetwork> {
        self.networks.get(id)
    }

    /// Adds a network of the engine. The batch stores it.
    pub(crate) fn add(&mut self, id: &str, network: EngineNetwork) -> Batch {
        if self.networks.get(id) == Some(&network) {
            return Batch::new();
        }

        let row = json_row(&network);
        self.networks.insert(id.to_owned(), network);
        Batch(vec![(key(id), Some(row))])
    }

    /// Removes a network that the engine has removed.
    pub(crate) fn remove(&mut self, id: &str) -> Batch {
        match self.networks.remove(id) {
            Some(_) => Batch(vec![(key(id), None)]),
            None => Batch::new(),
        }
    }

    /// Whether the engine's network with this name or id has weft's driver.
    pub(crate) fn is_on_weft(&self, name: &str, id: &str) -> bool {
        let role = self.roles.get(name).map(|network| network.role);
        self.networks.contains_key(id) || role == Some(Role::Weft)
    }

    /// Returns a network of any driver.
    pub(crate) fn role(&self, name_or_id: &str) -> Option<&NetworkRole> {
        self.roles.get(name_or_id)
    }

    /// Returns the bridge with a gateway that has this IPv4 subnet.
    pub(crate) fn bridge_with(&self, subnet: &IpNet) -> Option<&NetworkRole> {
        let mut all = self.roles.values();
        all.find(|network| network.bridge_subnets.contains(subnet))
    }

    /// Replaces the roles of all networks.
    pub(crate) fn set_roles(&mut self, all: impl Iterator<Item = NetworkRole>) {
        let keyed =
            all.flat_map(|role| [(role.id.clone(), role.clone()), (role.name.clone(), role)]);
        self.roles = keyed.collect();
    }

    pub(crate) fn warnings(&self) -> &BTreeMap<String, String> {
        &self.warnings
    }

    pub(crate) fn set_warnings(&mut self, warnings: BTreeMap<String, String>) {
        self.warnings = warnings;
    }
}

fn key(id: &str) -> Vec<u8> {
    Table::EngineNetworks.key(&[id.as_bytes()])
}
