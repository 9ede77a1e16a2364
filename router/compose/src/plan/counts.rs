//! Spreads the file's `replicas`, which count for the cluster, over the hosts.

use weft_model::objects::{Count, Data};

use super::hosts::Hosts;
use super::{Planner, Step};
use crate::constraints::replicas;
use crate::model::Service;
use crate::rows::local_row;

/// Returns the number of containers that a service has here, if it starts here.
pub(super) fn here(planner: &Planner<'_>, name: &String, step: &Step) -> usize {
    let service = &planner.model.services[name];
    if let Some(count) = planner.request.scales.get(name) {
        return *count;
    }

    let wanted = replicas(service);
    let running = local_row(planner.state, name).map_or(0, |row| row.containers.len());
    let own = step.hosts.layout.own().and_then(|own| own.count);
    match (own.filter(|_| step.hosts.is_here), wanted) {
        (Some(own), _) if own.replicas == wanted => own.containers.into(),
        // Without a stated number, only the containers show whether the file has changed.
        (None, _) if step.hosts.is_here && [0, service.count()].contains(&running) => {
            service.count()
        }
        (_, Some(wanted)) if step.data != Data::Own && wanted > 0 => {
            let is_asked_for = planner.request.names(name) && !step.hosts.is_here;
            share(planner, step, wanted).max(is_asked_for.into())
        }
        _ => service.count(),
    }
}

/// Divides the containers that no host has yet among the hosts that are still to take theirs.
fn share(planner: &Planner<'_>, step: &Step, wanted: u16) -> usize {
    let others = &step.hosts.others;
    let counts = others.iter().map(|other| other.count);
    let (settled, outdated): (Vec<_>, Vec<_>) =
        counts.partition(|count| count.is_some_and(|count| count.replicas == Some(wanted)));
    let taken: usize = settled
        .iter()
        .flatten()
        .map(|count| usize::from(count.containers))
        .sum();

    let layout = &planner.state.layout;
    let candidates = layout
        .members
        .keys()
        .filter(|host| **host != layout.node && step.allows(host));
    let later = planner
        .request
        .later_hosts
        .min(candidates.count().saturating_sub(settled.len()));
    usize::from(wanted)
        .saturating_sub(taken)
        .div_ceil(1 + later.max(outdated.len()))
}

/// Whether the hosts have fewer containers than the file asks for.
pub(super) fn are_missing(service: &Service, hosts: &Hosts) -> bool {
    replicas(service).is_some_and(|wanted| {
        let counts = hosts
            .others
            .iter()
            .map(|other| other.count.map_or(wanted, |count| count.containers));
        counts.map(usize::from).sum::<usize>() < wanted.into()
    })
}

/// Returns the number for this host's record. It is absent while the file's number applies to each host.
pub(super) fn stated(planner: &Planner<'_>, name: &String, step: &Step) -> Option<Count> {
    let service = &planner.model.services[name];
    let replicas = replicas(service);
    (replicas.is_some() || step.count != service.count()).then(|| Count {
        containers: u16::try_from(step.count).unwrap_or(u16::MAX),
        replicas,
    })
}
