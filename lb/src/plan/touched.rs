//! Finds the frontends that a change can affect. All others keep their backends from the previous
//! plan.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_model::NodeId;
use weft_model::host::LocalFacts;
use weft_model::objects::{Endpoint, Liveness, Service};
use weft_model::sorted_diff::{Change, differing};
use weft_model::view::{View, changed_services};

use super::{PreviousPlan, forwarded_ports, frontend};
use crate::frontend::Frontend;

/// Each changed endpoint is tried with each service. With more, a complete plan is faster.
const MAX_CHANGED_ENDPOINTS: usize = 16;

/// Returns the frontends of the services that have changed, or that select a changed container
/// before or after the change. Returns `None` if all frontends must be planned.
pub(super) fn frontends(
    view: &View,
    local: &LocalFacts,
    last: PreviousPlan,
) -> Option<BTreeSet<Frontend>> {
    let before = last.view;
    let endpoints = differing(&before.endpoints, &view.endpoints, |old, new| {
        old.id.cmp(&new.id)
    });
    if endpoints.len() > MAX_CHANGED_ENDPOINTS || !has_same_hosts(view, local, last) {
        return None;
    }
    let endpoints: Vec<&Endpoint> = both(endpoints).collect();
    // A host's own endpoint says whether all of its containers are stopping.
    if endpoints.iter().any(|endpoint| endpoint.is_host()) {
        return None;
    }

    let services = both(changed_services(&before.services, &view.services));
    let ports = differing(
        &before.container_ports,
        &view.container_ports,
        |old, new| old.spec.name.cmp(&new.spec.name),
    );
    let changed = services.map(AsRef::as_ref).chain(both(ports));
    let selecting = view
        .balanced()
        .filter(|service| endpoints.iter().any(|endpoint| service.selects(endpoint)));
    Some(changed.chain(selecting).flat_map(of_service).collect())
}

fn of_service(service: &Service) -> impl Iterator<Item = Frontend> {
    forwarded_ports(service).map(|forwarded| frontend(service, forwarded))
}

/// Returns the changed items, before and after the change.
fn both<T>(changes: Vec<Change<T>>) -> impl Iterator<Item = T> {
    changes.into_iter().flat_map(<[_; 2]>::from).flatten()
}

/// Whether the inputs that all services share are as before.
fn has_same_hosts(view: &View, local: &LocalFacts, last: PreviousPlan) -> bool {
    let before = last.view;
    let same_view = before.draining == view.draining
        && network_bounds(before).eq(network_bounds(view))
        && before.distances == view.distances
        && before.lossy == view.lossy
        && member_states(before).eq(member_states(view));
    let same_host = last.local.host_addrs == local.host_addrs
        && last.local.host_ip == local.host_ip
        && last.local.own_networks == local.own_networks
        && last.local.retries.suspected == local.retries.suspected;
    same_view && same_host && !last.plan.is_due(last.now.instant)
}

/// Returns the properties of members that affect the choice of backends.
fn member_states(view: &View) -> impl Iterator<Item = (NodeId, Liveness, &[IpAddr])> {
    let members = view.members.iter();
    members.map(|member| (member.id, member.liveness, &member.host_addrs[..]))
}

/// Like [`member_states`], for networks. Their counts of addresses change with each container.
fn network_bounds(view: &View) -> impl Iterator<Item = impl PartialEq> {
    let networks = view.networks.iter();
    networks.map(|network| (&network.name, network.net, &network.also, network.internal))
}

#[cfg(test)]
mod tests;
