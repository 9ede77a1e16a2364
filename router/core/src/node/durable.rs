//! Holds back everything that depends on a batch until the shell reports that the batch is durable.
//!
//! While the disk accepts no writes, a node still applies records of other members, because it can
//! fetch them again. It refuses requests that need a write first, so that clients can turn to
//! another node.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::CommandError;
use super::cluster::Cluster;
use super::commands::dispatch::AttachRequest;
use super::io::{Answer, Output, Reply};
use crate::catalog::Written;
use crate::mutation;
use crate::mutation::Mutation;
use crate::record::Record;
use crate::roster::Issued;
use crate::session::join::{JoinHandle, Verdict};
use crate::store::Batch;
use weft_model::objects::{Kind, Object};
use weft_model::{ErrorKind, Generation, NodeId, Now};

/// A request for an address that another member owns.
pub(super) struct AddressRequest {
    pub(super) command: u64,
    pub(super) request: AttachRequest,
    pub(super) ip: Ipv4Addr,
    pub(super) owner: NodeId,
}

/// A step to take once a batch is durable.
pub(super) enum Then {
    /// Send records to the peers.
    Publish(Vec<Record>),
    Reply(u64, Reply),
    /// Send the welcome to a joining node whose admission is durable.
    Welcome(JoinHandle),
    /// Accept a joining node whose use of the token is durable.
    AcceptJoin(JoinHandle),
    /// Send a roster record to the peers.
    PublishRoster(Vec<u8>),
    /// Answer another member's request.
    Answer {
        to: NodeId,
        /// The member's number for the request.
        id: u64,
        answer: Answer,
    },
    /// Request an address from its owner. The batch makes sure that the address rests here also
    /// after a restart.
    RequestFromOwner(AddressRequest),
    /// Continue as a later start.
    BecomeLater(Generation),
}

/// Batches that are being written, and the steps that wait for them.
pub(super) struct Writing {
    next: u64,
    /// All batches before this one are durable.
    done: u64,
    waiting: BTreeMap<u64, Vec<Then>>,
    /// Why the disk accepts no writes; `None` if it does.
    refusal: Option<String>,
}

impl Writing {
    /// `next` is the number of the first batch.
    pub(super) fn new(next: u64) -> Self {
        Self {
            next,
            done: next,
            waiting: BTreeMap::new(),
            refusal: None,
        }
    }

    /// Why the disk accepts no writes; `None` if it does.
    pub(super) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// Keeps `then` until the batch is durable. While the disk accepts no writes, commands fail at
    /// once instead.
    fn hold(&mut self, id: u64, then: Vec<Then>, out: &mut Vec<Output>) {
        let then: Vec<Then> = match &self.refusal {
            Some(why) => then
                .into_iter()
                .filter_map(|step| step.or_refuse(why, out))
                .collect(),
            None => then,
        };
        if !then.is_empty() {
            self.waiting.entry(id).or_default().extend(then);
        }
    }
}

impl Then {
    /// Fails a waiting command. Returns all other steps, which must still be taken.
    fn or_refuse(self, why: &str, out: &mut Vec<Output>) -> Option<Then> {
        let (id, text) = match self {
            Then::Reply(id, _) => (id, format!("{why}; what was asked for is done then")),
            Then::RequestFromOwner(request) => (request.command, why.to_owned()),
            _ => return Some(self),
        };
        let error = CommandError::new(ErrorKind::Unavailable, text);
        out.push(Output::Reply(id, Err(error)));
        None
    }
}

impl Cluster {
    /// Queues a batch and takes the steps in `then` once it is durable. An empty batch is durable
    /// as soon as all earlier ones are.
    pub(super) fn persist(
        &mut self,
        now: Now,
        batch: Batch,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) {
        if mutation::is_on(Mutation::ActBeforePersisted) && !batch.is_empty() {
            let id = self.writing.next;
            self.writing.next += 1;
            out.push(Output::Persist(id, batch));
            return self.perform(now, then, out);
        }
        if batch.is_empty() {
            // Nothing to write, but these steps must not overtake earlier ones.
            return if self.writing.done == self.writing.next {
                self.perform(now, then, out)
            } else {
                self.writing.hold(self.writing.next - 1, then, out)
            };
        }
        let id = self.writing.next;
        self.writing.next += 1;
        self.writing.hold(id, then, out);
        out.push(Output::Persist(id, batch));
    }

    /// The disk stopped accepting writes, or accepts them again.
    pub(super) fn on_disk(&mut self, refusal: Option<String>, out: &mut Vec<Output>) {
        self.writing.refusal = refusal;
        for (id, then) in std::mem::take(&mut self.writing.waiting) {
            self.writing.hold(id, then, out);
        }
    }

    /// Writes an object, publishes it, and then takes the steps in `then`.
    pub(super) fn put(
        &mut self,
        now: Now,
        object: &Object,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let written = self.write(now, object)?;
        self.publish(now, written, then, out);
        Ok(())
    }

    /// Writes an object to the catalog. The caller must publish the result.
    pub(super) fn write(&mut self, now: Now, object: &Object) -> Result<Written, CommandError> {
        let wall = self.time(now);
        let mut written = self
            .catalog
            .put(object, &self.me, wall)
            .map_err(|error| CommandError::new(ErrorKind::Conflict, error.to_string()))?;
        if mutation::is_on(Mutation::ForgetGrants) && matches!(object, Object::Grant(_)) {
            written.batch = Batch::new();
        }
        Ok(written)
    }

    /// Removes an object, publishes that, and then takes the steps in `then`.
    pub(super) fn remove(
        &mut self,
        now: Now,
        kind: Kind,
        key: &[u8],
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let wall = self.time(now);
        let written = self
            .catalog
            .remove(kind, key, &self.me, wall)
            .map_err(|error| CommandError::new(ErrorKind::Conflict, error.to_string()))?;
        self.publish(now, written, then, out);
        Ok(())
    }

    pub(super) fn publish(
        &mut self,
        now: Now,
        written: Written,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) {
        self.hold_back(&written);
        let mut all = vec![Then::Publish(written.records)];
        all.extend(then);
        self.persist(now, written.batch, all, out);
    }

    fn hold_back(&mut self, written: &Written) {
        if !mutation::is_on(Mutation::TellBeforeSynced) {
            self.catalog.hold_back(&written.records);
        }
    }

    /// Queues the roster record that admits a node together with the node's first addresses. Both
    /// go into one batch: addresses granted to a node that was never admitted, because the power
    /// failed in between, would be lost.
    pub(super) fn publish_admission(
        &mut self,
        now: Now,
        mut admission: Issued,
        donations: Vec<Written>,
        then: Then,
        out: &mut Vec<Output>,
    ) {
        let mut all = Vec::new();
        for donation in donations {
            self.hold_back(&donation);
            admission.change.batch.append(donation.batch);
            all.push(Then::Publish(donation.records));
        }
        all.push(then);
        self.publish_roster(now, admission, all, out);
    }

    /// Queues a roster record of this node. Peers receive it once it is durable.
    pub(super) fn publish_roster(
        &mut self,
        now: Now,
        issued: Issued,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) {
        self.meta.roster.hold_back(&issued.bytes);
        let mut all = vec![Then::PublishRoster(issued.bytes)];
        all.extend(then);
        self.persist(now, issued.change.batch, all, out);
    }

    pub(super) fn on_persisted(&mut self, now: Now, id: u64, out: &mut Vec<Output>) {
        self.writing.done = id + 1;
        if let Some(then) = self.writing.waiting.remove(&id) {
            self.perform(now, then, out);
        }
    }

    pub(super) fn perform(&mut self, now: Now, then: Vec<Then>, out: &mut Vec<Output>) {
        for step in then {
            match step {
                Then::Publish(records) => {
                    if let Some(last) = records.last() {
                        self.catalog.on_synced(last);
                    }
                    self.sync.on_local(now, &records, &mut self.events.sync);
                    self.on_catalog(now, out);
                }
                Then::Reply(id, reply) => {
                    self.show_changes(out);
                    out.push(Output::Reply(id, Ok(reply)));
                }
                Then::Welcome(handle) => self.welcome(handle),
                Then::AcceptJoin(handle) => self.answer_join(now, handle, Verdict::Accepted),
                Then::PublishRoster(record) => {
                    self.meta.roster.on_synced(&record);
                    self.sync.on_roster(&record, &mut self.events.sync);
                }
                Then::Answer { to, id, answer } => self.answer(now, &to, id, &answer),
                Then::RequestFromOwner(request) => self.request_address(now, request, out),
                Then::BecomeLater(generation) => self.become_later(now, generation, out),
            }
        }
    }
}
