//! The objects that users have created, for `weft export` and `weft apply`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use weft_model::objects::{
    MulticastSpec, NameRow, NameSpec, NetworkSpec, NetworkView, PolicyChange, ServiceSpec,
};
use weft_model::view::View;
use weft_model::{Label, NetworkName};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Objects {
    pub networks: Vec<NetworkUse>,
    /// Without the services that containers declare.
    pub services: Vec<ServiceSpec>,
    pub names: Vec<NameRow>,
    /// Names or addresses of outside targets, LANs and devices. They belong to their gateways.
    #[serde(default)]
    pub externals: BTreeSet<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NetworkUse {
    pub network: NetworkView,
    /// A Compose project has it in its file.
    pub is_of_project: bool,
}

/// A change to check in advance, or to make.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    CreateNetwork(NetworkSpec),
    RemoveNetwork(NetworkName),
    SetMulticast(MulticastSpec),
    CreateService(ServiceSpec),
    UpdateService(ServiceSpec),
    RemoveService(Label),
    AddName(NameSpec),
    RemoveName(NameSpec),
    Policy(Vec<PolicyChange>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Refusal {
    /// Position of the refused change, from 0.
    pub index: usize,
    pub error: String,
}

impl Change {
    /// Returns the new or changed service.
    pub(super) fn service(&self) -> Option<&ServiceSpec> {
        match self {
            Self::CreateService(spec) | Self::UpdateService(spec) => Some(spec),
            _ => None,
        }
    }

    pub(super) fn is_of_service(&self) -> bool {
        matches!(
            self,
            Self::CreateService(_) | Self::UpdateService(_) | Self::RemoveService(_)
        )
    }
}

impl Objects {
    pub fn of(view: &View) -> Self {
        let networks = view.networks.iter().map(|network| NetworkUse {
            network: network.clone(),
            is_of_project: view
                .projects
                .iter()
                .any(|(_, part)| part.networks.contains(&network.name)),
        });

        let away = view.away.iter().map(|away| &away.endpoint);
        let endpoints = view.endpoints.iter().chain(away);
        let externals = endpoints.filter(|one| one.is_external()).map(|one| {
            let name = one.names.first();
            name.map_or_else(|| one.ip.to_string(), ToString::to_string)
        });

        let created = view.services.iter().filter(|service| service.is_created());
        Self {
            networks: networks.collect(),
            services: created.map(|service| service.spec.clone()).collect(),
            names: view.names.clone(),
            externals: externals.collect(),
        }
    }

    pub fn network(&self, name: &NetworkName) -> Option<&NetworkView> {
        let mut networks = self.networks.iter().map(|used| &used.network);
        networks.find(|network| network.name == *name)
    }

    pub fn service(&self, name: &Label) -> Option<&ServiceSpec> {
        self.services.iter().find(|service| service.name == *name)
    }
}
