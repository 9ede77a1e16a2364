//! Prepares a command that may replace running containers, so that no request fails.
//!
//! ```text
//! build and pull --> ask Compose which containers it would end --> drain them --> the user's command
//!                                    \--> for each dependency: replace, start, wait --/
//! ```

mod files;
mod leftovers;
mod overlap;
mod stage;
mod steps;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use weft_client::Client;
use weft_compose::arguments::{Arguments, StartKind};
use weft_compose::model::Model;
use weft_compose::replicas::shared_services;
use weft_compose::rollback;
use weft_compose::start_first::{self, Order, order};
use weft_compose::steps::{Steps, condition, has_running_dependent, selection};
use weft_compose::watch::{monitor, stated_monitor};
use weft_model::compose::Replica;

use super::docker;
use super::list::project_state;
use super::program::Compose;
use super::replicas::{Replicas, is_awaited};
use super::restart_policy;
use super::rollback::is_restoring;
use super::turn::OwnTurn;
use super::versions::Versions;
use files::with_outdated_files;
use steps::Executor;

/// Flags that recreate the selected services although they are up to date.
const FORCING: [&str; 3] = ["--force-recreate", "--renew-anon-volumes", "-V"];
const FORCING_DEPENDENCIES: &str = "--always-recreate-deps";

/// Compose has failed, and has said why.
#[derive(Debug, thiserror::Error)]
#[error("Compose has failed")]
pub(super) struct ComposeFailed(pub(super) ExitCode);

pub(super) struct Update<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) kind: StartKind,
    pub(super) compose: &'a Compose,
    pub(super) client: &'a Client,
    pub(super) model: &'a Model,
    /// All services that the command starts on this host.
    pub(super) here: Vec<&'a String>,
    /// How long a container may take until it serves.
    pub(super) timeout: Duration,
    pub(super) versions: Versions<'a>,
}

/// The work that is done before the user's command.
pub(super) struct Prepared<'a> {
    replicas: Replicas<'a>,
    /// They end with the command at the latest.
    turns: Vec<OwnTurn<'a>>,
    /// Flags that must not take effect a second time.
    spent: Vec<&'static str>,
    /// Services that were started before the command, and that Compose would run a second time.
    jobs: Vec<String>,
    /// All containers exist, and are up to date.
    pub(super) is_current: bool,
}

impl<'a> Update<'a> {
    /// `services` are those that start now, and `selected` those that the user has
    /// not merely got as dependencies.
    pub(super) fn prepare(
        &self,
        services: &[&String],
        selected: &[&String],
    ) -> Result<Prepared<'a>> {
        let is_partial = self.with_dependencies(services).len() > services.len();
        self.prepare_with(services, selected, is_partial)
    }

    /// With `must_create`, the result [is current](Prepared::is_current), except in a dry run.
    fn prepare_with(
        &self,
        services: &[&String],
        selected: &[&String],
        must_create: bool,
    ) -> Result<Prepared<'a>> {
        let mut prepared = Prepared {
            replicas: Replicas::read(self.client, &self.model.name, self.arguments, self.timeout)?,
            turns: Vec::new(),
            spent: Vec::new(),
            jobs: Vec::new(),
            is_current: false,
        };
        if !self.arguments.is_dry_run() {
            leftovers::remove(&mut prepared.replicas.before, services)?;
        }
        let before = prepared.replicas.before.clone();
        let outdated = match self.starts() && !self.arguments.has(&["--no-recreate"]) {
            true => with_outdated_files(self.model, services)?,
            false => Vec::new(),
        };
        let must_create = must_create || !outdated.is_empty();
        if !must_create && !self.may_protect(&before, services)? {
            return Ok(prepared);
        }
        if self.arguments.is_dry_run() {
            let ending = self.ending(&before, services, &[])?;
            for name in services {
                if self.starts_first(name, &before, &ending) {
                    eprintln!(
                        "weft: note: unlike in this plan, {name} starts before its old containers stop"
                    );
                }
            }
            return Ok(prepared);
        }

        if self.get_images(services, &before)? {
            prepared.spent.push("--build");
        }
        let is_forced = |name: &&&String| match selected.contains(name) {
            _ if outdated.contains(name) => true,
            true => self.arguments.has(&FORCING),
            false => self.arguments.has(&[FORCING_DEPENDENCIES]),
        };
        let forced: Vec<&String> = services.iter().filter(is_forced).copied().collect();
        let ending = self.ending(&before, services, &forced)?;
        prepared.turns = self.take_turns(&ending)?;
        let steps = Steps::new(self.model, services, &ending, self.is_detached());
        if !self.starts() || (steps.early.is_empty() && !must_create) {
            for name in services {
                // This only prints the notes.
                self.starts_first(name, &before, &ending);
            }
            prepared
                .replicas
                .drain_for_update(&ids(&ending), &self.replaced(&ending))?;
            return Ok(prepared);
        }

        let executor = Executor {
            update: self,
            replicas: &prepared.replicas,
            forced: &forced,
            outdated: &ending,
        };
        executor.run(&steps)?;

        let now = prepared.replicas.current()?;
        let runs = |name: &str| {
            now.iter()
                .any(|one| one.service == name && one.state.is_running())
        };
        let early = steps.early.iter().copied();
        let dependencies = early.filter(|name| steps.is_dependency(self.model, name));
        let jobs = dependencies.filter(|name| self.model.is_job(name) || !runs(name));
        prepared.jobs = jobs.cloned().collect();
        prepared
            .spent
            .extend(FORCING.iter().chain([&FORCING_DEPENDENCIES]));
        prepared.is_current = true;
        Ok(prepared)
    }

    /// An attached command would never give its turns back.
    fn take_turns(&self, ending: &[&Replica]) -> Result<Vec<OwnTurn<'a>>> {
        if !self.is_detached() {
            return Ok(Vec::new());
        }
        OwnTurn::to_replace(self.client, &self.model.name, ending, self.timeout)
    }

    /// Whether the command is an `up` that starts containers.
    fn starts(&self) -> bool {
        self.kind == StartKind::Up && !self.arguments.has(&["--no-start"])
    }

    /// Returns the ids of those `ending` containers that get a successor.
    fn replaced<'r>(&self, ending: &[&'r Replica]) -> BTreeSet<&'r str> {
        let can_replace = matches!(self.kind, StartKind::Up | StartKind::Create);
        let replaced = ending.iter().filter(|one| {
            can_replace && self.here.contains(&&one.service) && self.wanted_count(&one.service) > 0
        });
        replaced.map(|one| one.id.as_str()).collect()
    }

    fn is_detached(&self) -> bool {
        self.arguments.has(&["-d", "--detach", "--wait"])
    }

    fn with_dependencies<'s>(&'s self, services: &[&'s String]) -> Vec<&'s String> {
        match self.starts() {
            true => selection(self.model, services, &self.here),
            false => services.to_vec(),
        }
    }

    /// Returns those of `all` containers that the command ends among these services.
    fn ending<'r>(
        &self,
        all: &'r [Replica],
        services: &[&String],
        forced: &[&String],
    ) -> Result<Vec<&'r Replica>> {
        let words = self.selection(&self.with_dependencies(services));
        let names = self.compose.ending_containers(&words)?;
        let ending = all
            .iter()
            .filter(|one| names.contains(&one.name) || forced.contains(&&one.service));
        Ok(ending.collect())
    }

    /// Whether a running container could have a substitute, or needs its dependencies updated
    /// first. Otherwise the command needs no preparation, which runs Compose once more.
    fn may_protect(&self, before: &[Replica], services: &[&String]) -> Result<bool> {
        if self.starts() && has_running_dependent(self.model, services, before) {
            return Ok(true);
        }

        let can_end = matches!(
            self.kind,
            StartKind::Up | StartKind::Create | StartKind::Scale
        );
        let running: Vec<&Replica> = before.iter().filter(|one| one.state.is_running()).collect();
        if !can_end || services.is_empty() || running.is_empty() {
            return Ok(false);
        }

        let state = project_state(self.client, &self.model.name)?;
        Ok(!shared_services(&running, &state).is_empty()
            || running.iter().any(|one| {
                let service = self.model.services.get(&one.service);
                one.has_remote_substitute
                    || service.is_some_and(start_first::is_requested)
                    || before
                        .iter()
                        .any(|other| other.service == one.service && other.id != one.id)
            }))
    }

    /// Builds and pulls as the command would, because a new image replaces containers. Returns
    /// whether it has built.
    fn get_images(&self, services: &[&String], before: &[Replica]) -> Result<bool> {
        let flag = self
            .arguments
            .values(&["--pull"])
            .last()
            .filter(|flag| *flag != "policy");
        let has_policy = |name: &str, wanted: &str| {
            flag.or(self.model.services[name].source["pull_policy"].as_str()) == Some(wanted)
        };
        let names = services.iter().map(|name| name.as_str());

        let pulled: Vec<&str> = names
            .clone()
            .filter(|name| has_policy(name, "always"))
            .collect();
        if !pulled.is_empty() {
            // The user's command reports an image that is missing.
            let pull = ["pull", "--ignore-pull-failures", "--policy=always"];
            self.run(&[&pull[..], &pulled].concat())?;
        }

        // Only `up` knows whether such a pull is due. With these flags, it changes no container.
        let mut periodic = Vec::new();
        for name in names.clone() {
            let count = before.iter().filter(|one| one.service == name).count();
            if flag.is_none() && count > 0 && self.model.services[name].pulls_periodically() {
                periodic.extend([format!("--scale={name}={count}"), name.to_owned()]);
            }
        }
        if !periodic.is_empty() {
            let up = ["up", "--no-start", "--no-recreate", "--no-deps"].map(String::from);
            let flags = self.arguments.written(&["--no-build", "--quiet-pull"]);
            self.run(&[&up[..], &flags, &periodic].concat())?;
        }

        let builds_all = self.arguments.has(&["--build"]);
        let built = names.filter(|name| {
            self.model.services[*name].is_built() && (builds_all || has_policy(name, "build"))
        });
        let built: Vec<&str> = built.collect();
        if !built.is_empty() && !self.arguments.has(&["--no-build"]) {
            self.run(&[&["build"], &built[..]].concat())?;
        }
        Ok(builds_all)
    }

    /// Gets the images by which the command tells whether other hosts' jobs are outdated.
    pub(super) fn get_images_of_twins(&self) -> Result<()> {
        let twins = self.versions.twins();
        if twins.is_empty() {
            return Ok(());
        }
        let replicas = Replicas::read(self.client, &self.model.name, self.arguments, self.timeout)?;
        self.get_images(&twins, &replicas.before)?;

        for name in twins {
            let service = &self.model.services[name];
            let flag = self.arguments.values(&["--pull"]).last();
            let may_pull = flag.or(service.source["pull_policy"].as_str()) != Some("never");
            if docker::has_image(&self.model.image_of(name)) {
                continue;
            }
            if service.is_built() && !self.arguments.has(&["--no-build"]) {
                self.run(&["build", name])?;
            } else if may_pull {
                self.run(&["pull", "--ignore-pull-failures", name])?;
            }
        }
        Ok(())
    }

    /// Whether the command brings the containers up to date, and then ends.
    fn has_versions(&self) -> bool {
        let is_inert = self.arguments.is_dry_run() || self.arguments.has(&["--no-recreate"]);
        self.starts() && self.is_detached() && !is_inert && !is_restoring()
    }

    fn state_versions(&self, services: &[&String]) -> Result<()> {
        match self.has_versions() {
            true => self.versions.state(services),
            false => Ok(()),
        }
    }

    /// Returns the flags and operands with which `up` treats these services as the command does.
    fn selection(&self, services: &[&String]) -> Vec<String> {
        let mut words =
            self.arguments
                .written(&["--no-recreate", "--remove-orphans", "-t", "--timeout"]);
        words.push("--no-deps".to_owned());
        let scales = services.iter().map(|name| self.arguments.scale_flag(name));
        words.extend(scales.flatten());
        words.extend(services.iter().map(|name| (*name).clone()));
        words.extend(self.model.providers_of(services).into_iter().cloned());
        words
    }

    fn wanted_count(&self, name: &str) -> usize {
        self.arguments.wanted_count(self.model, name)
    }

    /// Whether the new containers of a service start beside the old ones. If not, prints a note
    /// where the user may expect that.
    fn starts_first(&self, name: &str, all: &[Replica], ending: &[&Replica]) -> bool {
        if !self.starts() || self.wanted_count(name) == 0 {
            return false;
        }

        let own = ending.iter().filter(|one| one.service == name);
        let running: Vec<&Replica> = own.filter(|one| one.state.is_running()).copied().collect();
        let serving = running
            .iter()
            .filter(|one| one.is_ready && !one.has_remote_substitute && one.unready_on.is_empty());
        let count = serving.count();
        let is_all_that_serves =
            count > 1 && all.iter().filter(|one| one.service == name).count() == count;
        let renews_volumes = self.arguments.has(&FORCING[1..]);
        match order(self.model, name, &running, renews_volumes) {
            Order::StartFirst => return true,
            Order::StopFirst if is_all_that_serves => eprintln!(
                "weft: note: all containers of {name} stop at once; to keep serving, set \
                 deploy.update_config.order: start-first"
            ),
            Order::StopFirst => {}
            Order::Hindered(why) => eprintln!(
                "weft: note: the old container of {name} stops before the new one starts, \
                 because {why}"
            ),
        }
        false
    }

    /// Restarts the services of these containers.
    fn restart(&self, containers: &[&Replica]) -> Result<()> {
        if containers.is_empty() {
            return Ok(());
        }
        let services = containers.iter().map(|one| one.service.as_str());
        let restart = ["restart", "--no-deps"].into_iter().chain(services);
        self.run(&restart.collect::<Vec<_>>())
    }

    /// Starts a service whose containers are up to date.
    pub(super) fn start(&self, name: &String) -> Result<()> {
        self.run(&self.up(&["--detach", "--no-recreate"], &[name]))
    }

    /// Returns a command for these services that gets no images which the user has forbidden.
    fn up(&self, flags: &[&str], services: &[&String]) -> Vec<String> {
        let mut words: Vec<String> = ["up"]
            .iter()
            .chain(flags)
            .map(|word| (*word).to_owned())
            .collect();
        words.extend(
            self.arguments
                .written(&["--no-build", "--quiet-pull", "-y", "--yes"]),
        );
        if let Some(policy @ ("never" | "missing")) = self.arguments.values(&["--pull"]).last() {
            words.push(format!("--pull={policy}"));
        }
        words.extend(self.selection(services));
        words
    }

    fn run(&self, words: &[impl AsRef<str>]) -> Result<()> {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        match self.compose.prepare(&words)? {
            Some(code) => Err(ComposeFailed(code).into()),
            None => Ok(()),
        }
    }

    /// Runs the user's command as a child. Returns the exit status if it fails.
    pub(super) fn run_command(
        &self,
        prepared: &Prepared<'_>,
        words: &[OsString],
    ) -> Result<Option<ExitCode>> {
        let failure = self.compose.run(&prepared.remaining(words))?;
        if failure.is_none() && self.awaits_replicas() {
            for name in &self.here {
                self.watch(&prepared.replicas, name)?;
            }
            prepared.replicas.announce()?;
        }
        if failure.is_none() {
            self.state_versions(&self.here)?;
        }
        Ok(failure)
    }

    /// Ends with the user's command.
    pub(super) fn finish(&self, prepared: &Prepared<'_>, words: &[OsString]) -> Result<ExitCode> {
        // The end of a turn tells the other hosts of the new containers.
        if self.has_versions() || self.awaits_replicas() || !prepared.turns.is_empty() {
            return Ok(self
                .run_command(prepared, words)?
                .unwrap_or(ExitCode::SUCCESS));
        }

        let mut words = prepared.remaining(words);
        let has_job = self
            .model
            .services
            .keys()
            .any(|name| self.model.is_job(name));
        if self.kind == StartKind::Up && self.arguments.is_dry_run() && has_job {
            // Compose would wait for the end of a job that it has not started.
            words.insert(1, "--no-start".into());
        }
        Err(self.compose.exec(&words))
    }

    fn awaits_replicas(&self) -> bool {
        self.here.iter().any(|name| self.is_watched(name))
    }

    fn is_watched(&self, name: &str) -> bool {
        let service = &self.model.services[name];
        // Compose waits for a job only if it starts a dependent here.
        let is_needed_job = self.model.is_job(name) && self.arguments.operands.is_empty();
        let is_wanted = is_needed_job
            || is_awaited()
            || self.model.needs_restart_policy(name)
            || stated_monitor(service).is_some()
            || rollback::is_requested(service);
        is_wanted && self.starts() && self.is_detached() && !self.arguments.is_dry_run()
    }

    /// Waits until a service is known to work, if the command is to make sure of that.
    fn watch(&self, replicas: &Replicas<'_>, name: &str) -> Result<()> {
        if !self.is_watched(name) {
            return Ok(());
        }
        if self.model.is_job(name) {
            let all: Vec<&String> = self.model.services.keys().collect();
            return match condition(self.model, name, &all) {
                Some(how) if how.required => replicas.await_job(name),
                _ => Ok(()),
            };
        }

        let ids = docker::containers(&self.model.name, name)?;
        replicas.await_serving(&ids, ids.len(), monitor(&self.model.services[name]))?;
        match self.model.needs_restart_policy(name) {
            true => restart_policy::add(&ids),
            false => Ok(()),
        }
    }
}

impl Prepared<'_> {
    /// Compares the containers at the end with those before an earlier step of the command.
    pub(super) fn continue_from(&mut self, earlier: Self) {
        self.replicas = earlier.replicas;
    }

    pub(super) fn end_turns(&mut self) {
        self.turns.clear();
    }

    /// Keeps the user's command from starting these services a second time.
    pub(super) fn leave_out(&mut self, services: &[&String]) {
        self.jobs.extend(services.iter().copied().cloned());
    }

    /// Removes the jobs from a command, and switches its spent flags off. Of two values, Compose
    /// takes the later one.
    fn remaining(&self, words: &[OsString]) -> Vec<OsString> {
        let given = Arguments::read(words);
        let spent = self.spent.iter().filter(|flag| given.has(&[flag]));
        // A job stays if a flag such as `--exit-code-from` names it too.
        let is_job = |word: &&OsString| {
            self.jobs
                .iter()
                .any(|job| *word == job.as_str() && given.operands.contains(job))
                && words.iter().filter(|other| other == word).count() == 1
        };

        let mut words: Vec<OsString> = words.iter().filter(|word| !is_job(word)).cloned().collect();
        let end = words
            .iter()
            .position(|word| word == "--")
            .unwrap_or(words.len());
        let spent = spent.map(|flag| format!("{flag}=false").into());
        let is_done = self.is_current.then(|| "--no-recreate".into());
        words.splice(end..end, spent.chain(is_done));
        words
    }
}

fn ids<'r>(replicas: &[&'r Replica]) -> BTreeSet<&'r str> {
    replicas.iter().map(|one| one.id.as_str()).collect()
}
