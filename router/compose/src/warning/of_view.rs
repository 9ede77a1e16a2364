//! Warnings about the data of Compose projects. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::NodeName;
use weft_model::homes::{Copies, HostCopy, ProjectCopies, ProjectFiles, split_volumes};
use weft_model::objects::CopyState;
use weft_model::text::plain;
use weft_model::view::View;

use super::ProjectWarning;

pub fn of_view(view: &View) -> Vec<ProjectWarning> {
    let mut warnings = Vec::new();
    let mut all_files = view.files_where(|_| true);
    for (project, services) in view.copies() {
        let files = all_files.remove(project).unwrap_or_default();
        for (service, copies) in &services {
            // Nobody misses lost data of a service that no host has in its file.
            if !copies.all.is_empty() || files.values().flatten().any(|one| one.name == *service) {
                warnings.extend(of_service(project, service, copies));
                warnings.extend(of_paused(project, service, copies));
            }
        }
        warnings.extend(of_volumes(files, project, &services));
    }
    warnings
}

fn has_containers(one: &&HostCopy) -> bool {
    !matches!(one.copy.state, CopyState::Planned | CopyState::Removed)
}

fn names<'a>(copies: impl Iterator<Item = &'a HostCopy>) -> Vec<NodeName> {
    let sorted: BTreeSet<NodeName> = copies.map(|one| one.node.clone()).collect();
    sorted.into_iter().collect()
}

fn of_service(project: &str, service: &str, copies: &Copies) -> Option<ProjectWarning> {
    let project = plain(project.to_owned());
    let service = plain(service.to_owned());
    if copies.is_lost() {
        return Some(ProjectWarning::HomeLost { project, service });
    }

    let homes = copies.primaries().filter(|one| one.copy.exists());
    let groups: BTreeSet<u32> = homes.clone().map(|one| one.copy.group).collect();
    let is_divided = copies.has_data() && groups.len() > 1;
    let in_use = homes
        .clone()
        .filter(has_containers)
        .filter(|one| one.has_own_data());
    let others = copies.all.iter().filter(|one| !one.copy.is_primary());
    let unused = copies.spares();
    let spares = others
        .filter(has_containers)
        .filter(|one| unused.contains(one.host));

    let spare = names(spares.clone());
    (is_divided || in_use.count() > 1 || !spare.is_empty()).then(|| ProjectWarning::SecondCopy {
        project,
        service,
        nodes: names(homes.chain(spares)),
        spare,
        divided: is_divided,
    })
}

fn of_paused(project: &str, service: &str, copies: &Copies) -> Option<ProjectWarning> {
    let nodes = names(copies.paused());
    (!nodes.is_empty()).then(|| ProjectWarning::CopyStopped {
        project: plain(project.to_owned()),
        service: plain(service.to_owned()),
        nodes,
    })
}

fn of_volumes(files: ProjectFiles, project: &str, services: &ProjectCopies) -> Vec<ProjectWarning> {
    let hosts_of = |service: &str| {
        let homes = services.get(service).into_iter().flat_map(Copies::homes);
        homes
            .filter(has_containers)
            .map(|one| one.node.clone())
            .collect()
    };
    let mut files: Vec<_> = files.into_values().collect();
    files.dedup();
    let split = files.iter().flat_map(|file| split_volumes(file, hosts_of));
    let by_volume: BTreeMap<String, _> = split.map(|one| (one.volume.clone(), one)).collect();

    let warnings = by_volume.into_values().map(|mut split| {
        for text in [&mut split.volume, &mut split.service, &mut split.other] {
            *text = plain(std::mem::take(text));
        }
        ProjectWarning::VolumeSplit {
            project: plain(project.to_owned()),
            split,
        }
    });
    warnings.collect()
}
