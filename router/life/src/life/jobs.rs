//! Runs the steps of a plan, up to the next action.

use std::collections::{BTreeSet, VecDeque};

use tracing::{debug, info, warn};
use weft_core::node::CommandError;
use weft_model::EndpointId;
use weft_model::objects::{Attached, Endpoint};

use super::Life;
use super::entry::Phase;
use super::plans::{self, OnFailure, Step, attempt};
use crate::{Action, Attachment, JobId, Namespace, Outcome, Output, Place, Reply, Request, State};

/// Exclusive claims of a job. The routes in a namespace depend on all of its interfaces.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Claims {
    /// `None` until a new endpoint has its record.
    pub(super) endpoint: Option<EndpointId>,
    namespace: Option<u64>,
}

impl Claims {
    pub(super) fn new(endpoint: Option<EndpointId>, namespace: Option<&Namespace>) -> Self {
        Self {
            endpoint,
            namespace: namespace.map(Namespace::number),
        }
    }
}

/// The claims of several jobs.
#[derive(Default)]
pub(super) struct Busy {
    pub(super) endpoints: BTreeSet<EndpointId>,
    namespaces: BTreeSet<u64>,
}

impl Busy {
    pub(super) fn of<'a>(jobs: impl Iterator<Item = &'a Job>) -> Self {
        let mut busy = Self::default();
        jobs.for_each(|job| busy.add(&job.claims));
        busy
    }

    pub(super) fn add(&mut self, claims: &Claims) {
        self.endpoints.extend(claims.endpoint);
        self.namespaces.extend(claims.namespace);
    }

    pub(super) fn blocks(&self, claims: &Claims) -> bool {
        claims
            .endpoint
            .is_some_and(|id| self.endpoints.contains(&id))
            || claims
                .namespace
                .is_some_and(|number| self.namespaces.contains(&number))
    }
}

pub(super) struct Job {
    id: JobId,
    pub(super) claims: Claims,
    /// `None` for a repair.
    pub(super) request: Option<Request>,
    /// Between inputs, the first one is the unfinished action.
    steps: VecDeque<Step>,
    /// The interface that the job has created, until a row has it.
    created: Option<Attached>,
    /// `None` once it is sent.
    answer: Option<Result<Reply, CommandError>>,
    has_failed: bool,
    pub(super) is_interrupted: bool,
}

impl Job {
    pub(super) fn new(id: JobId, claims: Claims, request: Option<Request>) -> Self {
        Self {
            id,
            claims,
            request,
            steps: VecDeque::new(),
            created: None,
            answer: Some(Ok(Reply::Done)),
            has_failed: false,
            is_interrupted: false,
        }
    }

    pub(super) fn waits_for_docker(&self) -> bool {
        matches!(self.steps.front(), Some(Step::Act(Action::AwaitMove(_), _)))
    }

    pub(super) fn is_allocating(&self) -> bool {
        matches!(
            self.steps.front(),
            Some(Step::Act(Action::Allocate(_) | Action::Reserve { .. }, _))
        )
    }

    /// Sets the answer. The first error wins.
    fn set_answer(&mut self, answer: Result<Reply, CommandError>) {
        if let Some(present @ Ok(_)) = &mut self.answer {
            *present = answer;
        }
    }

    fn take_answer(&mut self) -> Option<Output> {
        Some(Output::Answer(self.id, self.answer.take()?))
    }
}

impl Life {
    /// Continues a job with the result of its action.
    pub fn on_outcome(&mut self, id: JobId, result: Result<Outcome, CommandError>) {
        let Some(mut job) = self.jobs.remove(&id) else {
            return;
        };

        if let Some(Step::Act(action, on_failure)) = job.steps.pop_front() {
            match result {
                Ok(outcome) => self.on_success(&mut job, action, outcome),
                Err(error) => {
                    self.log_failure(&job, &action, &on_failure, &error);
                    self.on_failure(&mut job, on_failure, error);
                }
            }
        }
        self.advance(job);
    }

    pub(super) fn begin(&mut self, mut job: Job, steps: Vec<Step>) {
        self.replace_steps(&mut job, steps);
        self.advance(job);
    }

    fn replace_steps(&self, job: &mut Job, steps: Vec<Step>) {
        #[cfg(test)]
        let steps = (self.mistake)(steps);
        job.steps = steps.into();
    }

    fn on_success(&mut self, job: &mut Job, action: Action, outcome: Outcome) {
        match (action, outcome) {
            (_, Outcome::Allocated(endpoint)) => self.on_allocated(job, endpoint),
            (_, Outcome::Created(attached)) => {
                if let Some(Request::Attach { .. }) = job.request {
                    job.set_answer(Ok(Reply::Attached(attached.clone())));
                }
                job.created = Some(attached);
            }
            (_, Outcome::CreatedOnHost { attached, name }) => {
                job.set_answer(Ok(Reply::Joined(name)));
                job.created = Some(attached);
            }
            (Action::AwaitMove(id), Outcome::Moved { namespace, ifname }) => {
                self.edit_row(id, |row| {
                    row.attached.ifname = ifname;
                    row.state = State::inside(namespace);
                })
            }
            (_, Outcome::Interrupted) => job.steps.clear(),
            (Action::Describe(endpoint), _) => {
                self.entries
                    .entry(endpoint.id)
                    .and_modify(|entry| entry.must_describe = false);
            }
            (_, Outcome::Done | Outcome::Moved { .. }) => {}
        }
    }

    fn on_allocated(&self, job: &mut Job, endpoint: Endpoint) {
        job.claims.endpoint = Some(endpoint.id);
        let steps = match &job.request {
            Some(Request::Attach {
                request,
                namespace,
                details,
            }) => {
                let place = Place {
                    target: request.target.clone(),
                    namespace: namespace.clone(),
                };
                plans::attach(request, place, details.clone(), endpoint)
            }
            _ => vec![Step::Reserve(endpoint)],
        };
        self.replace_steps(job, steps);
    }

    fn on_failure(&self, job: &mut Job, on_failure: OnFailure, error: CommandError) {
        job.has_failed = true;
        if !matches!(on_failure, OnFailure::Ignore | OnFailure::Restart(_)) {
            job.set_answer(Err(error));
        }

        let steps = match (on_failure, job.claims.endpoint) {
            (OnFailure::Ignore | OnFailure::Report, _) => return,
            (OnFailure::Abort, _) | (_, None) => Vec::new(),
            (OnFailure::Leave, Some(id)) => self.plan_leave(id),
            (OnFailure::End, Some(id)) => self.plan_end(id),
            (OnFailure::Restart(place), Some(id)) => {
                match (self.attachments.get(&id), self.records.get(&id)) {
                    (Some(row), Some(record)) => plans::restart(row, record, place),
                    _ => self.plan_end(id),
                }
            }
        };
        self.replace_steps(job, steps);
    }

    /// Warns of a failure that no caller learns, unless it repeats.
    fn log_failure(
        &self,
        job: &Job,
        action: &Action,
        on_failure: &OnFailure,
        error: &CommandError,
    ) {
        let is_answered = job.request.is_some()
            && matches!(job.answer, Some(Ok(_)))
            && !matches!(on_failure, OnFailure::Ignore);
        let entry = job.claims.endpoint.and_then(|id| self.entries.get(&id));
        let is_repeated = entry.is_some_and(|entry| entry.failures > 0);
        let endpoint = job.claims.endpoint.map(tracing::field::display);

        // After a reboot, all namespaces are gone.
        if is_answered || is_repeated || matches!(action, Action::CheckNamespace(_)) {
            debug!(endpoint, %error, "can't {}", action.purpose());
        } else {
            warn!(endpoint, %error, "can't {}", action.purpose());
        }
    }

    fn advance(&mut self, mut job: Job) {
        while let Some(step) = job.steps.pop_front() {
            if let Step::Act(action, _) = &step {
                self.outputs.push(Output::Act(job.id, action.clone()));
                job.steps.push_front(step);
                self.jobs.insert(job.id, job);
                return;
            }
            if let Some(id) = job.claims.endpoint {
                self.take_step(&mut job, id, step);
            }
        }

        self.outputs.extend(job.take_answer());
        if let Some(entry) = job.claims.endpoint.and_then(|id| self.entries.get_mut(&id)) {
            entry.end_job(job.has_failed, self.now);
        }
    }

    /// Takes a step that needs no time.
    fn take_step(&mut self, job: &mut Job, id: EndpointId, step: Step) {
        let entry = self.entries.entry(id).or_default();
        match step {
            Step::Act(..) => {}
            Step::Enter(phase) => {
                entry.enter(phase, self.now);
                // A list that is under way says nothing about the next interface.
                if !phase.has_interface()
                    && let Some(listed) = &mut self.listed
                {
                    listed.remove(&id);
                }
            }

            Step::InsertRow {
                target,
                origin,
                state,
                own_name_servers,
            } => {
                if let Some(attached) = job.created.take() {
                    let row = Attachment {
                        attached,
                        target,
                        origin,
                        state,
                        own_name_servers,
                    };
                    self.change_rows(|rows| rows.insert(row));
                }
            }
            Step::MoveRow(place) => {
                if let Some(attached) = job.created.take() {
                    self.edit_row(id, |row| move_row(row, attached, place));
                }
            }
            Step::ReplaceRow(row) => {
                entry.lent_row = None;
                self.change_rows(|rows| {
                    rows.set_container(id, None);
                    rows.insert(row)
                });
            }
            Step::LendRow => {
                entry.lent_row = self.attachments.get(&id).cloned();
                self.change_rows(|rows| rows.remove(&id));
            }
            Step::ForgetLentRow => entry.lent_row = None,
            Step::DeleteRow => self.change_rows(|rows| rows.remove(&id)),
            Step::StoreDetails(details) => self.change_rows(|rows| rows.set_details(id, details)),

            Step::Describe(endpoint) => {
                entry.description = Some(endpoint.clone());
                entry.must_describe = true;
                if self.records.are_writable() {
                    job.steps.push_front(attempt(Action::Describe(endpoint)));
                }
            }
            Step::Reserve(endpoint) => {
                entry.enter(Phase::Reserved, self.now);
                entry.description = Some(endpoint.clone());
                entry.must_describe = false;
                job.set_answer(Ok(Reply::Reserved(endpoint)));
            }

            Step::SharePass => self.outputs.push(Output::SharePass(job.id)),
            Step::Answer => self.outputs.extend(job.take_answer()),
            Step::Log(text) => {
                let ip = self
                    .records
                    .get(&id)
                    .map(|record| tracing::field::display(record.ip));
                info!(endpoint = %id, ip, "{text}");
            }
        }
    }
}

fn move_row(row: &mut Attachment, attached: Attached, place: Place) {
    if attached.ip != row.attached.ip {
        warn!(endpoint = %attached.id, old = %row.attached.ip, ip = %attached.ip, "address changed");
    }

    // The row keeps the names for the next start, even if the record lacks them now.
    let names = std::mem::take(&mut row.attached.names);
    row.attached = Attached { names, ..attached };
    row.target = place.target;
    row.state = State::inside(place.namespace);
}
