//! Grants addresses to members that request some. Locked addresses are granted once the voters have
//! unlocked them.

use ipnet::Ipv4Net;

use crate::ipam::{Exhausted, NoDonation};
use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::io::{Answer, Output, Request};
use crate::node::requests::Purpose;
use crate::store::Batch;
use weft_model::objects::{Grant, Object};
use weft_model::{NodeId, Now};

/// How long a request may wait. The requesting member gives up after five seconds.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(4);
/// Most requests that may wait at a time.
const MAX_WAITING: usize = 64;

/// A member's request that waits for this node's voters.
#[derive(Debug)]
pub(in crate::node) struct SpaceRequest {
    from: NodeId,
    id: u64,
    wanted: Request,
    deadline: Now,
}

impl Cluster {
    /// Handles a member's request for addresses.
    pub(in crate::node) fn on_space_request(
        &mut self,
        now: Now,
        from: NodeId,
        id: u64,
        wanted: Request,
        out: &mut Vec<Output>,
    ) {
        let request = SpaceRequest {
            from,
            id,
            wanted,
            deadline: now.plus(TIMEOUT),
        };
        if let Some(request) = self.grant_or_keep(now, request, out) {
            if self.space.requests.len() >= MAX_WAITING {
                let why = "too many nodes are requesting addresses".to_owned();
                return self.answer(now, &from, id, &Answer::No(why));
            }
            self.space.wake(now);
            self.space.requests.push(request);
        }
    }

    /// Retries waiting requests, since locks may have changed.
    pub(super) fn retry_requests(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.space.requests.is_empty() {
            return;
        }
        self.space.wanted.clear();
        for request in std::mem::take(&mut self.space.requests) {
            if !self.roster().is_member(&request.from) {
                continue;
            }
            match self.grant_or_keep(now, request, out) {
                Some(request) if request.deadline <= now => {
                    let why = "its voters did not agree in time";
                    self.answer(now, &request.from, request.id, &Answer::No(why.to_owned()));
                }
                waiting => self.space.requests.extend(waiting),
            }
        }
        if let Some(deadline) = self
            .space
            .requests
            .iter()
            .map(|request| request.deadline)
            .min()
        {
            self.space.wake(deadline);
        }
    }

    fn grant_or_keep(
        &mut self,
        now: Now,
        request: SpaceRequest,
        out: &mut Vec<Output>,
    ) -> Option<SpaceRequest> {
        let asker = (request.from, request.deadline <= now);
        let donation = match &request.wanted {
            Request::Address(ip) => self
                .space
                .allocator
                .donate_exact(*ip, request.from)
                .map(one),
            Request::Space { vips: true } => self.donate(self.space.plan.vips(), asker),
            Request::Space { vips: false } => self.donate(self.space.plan.default_network(), asker),
            Request::SpaceIn(net) if self.catalog.network_blocks().contains(net) => {
                self.donate(*net, asker)
            }
            Request::SpaceIn(net) => {
                let why = format!("it has no network {net}");
                self.answer(now, &request.from, request.id, &Answer::No(why));
                return None;
            }
            Request::Block(net) => match self.requested_overlap(net) {
                None => self.space.allocator.donate_block(net, request.from),
                Some(own) => {
                    let why = format!("it is creating the network {own} itself");
                    self.answer(now, &request.from, request.id, &Answer::No(why));
                    return None;
                }
            },
            _ => return None,
        };
        match donation {
            Ok(grants) => self.grant(now, request.from, request.id, grants, out),
            Err(NoDonation::Guarded(start, last)) => {
                self.space.wanted.insert((start, last));
                return Some(request);
            }
            Err(NoDonation::Exhausted(Exhausted(net)))
                if now < request.deadline && self.should_reuse_for(&request.from, &net) =>
            {
                if !self
                    .requests
                    .wait_for(|purpose| matches!(purpose, Purpose::Reuse(_)))
                {
                    self.request_reuse(now, net, None, out);
                }
                return Some(request);
            }
            Err(error) => {
                self.answer(
                    now,
                    &request.from,
                    request.id,
                    &Answer::No(error.to_string()),
                );
            }
        }
        None
    }

    fn donate(
        &mut self,
        net: Ipv4Net,
        (to, is_overdue): (NodeId, bool),
    ) -> Result<Vec<Grant>, NoDonation> {
        let allocator = &mut self.space.allocator;
        match allocator.donate(&net, to) {
            Err(guarded @ NoDonation::Guarded(..)) if is_overdue => {
                allocator.donate_spare(&net, to).ok_or(guarded)
            }
            donation => donation,
        }
        .map(one)
    }

    /// Whether this node should free released addresses for a member. Not for one with a similar
    /// share, which has released ones of its own: they would pass addresses back and forth.
    fn should_reuse_for(&self, member: &NodeId, net: &Ipv4Net) -> bool {
        let free = self.space.allocator.free_by_owner(net);
        let of = |id: &NodeId| free.get(id).copied().unwrap_or(0);
        *net != self.space.plan.vips() && of(&self.me.id()) > 2 * of(member) && self.can_reuse(net)
    }

    fn grant(&mut self, now: Now, to: NodeId, id: u64, grants: Vec<Grant>, out: &mut Vec<Output>) {
        for grant in grants {
            if let Err(error) = self.put(now, &Object::Grant(grant), Vec::new(), out) {
                return self.answer(now, &to, id, &Answer::No(error.text));
            }
        }
        // An empty batch: the answer follows everything that was queued before.
        let answer = Answer::Granted;
        let then = vec![Then::Answer { to, id, answer }];
        self.persist(now, Batch::new(), then, out);
    }
}

fn one(grant: Grant) -> Vec<Grant> {
    vec![grant]
}
