//! The containers of this host that are about to stop. Each mark ends by itself, so that a command
//! that fails leaves no replica without clients.
//!
//! Other hosts see a mark as a drain with the reason `stopping`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tokio::sync::watch;
use weft_model::EndpointId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopCause {
    /// The engine has sent the container its stop signal.
    Signal,
    /// `weft compose` is about to end the container.
    Command,
    /// A drain waits for the container's connections.
    Drain,
}

/// The end of a mark, unless the container starts again or is removed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    Time(Instant),
    EndOfProcess(u32),
}

#[derive(Default)]
pub struct Stops(watch::Sender<BTreeMap<(EndpointId, StopCause), Until>>);

impl Stops {
    pub fn mark(&self, id: EndpointId, cause: StopCause, until: Until) {
        self.0
            .send_if_modified(|marks| marks.insert((id, cause), until).is_none());
    }

    /// Moves the end of a mark, if it exists.
    pub(crate) fn renew(&self, id: EndpointId, cause: StopCause, until: Until) {
        self.0.send_if_modified(|marks| {
            marks.entry((id, cause)).and_modify(|end| *end = until);
            false
        });
    }

    /// Removes the marks that `is_ended` accepts.
    pub fn end(&self, is_ended: impl Fn(EndpointId, StopCause, Until) -> bool) {
        self.0.send_if_modified(|marks| {
            let before = marks.len();
            marks.retain(|(id, cause), until| !is_ended(*id, *cause, *until));
            marks.len() != before
        });
    }

    pub fn marked(&self) -> BTreeSet<EndpointId> {
        self.0.borrow().keys().map(|(id, _)| *id).collect()
    }

    /// Returns a receiver that is notified when a mark begins or ends.
    pub(crate) fn changes(&self) -> watch::Receiver<impl Send + Sync + use<>> {
        self.0.subscribe()
    }
}
