//! The state machine: its inputs, and the order in which jobs begin.

mod annotations;
pub(crate) mod entry;
mod jobs;
pub(crate) mod plans;
mod records;
mod repairs;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_core::node::CommandError;
use weft_core::store::Batch;
use weft_model::view::View;
use weft_model::{EndpointId, ErrorKind, Now};

use crate::{Action, Attachments, JobId, Output, Reply, Request};
use entry::Entry;
use jobs::{Claims, Job};
use plans::attempt;
use records::Records;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Only requests are carried out: before the start, and while the daemon stops.
    Passive,
    /// Repairs wait for the first list of interfaces.
    Resuming,
    Active,
    /// The daemon is stopping, and has settled. Requests are refused.
    Closed,
}

/// The owner of this host's containers.
///
/// For each input, call [`Self::observe`], then the input's method, and then [`Self::poll`].
pub struct Life {
    now: Now,
    mode: Mode,
    records: Records,
    attachments: Arc<Attachments>,
    entries: BTreeMap<EndpointId, Entry>,

    /// Requests that have not begun, oldest first.
    waiting: Vec<(JobId, Request)>,
    jobs: BTreeMap<JobId, Job>,
    /// Unanswered [`Request::Settle`].
    settling: Vec<JobId>,
    last_job: JobId,

    /// While interfaces are listed: the endpoints for which the result will still hold.
    listed: Option<BTreeSet<EndpointId>>,
    next_listing: Now,

    /// Content of the last [`Output::Exclude`].
    excluded: BTreeSet<EndpointId>,
    must_publish: bool,
    outputs: Vec<Output>,

    /// A planted mistake, which changes each plan.
    #[cfg(test)]
    pub(crate) mistake: crate::stories::Mistake,
}

impl Life {
    pub fn new(now: Now, view: Arc<View>, attachments: Arc<Attachments>) -> Self {
        let restore = |id| (id, Entry::restore(attachments.get(&id), now));
        Self {
            now,
            mode: Mode::Passive,
            records: Records::of(view),
            entries: attachments.ids().map(restore).collect(),
            attachments,
            waiting: Vec::new(),
            jobs: BTreeMap::new(),
            settling: Vec::new(),
            last_job: JobId::default(),
            listed: None,
            next_listing: now,
            excluded: BTreeSet::new(),
            must_publish: false,
            outputs: Vec::new(),
            #[cfg(test)]
            mistake: |steps| steps,
        }
    }

    /// Begins the repairs. `is_fresh`: weft's own namespace is new, as after `weft down`.
    ///
    /// Nothing may be attached until a later [`Request::Settle`] is answered.
    pub fn resume(&mut self, is_fresh: bool) {
        self.mode = Mode::Resuming;
        for entry in self.entries.values_mut() {
            entry.was_cut_off = is_fresh;
        }
        self.change_rows(Attachments::remove_unused_details);

        // A daemon can die before anything of a new container is on disk.
        let known = self.attachments.ids().chain(self.records.ids()).collect();
        let job = Job::new(self.next_job(), Claims::default(), None);
        self.begin(job, vec![attempt(Action::RemoveOtherInterfaces(known))]);
    }

    /// Ends the repairs, because the daemon is stopping. Once a later [`Request::Settle`] is
    /// answered, no job begins any more.
    pub fn close(&mut self) {
        self.mode = Mode::Passive;
    }

    /// Sets time and view. The view must include all changes that the core has confirmed.
    pub fn observe(&mut self, now: Now, view: Option<Arc<View>>) {
        self.now = now;
        if let Some(view) = view {
            self.records.update(view);
        }
    }

    pub fn submit(&mut self, request: Request) -> JobId {
        let id = self.next_job();
        match request {
            _ if self.mode == Mode::Closed => {
                let error = CommandError {
                    kind: ErrorKind::Unavailable,
                    text: "the daemon is stopping; try again once it is up".to_owned(),
                };
                self.outputs.push(Output::Answer(id, Err(error)));
            }
            Request::Settle => self.settling.push(id),
            request => self.waiting.push((id, request)),
        }
        id
    }

    /// Begins all jobs that are due, and returns what the caller must do.
    pub fn poll(&mut self) -> Vec<Output> {
        self.begin_requests();
        self.forget_left();
        self.list_interfaces();
        self.begin_repairs();
        self.interrupt_waits();
        self.answer_settled();

        // Actions and callers rely on the new state, so it comes first.
        let mut outputs = self.changes_of_state();
        outputs.append(&mut self.outputs);
        outputs
    }

    /// Returns when [`Self::poll`] must be called without another input.
    pub fn deadline(&self) -> Option<Now> {
        let times = self.entries.values().flat_map(|entry| {
            let listing = entry.phase.has_interface().then_some(self.next_listing);
            [entry.expires, entry.retry_at, listing]
        });
        times.flatten().filter(|time| *time > self.now).min()
    }

    fn answer_settled(&mut self) {
        let is_idle = self.waiting.is_empty()
            && self.listed.is_none()
            && self.jobs.values().all(Job::waits_for_docker);
        if !is_idle {
            return;
        }

        for id in self.settling.drain(..) {
            self.outputs.push(Output::Answer(id, Ok(Reply::Done)));
            if self.mode == Mode::Passive {
                self.mode = Mode::Closed;
            }
        }
    }

    fn changes_of_state(&mut self) -> Vec<Output> {
        let mut outputs = Vec::new();
        if std::mem::take(&mut self.must_publish) {
            outputs.push(Output::Publish(self.attachments.clone()));
        }

        let ended = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.phase.has_ended());
        let excluded = ended
            .map(|(id, _)| *id)
            .filter(|id| self.records.get(id).is_some());
        if !excluded.clone().eq(self.excluded.iter().copied()) {
            self.excluded = excluded.collect();
            outputs.push(Output::Exclude(self.excluded.clone()));
        }
        outputs
    }

    /// Changes attachments in memory, on disk and for readers. Nothing else may change them.
    fn change_rows(&mut self, change: impl FnOnce(&mut Attachments) -> Batch) {
        let batch = change(Arc::make_mut(&mut self.attachments));
        if !batch.is_empty() {
            self.outputs.push(Output::Store(batch));
        }
        self.must_publish = true;
    }

    fn next_job(&mut self) -> JobId {
        self.last_job.0 += 1;
        self.last_job
    }
}
