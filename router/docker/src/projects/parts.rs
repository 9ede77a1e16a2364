//! Derives this host's records of Compose projects from its containers. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_host::engine::summary::{Summary, is_ambiguous};
use weft_model::compose::{HeldNetwork, HeldProject, PlanRequest};
use weft_model::objects::{ProjectPart, ProjectService, ServiceState, query_name};
use weft_model::view::View;

use crate::state::is_in_cluster;

/// Most bytes in the aliases of one service, so that it fits into a record.
const MAX_ALIAS_BYTES: usize = 400;

type Services<'a> = BTreeMap<&'a str, ProjectService>;

/// Returns the records for all containers that are [in the cluster](is_in_cluster).
pub(super) fn parts<'a>(
    containers: &'a [Arc<Summary>],
    held: &'a BTreeMap<String, HeldProject>,
    plans: impl Iterator<Item = &'a PlanRequest>,
) -> Vec<ProjectPart> {
    let mut projects: BTreeMap<&str, Services<'_>> = BTreeMap::new();
    projects.extend(held.keys().map(|name| (name.as_str(), Services::new())));

    for container in containers.iter().filter(|c| !c.is_one_off()) {
        if let Some((project, name)) = container.project().zip(container.service())
            && is_in_cluster(container, held)
        {
            let service = projects.entry(project).or_default().entry(name);
            add_container(
                service.or_insert_with(|| service_in(name, container.state)),
                container,
            );
        }
    }
    for plan in plans {
        let services = projects.entry(&plan.project).or_default();
        for name in &plan.services {
            let planned = service_in(name, ServiceState::Planned);
            services.entry(name).or_insert(planned);
        }
    }

    for project in held.values() {
        let services = projects.entry(&project.name).or_default();
        for name in project.data.keys() {
            services
                .entry(name)
                .or_insert_with(|| service_in(name, ServiceState::Removed));
        }
    }

    let parts = projects.into_iter().flat_map(|(project, services)| {
        let networks = held
            .get(project)
            .into_iter()
            .flat_map(|held| &held.networks);
        let networks = networks.map(HeldNetwork::cluster_name);
        ProjectPart::split(project, networks, services.into_values())
    });
    parts.collect()
}

/// Returns the data of a project's services: that of the project's `containers`, and for services
/// without any, the earlier directories that still exist.
pub(super) fn data_of(
    project: &HeldProject,
    containers: &[Arc<Summary>],
    exists: impl Fn(&str) -> bool,
) -> BTreeMap<String, BTreeSet<String>> {
    let mut data: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for container in containers.iter().filter(|c| !c.is_one_off()) {
        if let Some(service) = container.service() {
            let lasting = container.data.iter().filter(|mount| mount.is_lasting());
            let paths = lasting.map(|mount| mount.path.clone());
            data.entry(service.to_owned()).or_default().extend(paths);
        }
    }

    for (service, paths) in &project.data {
        let remaining = || paths.iter().filter(|path| exists(path)).cloned().collect();
        data.entry(service.clone()).or_insert_with(remaining);
    }
    data.retain(|_, paths| !paths.is_empty());
    data
}

fn service_in(name: &str, state: ServiceState) -> ProjectService {
    ProjectService {
        name: name.to_owned(),
        aliases: Vec::new(),
        state,
        has_volume: false,
    }
}

fn add_container(service: &mut ProjectService, container: &Summary) {
    service.has_volume |= !container.data.is_empty() && !container.is_replicated();
    if readiness(container.state) < readiness(service.state) {
        service.state = container.state;
    }

    for name in container.ambiguous_names() {
        let bytes: usize = service.aliases.iter().map(String::len).sum();
        let is_known = *name == query_name(&service.name) || service.aliases.contains(name);
        if !is_known && bytes + name.len() <= MAX_ALIAS_BYTES {
            service.aliases.push(name.clone());
        }
    }
}

/// Orders states so that the lowest one stands for all replicas. Like Compose, a client waits for
/// the health of all running ones, and for the end of all.
fn readiness(state: ServiceState) -> u8 {
    match state {
        ServiceState::Unhealthy => 0,
        ServiceState::Starting => 1,
        ServiceState::Running | ServiceState::Healthy => 2,
        ServiceState::Paused => 3,
        ServiceState::Unknown | ServiceState::Planned | ServiceState::Created => 4,
        ServiceState::Exited(0) => 6,
        ServiceState::Exited(_) | ServiceState::Removed => 5,
    }
}

/// Returns the names that each of these projects has on any host.
pub(super) fn names_in_cluster(
    view: &View,
    projects: BTreeSet<String>,
) -> BTreeMap<String, BTreeSet<String>> {
    let mut names: BTreeMap<String, BTreeSet<String>> = projects
        .into_iter()
        .map(|project| (project, BTreeSet::new()))
        .collect();
    if names.is_empty() {
        return names;
    }

    // This host's own record may be older than its containers.
    for (_, part) in view.projects.iter().filter(|(node, _)| *node != view.me) {
        if let Some(names) = names.get_mut(&part.project) {
            names.extend(part.services.iter().flat_map(ProjectService::query_names));
        }
    }
    for endpoint in &view.endpoints {
        if let Some(project) = endpoint.project()
            && let Some(names) = names.get_mut(project)
        {
            let own = endpoint.names.iter().map(|name| name.as_str());
            let own = own.chain(endpoint.full_names());
            names.extend(
                own.filter(|name| is_ambiguous(project, name))
                    .map(str::to_owned),
            );
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states(containers: Vec<Summary>, held: &[&str], planned: &[&str]) -> Vec<String> {
        let containers: Vec<_> = containers.into_iter().map(Arc::new).collect();
        let held = held
            .iter()
            .map(|name| ((*name).to_owned(), HeldProject::default()));
        let plan = PlanRequest {
            project: "shop".to_owned(),
            services: planned.iter().map(|name| (*name).to_owned()).collect(),
            pid: 1,
            is_rollout: false,
        };
        let parts = parts(&containers, &held.collect(), [&plan].into_iter());
        let services = parts.into_iter().flat_map(|part| part.services);
        services
            .map(|s| format!("{} {}", s.name, s.state))
            .collect()
    }

    #[test]
    fn project_on_bridges_is_announced_only_while_it_is_held() {
        let mut db = Summary::of_service("shop", "db", ServiceState::Exited(3));
        db.networks.clear();
        assert_eq!(states(vec![db.clone()], &[], &[]), [""; 0]);
        assert_eq!(states(vec![db], &["shop"], &[]), ["db exited (3)"]);
    }

    #[test]
    fn release_ends_the_homes_on_bridges_although_a_shared_network_stays() {
        let project = HeldProject {
            is_released: true,
            ..HeldProject::default()
        };
        let held = BTreeMap::from([("shop".to_owned(), project)]);
        let mut db = Summary::of_service("shop", "db", ServiceState::Running);
        assert!(is_in_cluster(&db, &held));
        db.networks.clear();
        assert!(!is_in_cluster(&db, &held));
    }

    #[test]
    fn least_ready_running_replica_stands_for_the_service() {
        let replicas = [
            ServiceState::Exited(0),
            ServiceState::Starting,
            ServiceState::Healthy,
        ];
        let replicas = replicas.map(|state| Summary::of_service("shop", "web", state));
        let listed = states(replicas.into(), &[], &["db", "web"]);
        assert_eq!(listed, ["db being created", "web starting"]);
    }
}
