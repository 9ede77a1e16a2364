//! A project's services on all hosts, as this host knows them. No I/O.

use std::collections::BTreeMap;

use weft_model::compose::{ContainerRow, HomesState, ProjectState, ServiceOnHost};
use weft_model::homes::ProjectCopies;
use weft_model::objects::{
    Endpoint, Liveness, SERVICE_TAG_LABEL, ServiceState, query_name, service_tag,
};
use weft_model::text::plain;
use weft_model::view::{View, node_name};
use weft_model::{Label, NodeId};

pub fn project_state(view: &View, project: &str, is_held: bool) -> ProjectState {
    let files = view.files_of(project).into_iter();
    let homes = HomesState {
        node: node_name(view, &view.me),
        members: view
            .members
            .iter()
            .map(|member| member.name.clone())
            .collect(),
        copies: view.copies_of(project),
        files: files
            .map(|(node, file)| (node_name(view, &node), file))
            .collect(),
    };
    ProjectState {
        is_held,
        has_other_hosts: view.members.len() > 1,
        services: services(view, project, &homes.copies),
        homes,
    }
}

fn services(view: &View, project: &str, copies: &ProjectCopies) -> Vec<ServiceOnHost> {
    let endpoints = view.endpoints.iter();
    let endpoints: Vec<&Endpoint> = endpoints.filter(|e| e.project() == Some(project)).collect();

    let spares = copies.iter().map(|(name, all)| (name, all.spares()));
    let spares: BTreeMap<_, _> = spares.collect();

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
                    && spares
                        .get(&service.name)
                        .is_some_and(|spares| spares.contains(node.into())),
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
