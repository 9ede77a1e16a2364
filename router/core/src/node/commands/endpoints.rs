//! This host's reports about its endpoints: health, draining and multicast groups. Other changes of
//! an endpoint's labels leave them alone.

use std::collections::BTreeSet;

use crate::catalog::Written;
use crate::node::io::CommandError;
use crate::node::replica::Replica;
use weft_model::objects::{Groups, Health, Object};
use weft_model::{EndpointId, NodeId, WallMicros};

/// Node of the endpoint, unless that is this node.
pub(in crate::node) fn remote_owner(which: &EndpointId, replica: &Replica) -> Option<NodeId> {
    let endpoints = replica.catalog.endpoints(&BTreeSet::new());
    let found = endpoints.into_iter().find(|e| e.id == *which);
    found.map(|e| e.node).filter(|node| *node != replica.id())
}

pub(in crate::node) fn write_health(
    which: &EndpointId,
    change: impl FnOnce(&mut Health),
    time: WallMicros,
    replica: &mut Replica,
) -> Result<Written, CommandError> {
    let mut endpoint = replica.own_endpoint(which)?;
    let mut health = endpoint.health().clone();
    change(&mut health);

    endpoint.set_health(&health, true);
    if let Ok(written) = replica.write(&Object::Endpoint(endpoint.clone()), time) {
        return Ok(written);
    }

    // The record may have no room for the reasons of failed checks.
    endpoint.set_health(&health, false);
    replica.write(&Object::Endpoint(endpoint), time)
}

/// Stores the groups that an endpoint has joined.
pub(in crate::node) fn write_groups(
    which: &EndpointId,
    groups: &Groups,
    time: WallMicros,
    replica: &mut Replica,
) -> Result<Written, CommandError> {
    let mut endpoint = replica.own_endpoint(which)?;
    endpoint.set_groups(groups);

    let written = replica.write(&Object::Endpoint(endpoint.clone()), time);
    if written.is_ok() {
        return written;
    }

    // The record may have no room for a list.
    endpoint.set_groups(&Groups::Every);
    replica.write(&Object::Endpoint(endpoint), time)
}
