//! Keeps this host's records of Compose projects up to date, and stores the names that its running
//! containers have seen.

use std::path::Path;
use std::time::Duration;

use tracing::warn;
use weft_core::node::Command;
use weft_model::compose::{HeldProject, PlanRequest};
use weft_model::objects::{Announcement, ProjectPart, ServiceState};
use weft_model::view::View;

use super::parts::{data_of, names_in_cluster, parts};
use crate::containers::private_names::Listing;
use crate::docker::Driver;
use crate::error::ApiError;

/// Pause between two passes, so that a burst of changes causes only one more.
const PASS_INTERVAL: Duration = Duration::from_millis(100);
/// Interval for checking whether plans have ended or data was deleted, and for repeating failed writes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Driver {
    /// Passes the stored names and links on to the name servers.
    pub(in crate::docker) fn restore_projects(&self) {
        let state = self.state.projects();
        self.private.restore(state.remembered());
        self.private.set_held(state.held().values());
    }

    /// Runs for as long as the daemon lives.
    pub(in crate::docker) async fn watch_projects(&self) {
        let mut views = self.core.watch();
        let mut changes = self.private.changes();
        let mut logged = None;
        self.core.may_write().await;

        loop {
            if let Ok(view) = self.core.current_view() {
                self.remember_names(&view);
            }
            if self.private.listing() == Listing::Complete {
                self.update_sidecars(&self.private.summaries());
            }

            let failure = self
                .announce_projects()
                .await
                .err()
                .map(|error| error.0.text);
            if let Some(error) = &failure
                && logged != failure
            {
                warn!(
                    error,
                    "can't tell the other hosts about this host's Compose projects"
                );
            }
            logged = failure;

            tokio::time::sleep(PASS_INTERVAL).await;
            let needs_retry = logged.is_some()
                || self.state.projects().plans().len() > 0
                || self.has_removed_services();
            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                () = changes.next() => {}
                () = tokio::time::sleep(RETRY_INTERVAL), if needs_retry => {}
            }
        }
    }

    /// Removes all records, because the network driver is off.
    pub(in crate::docker) async fn retract_projects(&self) {
        self.core.may_write().await;
        if let Err(error) = self.replace_parts(Vec::new()).await {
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
        let _one_at_a_time = self.state.announcing.lock().await;
        let wanted = match self.private.listing() {
            Listing::Pending => return Ok(()),
            Listing::Away => {
                let mut parts = own_parts(&*self.core.current_view()?);
                for service in parts.iter_mut().flat_map(|part| &mut part.services) {
                    if service.state != ServiceState::Removed {
                        service.state = ServiceState::Unknown;
                    }
                }
                parts
            }
            Listing::Complete => {
                self.remember_data().await;
                let containers = self.private.summaries();
                let state = &mut *self.state.projects();
                let is_running = |pid: u32| Path::new(&format!("/proc/{pid}")).exists();
                state.end_plans(&containers, is_running);
                parts(&containers, state.held(), state.plans())
            }
        };
        self.replace_parts(wanted).await
    }

    /// Stores which services have data here, so that no other host starts an empty copy after
    /// `docker compose down`.
    async fn remember_data(&self) {
        let containers = self.private.summaries();
        let held: Vec<HeldProject> = self.state.projects().held().values().cloned().collect();
        let changed = tokio::task::spawn_blocking(move || {
            let exists = |path: &str| Path::new(path).try_exists().unwrap_or(true);
            let all = held
                .into_iter()
                .map(|project| (data_of(&project, &containers, exists), project));
            all.filter(|(data, project)| *data != project.data)
                .collect::<Vec<_>>()
        });

        for (data, HeldProject { name, .. }) in changed.await.unwrap_or_default() {
            let mut state = self.state.projects();
            if let Some(project) = state.held().get(&name).cloned() {
                let batch = state.set_held(&name, Some(HeldProject { data, ..project }));
                self.disk.write(None, batch);
            }
        }
    }

    fn has_removed_services(&self) -> bool {
        let parts = self.core.view().map(|view| own_parts(&view));
        let mut services = parts.iter().flatten().flat_map(|part| &part.services);
        services.any(|service| service.state == ServiceState::Removed)
    }

    async fn replace_parts(&self, wanted: Vec<ProjectPart>) -> Result<(), ApiError> {
        let present = own_parts(&*self.core.current_view()?);
        let changed = wanted.iter().filter(|part| !present.contains(part));
        let changed = changed.map(|part| Command::Announce(Announcement::Project(part.clone())));
        let gone = present.iter().filter(|old| {
            let mut places = wanted.iter().map(|part| (&part.project, part.index));
            !places.any(|place| place == (&old.project, old.index))
        });
        let gone = gone.map(|part| Command::Retract(Announcement::Project(part.clone())));

        // One record that doesn't fit must not hold back the others.
        let mut result = Ok(());
        for command in changed.chain(gone).collect::<Vec<_>>() {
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

fn own_parts(view: &View) -> Vec<ProjectPart> {
    let own = view.projects.iter().filter(|(node, _)| *node == view.me);
    own.map(|(_, part)| part.clone()).collect()
}
