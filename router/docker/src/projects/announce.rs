//! Keeps this host's records of Compose projects up to date, and stores the names that its running
//! containers have seen.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use tracing::{debug, warn};
use weft_core::node::Command;
use weft_host::containers::private_names::Listing;
use weft_host::error::ApiError;
use weft_host::system::process::is_running;
use weft_model::NodeId;
use weft_model::compose::{HeldProject, PlanRequest};
use weft_model::objects::{Announcement, Object, ProjectPart, ServiceState};
use weft_model::view::View;

use super::parts::{data_of, names_in_cluster, parts};
use crate::Driver;

/// Pause between two passes, so that a burst of changes causes only one more.
const PASS_INTERVAL: Duration = Duration::from_millis(100);
/// Interval for checking whether plans have ended or data was deleted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Driver {
    /// Passes the stored names and links on to the name servers.
    pub(crate) fn restore_projects(&self) {
        let state = self.state.projects();
        self.private.restore(state.remembered());
        self.private.set_held(state.held().values());
    }

    /// Runs for as long as the daemon lives.
    pub(crate) async fn watch_projects(&self) {
        let mut passes = self.core.passes().also_on(self.private.changes());
        self.core.may_write().await;

        loop {
            let mut checks_volumes = false;
            let deleted = async {
                self.state.deletions.notified().await;
                checks_volumes = true;
                Some(())
            };
            let Some(view) = passes.next_or(deleted).await else {
                return;
            };

            self.remember_names(&view);
            if self.private.listing() == Listing::Complete {
                self.update_sidecars(&self.private.summaries());
            }

            let was_moving = self.is_moving();
            if let Err(error) = self.announce(checks_volumes).await {
                passes.fail(format!(
                    "can't tell the other hosts about this host's Compose projects: {}",
                    error.0.text
                ));
            }

            // Plans and claims that begin during the pause need their timers too.
            tokio::time::sleep(PASS_INTERVAL).await;
            let is_waiting = was_moving
                || self.is_moving()
                || self.state.projects().plans().len() > 0
                || self.state.homes().ledger().has_timers()
                || self.has_removed_services();
            if is_waiting {
                passes.repeat_in(POLL_INTERVAL);
            }
        }
    }

    /// Removes the records of services and networks, because the network driver is off.
    pub(crate) async fn retract_projects(&self) {
        self.core.may_write().await;
        let parts = self
            .core
            .view()
            .map(|view| own_parts(&view))
            .unwrap_or_default();
        let present = parts.into_iter().map(Announcement::Project).collect();
        if let Err(error) = self.replace(present, Vec::new()).await {
            warn!(error = %error.0, "can't remove this host's records of Compose projects");
        }
    }

    /// Tells the other hosts which services a command is about to create, so that they don't create
    /// them too while the images are pulled.
    pub async fn plan_services(&self, plan: PlanRequest) -> Result<(), ApiError> {
        self.state.projects().add_plan(plan)?;

        // The caller reads the services' states next, and may just have started some.
        self.private.inspected().await;
        self.announce_projects().await
    }

    pub(super) async fn announce_projects(&self) -> Result<(), ApiError> {
        self.announce(false).await
    }

    pub(super) async fn announce(&self, checks_volumes: bool) -> Result<(), ApiError> {
        let _one_at_a_time = self.state.announcing.lock().await;
        let containers = match self.private.listing() {
            Listing::Pending => return Ok(()),
            Listing::Away => None,
            Listing::Complete => {
                self.remember_data().await;
                Some(self.private.summaries())
            }
        };
        let volumes = if checks_volumes {
            self.volumes().await
        } else {
            None
        };

        let view = self.core.current_view()?;
        let is_moving = self.is_moving();
        let wanted = {
            let mut projects = self.state.projects();
            let parts = match &containers {
                Some(containers) => {
                    projects.end_plans(containers, is_running);
                    parts(containers, projects.held(), projects.plans())
                }
                None => with_unknown_states(own_parts(&view)),
            };

            let mut homes = self.state.homes();
            let (mut records, batch) = homes.update(
                &view,
                projects.held(),
                containers.as_deref(),
                is_moving,
                volumes.as_ref(),
            );
            if !batch.is_empty() {
                self.disk.write(None, batch);
            }
            records.extend(parts.into_iter().map(Announcement::Project));
            records
        };
        self.replace(own_records(&view), wanted).await
    }

    /// Returns the engine's volumes if a home depends on them. Without a list, homes stay.
    async fn volumes(&self) -> Option<BTreeSet<String>> {
        if !self.state.homes().ledger().has_volumes() {
            return None;
        }
        let engine = self.state.engine.lock().await.clone()?;
        let listed = engine.volumes().await;
        listed
            .inspect_err(|error| debug!(%error, "can't list Docker's volumes"))
            .ok()
    }

    /// Stores which services have data here, so that no other host starts an empty copy after
    /// `docker compose down`.
    async fn remember_data(&self) {
        let containers = self.private.summaries();
        let mut held: Vec<HeldProject> = self.state.projects().held().values().cloned().collect();
        held.retain(|project| !project.is_released);
        let changed = tokio::task::spawn_blocking(move || {
            let exists = |path: &str| Path::new(path).try_exists().unwrap_or(true);
            let mut by_project: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for container in &containers {
                let own = by_project.entry(container.project()).or_default();
                own.push(container.clone());
            }

            let all = held.into_iter().map(|project| {
                let own = by_project.get(&Some(project.name.as_str())).cloned();
                (data_of(&project, &own.unwrap_or_default(), exists), project)
            });
            all.filter(|(data, project)| *data != project.data)
                .collect::<Vec<_>>()
        });

        for (data, HeldProject { name, .. }) in changed.await.unwrap_or_default() {
            let mut state = self.state.projects();
            if let Some(project) = state.held().get(&name).cloned()
                && !project.is_released
            {
                let batch = state.set_held(&name, Some(HeldProject { data, ..project }));
                self.disk.write(None, batch);
            }
        }
    }

    fn is_moving(&self) -> bool {
        !self.state.projects().interrupted().is_empty()
    }

    fn has_removed_services(&self) -> bool {
        let parts = self.core.view().map(|view| own_parts(&view));
        let mut services = parts.iter().flatten().flat_map(|part| &part.services);
        services.any(|service| service.state == ServiceState::Removed)
    }

    /// Writes records in their order, and removes them in the opposite one. So no host sees this
    /// host's parts without its homes, which would count as those of an older weft.
    async fn replace(
        &self,
        present: Vec<Announcement>,
        wanted: Vec<Announcement>,
    ) -> Result<(), ApiError> {
        let slot = |record: &Announcement| {
            let object = Object::from(record.clone());
            (object.kind(), object.key())
        };
        let mut surplus: BTreeMap<_, _> = present.iter().map(|old| (slot(old), old)).collect();
        let mut commands = Vec::new();
        for record in wanted {
            if surplus.remove(&slot(&record)) != Some(&record) {
                commands.push(Command::Announce(record));
            }
        }
        let gone = present
            .iter()
            .rev()
            .filter(|old| surplus.contains_key(&slot(old)));
        commands.extend(gone.cloned().map(Command::Retract));

        // One record that doesn't fit must not hold back the others.
        let mut result = Ok(());
        for command in commands {
            result = result.and(self.core.command(command).await.map(drop));
        }
        Ok(result?)
    }

    fn remember_names(&self, view: &View) {
        let projects = self.private.with_projects(|names| names.projects());
        for (project, names) in names_in_cluster(view, projects) {
            self.private.remember(&project, &names);
        }

        // Until then, some running containers may be missing.
        if self.private.listing() == Listing::Complete {
            let remembered = self.private.with_projects(|names| names.remembered());
            let batch = self.state.projects().set_remembered(remembered);
            if !batch.is_empty() {
                self.disk.write(None, batch);
            }
        }
    }
}

fn own<T: Clone>(view: &View, records: &[(NodeId, T)]) -> impl Iterator<Item = T> {
    let own = records.iter().filter(|(node, _)| *node == view.me);
    own.map(|(_, record)| record.clone())
}

fn own_parts(view: &View) -> Vec<ProjectPart> {
    own(view, &view.projects).collect()
}

fn own_records(view: &View) -> Vec<Announcement> {
    let files = own(view, &view.files).map(Announcement::File);
    let homes = own(view, &view.homes).map(Announcement::Homes);
    let parts = own(view, &view.projects).map(Announcement::Project);
    files.chain(homes).chain(parts).collect()
}

fn with_unknown_states(mut parts: Vec<ProjectPart>) -> Vec<ProjectPart> {
    // The next daemon would take such a row for a copy of an older weft, and so for a home.
    for part in &mut parts {
        part.services.retain(|s| s.state != ServiceState::Planned);
    }
    for service in parts.iter_mut().flat_map(|part| &mut part.services) {
        if service.state != ServiceState::Removed {
            service.state = ServiceState::Unknown;
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use weft_model::objects::ProjectService;

    use super::*;

    #[test]
    fn planned_service_does_not_count_as_existing_while_the_engine_is_away() {
        let states = [ServiceState::Planned, ServiceState::Running];
        let services = ["db", "web"].into_iter().zip(states);
        let services = services.map(|(name, state)| ProjectService {
            name: name.to_owned(),
            aliases: Vec::new(),
            state,
            has_volume: false,
        });

        let parts = with_unknown_states(ProjectPart::split("shop", [], services));
        let rows = Vec::from_iter(parts[0].services.iter().map(|s| (&*s.name, s.state)));
        assert_eq!(rows, [("web", ServiceState::Unknown)]);
    }
}
