//! Drains this host's containers before a command ends them, and waits until their successors serve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use weft_client::{Client, routes};
use weft_compose::arguments::Arguments;
use weft_compose::replicas::{at_risk, dropped_port, lack, needed_counts, to_drain};
use weft_model::compose::{EndingRequest, Replica};
use weft_model::objects::{Drained, ServiceState};

use super::docker;
use crate::remote::AWAITS_REPLICAS_VARIABLE;
use crate::show::warn_if_unconfirmed;

/// A container that has crashed can look like one without ports for this long.
const EXIT_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which the command says what it waits for, and interval for repeating that.
const PROGRESS_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(15)];

/// A container that has not begun to serve.
#[derive(Debug, thiserror::Error)]
#[error("{name} {why}")]
pub(super) struct NotServing {
    id: String,
    name: String,
    why: String,
}

impl NotServing {
    pub(super) fn show_log(&self) {
        eprintln!("weft: the last lines in the log of {}:", self.name);
        docker::show_log(&self.id);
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

/// Whether `weft --on` goes on with the next host when this command ends.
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
        let all = self.await_substitutes(ending)?;
        let drained = to_drain(&all, ending);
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
    fn await_substitutes(&self, ending: &BTreeSet<&str>) -> Result<Vec<Replica>> {
        let begin = Instant::now();
        let mut awaited = BTreeSet::new();
        loop {
            let all = self.current()?;
            let services = at_risk(&all, ending);
            let starting = services
                .iter()
                .filter_map(|(service, hosts)| Some((*service, hosts.starting.first()?)));
            let starting: Vec<_> = starting.collect();
            if starting.is_empty() || begin.elapsed() >= self.timeout {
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

    /// Waits until each service has as many containers that serve as before, if it still has so
    /// many, and until all hosts know that.
    pub(super) fn await_all(&self) -> Result<()> {
        let counts = needed_counts(&self.before, &self.arguments.operands);
        if counts.is_empty() {
            return Ok(());
        }

        let end = Instant::now() + self.timeout;
        for (service, count) in counts {
            let ids = docker::containers(self.project, service)?;
            if let Some(failed) = self.await_serving(&ids, count.min(ids.len()), end, EXIT_DELAY)? {
                failed.show_log();
                return Err(failed.into());
            }
        }
        self.request_drain(BTreeMap::new())
    }

    /// Waits until `needed` of these containers of one service serve. One that has neither a check
    /// nor a port must also run for the time `monitor`. Returns a container that keeps them from it.
    pub(super) fn await_serving(
        &self,
        ids: &[String],
        needed: usize,
        end: Instant,
        monitor: Duration,
    ) -> Result<Option<NotServing>> {
        let begin = Instant::now();
        let mut next_progress = begin + PROGRESS_INTERVALS[0];
        let mut steady_since = BTreeMap::new();
        loop {
            let all = self.current()?;
            let now = Instant::now();
            let mut pending = Vec::new();
            let mut failed = Vec::new();
            let mut notes = Vec::new();
            for id in ids {
                let found = all.iter().find(|one| one.id == *id);
                let has_relapsed =
                    !found.is_some_and(|one| one.is_ready || one.state == ServiceState::Exited(0));
                if has_relapsed {
                    steady_since.insert(id, now);
                }
                let is_monitored = now - *steady_since.get(id).unwrap_or(&begin) < monitor;
                let dropped = found.and_then(|one| dropped_port(one, &self.before));
                let why = match (lack(found, &self.before, is_monitored), found.zip(dropped)) {
                    (Some(why), _) => why,
                    (None, Some((_, port))) if now < end => {
                        format!("does not listen on port {port}, as it did before")
                    }
                    (None, Some((one, port))) => {
                        notes.push(format!("{} no longer listens on port {port}", one.name));
                        continue;
                    }
                    (None, None) => continue,
                };

                let report = |why| NotServing {
                    id: id.clone(),
                    name: found.map_or_else(|| format!("{id:.12}"), |one| one.name.clone()),
                    why,
                };
                // The daemon's state can be that of the container's previous run.
                let seems_failed = found.is_some_and(|one| {
                    matches!(one.state, ServiceState::Exited(_) | ServiceState::Unhealthy)
                });
                match seems_failed
                    .then(|| docker::failure(id))
                    .transpose()?
                    .flatten()
                {
                    Some(why) => failed.push(report(why)),
                    None => pending.push(report(why)),
                }
            }

            if ids.len() - failed.len() < needed {
                return Ok(failed.pop());
            }
            if ids.len() - failed.len() - pending.len() >= needed {
                notes
                    .iter()
                    .for_each(|note| eprintln!("weft: note: {note}"));
                return Ok(None);
            }
            if now >= end {
                return Ok(pending.pop());
            }
            if now >= next_progress {
                pending
                    .iter()
                    .for_each(|one| eprintln!("weft: waiting: {one}"));
                next_progress = now + PROGRESS_INTERVALS[1];
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
