//! Keeps the [`Ledger`] up to date and on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use weft_compose::ledger::{Facts, FoundProjects, Ledger, Project};
use weft_core::store::{Batch, Stored, Table};
use weft_host::engine::summary::Summary;
use weft_host::system::process::is_running;
use weft_model::compose::HeldProject;
use weft_model::objects::{Announcement, ServiceState, StorageId};
use weft_model::view::View;

use super::is_in_cluster;
use crate::PROJECT_DIRECTORY_LABEL;
use crate::stored::{read_rows, replace_rows};

#[derive(Debug, Default)]
pub(crate) struct Homes {
    ledger: Ledger,
    /// The ledger's rows as they are on disk.
    stored: BTreeMap<String, Project>,
    /// The project for which other hosts must wait with their claims.
    claiming: Option<String>,
}

impl Homes {
    pub(crate) fn restore(stored: &Stored) -> Self {
        let stored = read_rows(stored, Table::Homes);
        Self {
            ledger: Ledger::restore(stored.clone()),
            stored,
            claiming: None,
        }
    }

    /// The next [`Self::update`] stores and announces changes.
    pub(crate) fn ledger(&mut self) -> &mut Ledger {
        &mut self.ledger
    }

    pub(crate) fn set_claiming(&mut self, project: Option<&str>) {
        self.claiming = project.map(str::to_owned);
    }

    /// Returns this host's records, and the batch that stores the ledger. The optional arguments
    /// are as in [`Facts`].
    pub(crate) fn update(
        &mut self,
        view: &View,
        held: &BTreeMap<String, HeldProject>,
        containers: Option<&[Arc<Summary>]>,
        is_moving: bool,
        volumes: Option<&BTreeSet<String>>,
    ) -> (Vec<Announcement>, Batch) {
        let found = containers.map(|all| by_service(all, held));
        self.ledger.update(&Facts {
            view,
            held,
            found: found.as_ref(),
            is_moving,
            volumes,
            is_running: &is_running,
            now: Instant::now(),
            new_group: rand::random(),
        });
        if let Some(project) = &self.claiming {
            self.ledger.prepare_claim(project, view);
        }
        let batch = replace_rows(Table::Homes, &mut self.stored, self.ledger.rows().clone());

        let files = self.ledger.files().into_iter().map(Announcement::File);
        let homes = self.ledger.homes(view, held, self.claiming.as_deref());
        let records = files.chain(homes.into_iter().map(Announcement::Homes));
        (records.collect(), batch)
    }
}

fn by_service(containers: &[Arc<Summary>], held: &BTreeMap<String, HeldProject>) -> FoundProjects {
    let mut projects = FoundProjects::new();
    for container in containers.iter().filter(|c| !c.is_one_off()) {
        let Some((project, service)) = container.project().zip(container.service()) else {
            continue;
        };
        let services = projects.entry(project.to_owned()).or_default();
        let found = services.entry(service.to_owned()).or_default();

        found.is_on_weft |= is_in_cluster(container, held);
        found.is_running |= container.state.is_running();
        found.is_restarting |= container.is_restarting;
        if container.state == ServiceState::Created {
            found.is_created |= container.exit_code == 0;
        } else if container.has_ever_started() && container.started > found.last_start {
            found.last_start.clone_from(&container.started);
        }
        found.is_replicated |= container.is_replicated();
        let parent = container
            .parent()
            .and_then(|id| containers.iter().find(|c| c.is(id)));
        if let Some(parent) = parent
            && parent.project() == Some(project)
        {
            found.parent = parent.service().map(str::to_owned);
        }
        for mount in &container.data {
            found.storage.volumes.extend(mount.volume.clone());
            if mount.volume.is_none() {
                found.storage.has_directory = true;
                found
                    .storage
                    .directories
                    .insert(directory_id(container, &mount.path));
            }
        }
    }
    projects
}

/// A project can be in another directory on each host.
fn directory_id(container: &Summary, path: &str) -> StorageId {
    let project = container.details.labels.get(PROJECT_DIRECTORY_LABEL);
    let relative = project.and_then(|project| Path::new(path).strip_prefix(project).ok()?.to_str());
    StorageId::of_directory(relative.unwrap_or(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_row_keeps_its_format() {
        crate::vectors::unchanged::<Project>("homes.json");
    }
}
