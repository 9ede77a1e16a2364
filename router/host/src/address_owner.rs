//! Finds the owner of a cluster address, IPv4 or IPv6.

use std::net::IpAddr;

use weft_model::objects::{Endpoint, Member, Role, Service};
pub use weft_model::owner::Addresses;
use weft_model::view::{View, node_name};

/// Returns the name of an endpoint. A host's own endpoint has the host's name.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn called(view: &View, endpoint: &Endpoint) -> String {
    match endpoint.role() {
        Role::Host => node_name(view, &endpoint.node).to_string(),
        Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => {
            endpoint.called().to_string()
        }
    }
}

/// Returns the container or host with this address.
pub fn endpoint_at(view: &View, ip: IpAddr) -> Option<&Endpoint> {
    view.endpoints
        .iter()
        .find(|e| ip == e.ip || ip == view.plan.v6(e.ip))
}

/// Returns the service with this virtual address.
pub fn service_at(view: &View, ip: IpAddr) -> Option<&Service> {
    let mut services = view.balanced();
    services.find(|s| ip == s.vip || ip == view.plan.v6(s.vip))
}

/// Returns the endpoint of the host itself.
pub fn host_endpoint<'a>(view: &'a View, host: &Member) -> Option<&'a Endpoint> {
    let mut host_endpoints = view.endpoints.iter();
    host_endpoints.find(|e| e.is_host() && e.node == host.id)
}
