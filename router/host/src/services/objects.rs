//! The objects that users have created, for `weft export` and `weft apply`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use weft_model::objects::{NameRow, NetworkView, ServiceSpec};
use weft_model::view::View;
use weft_model::{AddressPlan, Label, NetworkName};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Objects {
    pub plan: AddressPlan,
    pub networks: Vec<NetworkUse>,
    /// Without the services that containers declare.
    pub services: Vec<ServiceSpec>,
    pub names: Vec<NameRow>,
    /// Names of containers and other endpoints.
    pub endpoint_names: BTreeSet<Label>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NetworkUse {
    pub network: NetworkView,
    pub has_endpoints: bool,
    /// A Compose project has it in its file.
    pub is_of_project: bool,
}

impl Objects {
    pub fn of(view: &View) -> Self {
        let away = view.away.iter().map(|away| &away.endpoint);
        let endpoints: Vec<_> = view.endpoints.iter().chain(away).collect();

        let networks = view.networks.iter().map(|network| NetworkUse {
            network: network.clone(),
            has_endpoints: endpoints.iter().any(|e| e.network == network.name),
            is_of_project: view
                .projects
                .iter()
                .any(|(_, part)| part.networks.contains(&network.name)),
        });

        let created = view.services.iter().filter(|service| service.is_created());
        Self {
            plan: view.plan,
            networks: networks.collect(),
            services: created.map(|service| service.spec.clone()).collect(),
            names: view.names.clone(),
            endpoint_names: endpoints.iter().flat_map(|e| e.names.clone()).collect(),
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
