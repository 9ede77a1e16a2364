//! Restricts published ports to the outside clients that their services list (`--publish-from`).
//! The host that a client connects to enforces it, and the backend's host does so again.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use weft_model::PeerNumber;
use weft_model::objects::{Published, Service, Span};
use weft_model::ports::PortTable;
use weft_model::view::View;

/// Ports of a container on this host that accept packets from outside clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub ip: Ipv4Addr,
    pub span: Span,
}

impl Target {
    /// Whether this is a single port.
    pub(crate) fn is_single(&self) -> bool {
        self.span.first == self.span.last
    }
}

/// Outside clients that may use restricted ports, without overlaps. Ports that all clients may use
/// are not listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sources {
    /// Ports that this host serves.
    pub published: BTreeMap<Published, Vec<IpNet>>,
    /// Ports of this host's containers.
    pub targets: BTreeMap<Target, Vec<IpNet>>,
    /// Subnets that reach the containers without a published port, each with its gateway.
    pub lans: Vec<(PeerNumber, IpNet)>,
}

pub(crate) fn of(
    view: &View,
    table: &PortTable<'_>,
    targets: &BTreeMap<Target, Vec<&Service>>,
) -> Sources {
    if view
        .publishing()
        .all(|service| service.spec.publish_from.is_none())
    {
        return Sources::default();
    }

    Sources {
        lans: view.lans_of_peers(),
        published: table
            .served()
            .filter_map(|(place, claim)| Some((place, union([claim.by.service])?)))
            .collect(),
        targets: targets
            .keys()
            .filter_map(|target| Some((*target, of_target(target, targets)?)))
            .collect(),
    }
}

/// Returns the clients of all services that share a port with the target. A backend's host can't
/// tell through which service a client came.
fn of_target(target: &Target, targets: &BTreeMap<Target, Vec<&Service>>) -> Option<Vec<IpNet>> {
    let shared = targets
        .iter()
        .filter(|(other, _)| other.ip == target.ip && other.span.meets(&target.span).is_some());
    union(shared.flat_map(|(_, services)| services).copied())
}

/// Returns `None` if one of the services admits all clients.
fn union<'a>(services: impl IntoIterator<Item = &'a Service>) -> Option<Vec<IpNet>> {
    let lists = services
        .into_iter()
        .map(|service| service.spec.publish_from.clone());
    let lists: Vec<Vec<IpNet>> = lists.collect::<Option<_>>()?;
    Some(IpNet::aggregate(&lists.concat()))
}
