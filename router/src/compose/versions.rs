//! Tells the daemon which versions a command starts, and which it needs of other hosts' jobs.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Result;
use weft_client::{Client, routes};
use weft_compose::definitions::service_digest;
use weft_compose::dependencies::{Awaited, Goal, awaited, indirect_jobs};
use weft_compose::model::Model;
use weft_compose::rows::rows_of;
use weft_compose::warning::ProjectWarning;
use weft_model::Label;
use weft_model::compose::{JobQuery, VersionsRequest, Wanted};
use weft_model::objects::ServiceState;

use super::list::project_state;
use crate::remote::ROLLOUT_VARIABLE;

pub(super) struct Versions<'a> {
    pub(super) client: &'a Client,
    pub(super) model: &'a Model,
    /// The services that the command starts on this host.
    pub(super) here: Vec<&'a String>,
    /// False for `--no-deps` and `--no-recreate`.
    pub(super) awaits_jobs: bool,
    /// The user has accepted `other-file`.
    pub(super) has_own_file: bool,
}

impl<'a> Versions<'a> {
    /// Returns `None` if this user can't read one of the service's files.
    fn wanted(&self, name: &str) -> Option<Wanted> {
        // Reading a pipe would block.
        let read = |path: &Path| match fs::metadata(path)?.is_file() {
            true => fs::read(path),
            false => Ok(Vec::new()),
        };
        Some(Wanted {
            digest: service_digest(self.model, name, read).ok()?,
            is_built: self.model.has_built_image(name),
        })
    }

    /// Returns the jobs of other hosts that these services wait for.
    fn jobs(&self, services: &[&String]) -> Vec<&String> {
        let mut all = awaited(self.model, services);
        all.extend(indirect_jobs(self.model, services));
        all.retain(|name, how| how.goal == Goal::Completed && !self.here.contains(name));
        all.into_keys().filter(|_| self.awaits_jobs).collect()
    }

    /// Returns what these services wait for. An indirect job counts only if it is known to be due.
    pub(super) fn awaited(&self, group: &[&String]) -> Result<BTreeMap<&'a String, Awaited>> {
        let mut all = awaited(self.model, group);
        for (job, mut how) in indirect_jobs(self.model, group) {
            // A job gets its version when it starts, so its state is read afterwards.
            if self.host_of_old_run(job)?.is_some() || self.is_unfinished(job)? {
                how.required |= all.get(job).is_some_and(|direct| direct.required);
                all.insert(job, how);
            }
        }
        Ok(all)
    }

    fn is_unfinished(&self, job: &str) -> Result<bool> {
        let state = project_state(self.client, &self.model.name)?;
        let mut rows = rows_of(&state, job);
        Ok(rows.any(|row| match row.state {
            ServiceState::Exited(status) => status != 0,
            ServiceState::Planned | ServiceState::Created => !row.local,
            state => state.is_running(),
        }))
    }

    /// Returns the services here that need a job.
    fn dependents(&self, job: &String) -> Vec<&String> {
        let needs_job = |name: &&String| self.model.closure([*name], &|_| false).contains(&job);
        self.here.iter().copied().filter(needs_job).collect()
    }

    /// Returns a dependent of a job that has the source of its image.
    fn twin_of<'n>(&self, job: &str, dependents: &[&'n String]) -> Option<&'n String> {
        let mut all = dependents.iter().copied();
        all.find(|name| self.model.have_same_source(job, name))
    }

    fn all_wanted<'n>(
        &self,
        names: impl IntoIterator<Item = &'n String>,
    ) -> BTreeMap<String, Wanted> {
        let all = names.into_iter();
        all.filter_map(|name| Some((name.clone(), self.wanted(name)?)))
            .collect()
    }

    /// Returns the services here whose images show which version a job must have.
    pub(super) fn twins(&self) -> Vec<&String> {
        let jobs = self.jobs(&self.here).into_iter();
        jobs.filter_map(|job| self.twin_of(job, &self.dependents(job)))
            .collect()
    }

    /// Returns a host on which a job has last run with an earlier version.
    pub(super) fn host_of_old_run(&self, job: &String) -> Result<Option<Label>> {
        let is_checked = !self.has_own_file && self.jobs(&self.here).contains(&job);
        let Some(wanted) = is_checked.then(|| self.wanted(job)).flatten() else {
            return Ok(None);
        };
        let dependents = self.dependents(job);
        let twin = self.twin_of(job, &dependents);
        let query = JobQuery {
            project: self.model.name.clone(),
            job: job.clone(),
            image: self.model.image_of(job),
            wanted,
            twin: twin.map(|name| (name.clone(), self.model.image_of(name))),
            dependents: self.all_wanted(dependents),
        };
        Ok(self.client.post(&routes::COMPOSE_JOB, &query)?)
    }

    /// States that the containers of these services are up to date, and names outdated hosts.
    pub(super) fn state(&self, services: &[&String]) -> Result<()> {
        let project = &self.model.name;
        let all = services.iter().copied().chain(self.jobs(services));
        let request = VersionsRequest {
            project: project.clone(),
            services: self.all_wanted(all),
            has_own_file: self.has_own_file,
        };
        // The containers run, so the command has not failed.
        if let Err(error) = self.client.post(&routes::COMPOSE_VERSIONS, &request) {
            eprintln!("weft: warning: other hosts don't know this host's version: {error}");
            return Ok(());
        }

        // `--on` is about to update the other hosts.
        let is_rollout = std::env::var_os(ROLLOUT_VARIABLE).is_some();
        let state = project_state(self.client, project)?;
        for name in services {
            if let Some(warning) = ProjectWarning::of_versions(project, name, &state)
                && let ProjectWarning::ReplicaOutdated { nodes, .. } = &warning
                && (!is_rollout || nodes.contains(&state.layout.node))
            {
                eprintln!("weft: note: {warning}");
            }
        }
        Ok(())
    }
}
