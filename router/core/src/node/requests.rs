//! Requests between members. Every request has a deadline. A request to several members ends with
//! the first refusal, the last answer, or the deadline.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ipnet::Ipv4Net;

use super::io::{Answer, Request};
use super::purpose::Purpose;
use crate::session::Sessions;
use weft_model::in_use::overlap;
use weft_model::wire::Message;
use weft_model::{NodeId, Now, wire};

/// Most requests of this node that may wait for answers at a time.
pub(super) const MAX_WAITING: usize = 256;
/// Most requests of other members that may wait for the shell at a time.
pub(super) const MAX_CHECKS: usize = 64;
/// Granted addresses arrive as records, a moment after the answer.
const GRANT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// A user waits for the result of `weft why`.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1600);
/// A member that drains an endpoint waits for all other members itself.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(12);

/// The member that sent a request, and its number for the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub(super) node: NodeId,
    pub(super) id: u64,
}

/// A member's request about its own records, of which some have not arrived here or don't count
/// yet.
pub(super) struct EarlyRequest {
    pub(super) caller: Caller,
    /// Sequence of the last record in question.
    pub(super) upto: u64,
}

/// A request of this node.
pub(super) struct Waiting {
    pub(super) purpose: Purpose,
    /// Members that have not answered yet.
    pub(super) peers: BTreeSet<NodeId>,
    pub(super) deadline: Now,
}

/// Requests that wait for answers.
#[derive(Default)]
pub(super) struct Requests {
    next: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// Requests of other members that the shell works on.
    checks: BTreeMap<u64, Caller>,
    /// Requests about records that have not arrived yet, oldest first.
    early: VecDeque<EarlyRequest>,
}

impl Requests {
    pub(super) fn deadline(&self) -> Option<Now> {
        self.waiting.values().map(|waiting| waiting.deadline).min()
    }

    /// Returns how many requests wait for answers, and how many for the shell.
    pub(super) fn sizes(&self) -> (usize, usize) {
        (self.waiting.len(), self.checks.len())
    }

    /// Keeps `purpose` for the answer, and returns the message to send to `peers`. Returns
    /// `purpose` if there are no peers or too many requests.
    pub(super) fn begin(
        &mut self,
        now: Now,
        peers: &BTreeSet<NodeId>,
        request: &Request,
        purpose: Purpose,
        sessions: &Sessions,
    ) -> Result<Message, Purpose> {
        if peers.is_empty() || self.waiting.len() >= MAX_WAITING {
            return Err(purpose);
        }

        let timeout = match request {
            Request::Address(_)
            | Request::Space { .. }
            | Request::SpaceIn(_)
            | Request::Block(_) => GRANT_TIMEOUT,
            Request::CountUse { .. }
            | Request::Publish(_)
            | Request::Farewell(_)
            | Request::Call { .. }
            | Request::InForce { .. } => TIMEOUT,
            Request::Drain { .. } => DRAIN_TIMEOUT,
            Request::Query(_) => QUERY_TIMEOUT,
        };
        let lateness = match &purpose {
            // This request is repeated until an answer counts, so a late one must count, too.
            Purpose::Routes { peer } => sessions.rtt(peer) * 2,
            Purpose::Query { extra_time, .. } => *extra_time,
            _ => Duration::ZERO,
        };
        let waiting = Waiting {
            purpose,
            peers: peers.clone(),
            deadline: now.plus(timeout + lateness),
        };

        self.next += 1;
        self.waiting.insert(self.next, waiting);
        Ok(Message::Request {
            id: self.next,
            body: wire::encode(request),
        })
    }

    /// Notes an answer. Returns the purpose of the request if the answer ends it.
    pub(super) fn on_answer(&mut self, from: NodeId, id: u64, answer: &Answer) -> Option<Purpose> {
        let waiting = self.waiting.get_mut(&id)?;
        let was_expected = waiting.peers.remove(&from);
        if !was_expected {
            return None;
        }

        let expects_more = waiting.purpose.waits_for_records() || !waiting.peers.is_empty();
        let one_is_enough = matches!(waiting.purpose, Purpose::Farewell { .. });
        if *answer == Answer::Granted && expects_more && !one_is_enough {
            return None;
        }
        self.take(id).map(|waiting| waiting.purpose)
    }

    /// Numbers of the requests whose deadline has passed.
    pub(super) fn overdue(&self, now: Now) -> Vec<u64> {
        self.select(|waiting| waiting.deadline <= now)
    }

    /// Numbers of the requests that new records may end.
    pub(super) fn waiting_for_records(&self) -> Vec<u64> {
        self.select(|waiting| waiting.purpose.waits_for_records())
    }

    fn select(&self, matches: impl Fn(&Waiting) -> bool) -> Vec<u64> {
        self.waiting
            .iter()
            .filter(|(_, waiting)| matches(waiting))
            .map(|(id, _)| *id)
            .collect()
    }

    pub(super) fn take(&mut self, id: u64) -> Option<Waiting> {
        self.waiting.remove(&id)
    }

    /// Lets a request that was taken go on waiting.
    pub(super) fn resume(&mut self, id: u64, waiting: Waiting) {
        self.waiting.insert(id, waiting);
    }

    /// Whether a request with such a purpose waits.
    pub(super) fn has(&self, matches: impl Fn(&Purpose) -> bool) -> bool {
        self.waiting
            .values()
            .any(|waiting| matches(&waiting.purpose))
    }

    pub(super) fn has_share_of(&self, net: Ipv4Net) -> bool {
        self.has(|purpose| matches!(purpose, Purpose::Share(other) if *other == net))
    }

    /// Block that this node itself has requested from others and that overlaps `block`.
    pub(super) fn requested_overlap(&self, block: &Ipv4Net) -> Option<Ipv4Net> {
        self.waiting
            .values()
            .find_map(|waiting| match waiting.purpose {
                Purpose::Network { net, .. } if overlap(&net, block) => Some(net),
                _ => None,
            })
    }

    /// Keeps a request that the shell works on, and returns its number. Drops the oldest if there
    /// are too many: by then its sender has given up.
    pub(super) fn begin_check(&mut self, caller: Caller) -> u64 {
        if self.checks.len() >= MAX_CHECKS {
            self.checks.pop_first();
        }

        self.next += 1;
        self.checks.insert(self.next, caller);
        self.next
    }

    /// Returns the caller of a request that the shell has finished.
    pub(super) fn end_check(&mut self, request: u64) -> Option<Caller> {
        self.checks.remove(&request)
    }

    /// Keeps a request until the records that it is about arrive. Drops the oldest if there are too
    /// many: by then its sender has given up.
    pub(super) fn postpone(&mut self, request: EarlyRequest) {
        if self.early.len() >= MAX_CHECKS {
            self.early.pop_front();
        }
        self.early.push_back(request);
    }

    pub(super) fn take_postponed(&mut self) -> VecDeque<EarlyRequest> {
        std::mem::take(&mut self.early)
    }
}
