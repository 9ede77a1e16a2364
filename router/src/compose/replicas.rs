//! Drains this host's containers before a command ends them, and waits until their successors serve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use weft_model::compose::{EndingRequest, Replica};
use weft_model::objects::{Drained, ServiceState};

use super::arguments::Arguments;
use super::docker;
use super::list::project_path;
use crate::client::Client;
use crate::remote::AWAITS_REPLICAS_VARIABLE;
use crate::show::warn_if_unconfirmed;

/// Servers that let the kernel choose a port get one from here on.
const FIRST_RANDOM_PORT: u16 = 32_768;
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
    arguments: &'a Arguments,
    pub(super) before: Vec<Replica>,
}

/// Whether `weft --on` goes on with the next host when this command ends.
pub(super) fn is_awaited() -> bool {
    std::env::var_os(AWAITS_REPLICAS_VARIABLE).is_some()
}

impl<'a> Replicas<'a> {
    /// The daemon of an earlier release lists no containers, so that none is drained.
    pub(super) fn read(
        client: &'a Client,
        project: &'a str,
        arguments: &'a Arguments,
    ) -> Result<Self> {
        let mut replicas = Self {
            client,
            project,
            arguments,
            before: Vec::new(),
        };
        replicas.before = replicas.current()?;
        Ok(replicas)
    }

    pub(super) fn current(&self) -> Result<Vec<Replica>> {
        match self
            .client
            .get(&format!("{}/replicas", project_path(self.project)))
        {
            Err(error) if error.is_unknown_path() => Ok(Vec::new()),
            answer => Ok(answer?),
        }
    }

    /// Returns the value of the command's flag that replaces `stop_grace_period`.
    pub(super) fn stop_timeout(&self) -> Option<&'a str> {
        self.arguments.values(&["-t", "--timeout"]).last()
    }

    /// Drains those of the `ending` containers, given by id, whose clients get another replica.
    /// `all` are the project's containers now.
    pub(super) fn drain(&self, all: &[Replica], ending: &BTreeSet<&str>) -> Result<()> {
        let drained = to_drain(all, ending);
        if drained.is_empty() {
            return Ok(());
        }

        let names: Vec<&str> = drained.iter().map(|one| one.name.as_str()).collect();
        eprintln!("weft: draining {}", names.join(", "));
        let timeout: Option<u32> = self.stop_timeout().and_then(|secs| secs.parse().ok());
        let limits = drained.iter().map(|one| {
            let secs = timeout.map_or(one.stop_timeout_secs, u64::from);
            (one.id.clone(), secs.saturating_mul(1000))
        });
        self.request_drain(limits.collect())
    }

    fn request_drain(&self, containers: BTreeMap<String, u64>) -> Result<()> {
        let longest = Duration::from_millis(containers.values().copied().max().unwrap_or(0));
        let request = EndingRequest {
            containers,
            pid: std::process::id(),
        };
        let drained: Drained = self
            .client
            .post_for(longest, "/v1/compose/drain", &request)?;
        warn_if_unconfirmed(&drained);
        Ok(())
    }

    /// Waits until each service has as many containers that serve as before, if it still has so
    /// many, and until all hosts know that.
    pub(super) fn await_all(&self, timeout: Duration) -> Result<()> {
        let counts = needed_counts(&self.before, &self.arguments.operands);
        if counts.is_empty() {
            return Ok(());
        }

        let end = Instant::now() + timeout;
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

/// Returns how many containers of each service must serve before the next host may begin. `named`
/// are the command's operands.
fn needed_counts<'a>(before: &'a [Replica], named: &[String]) -> BTreeMap<&'a str, usize> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for one in before.iter().filter(|one| one.is_ready) {
        *counts.entry(&one.service).or_default() += 1;
    }

    // An earlier attempt may have failed here. The next host would then lose the last good replica.
    for one in before.iter().filter(|one| one.is_served_elsewhere) {
        // Higher numbers come from signals, as those of `stop`.
        let is_wanted =
            one.state.is_running() || matches!(one.state, ServiceState::Exited(1..=127));
        if is_wanted && (named.is_empty() || named.contains(&one.service)) {
            counts.entry(&one.service).or_insert(1);
        }
    }
    counts
}

/// Returns the running containers among `ending` for which another replica remains.
fn to_drain<'a>(all: &'a [Replica], ending: &BTreeSet<&str>) -> Vec<&'a Replica> {
    let (ending, remaining): (Vec<&Replica>, Vec<&Replica>) =
        all.iter().partition(|one| ending.contains(one.id.as_str()));
    let has_local_substitute = |one: &Replica| {
        let mut siblings = remaining
            .iter()
            .filter(|other| other.service == one.service);
        siblings.any(|other| other.is_ready)
    };

    let running = ending.into_iter().filter(|one| one.state.is_running());
    running
        .filter(|one| one.has_remote_substitute || has_local_substitute(one))
        .collect()
}

fn ports_before(replica: &Replica, before: &[Replica]) -> BTreeSet<u16> {
    let earlier = before.iter().filter(|one| one.service == replica.service);
    earlier.flat_map(|one| one.open_ports.clone()).collect()
}

/// Returns a port that the service had `before`, and that clients may reach by name. Without a
/// check, only time tells whether an update has given it up.
fn dropped_port(replica: &Replica, before: &[Replica]) -> Option<u16> {
    let closed = &ports_before(replica, before) - &replica.open_ports;
    let port = *closed.range(..FIRST_RANDOM_PORT).next()?;
    (!replica.has_check).then_some(port)
}

/// Returns why a container does not serve yet as its service did `before`.
fn lack(replica: Option<&Replica>, before: &[Replica], is_monitored: bool) -> Option<String> {
    let Some(replica) = replica else {
        return Some("has not started".to_owned());
    };
    let were_open = ports_before(replica, before);

    // An update can change ports that no service leads to, and some servers choose them at random.
    let closed = &(&were_open & &replica.balanced_ports) - &replica.open_ports;
    let has_finished = were_open.is_empty() && replica.state == ServiceState::Exited(0);
    let is_silent = !replica.has_check && replica.open_ports.is_empty();
    let why = match closed.first() {
        _ if has_finished && !is_monitored => return None,
        Some(port) => return Some(format!("does not listen on port {port}")),
        None if replica.open_ports.is_empty() && !were_open.is_empty() => "listens on no port",
        None if !replica.is_ready && replica.has_check => "has not passed its health check",
        None if !replica.is_ready => "is not ready",
        None if is_silent && is_monitored => "must keep running for a moment",
        None => return None,
    };
    Some(why.to_owned())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::compose) fn web(id: &str, open: &[u16]) -> Replica {
        Replica {
            id: id.to_owned(),
            name: format!("shop-web-{id}"),
            service: "web".to_owned(),
            state: ServiceState::Running,
            stop_timeout_secs: 10,
            is_on_weft: true,
            has_anonymous_volume: false,
            has_remote_substitute: false,
            is_served_elsewhere: false,
            has_check: false,
            is_ready: true,
            open_ports: open.iter().copied().collect(),
            balanced_ports: [80].into(),
        }
    }

    #[test]
    fn a_container_is_drained_only_if_another_replica_remains() {
        let mut all = [web("1", &[80]), web("2", &[80])];
        let count = |all: &[Replica], ending: &[&str]| {
            to_drain(all, &ending.iter().copied().collect()).len()
        };
        assert_eq!([count(&all, &["1"]), count(&all, &["1", "2"])], [1, 0]);
        all[0].has_remote_substitute = true;
        assert_eq!(count(&all, &["1", "2"]), 1);
    }

    #[test]
    fn a_broken_replica_is_awaited_only_if_the_next_host_has_a_good_one() {
        let mut before = [web("1", &[])];
        before[0].is_ready = false;
        assert!(needed_counts(&before, &[]).is_empty());
        before[0].is_served_elsewhere = true;
        assert_eq!(needed_counts(&before, &[])["web"], 1);
        assert!(needed_counts(&before, &["db".to_owned()]).is_empty());
    }

    #[test]
    fn a_successor_needs_the_balanced_ports_that_were_open() {
        let serves = |before: &[u16], now: &[u16]| {
            lack(Some(&web("2", now)), &[web("1", before)], false).is_none()
        };
        assert!(serves(&[80, 41_234], &[80]) && serves(&[8000], &[9000]) && serves(&[], &[]));
        assert!(!serves(&[80, 9090], &[9090]) && !serves(&[8000], &[]));
        assert!(lack(Some(&web("2", &[])), &[], true).is_some());

        let before = [web("1", &[8080, 9090, 41_234])];
        assert_eq!(dropped_port(&web("2", &[9090]), &before), Some(8080));
        assert_eq!(dropped_port(&web("2", &[8080, 9090]), &before), None);
    }
}
