//! Derives this host's records of the containers that are meant to run. No I/O.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::net::Ipv4Addr;

use weft_compose::health::run_of;
use weft_host::engine::summary::{SHORT_ID, Summary};
use weft_model::objects::{Instance, Run, ServiceState};

use crate::replicas::KILL_MARGIN;
use crate::state::{Life, Lives};

/// An engine that ends stops its containers within this many seconds.
const SHUTDOWN_SECS: u64 = 20;

/// Exit statuses after the signals of `docker stop`.
const STOPPED: [i32; 2] = [137, 143];

/// A project and a service, as in [`Instance`].
pub(super) type ServiceKey = (String, String);

/// Everything that the records follow from.
pub(super) struct Facts<'a> {
    /// The present records.
    pub(super) before: &'a [Instance],
    pub(super) lives: &'a Lives,
    /// The ids of the running containers that have listened on a port.
    pub(super) servers: &'a BTreeSet<String>,
    /// The addresses of weft's endpoints, by the container's id. Docker knows none that it has kept.
    pub(super) addresses: BTreeMap<String, Vec<Ipv4Addr>>,
    /// The services for which the layout lists this host, with the number that it states.
    pub(super) listed: BTreeMap<ServiceKey, Option<u16>>,
    /// The services that a command is about to create.
    pub(super) planned: BTreeSet<ServiceKey>,
    /// Seconds since 1970, like `now`.
    pub(super) engine_started: Option<u64>,
    pub(super) now: u64,
}

fn key_of(container: &Summary) -> Option<ServiceKey> {
    match container.project().zip(container.service()) {
        Some((project, service)) if !container.is_one_off() => {
            Some((project.to_owned(), service.to_owned()))
        }
        _ => (container.ending.has_policy).then(|| (String::new(), container.details.name.clone())),
    }
}

impl Facts<'_> {
    /// Returns at most `limit` records. A service has all of its own, or none.
    pub(super) fn instances<'c>(
        &self,
        containers: impl Iterator<Item = &'c Summary>,
        limit: usize,
    ) -> Vec<Instance> {
        let mut earlier: BTreeMap<ServiceKey, Vec<&Instance>> = BTreeMap::new();
        for one in self.before {
            let key = (one.project.clone(), one.service.clone());
            earlier.entry(key).or_default().push(one);
        }
        let listed = self.listed.keys().map(|key| (key.clone(), Vec::new()));
        let mut services: BTreeMap<ServiceKey, Vec<&Summary>> = listed.collect();
        for (key, container) in containers.filter_map(|one| Some((key_of(one)?, one))) {
            services.entry(key).or_default().push(container);
        }

        let mut all = Vec::new();
        for (key, present) in services {
            let mut own =
                self.of_service(&key, &present, &earlier.remove(&key).unwrap_or_default());
            own.sort_by(|a, b| a.name.cmp(&b.name));
            let has_room = all.len() + own.len() <= limit;
            if has_room && key.0.len() + key.1.len() <= 2 * Instance::MAX_NAME {
                all.extend((0..).zip(own).map(|(slot, one)| Instance {
                    project: key.0.clone(),
                    service: key.1.clone(),
                    slot,
                    ..one
                }));
            }
        }
        all
    }

    fn of_service(
        &self,
        key: &ServiceKey,
        present: &[&Summary],
        earlier: &[&Instance],
    ) -> Vec<Instance> {
        let mut all: Vec<Instance> = present
            .iter()
            .map(|one| self.instance(one, earlier))
            .collect();
        let is_known = !earlier.is_empty() || self.planned.contains(key);
        let stated = match self.listed.get(key) {
            Some(count) if is_known => count.unwrap_or(1).into(),
            _ => 0,
        };

        let gone = earlier
            .iter()
            .filter(|old| all.iter().all(|one| one.name != old.name));
        let gone = gone.map(|&old| match old.run {
            Run::Completed | Run::Removed | Run::Missing => old.clone(),
            _ => Instance {
                run: Run::Removed,
                since: self.now,
                ..old.clone()
            },
        });
        let missing = Instance {
            since: self.now,
            ..Instance::default()
        };
        let lacking = gone.chain(std::iter::repeat(missing));
        let lacking: Vec<Instance> = lacking
            .take(usize::saturating_sub(stated, all.len()))
            .collect();
        all.extend(lacking);
        all
    }

    fn instance(&self, container: &Summary, earlier: &[&Instance]) -> Instance {
        let details = &container.details;
        let name: String = details.name.chars().take(Instance::MAX_NAME).collect();
        let before = earlier.iter().copied().find(|old| old.name == name);
        let is_server = before.is_some_and(|old| old.is_server)
            || self.servers.contains(&details.id)
            || container
                .requested_ports
                .as_ref()
                .is_some_and(|ports| !ports.is_empty());

        let run = self.run(container, before, is_server);
        let same = before.filter(|old| discriminant(&old.run) == discriminant(&run));
        let end = container
            .ending
            .time
            .filter(|_| !run.may_run() && run != Run::Created);
        let since = end.or(same.map(|old| old.since));
        // A container that ends loses its endpoints one by one.
        let present = self
            .addresses
            .get(&details.id)
            .filter(|_| container.state.is_running());
        let mut ips = present
            .or(before.map(|old| &old.ips))
            .cloned()
            .unwrap_or_default();
        ips.sort();
        ips.truncate(Instance::MAX_IPS);
        let image = details.image_id.trim_start_matches("sha256:").chars();

        let mut room = Instance::MAX_NEEDS_BYTES;
        let needs = container.dependencies().map_while(|(name, condition)| {
            room = room.checked_sub(name.len() + 2)?;
            Some((
                name.to_owned(),
                condition == Some("service_completed_successfully"),
            ))
        });
        Instance {
            name,
            run,
            since: since.unwrap_or(self.now),
            ips,
            image: image.take(SHORT_ID).collect(),
            needs: needs.collect(),
            is_server,
            ..Instance::default()
        }
    }

    fn run(&self, container: &Summary, before: Option<&Instance>, is_server: bool) -> Run {
        let life = self.lives.of(&container.details.id);
        let is_restarted = container.state.is_running() || container.is_restarting;
        let patience = (container.stop_timeout + KILL_MARGIN).as_secs();
        if is_restarted
            && container.ending.restarts > 1
            && let Some(status) = life.crash_loop(self.now)
        {
            return Run::Crashing(status);
        }

        match container.state {
            ServiceState::Created | ServiceState::Exited(_) if container.ending.has_error => {
                Run::NotStarted
            }
            ServiceState::Exited(status) if container.is_restarting => Run::Exited(status),
            ServiceState::Exited(_) if self.has_ended_at_unseen_restart(container, before) => {
                Run::Interrupted
            }
            ServiceState::Exited(_) => ended(container, life, before, is_server),
            _ if life
                .signalled
                .is_some_and(|time| self.now < time + patience) =>
            {
                Run::Stopping
            }
            state => run_of(state),
        }
    }

    /// Whether the engine has restarted while no daemon ran, and has stopped the container: before its
    /// end, or after a crash at its start.
    fn has_ended_at_unseen_restart(&self, container: &Summary, before: Option<&Instance>) -> bool {
        let Some((started, end)) = self.engine_started.zip(container.ending.time) else {
            return false;
        };
        let ran_before =
            |old: &Instance| old.run.may_run() && old.run != Run::Unknown && old.since < started;
        let last = started + SHUTDOWN_SECS + container.stop_timeout.as_secs();
        before.is_some_and(ran_before)
            && may_be_stop(container)
            && (started.saturating_sub(SHUTDOWN_SECS)..last).contains(&end)
    }
}

/// An engine that ends stops its containers. Their events are those of `docker stop`, and its stream
/// of events can end before them.
fn ends_with_engine(end: u64, engine_end: u64) -> bool {
    end.abs_diff(engine_end) < SHUTDOWN_SECS
}

fn may_be_stop(container: &Summary) -> bool {
    container.exit_code == 0 || STOPPED.contains(&container.exit_code)
}

/// Returns the cause that a container's record has for its present end.
fn known_cause(record: &Instance, container: &Summary) -> Option<Run> {
    let ending = &container.ending;
    let end = ending.time?;
    match record.run {
        // It ended before the engine, which would have started it again.
        Run::Unknown if ending.always_restarts && end <= record.since => Some(Run::Stopped),
        // An engine that has crashed stops its containers when it starts again, however late.
        Run::Unknown if may_be_stop(container) && end > record.since => Some(Run::Interrupted),
        Run::Unknown => ends_with_engine(end, record.since).then_some(Run::Interrupted),
        run => (!run.may_run() && record.since == end).then_some(run),
    }
}

/// Returns why a container has ended.
fn ended(container: &Summary, life: Life, before: Option<&Instance>, is_server: bool) -> Run {
    let ending = &container.ending;
    let status = container.exit_code;
    let had_engine = before.is_none_or(|old| old.run != Run::Unknown);
    match before.and_then(|old| known_cause(old, container)) {
        Some(Run::Interrupted) => Run::Interrupted,
        _ if life.is_stopped => Run::Stopped,
        Some(run) if !life.has_died => run,
        // The engine would have started it again.
        None if ending.always_restarts && had_engine && !life.has_died => Run::Stopped,
        _ if ending.lacked_memory && status != 0 => Run::OutOfMemory,
        _ if before.is_none() && !life.has_died && STOPPED.contains(&status) => Run::Stopped,
        // Without the event, it may have ended with its host.
        _ if !life.has_died && before.is_some_and(|old| old.run.may_run()) => Run::Exited(status),
        _ if status == 0 && !is_server => Run::Completed,
        _ => Run::Exited(status),
    }
}

/// Returns the records while the engine does not answer.
pub(super) fn without_engine(mut records: Vec<Instance>, now: u64) -> Vec<Instance> {
    for one in &mut records {
        match one.run {
            Run::Unknown => {}
            Run::Stopped if ends_with_engine(one.since, now) => one.run = Run::Unknown,
            run if run.may_run() => (one.run, one.since) = (Run::Unknown, now),
            _ => {}
        }
    }
    records
}
