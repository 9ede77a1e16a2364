//! Keeps this host's records of Compose projects up to date, and stores the names that its running
//! containers have seen.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tracing::warn;
use weft_compose::state::{following, present_homes};
use weft_core::node::Command;
use weft_core::store::Batch;
use weft_host::containers::private_names::Listing;
use weft_host::core_thread::Clock;
use weft_host::engine::summary::Summary;
use weft_host::error::ApiError;
use weft_host::system::process::is_running;
use weft_model::NodeId;
use weft_model::compose::{HeldProject, PlanRequest};
use weft_model::objects::{
    Announcement, Instance, Level, ListRole, Object, Placement, ProjectPart, Run, ServiceState,
};
use weft_model::view::View;

use super::instances::{Facts, without_engine};
use super::parts::{data_of, names_in_cluster, parts};
use super::versions::present_version;
use crate::Driver;
use crate::state::{State, is_in_cluster};

/// Pause between two passes, so that a burst of changes causes only one more.
const PASS_INTERVAL: Duration = Duration::from_millis(100);
/// Interval for checking whether plans have ended or data was deleted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Limits for the records of single containers. The first one leaves the cluster its way back to
/// 0.7.0, which has little room for them.
const MAX_INSTANCES: [usize; 2] = [64, 512];

impl Driver {
    /// Passes the stored names and links on to the name servers.
    pub(crate) fn restore_projects(&self) {
        let (remembered, held) = self
            .state
            .read(|state| (state.projects.remembered(), state.projects.held().clone()));
        self.private.restore(remembered);
        self.private.set_held(held.values());
    }

    /// Runs for as long as the daemon lives.
    pub(crate) async fn watch_projects(&self) {
        let passes = self.core.passes().also_on(self.private.changes());
        let mut passes = passes.also_on(self.containers.servers.subscribe());
        self.core.may_write().await;

        loop {
            let news = async {
                self.state.news.notified().await;
                Some(())
            };
            let Some(view) = passes.next_or(news).await else {
                return;
            };

            self.remember_names(&view);
            if self.private.listing() == Listing::Complete {
                self.update_sidecars(&self.private.summaries());
            }

            let was_moving = self.is_moving();
            if let Err(error) = self.announce_projects().await {
                passes.fail(format!(
                    "can't tell the other hosts about this host's Compose projects: {}",
                    error.0.text
                ));
            }

            // Plans and turns that begin during the pause need their timers too.
            tokio::time::sleep(PASS_INTERVAL).await;
            let is_waiting = was_moving
                || self.is_moving()
                || self.state.read(|state| state.projects.has_commands())
                || self.has_removed_services()
                || self.has_passing_states();
            if is_waiting {
                passes.repeat_in(POLL_INTERVAL);
            }
        }
    }

    /// Removes the records of services and networks, because the network driver is off.
    pub(crate) async fn retract_projects(&self) {
        self.core.may_write().await;
        let present = self.core.view().map(|view| own_records(&view));
        let mut present = present.unwrap_or_default();
        present.retain(|one| matches!(one, Announcement::Project(_) | Announcement::Instance(_)));
        if let Err(error) = self.replace(present, Vec::new()).await {
            warn!(error = %error.0, "can't remove this host's records of Compose projects");
        }
    }

    /// Tells the other hosts which services a command is about to create, so that they don't create
    /// them too while the images are pulled.
    pub async fn plan_services(&self, plan: PlanRequest) -> Result<(), ApiError> {
        self.state.change(|state| state.projects.add_plan(plan))?;

        // The caller reads the services' states next, and may just have started some.
        self.private.inspected().await;
        self.announce_projects().await
    }

    pub(super) async fn announce_projects(&self) -> Result<(), ApiError> {
        let _one_at_a_time = self.state.announcing.lock().await;
        let containers = match self.private.listing() {
            Listing::Pending => return Ok(()),
            Listing::Away => None,
            Listing::Complete => {
                self.remember_data().await;
                Some(self.private.summaries())
            }
        };

        let view = self.core.current_view()?;
        let wanted = self.state.change(|state| {
            let projects = &mut state.projects;
            let parts = match &containers {
                Some(containers) => {
                    projects.end_plans(containers, is_running);
                    parts(containers, projects.held(), projects.plans())
                }
                None => with_unknown_states(own_parts(&view)),
            };

            let mut records = layout_records(&view, &parts, projects.held(), containers.as_deref());
            records.extend(parts.into_iter().map(Announcement::Project));
            records.extend(
                projects
                    .flags(is_running)
                    .into_iter()
                    .map(Announcement::Turn),
            );

            let instances = self.instances(&view, state, &records, containers.as_deref());
            records.extend(instances.into_iter().map(Announcement::Instance));
            records
        });
        self.replace(own_records(&view), wanted).await
    }

    /// `records` are this host's other ones.
    fn instances(
        &self,
        view: &View,
        state: &State,
        records: &[Announcement],
        containers: Option<&[Arc<Summary>]>,
    ) -> Vec<Instance> {
        let before: Vec<Instance> = own(view, &view.instances).collect();
        let now = Clock::wall().0 / 1_000_000;
        let Some(containers) = containers else {
            return without_engine(before, now);
        };

        let is_enabled = |one: &Placement| {
            let held = state.projects.held().get(&one.project);
            held.is_some_and(|held| held.names.contains(&one.service))
        };
        let listed = records.iter().filter_map(|record| match record {
            Announcement::Placement(one) if one.role == ListRole::Listed && is_enabled(one) => {
                let count = one.count.map(|count| count.containers);
                Some(((one.project.clone(), one.service.clone()), count))
            }
            _ => None,
        });

        let mut addresses: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for attachment in self.containers.attachments().all() {
            if let Some(id) = self.containers.engine_id(attachment.attached.id) {
                addresses
                    .entry(id)
                    .or_default()
                    .push(attachment.attached.ip);
            }
        }

        let planned = state.projects.plans().flat_map(|plan| {
            let names = plan.services.iter();
            names.map(|name| (plan.project.clone(), name.clone()))
        });
        let facts = Facts {
            before: &before,
            lives: &state.lives,
            servers: &self.containers.servers.borrow(),
            addresses,
            listed: listed.collect(),
            planned: planned.collect(),
            engine_started: state.engine_started,
            now,
        };
        let all = containers.iter().map(|one| &**one);
        let all = all.filter(|one| is_in_cluster(one, state.projects.held()));
        facts.instances(
            all,
            MAX_INSTANCES[usize::from(view.level > Level::PREVIOUS)],
        )
    }

    /// Whether the state of a container ends with time.
    fn has_passing_states(&self) -> bool {
        self.core.view().is_some_and(|view| {
            own(&view, &view.instances)
                .any(|one| matches!(one.run, Run::Stopping | Run::Crashing(_)))
        })
    }

    /// Stores which services have data here, so that no other host starts an empty copy after
    /// `docker compose down`.
    async fn remember_data(&self) {
        let containers = self.private.summaries();
        let mut held: Vec<HeldProject> = self
            .state
            .read(|state| state.projects.held().values().cloned().collect());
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
            self.store(|state| match state.projects.held().get(&name).cloned() {
                Some(project) if !project.is_released => state
                    .projects
                    .set_held(&name, Some(HeldProject { data, ..project })),
                _ => Batch::new(),
            });
        }
    }

    fn is_moving(&self) -> bool {
        !self
            .state
            .read(|state| state.projects.interrupted().is_empty())
    }

    fn has_removed_services(&self) -> bool {
        let parts = self.core.view().map(|view| own_parts(&view));
        let mut services = parts.iter().flatten().flat_map(|part| &part.services);
        services.any(|service| service.state == ServiceState::Removed)
    }

    /// Writes records in their order, and then removes the others. So no host misses both this host's
    /// homes and the placements that replace them.
    pub(super) async fn replace(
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
            self.store(|state| state.projects.set_remembered(remembered));
        }
    }
}

pub(super) fn own<T: Clone>(view: &View, records: &[(NodeId, T)]) -> impl Iterator<Item = T> {
    let own = records.iter().filter(|(node, _)| *node == view.me);
    own.map(|(_, record)| record.clone())
}

fn own_parts(view: &View) -> Vec<ProjectPart> {
    own(view, &view.projects).collect()
}

fn own_records(view: &View) -> Vec<Announcement> {
    let files = own(view, &view.files).map(Announcement::File);
    let homes = own(view, &view.homes).map(Announcement::Homes);
    let placements = own(view, &view.placements).map(Announcement::Placement);
    let parts = own(view, &view.projects).map(Announcement::Project);
    let turns = own(view, &view.turns).map(Announcement::Turn);
    files
        .chain(homes)
        .chain(placements)
        .chain(parts)
        .chain(turns)
        .chain(own(view, &view.instances).map(Announcement::Instance))
        .collect()
}

/// Returns the records with which this host follows the layouts of all projects.
fn layout_records(
    view: &View,
    parts: &[ProjectPart],
    held: &BTreeMap<String, HeldProject>,
    containers: Option<&[Arc<Summary>]>,
) -> Vec<Announcement> {
    let with_version = |mut placement: Placement| {
        if let Some(containers) = containers.filter(|_| placement.role == ListRole::Listed) {
            placement.version = present_version(&placement, held, containers);
        }
        Announcement::Placement(placement)
    };
    let mut records: Vec<Announcement> = match following(view, parts) {
        Some(placements) => placements.into_iter().map(with_version).collect(),
        None => present_homes(view, parts)
            .into_iter()
            .map(Announcement::Homes)
            .collect(),
    };

    // A command states its file before it holds the project.
    let is_present = |project: &String| {
        held.get(project).is_some_and(|own| !own.is_released)
            || parts
                .iter()
                .any(|part| part.project == *project && !part.services.is_empty())
    };
    let files = own(view, &view.files).filter(|file| is_present(&file.project));
    records.extend(files.map(Announcement::File));
    records
}

fn with_unknown_states(mut parts: Vec<ProjectPart>) -> Vec<ProjectPart> {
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
