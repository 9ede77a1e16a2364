//! Confirms that all records of a member are in force on the others, that is, in the rules by which
//! their kernels select backends. A host waits for that before it stops a container, but no longer
//! than necessary.

use std::collections::BTreeSet;

use super::cluster::Cluster;
use super::io::{Answer, Output, Request};
use super::requests::{Purpose, fail};
use crate::roster::{Rights, Status};
use weft_model::objects::{Abilities, Liveness};
use weft_model::{EndpointId, ErrorKind, NodeId, Now};

/// A member's request about its own records, of which some have not arrived here or don't count
/// yet.
pub(super) struct EarlyRequest {
    from: NodeId,
    /// The member's number for the request.
    id: u64,
    /// Sequence of the last record in question.
    upto: u64,
}

impl Cluster {
    /// Requests all live members that support it, and answers the command once all have confirmed.
    pub(super) fn confirm_in_force(&mut self, now: Now, command: u64, out: &mut Vec<Output>) {
        if self
            .request_in_force(now, Purpose::InForce { command }, out)
            .is_err()
        {
            let text = "too many requests wait already; try again".to_owned();
            fail(command, ErrorKind::Unavailable, text, out);
        }
    }

    /// Live members that can confirm records.
    pub(super) fn confirming_peers(&self) -> BTreeSet<NodeId> {
        let (abilities, mut peers) = (self.abilities(), self.peers.alive());
        peers.retain(|id| abilities.get(id).is_some_and(|a| a.has(Abilities::HEALTH)));
        peers
    }

    /// Asks [`Self::confirming_peers`] to confirm this node's records. Returns `purpose` if too
    /// many requests wait.
    pub(super) fn request_in_force(
        &mut self,
        now: Now,
        purpose: Purpose,
        out: &mut Vec<Output>,
    ) -> Result<(), Purpose> {
        let (me, peers) = (self.me.id(), self.confirming_peers());
        if peers.is_empty() {
            self.conclude(now, purpose, Some((me, Answer::Granted)), out);
            return Ok(());
        }
        let upto = self.catalog.state_of(&me).complete;
        self.send_request(now, peers, &Request::InForce { upto }, purpose)
    }

    /// Sends a request to one member, and answers the command with the result.
    pub(super) fn request_one(
        &mut self,
        now: Now,
        command: u64,
        peer: NodeId,
        request: &Request,
        out: &mut Vec<Output>,
    ) {
        let (wanted, purpose) = match request {
            Request::Query(_) => (Abilities::DIAGNOSTICS, Purpose::Query { command }),
            _ => (Abilities::HEALTH, Purpose::InForce { command }),
        };
        let abilities = self.abilities();
        let text = if abilities.get(&peer).is_some_and(|a| a.has(wanted)) {
            let peers = BTreeSet::from([peer]);
            match self.send_request(now, peers, request, purpose) {
                Ok(()) => return,
                Err(_) => "too many requests wait already; try again".to_owned(),
            }
        } else {
            format!(
                "node {} runs an older weft without this feature; upgrade it",
                self.name_of(&peer)
            )
        };
        fail(command, ErrorKind::Unavailable, text, out);
    }

    /// Fails a command because some members did not answer in time.
    pub(super) fn fail_unconfirmed(
        &self,
        command: u64,
        by: &BTreeSet<NodeId>,
        out: &mut Vec<Output>,
    ) {
        let text = format!("{} did not confirm in time", self.names_of(by));
        fail(command, ErrorKind::Unavailable, text, out);
    }

    pub(super) fn on_in_force_request(
        &mut self,
        from: NodeId,
        id: u64,
        upto: u64,
        out: &mut Vec<Output>,
    ) {
        // The records of a member that counts as down have no effect, and there are no routes to
        // it.
        let is_alive = self.peers.liveness(&from) != Liveness::Down;
        if is_alive && self.catalog.state_of(&from).complete >= upto {
            return self.check_in_force(from, id, out);
        }
        self.requests.postpone(EarlyRequest { from, id, upto });
    }

    /// Members with the right to publish services may also drain endpoints.
    pub(super) fn on_drain_request(
        &mut self,
        now: Now,
        from: NodeId,
        id: u64,
        (which, begins): (EndpointId, bool),
        out: &mut Vec<Output>,
    ) {
        let may = match self.roster().status(&from) {
            Status::Member(rights) => rights.has(Rights::PUBLISH),
            Status::Revoked(..) | Status::Unknown => false,
        };
        if !may {
            let why = "the requesting node has no right to publish services".to_owned();
            return self.answer(now, &from, id, &Answer::No(why));
        }
        let request = self.requests.check(from, id);
        out.push(Output::Drain {
            request,
            id: which,
            begins,
        });
    }

    /// Answers requests whose records have arrived, or whose sender is alive again.
    pub(super) fn retry_early_requests(&mut self, out: &mut Vec<Output>) {
        for EarlyRequest { from, id, upto } in self.requests.take_postponed() {
            self.on_in_force_request(from, id, upto, out);
        }
    }

    /// Has the shell answer once the kernel has applied the current view.
    fn check_in_force(&mut self, from: NodeId, id: u64, out: &mut Vec<Output>) {
        let request = self.requests.check(from, id);
        out.push(Output::CheckInForce { request });
    }

    pub(super) fn on_in_force(&mut self, now: Now, request: u64, refusal: Option<String>) {
        if let Some((from, id)) = self.requests.checked(request) {
            let answer = refusal.map_or(Answer::Granted, Answer::No);
            self.answer(now, &from, id, &answer);
        }
    }
}
