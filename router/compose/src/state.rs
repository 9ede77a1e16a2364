//! A project's services on all hosts, as this host knows them. No I/O.

use std::collections::BTreeMap;

use weft_model::compose::{ContainerRow, ProjectLayout, ProjectState, ServiceOnHost};
use weft_model::objects::{CopyState, ProjectHomes};
use weft_model::objects::{
    Endpoint, Liveness, Placement, ProjectPart, SERVICE_TAG_LABEL, ServiceState, Turn, query_name,
    service_tag,
};
use weft_model::placement::{Layout, Layouts, PLACEMENTS};
use weft_model::text::plain;
use weft_model::view::{View, node_name};
use weft_model::{Label, NodeId};

/// Returns the records with which this host follows all layouts, or `None` while it must keep its
/// homes. `parts` are its own.
pub fn following(view: &View, parts: &[ProjectPart]) -> Option<Vec<Placement>> {
    if view.level < PLACEMENTS {
        return None;
    }

    let mut all = Vec::new();
    for (project, services) in view.layouts(|_| true) {
        for (service, layout) in services {
            let mut own = parts
                .iter()
                .filter(|part| part.project == project)
                .flat_map(|part| &part.services);
            let own = own.find(|one| one.name == service && one.state != ServiceState::Planned);
            let stores_data =
                own.is_some_and(|one| one.has_volume || one.state == ServiceState::Removed);
            all.extend(
                layout
                    .following(own.is_some(), stores_data)
                    .map(|placement| Placement {
                        project: project.clone(),
                        service,
                        ..placement
                    }),
            );
        }
    }
    Some(all)
}

/// Returns this host's homes with the present states of their containers. A host with 0.7.0 tells a
/// move from a second copy by them. A replaced copy stays stopped, because it would count again.
pub fn present_homes(view: &View, parts: &[ProjectPart]) -> Vec<ProjectHomes> {
    let own = view.homes.iter().filter(|(node, _)| *node == view.me);
    let mut homes: Vec<ProjectHomes> = own.map(|(_, part)| part.clone()).collect();
    for ProjectHomes {
        project, entries, ..
    } in &mut homes
    {
        let layouts = view.layouts_of(project);
        let services = parts
            .iter()
            .filter(|part| part.project == *project)
            .flat_map(|part| &part.services);
        for entry in entries {
            let mut replaced = layouts
                .get(&entry.service)
                .into_iter()
                .flat_map(Layout::replaced);
            let Some(copy) = entry
                .copy
                .as_mut()
                .filter(|_| !replaced.any(|site| site.local))
            else {
                continue;
            };
            copy.state = match services
                .clone()
                .find(|one| one.name == entry.service)
                .map(|one| one.state)
            {
                Some(state) if state.is_running() => CopyState::Running,
                Some(ServiceState::Exited(_)) => CopyState::Stopped,
                Some(ServiceState::Removed) | None => CopyState::Removed,
                Some(_) => copy.state,
            };
        }
    }
    homes
}

pub fn project_state(view: &View, project: &str, is_held: bool) -> ProjectState {
    let files = view.files_of(project).into_iter();
    let layout = ProjectLayout {
        node: node_name(view, &view.me),
        members: view
            .members
            .iter()
            .map(|member| (member.name.clone(), (&member.id).into()))
            .collect(),
        services: view.layouts_of(project),
        is_converted: view.level >= PLACEMENTS,
        may_convert: view.behind.is_empty(),
        files: files
            .map(|(node, file)| (node_name(view, &node), file))
            .collect(),
    };
    let rollout = Turn::of_rollout(project);
    let deploying = view
        .turns
        .iter()
        .filter(|(node, turn)| *turn == rollout && *node != view.me && view.answers(node));
    ProjectState {
        is_held,
        directory: None,
        deploying: deploying.map(|(node, _)| node_name(view, node)).collect(),
        has_other_hosts: view.members.len() > 1,
        services: services(view, project, &layout.services),
        layout,
    }
}

fn services(view: &View, project: &str, layouts: &Layouts) -> Vec<ServiceOnHost> {
    let endpoints = view.endpoints.iter();
    let endpoints: Vec<&Endpoint> = endpoints.filter(|e| e.project() == Some(project)).collect();

    let mut rows = Vec::new();
    for (node, part) in view.parts_of(project) {
        let is_down = view
            .member(node)
            .is_none_or(|m| m.liveness == Liveness::Down);
        for service in &part.services {
            rows.push(ServiceOnHost {
                service: plain(service.name.clone()),
                node: node_name(view, node),
                local: *node == view.me,
                state: if is_down && service.state != ServiceState::Removed {
                    ServiceState::Unknown
                } else {
                    service.state
                },
                has_volume: service.has_volume,
                spare: service.state != ServiceState::Planned
                    && layouts
                        .get(&service.name)
                        .is_some_and(|layout| layout.is_spare(node.into())),
                containers: containers(&endpoints, node, project, &service.name),
            });
        }
    }
    rows.sort_by(|a, b| (&a.service, &a.node).cmp(&(&b.service, &b.node)));
    rows
}

/// A container has one endpoint in each of its networks.
fn containers(
    endpoints: &[&Endpoint],
    node: &NodeId,
    project: &str,
    service: &str,
) -> Vec<ContainerRow> {
    let tag = service_tag(project, service);
    let name = query_name(service);
    let is_of_service = |endpoint: &Endpoint| match endpoint.labels.get(SERVICE_TAG_LABEL) {
        Some(own) => *own == tag,
        // Earlier releases set no tag. There, another service's alias counts too.
        None => endpoint.has_name(&name),
    };
    let own = endpoints
        .iter()
        .filter(|e| e.node == *node && is_of_service(e));

    let mut rows: BTreeMap<Label, ContainerRow> = BTreeMap::new();
    for endpoint in own {
        let row = rows
            .entry(endpoint.called())
            .or_insert_with(|| ContainerRow {
                name: endpoint.called(),
                ips: Vec::new(),
                ports: Vec::new(),
            });
        row.ips.push(endpoint.ip);
        row.ips.sort();
        row.ports
            .extend(endpoint.published_ports().iter().map(ToString::to_string));
    }
    rows.into_values().collect()
}
