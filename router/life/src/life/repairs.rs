//! Jobs that nobody requests. They follow from the state alone, so a lost event only delays them.

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::warn;
use weft_model::EndpointId;

use super::entry::{Entry, Phase};
use super::jobs::{Busy, Job};
use super::plans::{self, Step};
use super::{Life, Mode};
use crate::{Output, State};

/// Interval for listing the interfaces, because the kernel drops events when it has too many.
const LISTING_INTERVAL: Duration = Duration::from_secs(10);

impl Life {
    /// Notes that the kernel has reported the end of some interface.
    pub fn doubt_interfaces(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_doubted = true;
        }
    }

    /// Takes the result of [`Output::ListMissing`], which is empty after a failure.
    pub fn on_missing(&mut self, missing: &BTreeSet<EndpointId>) {
        let listed = self.listed.take().unwrap_or_default();
        for id in listed.intersection(missing) {
            if let Some(entry) = self.entries.get_mut(id)
                && !entry.is_missing
            {
                entry.is_missing = true;
                entry.retry_at = None;
            }
        }
    }

    pub(super) fn list_interfaces(&mut self) {
        if matches!(self.mode, Mode::Passive | Mode::Closed) || self.listed.is_some() {
            return;
        }
        if self.next_listing <= self.now {
            self.next_listing = self.now.plus(LISTING_INTERVAL);
            self.doubt_interfaces();
        }

        let mut doubted = BTreeSet::new();
        for (id, entry) in &mut self.entries {
            if entry.is_doubted && entry.phase.has_interface() {
                entry.is_doubted = false;
                doubted.insert(*id);
            }
        }

        if doubted.is_empty() {
            self.mode = Mode::Active;
        } else {
            self.listed = Some(doubted.clone());
            self.outputs.push(Output::ListMissing(doubted));
        }
    }

    /// Drops the entries of which nothing is left.
    pub(super) fn forget_left(&mut self) {
        let busy = Busy::of(self.jobs.values());
        self.entries.retain(|id, entry| {
            entry.phase != Phase::Leaving
                || busy.endpoints.contains(id)
                || self.attachments.contains(id)
                || self.records.get(id).is_some()
        });
    }

    pub(super) fn begin_repairs(&mut self) {
        if self.mode != Mode::Active {
            return;
        }

        let mut busy = Busy::of(self.jobs.values());
        for (_, request) in &self.waiting {
            busy.add(&self.claims(request));
        }

        let ids: Vec<EndpointId> = self.entries.keys().copied().chain(self.orphans()).collect();
        for id in ids {
            let claims = self.claims_of(id);
            if !busy.blocks(&claims)
                && let Some(steps) = self.plan_repair(id)
            {
                busy.add(&claims);
                let job = Job::new(self.next_job(), claims, None);
                self.begin(job, steps);
            }
        }
    }

    /// Ends the waits for Docker that hold up another job.
    pub(super) fn interrupt_waits(&mut self) {
        let requests = self.waiting.iter().map(|(_, request)| self.claims(request));
        let wanted: BTreeSet<EndpointId> = requests.filter_map(|claims| claims.endpoint).collect();
        let is_over = |entry: &Entry| entry.is_missing || entry.has_expired(self.now);
        let must_end = |id| {
            self.mode == Mode::Passive
                || wanted.contains(&id)
                || self.entries.get(&id).is_some_and(is_over)
        };

        for (id, job) in &mut self.jobs {
            if job.waits_for_docker()
                && !job.is_interrupted
                && job.claims.endpoint.is_some_and(must_end)
            {
                job.is_interrupted = true;
                self.outputs.push(Output::Interrupt(*id));
            }
        }
    }

    /// Returns the records without an entry. They are left if a daemon died while creating them, or
    /// if the disk was restored from a backup and other nodes returned newer records.
    fn orphans(&self) -> Vec<EndpointId> {
        // A new record is in the view before its job learns of it.
        if self.jobs.values().any(Job::is_allocating) {
            return Vec::new();
        }
        let ids = self.records.containers().map(|record| record.id);
        ids.filter(|id| !self.entries.contains_key(id)).collect()
    }

    fn plan_repair(&self, id: EndpointId) -> Option<Vec<Step>> {
        let Some(entry) = self.entries.get(&id) else {
            let mut steps = vec![Step::Log("released an endpoint without attachment")];
            steps.extend(plans::leave_at_once(id));
            return Some(steps);
        };
        if entry.retry_at.is_some_and(|time| self.now < time) {
            return None;
        }
        if let Some(steps) = self.plan_reconnect(id, entry) {
            return Some(steps);
        }

        match entry.phase {
            Phase::Leaving => Some(self.plan_leave(id)),
            Phase::Stopping => Some(self.plan_end(id)),
            _ if entry.is_missing => Some(self.plan_end(id)),
            _ if entry.has_expired(self.now) => {
                warn!(endpoint = %id, "Docker did not start the container in time; detached");
                Some(self.plan_leave(id))
            }
            Phase::Starting => Some(plans::await_move(id)),
            _ if entry.must_describe && self.records.are_writable() => self
                .records
                .get(&id)
                .and(entry.description.clone())
                .map(plans::describe),
            _ => None,
        }
    }

    /// Returns a plan if a running container needs a new interface.
    fn plan_reconnect(&self, id: EndpointId, entry: &Entry) -> Option<Vec<Step>> {
        let row = self.attachments.get(&id)?;
        let record = self.records.get(&id)?;

        let is_needed = if record.ip == row.attached.ip {
            entry.is_missing && entry.was_cut_off && matches!(row.state, State::Inside(_))
        } else {
            // Another node owns the old address now. Kubernetes would not notice a pod's new one.
            !record.is_pod()
        };
        (is_needed && entry.phase == Phase::Running).then(|| plans::reconnect(row, record.clone()))
    }

    pub(super) fn plan_leave(&self, id: EndpointId) -> Vec<Step> {
        if self.attachments.contains(&id) {
            plans::leave(id)
        } else {
            plans::leave_at_once(id)
        }
    }
}
