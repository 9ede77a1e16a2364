//! Holds back everything that depends on a batch until the shell reports that the batch is durable.
//!
//! While the disk accepts no writes, a node still applies records of other members, because it can
//! fetch them again. It refuses requests that need a write first, so that clients can turn to
//! another node.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::io::{Answer, CommandError, Output, Reply, fail};
use super::purpose::PendingAttach;
use super::requests::Caller;
use crate::mutation;
use crate::mutation::Mutation;
use crate::record::Record;
use crate::session::join::JoinHandle;
use crate::store::Batch;
use weft_model::{Generation, NodeId};

/// A request for an address that another member owns.
pub(super) struct AddressRequest {
    pub(super) attach: PendingAttach,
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
    Answer(Caller, Answer),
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

    /// Queues a batch that no step waits for.
    pub(super) fn store(&mut self, batch: Batch, out: &mut Vec<Output>) {
        if !batch.is_empty() {
            out.push(Output::Persist(self.next, batch));
            self.next += 1;
        }
    }

    /// Queues a batch, and keeps `then` until it is durable. An empty batch is durable as soon as
    /// all earlier ones are. Returns the steps that need not wait.
    #[must_use]
    pub(super) fn queue(
        &mut self,
        batch: Batch,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Vec<Then> {
        if mutation::is_on(Mutation::ActBeforePersisted) && !batch.is_empty() {
            self.store(batch, out);
            return then;
        }

        if !batch.is_empty() {
            self.hold(self.next, then, out);
            self.store(batch, out);
        } else if self.done == self.next {
            return then;
        } else {
            // Nothing to write, but these steps must not overtake earlier ones.
            self.hold(self.next - 1, then, out);
        }
        Vec::new()
    }

    /// Returns the steps that have waited for this batch.
    #[must_use]
    pub(super) fn on_persisted(&mut self, id: u64) -> Vec<Then> {
        self.done = id + 1;
        self.waiting.remove(&id).unwrap_or_default()
    }

    /// The disk stopped accepting writes, or accepts them again.
    pub(super) fn on_disk(&mut self, refusal: Option<String>, out: &mut Vec<Output>) {
        self.refusal = refusal;
        for (id, then) in std::mem::take(&mut self.waiting) {
            self.hold(id, then, out);
        }
    }

    /// Keeps `then` until the batch is durable. While the disk accepts no writes, commands fail at
    /// once instead.
    fn hold(&mut self, id: u64, then: Vec<Then>, out: &mut Vec<Output>) {
        for step in then {
            match (&self.refusal, step) {
                (Some(why), Then::Reply(command, _)) => {
                    let text = format!("{why}; what was asked for is done then");
                    fail(command, CommandError::unavailable(text), out);
                }
                (Some(why), Then::RequestFromOwner(request)) => {
                    fail(request.attach.command, CommandError::unavailable(why), out);
                }
                (_, step) => self.waiting.entry(id).or_default().push(step),
            }
        }
    }
}
