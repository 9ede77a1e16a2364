//! The interface by which a container with several networks reaches an address. The policy of that
//! interface applies.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::EndpointId;
use crate::objects::Endpoint;
use crate::view::View;

/// Routes of a container that has more interfaces than one of weft's. `None` stands for an
/// interface of another network, such as a Docker bridge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes {
    /// All its endpoints, in order. Each is used for its own network.
    pub endpoints: Vec<EndpointId>,
    /// Used for the other networks of the cluster.
    pub to_cluster: Option<EndpointId>,
    pub to_services: Option<EndpointId>,
    pub to_outside: Option<EndpointId>,
}

/// Routes of containers by each of their endpoints.
#[derive(Clone, Debug, Default)]
pub struct Routing(BTreeMap<EndpointId, Routes>);

impl FromIterator<Routes> for Routing {
    fn from_iter<T: IntoIterator<Item = Routes>>(all: T) -> Self {
        let by_endpoint = all.into_iter().flat_map(|routes| {
            let ids = routes.endpoints.clone().into_iter();
            ids.map(move |id| (id, routes.clone()))
        });
        Self(by_endpoint.collect())
    }
}

impl Routing {
    /// Returns all endpoints of the container that has this one.
    pub fn endpoints<'a>(&self, view: &'a View, one: &'a Endpoint) -> Vec<&'a Endpoint> {
        let Some(routes) = self.0.get(&one.id) else {
            return vec![one];
        };
        view.endpoints
            .iter()
            .filter(|e| e.node == one.node && routes.endpoints.contains(&e.id))
            .collect()
    }

    /// Returns the endpoint from which the container sends to `to`. `None` if the traffic does not
    /// pass weft.
    pub fn source<'a>(
        &self,
        view: &'a View,
        one: &'a Endpoint,
        to: IpAddr,
    ) -> Option<&'a Endpoint> {
        let Some(routes) = self.0.get(&one.id) else {
            return Some(one);
        };

        let own = self.endpoints(view, one);
        let Some(to) = view.overlay_ip(to) else {
            return with_id(&own, routes.to_outside);
        };

        let source = if view.plan.vips().contains(&to) {
            with_id(&own, routes.to_services)
        } else {
            let in_same_network = own.iter().copied().find(|e| {
                let network = view.network(e.network.as_str());
                network.is_some_and(|network| network.contains(to))
            });
            in_same_network.or(with_id(&own, routes.to_cluster))
        };
        source.or(Some(one))
    }
}

fn with_id<'a>(endpoints: &[&'a Endpoint], id: Option<EndpointId>) -> Option<&'a Endpoint> {
    endpoints.iter().copied().find(|e| Some(e.id) == id)
}
