//! Warnings about the layouts of Compose projects. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::NodeName;
use weft_model::compose::{ProjectState, ServiceOnHost};
use weft_model::objects::ServiceState;
use weft_model::placement::{Layout, Site};
use weft_model::text::plain;
use weft_model::view::View;

use super::ProjectWarning;
use crate::health::has_rollout;
use crate::rows::all_rows;
use crate::state::project_state;
use crate::volumes::split_volumes;

pub fn of_view(view: &View) -> Vec<ProjectWarning> {
    let with_layout = view.layouts(|_| true).into_keys();
    let with_parts = view.projects.iter().map(|(_, part)| part.project.clone());
    let projects: BTreeSet<String> = with_layout.chain(with_parts).collect();

    let mut warnings = Vec::new();
    for project in projects {
        let state = project_state(view, &project, false);
        let is_deploying = has_rollout(view, &project);
        let project = plain(project);
        let rows = state.services.iter().map(|row| &row.service);
        let services: BTreeSet<&String> = rows.chain(state.layout.services.keys()).collect();
        for service in services {
            warnings.extend(of_service(&project, service, &state));
            if !is_deploying {
                warnings.extend(ProjectWarning::of_versions(&project, service, &state));
            }
        }
        warnings.extend(of_volumes(&project, &state));
    }
    warnings
}

fn has_containers(row: &&ServiceOnHost) -> bool {
    !matches!(row.state, ServiceState::Planned | ServiceState::Removed)
}

fn names<'a>(all: impl IntoIterator<Item = &'a NodeName>) -> Vec<NodeName> {
    let sorted: BTreeSet<&NodeName> = all.into_iter().collect();
    sorted.into_iter().cloned().collect()
}

fn of_service(project: &str, name: &str, state: &ProjectState) -> Vec<ProjectWarning> {
    let none = Layout::default();
    let layout = state.layout.services.get(name).unwrap_or(&none);
    let (project, service) = (project.to_owned(), plain(name.to_owned()));
    if layout.is_lost() {
        // Nobody misses the data of a service that no host has in its file.
        let is_used = state
            .layout
            .files
            .values()
            .flatten()
            .any(|one| one.name == name);
        return is_used
            .then_some(ProjectWarning::HomeLost { project, service })
            .into_iter()
            .collect();
    }

    let node = |site: &&Site| site.node.clone();
    let rivals: Vec<NodeName> = layout.rivals().iter().map(node).collect();
    let listed: Vec<NodeName> = layout.listed().iter().map(node).collect();
    let rows = all_rows(state, name).filter(has_containers);
    let spares = rows
        .clone()
        .filter(|row| row.spare && !rivals.contains(&row.node));
    let spare = names(spares.map(|row| &row.node));

    let has_own_data = layout.has_data() || !layout.exists();
    let in_use = rows.filter(|row| !row.spare && row.has_volume && has_own_data);
    let in_use = names(in_use.map(|row| &row.node));

    let mut warnings = Vec::new();
    if !rivals.is_empty() || !spare.is_empty() || in_use.len() > 1 {
        warnings.push(ProjectWarning::SecondCopy {
            project: project.clone(),
            service: service.clone(),
            nodes: names([&listed, &in_use, &rivals, &spare].into_iter().flatten()),
            spare,
            divided: !rivals.is_empty(),
        });
    }

    let nodes = paused(state, name);
    warnings.extend((!nodes.is_empty()).then_some(ProjectWarning::CopyStopped {
        project,
        service,
        nodes,
    }));
    warnings
}

/// Returns the hosts whose copies are stopped while clients write to another one.
fn paused(state: &ProjectState, name: &str) -> Vec<NodeName> {
    let has_data = state
        .layout
        .services
        .get(name)
        .is_some_and(Layout::has_data);
    let rows = all_rows(state, name).filter(|row| !row.spare);
    let is_served = has_data && rows.clone().any(|row| row.state.is_running());
    let stopped = rows.filter(|row| {
        is_served && matches!(row.state, ServiceState::Exited(_) | ServiceState::Removed)
    });
    names(stopped.map(|row| &row.node))
}

fn of_volumes(project: &str, state: &ProjectState) -> Vec<ProjectWarning> {
    let hosts_of = |service: &str| {
        let rows = all_rows(state, service).filter(has_containers);
        rows.filter(|row| !row.spare)
            .map(|row| row.node.clone())
            .collect()
    };
    let split = state
        .layout
        .files
        .values()
        .flat_map(|file| split_volumes(file, hosts_of));
    let by_volume: BTreeMap<String, _> = split.map(|one| (one.volume.clone(), one)).collect();

    let warnings = by_volume.into_values().map(|mut split| {
        for text in [&mut split.volume, &mut split.service, &mut split.other] {
            *text = plain(std::mem::take(text));
        }
        ProjectWarning::VolumeSplit {
            project: project.to_owned(),
            split,
        }
    });
    warnings.collect()
}
