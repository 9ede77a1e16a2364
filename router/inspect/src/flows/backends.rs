//! Finds the services behind the server of a flow.

use std::collections::HashMap;
use std::net::SocketAddr;

use weft_model::objects::Service;
use weft_model::view::View;
use weft_model::{EndpointId, Proto, ServiceName};

/// Limit for the services in one row.
const MAX_SERVICES: usize = 16;

pub(super) struct Backends<'a> {
    view: &'a View,
    /// The services of the endpoints so far. Thousands of flows share a few servers.
    known: HashMap<EndpointId, Vec<&'a Service>>,
}

impl<'a> Backends<'a> {
    pub(super) fn new(view: &'a View) -> Self {
        Self {
            view,
            known: HashMap::new(),
        }
    }

    /// Returns the services that lead to this address and port.
    pub(super) fn services(&mut self, proto: Proto, server: SocketAddr) -> Vec<ServiceName> {
        let view = self.view;
        let Some(endpoint) = view
            .overlay_ip(server.ip())
            .and_then(|ip| view.endpoint_at(ip))
        else {
            return Vec::new();
        };

        let find = || {
            view.balanced()
                .filter(|service| service.selects(endpoint))
                .collect()
        };
        let services = self.known.entry(endpoint.id).or_insert_with(find).iter();
        services
            .filter(|service| service.targets().any(|span| span.has(proto, server.port())))
            .take(MAX_SERVICES)
            .map(|service| service.spec.name.clone())
            .collect()
    }
}
