//! Grants addresses to members that request some. Locked addresses are granted once the voters have
//! unlocked them.

use ipnet::Ipv4Net;

use super::{Space, SpaceRequest};
use crate::ipam::{Exhausted, NoDonation};
use crate::node::io::Request;
use crate::node::replica::Replica;
use crate::node::requests::{Caller, Requests};
use weft_model::objects::Grant;
use weft_model::{NodeId, Now};

/// How long a request may wait. The requesting member gives up after five seconds.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(4);
/// Most requests that may wait at a time.
const MAX_WAITING: usize = 64;
/// Most grants to one worker. They are permanent, so it could otherwise fill this node's log.
const MAX_GRANTS_TO_WORKER: usize = 1000;

/// The decision on a member's request for addresses.
pub(in crate::node) enum Donation {
    Granted(Vec<Grant>),
    /// The text is the answer to the member.
    Refused(String),
    /// The request waits until the voters unlock the addresses.
    Locked,
    /// The request waits until released addresses of this network may be reused.
    Resting(Ipv4Net),
}

impl SpaceRequest {
    pub(in crate::node) fn new(now: Now, caller: Caller, wanted: Request) -> Self {
        Self {
            caller,
            wanted,
            deadline: now.plus(TIMEOUT),
        }
    }

    pub(in crate::node) fn caller(&self) -> Caller {
        self.caller
    }

    pub(in crate::node) fn is_overdue(&self, now: Now) -> bool {
        self.deadline <= now
    }
}

impl Space {
    pub(in crate::node) fn donate_to_newcomer(&mut self, id: NodeId) -> Vec<Grant> {
        self.allocator.donation_for_newcomer(id)
    }

    pub(in crate::node) fn has_room_for_request(&self) -> bool {
        self.requests.len() < MAX_WAITING
    }

    /// Keeps a request that must wait, at most until its deadline.
    pub(in crate::node) fn keep_request(&mut self, request: SpaceRequest) {
        self.wake(request.deadline);
        self.requests.push(request);
    }

    /// Returns the waiting requests for a new decision.
    pub(in crate::node) fn take_requests(&mut self) -> Vec<SpaceRequest> {
        if !self.requests.is_empty() {
            self.wanted.clear();
        }
        std::mem::take(&mut self.requests)
    }

    /// Decides on a request. Returns `None` if it is not about addresses.
    pub(in crate::node) fn donate(
        &mut self,
        now: Now,
        request: &SpaceRequest,
        replica: &Replica,
        own_requests: &Requests,
    ) -> Option<Donation> {
        let to = request.caller.node;
        if replica.roster().is_worker(&to) && grants_to(&to, replica) >= MAX_GRANTS_TO_WORKER {
            let why = format!("it gives a worker addresses at most {MAX_GRANTS_TO_WORKER} times");
            return Some(Donation::Refused(why));
        }

        let grants = match &request.wanted {
            Request::Address(ip) => self
                .allocator
                .donate_exact(*ip, to)
                .map(|grant| vec![grant]),
            Request::Space { vips: true } => self.donate_from(now, self.plan.vips(), request),
            Request::Space { vips: false } => {
                self.donate_from(now, self.plan.default_network(), request)
            }
            Request::SpaceIn(net) if replica.catalog.network_blocks().contains(net) => {
                self.donate_from(now, *net, request)
            }
            Request::SpaceIn(net) => {
                let why = format!("it has no network {net}");
                return Some(Donation::Refused(why));
            }
            Request::Block(net) => match own_requests.requested_overlap(net) {
                None => self.allocator.donate_block(net, to),
                Some(own) => {
                    let why = format!("it is creating the network {own} itself");
                    return Some(Donation::Refused(why));
                }
            },
            _ => return None,
        };

        Some(match grants {
            Ok(grants) => Donation::Granted(grants),
            Err(NoDonation::Guarded(start, last)) => {
                self.wanted.insert((start, last));
                Donation::Locked
            }
            Err(NoDonation::Exhausted(Exhausted(net)))
                if !request.is_overdue(now) && self.should_reuse_for(&to, &net, replica) =>
            {
                Donation::Resting(net)
            }
            Err(error) => Donation::Refused(error.to_string()),
        })
    }

    fn donate_from(
        &mut self,
        now: Now,
        net: Ipv4Net,
        request: &SpaceRequest,
    ) -> Result<Vec<Grant>, NoDonation> {
        let to = request.caller.node;
        let grant = match self.allocator.donate(&net, to) {
            Err(guarded @ NoDonation::Guarded(..)) if request.is_overdue(now) => {
                self.allocator.donate_spare(&net, to).ok_or(guarded)?
            }
            donation => donation?,
        };
        Ok(vec![grant])
    }

    /// Whether this node should free released addresses for a member. Not for one with a similar
    /// share, which has released ones of its own: they would pass addresses back and forth.
    fn should_reuse_for(&self, member: &NodeId, net: &Ipv4Net, replica: &Replica) -> bool {
        let free = self.allocator.free_by_owner(net);
        let free_here = free.get(&replica.id()).copied().unwrap_or(0);
        let free_there = free.get(member).copied().unwrap_or(0);
        *net != self.plan.vips() && free_here > 2 * free_there && self.can_reuse(net)
    }
}

/// Number of this node's grants to another one.
fn grants_to(node: &NodeId, replica: &Replica) -> usize {
    let grants = replica.catalog.grants().into_iter();
    grants
        .filter(|(by, grant)| *by == replica.id() && grant.to == *node)
        .count()
}
