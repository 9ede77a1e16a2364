//! Drains this host's containers before a command ends them, and waits until their successors serve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, bail};
use weft_client::{Client, routes};
use weft_compose::arguments::Arguments;
use weft_compose::replicas::{
    at_risk, dropped_port, expect_others, last_good, needed_counts, to_drain,
};
use weft_compose::watch::{Container, Progress};
use weft_model::command;
use weft_model::compose::{EndingRequest, Replica};
use weft_model::objects::Drained;

use super::docker;
use super::list::project_state;
use super::waiting::{Deferred, may_defer};
use crate::remote::AWAITS_REPLICAS_VARIABLE;
use crate::show::warn_if_unconfirmed;

/// How long a container must serve after `restart`, which does not change its version.
const RESTART_MONITOR: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which the command says what it waits for, and interval for repeating that.
const PROGRESS_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(15)];

/// A container that does not work.
#[derive(Debug, thiserror::Error)]
#[error("{name} {why}")]
pub(super) struct NotServing {
    id: String,
    name: String,
    why: String,
}

impl NotServing {
    fn new(container: &Container, why: String) -> Self {
        Self {
            id: container.id.clone(),
            name: container.name().to_owned(),
            why,
        }
    }

    /// Prints the end of the container's log.
    fn report(self) -> anyhow::Error {
        eprintln!("weft: the last lines in the log of {}:", self.name);
        docker::show_log(&self.id);
        self.into()
    }
}

/// A project's containers on this host, as they were before a command.
pub(super) struct Replicas<'a> {
    client: &'a Client,
    project: &'a str,
    pub(super) arguments: &'a Arguments,
    /// How long a container may take until it serves.
    timeout: Duration,
    pub(super) before: Vec<Replica>,
}

/// Whether `weft --on` takes the end of this command for the success of its containers.
pub(super) fn is_awaited() -> bool {
    std::env::var_os(AWAITS_REPLICAS_VARIABLE).is_some()
}

impl<'a> Replicas<'a> {
    pub(super) fn read(
        client: &'a Client,
        project: &'a str,
        arguments: &'a Arguments,
        timeout: Duration,
    ) -> Result<Self> {
        let mut replicas = Self {
            client,
            project,
            arguments,
            timeout,
            before: Vec::new(),
        };
        replicas.before = replicas.current()?;
        Ok(replicas)
    }

    pub(super) fn current(&self) -> Result<Vec<Replica>> {
        let answer = self.client.get(&routes::project_replicas(self.project));
        answer.map_err(|error| self.client.with_remedy(error))
    }

    /// Drains those of the `ending` containers, given by id, whose clients get another replica.
    pub(super) fn drain(&self, ending: &BTreeSet<&str>) -> Result<()> {
        let all = self.await_substitutes(ending, &BTreeSet::new(), &BTreeSet::new())?;
        self.drain_among(&all, ending)
    }

    /// Like [`Self::drain`], for containers that start again.
    pub(super) fn drain_for_restart(&self, ending: &BTreeSet<&str>) -> Result<()> {
        let all = self.await_substitutes(ending, ending, &BTreeSet::new())?;
        self.drain_among(&all, ending)
    }

    /// Like [`Self::drain`], for an update. It fails instead of ending the last good replica among
    /// the `replaced` containers, which are a part of `ending`.
    pub(super) fn drain_for_update(
        &self,
        ending: &BTreeSet<&str>,
        replaced: &BTreeSet<&str>,
    ) -> Result<()> {
        let all = self.await_substitutes(ending, replaced, replaced)?;
        self.drain_among(&all, ending)
    }

    /// Returns the service and the other host of [`last_good`].
    fn last_good(
        &self,
        all: &[Replica],
        replaced: &BTreeSet<&str>,
    ) -> Result<Option<(String, String)>> {
        if replaced.is_empty() {
            return Ok(None);
        }
        let state = project_state(self.client, self.project)?;
        let found = last_good(all, replaced, &state);
        Ok(found.map(|(service, host)| (service.to_owned(), host.to_string())))
    }

    fn drain_among(&self, all: &[Replica], ending: &BTreeSet<&str>) -> Result<()> {
        let drained = to_drain(all, ending);
        if drained.is_empty() {
            return Ok(());
        }

        let names: Vec<&str> = drained.iter().map(|one| one.name.as_str()).collect();
        eprintln!("weft: draining {}", names.join(", "));
        let timeout: Option<u32> = self
            .arguments
            .stop_timeout()
            .and_then(|secs| secs.parse().ok());
        let limits = drained.iter().map(|one| {
            let secs = timeout.map_or(one.stop_timeout_secs, u64::from);
            (one.id.clone(), secs.saturating_mul(1000))
        });
        self.request_drain(limits.collect())
    }

    /// Waits while the only substitute of an `ending` container is still starting, as after the same
    /// command on another host. Returns the project's containers.
    fn await_substitutes(
        &self,
        ending: &BTreeSet<&str>,
        returning: &BTreeSet<&str>,
        replaced: &BTreeSet<&str>,
    ) -> Result<Vec<Replica>> {
        let begin = Instant::now();
        let mut awaited = BTreeSet::new();
        loop {
            let mut all = self.current()?;
            expect_others(&mut all, &self.before, returning);
            let last_good = self.last_good(&all, replaced)?;
            if may_defer()
                && let Some((service, host)) = &last_good
            {
                return Err(Deferred::Needs(format!("{service} on {host} to serve")).into());
            }

            let services = at_risk(&all, ending);
            let starting = services
                .iter()
                .filter_map(|(service, hosts)| Some((*service, hosts.starting.first()?)));
            let starting: Vec<_> = starting.collect();
            if starting.is_empty() || begin.elapsed() >= self.timeout {
                if let Some((service, host)) = last_good {
                    bail!(
                        "{service} was not updated on this host, because this host has its last working \
                      replica, and {service} does not serve on {host}. Update {host} first. To accept an \
                      outage instead, run this command here, and then repeat the update: {}",
                        command!("weft compose stop").operand(&service)
                    );
                }

                // An awaited replica can also have exited.
                let unserved = services
                    .iter()
                    .filter(|(service, hosts)| !hosts.is_empty() || awaited.contains(**service));
                for (service, _) in unserved {
                    eprintln!(
                        "weft: warning: no other replica of {service} serves, so its requests \
                         fail while this one is stopped"
                    );
                }
                return Ok(all);
            }

            for (service, host) in starting {
                if awaited.insert(service.to_owned()) {
                    let limit = humantime::format_duration(self.timeout);
                    eprintln!("weft: waiting up to {limit} until {service} on {host} serves");
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn request_drain(&self, containers: BTreeMap<String, u64>) -> Result<()> {
        let longest = Duration::from_millis(containers.values().copied().max().unwrap_or(0));
        let request = EndingRequest {
            containers,
            pid: std::process::id(),
        };
        let drained: Drained = self
            .client
            .post_for(longest, &routes::COMPOSE_DRAIN, &request)?;
        warn_if_unconfirmed(&drained);
        Ok(())
    }

    /// Waits until all hosts know the state of this host's containers.
    pub(super) fn announce(&self) -> Result<()> {
        self.request_drain(BTreeMap::new())
    }

    /// Waits until each service has as many containers that serve as before, if it still has so
    /// many, and until all hosts know that.
    pub(super) fn await_restarted(&self) -> Result<()> {
        for (service, count) in needed_counts(&self.before, &self.arguments.operands) {
            let ids = docker::containers(self.project, service)?;
            self.await_serving(&ids, count.min(ids.len()), RESTART_MONITOR)?;
        }
        self.announce()
    }

    /// Waits for the end of a job, without a limit, as Compose does. Fails with [`NotServing`].
    pub(super) fn await_job(&self, service: &str) -> Result<()> {
        for container in docker::inspect(&docker::containers(self.project, service)?)? {
            if container.started().is_some() {
                eprintln!("weft: waiting for the end of {}", container.name());
            }
            let status = docker::wait(&container.id)?;
            if status != 0 {
                let why = format!("has exited with status {status}");
                return Err(NotServing::new(&container, why).report());
            }
        }
        Ok(())
    }

    /// Waits until `needed` of these containers of one service have served for the time `monitor`.
    /// The time before this call counts too. Fails with [`NotServing`].
    pub(super) fn await_serving(
        &self,
        ids: &[String],
        needed: usize,
        monitor: Duration,
    ) -> Result<()> {
        let first = docker::inspect(ids)?;
        let begin = Instant::now();
        let remaining = |one: &Container| monitor.saturating_sub(one.uptime(SystemTime::now()));
        let mut proven_at: Vec<Instant> = first.iter().map(|one| begin + remaining(one)).collect();
        let mut next_progress = begin + PROGRESS_INTERVALS[0];
        let mut containers = first.clone();
        loop {
            let all = self.current()?;
            let now = Instant::now();
            let is_late = now >= begin + self.timeout;
            let mut pending = Vec::new();
            let mut failed = Vec::new();
            let mut notes = Vec::new();
            for ((one, first), proven_at) in containers.iter().zip(&first).zip(&mut proven_at) {
                let replica = all.iter().find(|replica| replica.id == one.id);
                let dropped = replica.and_then(|replica| dropped_port(replica, &self.before));
                match (one.progress(first, replica, &self.before), dropped) {
                    (Progress::Failed(why), _) => failed.push(NotServing::new(one, why)),
                    (Progress::Pending(why), _) if is_late => {
                        failed.push(NotServing::new(one, why))
                    }
                    (Progress::Pending(why), _) => {
                        *proven_at = now + monitor;
                        pending.push(NotServing::new(one, why));
                    }
                    (Progress::Serving, Some(port)) if !is_late => {
                        let why = format!("does not listen on port {port}, as it did before");
                        pending.push(NotServing::new(one, why));
                    }
                    (Progress::Serving, _) if now < *proven_at => {
                        let why = format!("must serve for {}", humantime::format_duration(monitor));
                        pending.push(NotServing::new(one, why));
                    }
                    (Progress::Serving, Some(port)) => {
                        notes.push(format!("{} no longer listens on port {port}", one.name()));
                    }
                    (Progress::Serving, None) | (Progress::Finished, _) => {}
                }
            }

            let working = ids.len() - failed.len();
            if working < needed
                && let Some(failure) = failed.pop()
            {
                return Err(failure.report());
            }
            if working - pending.len() >= needed {
                for note in notes {
                    eprintln!("weft: note: {note}");
                }
                return Ok(());
            }
            if now >= next_progress {
                for one in pending {
                    eprintln!("weft: waiting: {one}");
                }
                next_progress = now + PROGRESS_INTERVALS[1];
            }
            std::thread::sleep(POLL_INTERVAL);
            containers = docker::inspect(ids)?;
        }
    }
}
