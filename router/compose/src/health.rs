//! Compares the containers that are meant to run with those that serve. No I/O.

mod standing;
#[cfg(test)]
mod tests;
mod words;

use std::collections::{BTreeMap, BTreeSet};

use weft_model::compose::{ProjectState, ServiceOnHost};
use weft_model::health::{ContainerHealth, ServiceHealth, ServiceKind, Standing};
use weft_model::objects::{Instance, Run, Service, ServiceState};
use weft_model::text::plain;
use weft_model::view::{Ailments, View};
use weft_model::{NodeId, NodeName};

use crate::state::project_state;
use crate::versions::outdated;
use standing::{Counted, Surroundings};

/// The containers of a project on all hosts, by service.
type Instances = BTreeMap<String, Vec<(NodeId, Instance)>>;

/// Returns all services, the worst first.
pub fn of_view(view: &View) -> Vec<ServiceHealth> {
    let ailments = view.ailments();
    let mut projects: BTreeMap<&str, Instances> = BTreeMap::new();
    for (_, part) in &view.projects {
        projects.entry(&part.project).or_default();
    }
    for (node, one) in view.reported_instances() {
        let services = projects.entry(&one.project).or_default();
        let own = services.entry(one.service.clone()).or_default();
        own.push((*node, one.clone()));
    }

    let single = projects.remove("").unwrap_or_default().into_iter();
    let single = single.map(|(name, all)| of_container(view, &name, &all, &ailments));
    let mut all: Vec<ServiceHealth> = single.collect();
    for (project, instances) in projects {
        all.extend(of_project(view, project, instances, &ailments));
    }
    let created = view.services.iter();
    let created = created.filter(|service| service.spec.project_vip().is_none());
    all.extend(created.map(|service| of_service(view, service)));

    all.sort_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
    all
}

/// Whether a command on a host that answers deploys the project.
pub fn has_rollout(view: &View, project: &str) -> bool {
    let mut turns = view.turns.iter();
    turns.any(|(node, turn)| turn.project == project && view.answers(node))
}

/// Returns the state of a container of which only Docker's own word is known.
pub fn run_of(state: ServiceState) -> Run {
    match state {
        ServiceState::Unknown => Run::Unknown,
        ServiceState::Planned => Run::Missing,
        ServiceState::Created => Run::Created,
        ServiceState::Running | ServiceState::Healthy => Run::Running,
        ServiceState::Starting => Run::Starting,
        ServiceState::Unhealthy => Run::Unhealthy,
        ServiceState::Paused => Run::Paused,
        ServiceState::Removed => Run::Removed,
        ServiceState::Exited(0) => Run::Completed,
        ServiceState::Exited(status) => Run::Exited(status),
    }
}

fn of_project(
    view: &View,
    project: &str,
    mut instances: Instances,
    ailments: &Ailments,
) -> Vec<ServiceHealth> {
    let state = project_state(view, project, false);
    add_unreported(view, project, &state, &mut instances);
    for (service, own) in &mut instances {
        let layout = state.layout.services.get(service);
        own.retain(|(node, _)| layout.is_none_or(|layout| !layout.is_spare(node.into())));
    }
    instances.retain(|_, own| !own.is_empty());

    let all = instances.values().flatten();
    let needs = all.flat_map(|(_, one)| &one.needs);
    let jobs: BTreeSet<&String> = needs
        .filter(|(_, is_job)| **is_job)
        .map(|(name, _)| name)
        .collect();
    let containers = instances.iter().map(|(service, own)| {
        let health = own.iter().map(|(node, one)| {
            let run = match one.run {
                Run::Exited(0) if jobs.contains(service) => Run::Completed,
                run => run,
            };
            view.instance_health(node, &Instance { run, ..one.clone() }, ailments)
        });
        (service, health.collect())
    });
    let containers: BTreeMap<&String, Vec<ContainerHealth>> = containers.collect();
    let around = Surroundings::of(containers.values().flatten(), has_rollout(view, project));

    let idle = containers
        .iter()
        .filter(|(_, own)| !own.iter().any(|one| one.state.serves()));
    let idle: BTreeSet<&String> = idle.map(|(service, _)| *service).collect();

    let qualified = |service: &str| plain(format!("{project}/{service}"));
    let services = containers.into_iter().map(|(service, containers)| {
        let is_client = |(_, one): &(NodeId, Instance)| {
            one.run.may_run() && one.needs.get(service) == Some(&false)
        };
        let clients = instances
            .iter()
            .filter(|(_, own)| own.iter().any(is_client));
        let behind = outdated(&state, service).map(|found| found.nodes);
        let counted = Counted {
            stated: stated(&state, service, &containers),
            is_outdated: behind.is_some(),
            lacks_dependency: instances[service]
                .iter()
                .any(|(_, one)| one.needs.keys().any(|name| idle.contains(name))),
            needed_by: clients.map(|(name, _)| qualified(name)).collect(),
            containers,
        };
        let mut health = counted.judge(qualified(service), ServiceKind::Compose, &around);
        if let Some(nodes) = behind.filter(|_| health.state == Standing::Outdated) {
            let hosts: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
            health.text += &format!("; an earlier one is on {}", hosts.join(" and "));
        }
        health
    });
    services.collect()
}

/// Adds the services of hosts that have no room for a record of each container, or write none.
fn add_unreported(view: &View, project: &str, state: &ProjectState, instances: &mut Instances) {
    for (node, part) in view.parts_of(project) {
        let host = view.member(node).map(|member| &member.name);
        for service in &part.services {
            let own = instances.entry(service.name.clone()).or_default();
            if own.iter().any(|(other, _)| other == node) {
                continue;
            }

            let unnamed = Instance {
                run: run_of(service.state),
                ..Instance::default()
            };
            let is_it =
                |row: &&ServiceOnHost| row.service == service.name && Some(&row.node) == host;
            let rows = state.services.iter().filter(is_it);
            let named = rows.flat_map(|row| &row.containers).map(|one| Instance {
                name: one.name.to_string(),
                ips: one.ips.clone(),
                ..unnamed.clone()
            });
            let mut found: Vec<Instance> = named.collect();
            if found.is_empty() && unnamed.run != Run::Removed {
                found.push(unnamed);
            }
            own.extend(found.into_iter().map(|one| (*node, one)));
        }
    }
}

/// While a container is replaced, its host has one more than the layout states.
fn stated(state: &ProjectState, service: &str, containers: &[ContainerHealth]) -> usize {
    let sites = state.layout.services.get(service).into_iter();
    let surplus = sites.flat_map(|layout| &layout.sites).filter_map(|site| {
        let count = site.placement.as_ref()?.count?.containers;
        let present = containers.iter().filter(|one| one.node == site.node);
        present.count().checked_sub(count.max(1).into())
    });
    containers.len().saturating_sub(surplus.sum())
}

fn of_container(
    view: &View,
    name: &str,
    instances: &[(NodeId, Instance)],
    ailments: &Ailments,
) -> ServiceHealth {
    let all = instances.iter();
    let containers = all.map(|(node, one)| view.instance_health(node, one, ailments));
    let counted = Counted::all(containers.collect());
    let around = Surroundings::of(counted.containers.iter(), false);
    counted.judge(plain(name.to_owned()), ServiceKind::Container, &around)
}

/// Returns the state of a service of weft.
pub fn of_service(view: &View, service: &Service) -> ServiceHealth {
    let present = view.selected(service).into_iter();
    let present = present.map(|one| view.endpoint_health(one, Some(&view.health_of(service, one))));
    let lost = view.away.iter();
    let lost = lost.filter(|away| !away.is_removed && service.selects(&away.endpoint));
    let lost = lost.map(|away| view.endpoint_health(&away.endpoint, None));

    let mut counted = Counted::all(present.chain(lost).collect());
    // Its check selects a leader.
    if service.refuses_unready() {
        counted.stated = counted.stated.min(1);
    }
    let around = Surroundings::of(counted.containers.iter(), false);
    counted.judge(service.spec.name.to_string(), ServiceKind::Service, &around)
}
