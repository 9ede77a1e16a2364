//! Checks new and changed services against the other services and the containers.

use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::node::io::CommandError;
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use weft_model::objects::{PublishedPort, Service, ServiceError, ServiceSpec, Span};

/// Returns the service to create. It has no virtual IP yet.
pub(in crate::node) fn new_service(
    spec: ServiceSpec,
    replica: &mut Replica,
    peers: &Peers,
) -> Result<Service, CommandError> {
    let services = possible_conflicts(&spec, replica);
    spec.check()?;
    spec.check_name(&services)?;
    check_record(&spec, &services, replica, peers)?;

    Ok(spec.over(None).at(Ipv4Addr::UNSPECIFIED))
}

pub(in crate::node) fn updated_service(
    spec: ServiceSpec,
    replica: &mut Replica,
    peers: &Peers,
) -> Result<Service, CommandError> {
    spec.check()?;
    let services = possible_conflicts(&spec, replica);
    let Some(old) = services.iter().find(|old| old.spec.name == spec.name) else {
        return Err(CommandError::no_such("service", &spec.name));
    };
    check_record(&spec, &services, replica, peers)?;

    Ok(spec.over(Some(&old.spec)).at(old.vip))
}

/// Published ports that must be free on all hosts. A port of a range need not be: it stays with its
/// owner, and the host reports it later.
pub(in crate::node) fn ports_to_check(spec: &ServiceSpec) -> Vec<PublishedPort> {
    spec.published()
        .map(|(port, _)| port)
        .filter(|port| !port.is_range())
        .map(Into::into)
        .collect()
}

/// Error for a published port that the program `owner` uses on another node.
pub(in crate::node) fn port_in_use(spans: &[Span], node_name: &str, owner: &str) -> CommandError {
    let ports: Vec<String> = spans.iter().map(ToString::to_string).collect();
    // The text comes from another host: drop control characters, which could change the
    // terminal.
    let owner: String = owner
        .chars()
        .filter(|c| !c.is_control())
        .take(120)
        .collect();

    CommandError::conflict(format!(
        "can't publish {}: on node {node_name} the port is in use by {owner}; choose another \
         port, or stop that program",
        ports.join(", ")
    ))
}

impl From<ServiceError> for CommandError {
    fn from(error: ServiceError) -> Self {
        Self::new(error.kind(), error.to_string())
    }
}

/// Services that the new one may conflict with: the one of the same name, and if it publishes
/// ports, all others.
fn possible_conflicts(spec: &ServiceSpec, replica: &mut Replica) -> Vec<Arc<Service>> {
    if spec.published_spans().is_empty() {
        let of_its_name = replica.catalog.service(&spec.name);
        of_its_name.into_iter().map(Arc::new).collect()
    } else {
        replica.catalog.services()
    }
}

fn check_record(
    spec: &ServiceSpec,
    services: &[Arc<Service>],
    replica: &Replica,
    peers: &Peers,
) -> Result<(), ServiceError> {
    let mut nodes = peers.alive();
    nodes.insert(replica.id());
    let containers = nodes
        .iter()
        .flat_map(|node| replica.catalog.endpoints_of(node));
    spec.check_record(services, containers)
}
