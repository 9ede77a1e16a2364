//! Requests addresses from other members when this node has none left for a container, a service,
//! or at its first start.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::Ipv4Net;

use crate::ipam::ExactError;
use crate::node::cluster::Cluster;
use crate::node::commands::dispatch::AttachRequest;
use crate::node::commands::networks::no_network;
use crate::node::durable::{AddressRequest, Then};
use crate::node::io::{Answer, Output, Request};
use crate::node::requests::{Purpose, fail};
use weft_model::objects::{Liveness, Service, older};
use weft_model::{ErrorKind, NetworkName, NodeId, Now};

/// Pause after a refusal before the next member is asked for a first part.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// Number of live hosts that should own a part of each network. Each part costs a permanent record.
const SHARERS: usize = 3;
/// Free addresses that a host must have to be asked for a part that nothing needs yet.
const MIN_SHARED: u64 = 8;

impl Cluster {
    /// Requests a first part of the range, which did not come with the welcome, from the member
    /// with the most free addresses.
    pub(in crate::node) fn request_first_space(&mut self, now: Now) {
        let is_first = |purpose: &Purpose| matches!(purpose, Purpose::FirstSpace);
        if self.requests.wait_for(is_first) {
            return;
        }
        if now < self.space.retry_at {
            return self.space.wake(self.space.retry_at);
        }
        let net = self.space.plan.default_network();
        let donor = self
            .member_with_most_free(net, &self.space.refused_by)
            .or_else(|| {
                self.space.refused_by.clear();
                self.member_with_most_free(net, &BTreeSet::new())
            });
        let Some(donor) = donor else {
            // There is no member to ask yet.
            return self.space.wake(now.plus(RETRY_PAUSE));
        };
        self.space.refused_by.insert(donor);
        let member_with_most_free = BTreeSet::from([donor]);
        let _ = self.send_request(
            now,
            member_with_most_free,
            &Request::Space { vips: false },
            Purpose::FirstSpace,
        );
    }

    /// Requests a part of each network that too few live hosts have a part of. Otherwise its
    /// creator would have to be up for the first container on each other host.
    pub(in crate::node) fn request_shares(&mut self, now: Now) {
        if !self.may_write() || !older::is_current() {
            return;
        }
        let mut live = self.peers.alive();
        live.insert(self.me.id());
        for net in self.catalog.network_blocks() {
            let free = self.space.allocator.free_by_owner(&net);
            let (owners, others): (Vec<NodeId>, Vec<NodeId>) =
                live.iter().partition(|id| free.contains_key(id));
            let mut next = others.iter().take(SHARERS.saturating_sub(owners.len()));
            let is_requested =
                |purpose: &Purpose| matches!(purpose, Purpose::Share(other) if *other == net);
            if !next.any(|id| *id == self.me.id()) || self.requests.wait_for(is_requested) {
                continue;
            }
            let donor = self.member_with_most_free(net, &BTreeSet::new());
            let donor = donor
                .filter(|donor| free[donor] >= MIN_SHARED)
                .into_iter()
                .collect();
            // The next check tries again.
            let _ = self.send_request(now, donor, &Request::SpaceIn(net), Purpose::Share(net));
        }
    }

    /// Requests addresses of a network for endpoints that have lost theirs. The caller retries.
    pub(super) fn request_more_space(&mut self, now: Now, network: &NetworkName) {
        let Some(net) = self.network(network) else {
            return;
        };
        if net == self.space.plan.default_network() {
            return self.request_first_space(now);
        }

        let is_requested = self
            .requests
            .wait_for(|purpose| matches!(purpose, Purpose::Share(other) if *other == net));
        if !is_requested && let Some(donor) = self.member_with_most_free(net, &BTreeSet::new()) {
            let donors = BTreeSet::from([donor]);
            let _ = self.send_request(now, donors, &Request::SpaceIn(net), Purpose::Share(net));
        }
    }

    /// Pauses after a refusal.
    pub(in crate::node) fn delay_first_space(&mut self, now: Now) {
        self.space.retry_at = now.plus(RETRY_PAUSE);
    }

    /// Returns the live member outside of `but` that has the most free addresses of `net`, as far
    /// as this node knows. In a large cluster it may have only half as many.
    pub(in crate::node) fn member_with_most_free(
        &self,
        net: Ipv4Net,
        but: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let alive = self.peers.alive();
        let free = self.space.allocator.free_by_owner(&net).into_iter();
        let mut richest: Vec<(u64, NodeId)> = free
            .filter(|(id, size)| *size > 0 && alive.contains(id) && !but.contains(id))
            .map(|(id, size)| (size, id))
            .collect();
        richest.sort_unstable_by(|a, b| b.cmp(a));
        if self.roster().is_large() {
            // Many hosts may ask at once, and each gets half of what the one before has left.
            let max = richest.first()?.0;
            richest.retain(|(size, _)| *size * 2 >= max);
            let turn = usize::from(self.me.id().0[0]) % richest.len();
            richest.swap(0, turn);
        }
        richest.first().map(|(_, id)| *id)
    }

    /// Requests addresses for an attachment from the member with the most free ones.
    pub(in crate::node) fn request_space(
        &mut self,
        now: Now,
        command: u64,
        request: AttachRequest,
        net: Ipv4Net,
        out: &mut Vec<Output>,
    ) {
        self.request_next(now, command, request, net, (BTreeSet::new(), None), out);
    }

    pub(in crate::node) fn attach_failed(
        &mut self,
        now: Now,
        command: u64,
        request: AttachRequest,
        tried: BTreeSet<NodeId>,
        answer: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        let why = match answer {
            Some((node, Answer::No(why))) => self.quote(&node, &why),
            _ => "its owner did not answer in time".to_owned(),
        };
        if let Some(ip) = request.ip {
            let text = format!("can't get {ip}: {why}");
            return fail(command, ErrorKind::Unavailable, text, out);
        }
        match self.network(&request.network) {
            Some(net) => self.request_next(now, command, request, net, (tried, Some(why)), out),
            None => fail(
                command,
                ErrorKind::NotFound,
                no_network(&request.network),
                out,
            ),
        }
    }

    /// Requests addresses of `net` from the member with the most free ones that was not asked yet.
    fn request_next(
        &mut self,
        now: Now,
        command: u64,
        request: AttachRequest,
        net: Ipv4Net,
        (mut tried, why): (BTreeSet<NodeId>, Option<String>),
        out: &mut Vec<Output>,
    ) {
        let next = self.member_with_most_free(net, &tried);
        if next.is_none() && self.can_reuse(&net) {
            return self.request_reuse(now, net, Some((command, request)), out);
        }
        let cause = why.map_or("no other live node has any".to_owned(), |why| {
            format!("{} can't grant any ({why})", self.names_of(&tried))
        });
        tried.extend(next);
        let question = if net == self.space.plan.default_network() {
            Request::Space { vips: false }
        } else {
            Request::SpaceIn(net)
        };
        let name = request.network.clone();
        let purpose = Purpose::Attach {
            command,
            request,
            tried,
        };
        let peers = next.into_iter().collect();
        if self.send_request(now, peers, &question, purpose).is_err() {
            self.fail_exhausted(command, &name, net, &cause, out);
        }
    }

    pub(in crate::node) fn vip_failed(
        &mut self,
        now: Now,
        command: u64,
        service: Box<Service>,
        tried: BTreeSet<NodeId>,
        answer: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        let purpose = |tried| Purpose::Vip {
            command,
            service,
            tried,
        };
        if self.request_vips(now, tried, purpose) {
            return;
        }
        let why = match answer {
            Some((_, Answer::No(why))) => why,
            _ => "no node answered".to_owned(),
        };
        let why = self.owners_down(&self.space.plan.vips()).unwrap_or(why);
        fail(
            command,
            ErrorKind::Unavailable,
            format!("this host has no free virtual IP, and got none from others ({why})"),
            out,
        );
    }

    /// Requests virtual IPs from the member outside of `tried` with the most free ones. Returns
    /// false if there is none, or too many requests wait already.
    pub(in crate::node) fn request_vips(
        &mut self,
        now: Now,
        mut tried: BTreeSet<NodeId>,
        purpose: impl FnOnce(BTreeSet<NodeId>) -> Purpose,
    ) -> bool {
        let Some(next) = self.member_with_most_free(self.space.plan.vips(), &tried) else {
            return false;
        };
        tried.insert(next);
        let peers = BTreeSet::from([next]);
        self.send_request(now, peers, &Request::Space { vips: true }, purpose(tried))
            .is_ok()
    }

    /// Handles an address that this node does not own: requests it from its owner.
    pub(in crate::node) fn request_from_owner(
        &mut self,
        now: Now,
        command: u64,
        request: AttachRequest,
        error: ExactError,
        out: &mut Vec<Output>,
    ) {
        let ExactError::NotOurs { ip, owner } = error else {
            return fail(command, ErrorKind::Conflict, error.to_string(), out);
        };
        if self.peers.liveness(&owner) == Liveness::Down {
            let text = format!(
                "{ip} belongs to node {}, which is down; start that node, or choose another address",
                self.name_of(&owner)
            );
            return fail(command, ErrorKind::Unavailable, text, out);
        }
        let address_request = AddressRequest {
            command,
            request,
            ip,
            owner,
        };
        let sought = self.space.allocator.seek(ip);
        self.persist(
            now,
            sought,
            vec![Then::RequestFromOwner(address_request)],
            out,
        );
    }

    pub(in crate::node) fn request_address(
        &mut self,
        now: Now,
        address_request: AddressRequest,
        out: &mut Vec<Output>,
    ) {
        let AddressRequest {
            command,
            request,
            ip,
            owner,
        } = address_request;
        let purpose = Purpose::Attach {
            command,
            request,
            tried: BTreeSet::from([owner]),
        };
        if self
            .send_request(now, BTreeSet::from([owner]), &Request::Address(ip), purpose)
            .is_err()
        {
            fail(
                command,
                ErrorKind::Unavailable,
                "too many requests wait already; try again".to_owned(),
                out,
            );
        }
    }
}
