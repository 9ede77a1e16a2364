//! Writes and sends the decisions of [`crate::node::space`].

use std::collections::BTreeSet;

use ipnet::Ipv4Net;

use super::Cluster;
use crate::ipam::{ExactError, Interval};
use crate::node::durable::{AddressRequest, Then};
use crate::node::io::{Answer, CommandError, Output, Request, fail};
use crate::node::purpose::{PendingAttach, Purpose, Reuse};
use crate::node::requests::Caller;
use crate::node::space::claims::Giver;
use crate::node::space::donations::Donation;
use crate::node::space::ownership::Ownership;
use crate::node::space::{Space, SpaceRequest};
use crate::roster::Rights;
use crate::store::Batch;
use weft_model::objects::{Grant, Kind, Liveness, Object, Service};
use weft_model::warning::ClusterWarning;
use weft_model::{NetworkName, NodeId, Now};

impl Cluster {
    /// Runs a round of maintenance. Called after every change of roster or catalog.
    pub(super) fn maintain_space(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.may_write() {
            return;
        }

        self.classify_removals(out);
        self.witness_removals(now, out);
        self.confirm_grants(now, out);

        let fallen_back = self.space.take_fallen_back(&self.replica);
        self.claim(now, fallen_back, false, out);
        self.claim_from_strangers(now, out);

        for vote in self.space.missing_promises(&self.replica) {
            let _ = self.put(now, &Object::Vote(vote), Vec::new(), out);
        }
        self.inherit(now, out);
        self.readdress(now, out);
        self.advance_removals(now, out);

        self.space.update_locks(&self.replica, &self.peers);
        if let Some(set) = self.space.next_voters(now, &self.replica, &self.peers) {
            let _ = self.put(now, &Object::Voters(set), Vec::new(), out);
        }
        self.space.update_locks(&self.replica, &self.peers);
        self.retry_space_requests(now, out);
    }

    pub(super) fn expire_space(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.space.is_due(now) {
            return;
        }

        // The records that wait may change who owns which addresses.
        let pause_end = self.pause.deadline();
        self.space.reschedule(pause_end);
        if pause_end.is_none() {
            self.maintain_space(now, out);
        }
    }

    /// Records that this node owns these parts.
    fn claim(&mut self, now: Now, parts: Vec<Interval>, force: bool, out: &mut Vec<Output>) {
        for (start, last) in parts {
            let grant = self
                .space
                .ring()
                .takeover(start, last, self.replica.id(), force);
            let _ = self.put(now, &Object::Grant(grant), Vec::new(), out);
        }
    }

    fn claim_from_strangers(&mut self, now: Now, out: &mut Vec<Output>) {
        for giver in [Giver::ThisNode, Giver::Destroyed] {
            // Several members may have declared a node destroyed.
            let force = matches!(giver, Giver::Destroyed);
            let parts =
                self.space
                    .granted_to_strangers(now, giver, self.has_caught_up(), &self.replica);
            self.claim(now, parts, force, out);
        }
    }

    fn inherit(&mut self, now: Now, out: &mut Vec<Output>) {
        let Some(mut inheritance) = self.space.begin_inheritance(&self.replica, &self.peers) else {
            return;
        };

        let notes = inheritance.notes(&self.space.succession(&self.replica), &self.replica);
        for subject in notes.obsolete {
            let _ = self.remove(now, Kind::VOTE, &subject.0, Vec::new(), out);
        }
        for note in notes.new {
            let _ = self.put(now, &Object::Vote(note), Vec::new(), out);
        }

        let takeover = inheritance.take_over(&self.space.succession(&self.replica), &self.replica);
        let with_gaps = self.space.destroyed_with_gaps(&inheritance);
        for subject in takeover.destroyed.into_iter().chain(with_gaps) {
            self.take_by_force(now, &subject, out);
        }
        self.claim(now, takeover.inherited, false, out);

        self.space.end_inheritance(inheritance);
    }

    /// Takes over all parts of a removed node by force. The ring is computed again, because the
    /// removal may have made earlier takeovers valid.
    pub(super) fn take_by_force(&mut self, now: Now, subject: &NodeId, out: &mut Vec<Output>) {
        let ring = Ownership::of(&self.replica.meta, &self.replica.catalog).ring;
        for (start, last) in ring.parts(subject) {
            let heir = Space::forced_heir(start, &self.replica, &self.peers);
            let grant = ring.takeover(start, last, heir, true);
            let _ = self.put(now, &Object::Grant(grant), Vec::new(), out);
        }
    }

    fn readdress(&mut self, now: Now, out: &mut Vec<Output>) {
        let moved = self
            .space
            .readdress(now, self.sync.agreed(), &self.replica, &mut self.changes);
        for (endpoint, warning) in moved {
            out.push(Output::ClusterWarning(warning));
            let _ = self.put(now, &Object::Endpoint(endpoint), Vec::new(), out);
        }

        for network in self.space.stranded_networks() {
            self.request_more_space(now, &network);
        }
    }

    /// Handles a member's request for addresses.
    pub(super) fn on_space_request(
        &mut self,
        now: Now,
        request: SpaceRequest,
        out: &mut Vec<Output>,
    ) {
        let Some(request) = self.grant_or_keep(now, request, out) else {
            return;
        };

        if self.space.has_room_for_request() {
            self.space.wake(now);
            self.space.keep_request(request);
        } else {
            let why = "too many nodes are requesting addresses";
            self.refuse(now, request.caller(), why);
        }
    }

    /// Retries waiting requests, since locks may have changed.
    fn retry_space_requests(&mut self, now: Now, out: &mut Vec<Output>) {
        for request in self.space.take_requests() {
            if !self.replica.roster().is_member(&request.caller().node) {
                continue;
            }

            match self.grant_or_keep(now, request, out) {
                Some(request) if request.is_overdue(now) => {
                    self.refuse(now, request.caller(), "its voters did not agree in time");
                }
                Some(request) => self.space.keep_request(request),
                None => {}
            }
        }
    }

    /// Answers the request, or returns it if it must wait.
    fn grant_or_keep(
        &mut self,
        now: Now,
        request: SpaceRequest,
        out: &mut Vec<Output>,
    ) -> Option<SpaceRequest> {
        let donation = self
            .space
            .donate(now, &request, &self.replica, &self.requests)?;
        match donation {
            Donation::Granted(grants) => self.grant(now, request.caller(), grants, out),
            Donation::Refused(why) => self.refuse(now, request.caller(), &why),
            Donation::Locked => return Some(request),
            Donation::Resting(net) => {
                let is_requested = self
                    .requests
                    .has(|purpose| matches!(purpose, Purpose::Reuse(_)));
                if !is_requested {
                    self.request_reuse(now, net, None, out);
                }
                return Some(request);
            }
        }
        None
    }

    fn grant(&mut self, now: Now, caller: Caller, grants: Vec<Grant>, out: &mut Vec<Output>) {
        for grant in grants {
            if let Err(error) = self.put(now, &Object::Grant(grant), Vec::new(), out) {
                return self.refuse(now, caller, &error.text);
            }
        }

        // An empty batch: the answer follows everything that was queued before.
        let then = vec![Then::Answer(caller, Answer::Granted)];
        self.persist(now, Batch::new(), then, out);
    }

    /// Returns whether the start must wait for a part of the default network. Requests a part if
    /// none came with the welcome.
    pub(super) fn await_space(&mut self, now: Now) -> bool {
        let me = self.replica.id();
        if self.space.has_default_space(&me) {
            return false;
        }

        let is_on_its_way = self.space.await_welcome_grant(now);
        if is_on_its_way {
            return true;
        }

        let must_wait = self.space.await_first_space(now, &me);
        if must_wait {
            self.request_first_space(now);
        }
        must_wait
    }

    fn request_first_space(&mut self, now: Now) {
        let is_requested = self
            .requests
            .has(|purpose| matches!(purpose, Purpose::FirstSpace));
        if is_requested {
            return;
        }

        let donor = self.space.next_first_donor(now, &self.replica, &self.peers);
        let request = Request::Space { vips: false };
        let _ = self.send_request(now, donor, &request, Purpose::FirstSpace);
    }

    /// Requests a part of each network that too few live hosts have a part of.
    pub(super) fn request_shares(&mut self, now: Now) {
        if !self.may_write() {
            return;
        }

        for (net, donor) in self.space.missing_shares(&self.replica, &self.peers) {
            self.request_share(now, net, donor);
        }
    }

    fn request_share(&mut self, now: Now, net: Ipv4Net, donor: NodeId) {
        if !self.requests.has_share_of(net) {
            // The next check tries again.
            let _ = self.send_request(now, [donor], &Request::SpaceIn(net), Purpose::Share(net));
        }
    }

    /// Requests addresses of a network for endpoints that have lost theirs. The caller retries.
    fn request_more_space(&mut self, now: Now, network: &NetworkName) {
        let Some(net) = self.replica.network(network) else {
            return;
        };
        if net == self.replica.plan.default_network() {
            return self.request_first_space(now);
        }

        if let Some(donor) =
            self.space
                .best_donor(net, &BTreeSet::new(), &self.replica, &self.peers)
        {
            self.request_share(now, net, donor);
        }
    }

    /// Requests addresses of `net` for an attachment from the best member that was not asked yet.
    pub(super) fn request_space(
        &mut self,
        now: Now,
        mut attach: PendingAttach,
        net: Ipv4Net,
        last_refusal: Option<String>,
        out: &mut Vec<Output>,
    ) {
        let command = attach.command;
        let donor = self
            .space
            .best_donor(net, &attach.tried, &self.replica, &self.peers);
        if donor.is_none() && self.space.can_reuse(&net) {
            return self.request_reuse(now, net, Some(attach), out);
        }

        let cause = match last_refusal {
            Some(why) => format!(
                "{} can't grant any ({why})",
                self.replica.names_of(&attach.tried)
            ),
            None => "no other live node has any".to_owned(),
        };
        let network = attach.request.network.clone();

        attach.tried.extend(donor);
        let question = if net == self.replica.plan.default_network() {
            Request::Space { vips: false }
        } else {
            Request::SpaceIn(net)
        };
        let sent = self.send_request(now, donor, &question, Purpose::Attach(attach));
        if sent.is_err() {
            let error = self
                .space
                .exhausted(&network, net, &cause, &self.replica, &self.peers);
            fail(command, error, out);
        }
    }

    pub(super) fn attach_failed(
        &mut self,
        now: Now,
        attach: PendingAttach,
        answer: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        let why = match answer {
            Some((node, Answer::No(why))) => self.replica.quote(&node, &why),
            _ => CommandError::SILENT_OWNER.to_owned(),
        };
        if let Some(ip) = attach.request.ip {
            let text = format!("can't get {ip}: {why}");
            return fail(attach.command, CommandError::unavailable(text), out);
        }

        let network = &attach.request.network;
        match self.replica.network(network) {
            Some(net) => self.request_space(now, attach, net, Some(why), out),
            None => fail(attach.command, CommandError::no_network(network), out),
        }
    }

    /// Handles an address that this node does not own: requests it from its owner.
    pub(super) fn request_from_owner(
        &mut self,
        now: Now,
        attach: PendingAttach,
        error: ExactError,
        out: &mut Vec<Output>,
    ) {
        let ExactError::NotOurs { ip, owner } = error else {
            return fail(attach.command, CommandError::conflict(error), out);
        };
        if self.peers.liveness(&owner) == Liveness::Down {
            let text = format!(
                "{ip} belongs to node {}, which is down; start that node, or choose another \
                 address",
                self.replica.name_of(&owner)
            );
            return fail(attach.command, CommandError::unavailable(text), out);
        }

        let sought = self.space.seek(ip);
        let request = AddressRequest { attach, ip, owner };
        self.persist(now, sought, vec![Then::RequestFromOwner(request)], out);
    }

    pub(super) fn request_address(
        &mut self,
        now: Now,
        request: AddressRequest,
        out: &mut Vec<Output>,
    ) {
        let AddressRequest {
            mut attach,
            ip,
            owner,
        } = request;
        let command = attach.command;
        attach.tried.insert(owner);

        let sent = self.send_request(now, [owner], &Request::Address(ip), Purpose::Attach(attach));
        if sent.is_err() {
            fail(command, CommandError::too_many_requests(), out);
        }
    }

    fn request_reuse(
        &mut self,
        now: Now,
        net: Ipv4Net,
        attach: Option<PendingAttach>,
        out: &mut Vec<Output>,
    ) {
        let reuse = Reuse {
            net,
            released_by: now,
            attach: attach.map(Box::new),
        };
        if let Err(purpose) = self.request_in_force(now, Purpose::Reuse(reuse), out) {
            self.conclude(now, purpose, None, out);
        }
    }

    pub(super) fn finish_reuse(
        &mut self,
        now: Now,
        reuse: Reuse,
        is_confirmed: bool,
        out: &mut Vec<Output>,
    ) {
        if is_confirmed {
            self.writing.store(self.space.end_rest(&reuse), out);
        }

        match reuse.attach {
            Some(attach) if is_confirmed => self.attach(now, attach.command, attach.request, out),
            Some(attach) => {
                let cause = "not all hosts confirmed in time that a released address is unused";
                let network = &attach.request.network;
                let error =
                    self.space
                        .exhausted(network, reuse.net, cause, &self.replica, &self.peers);
                fail(attach.command, error, out);
            }
            None => self.space.wake(now),
        }
    }

    /// Requests virtual IPs from the member outside of `tried` with the most free ones. Returns
    /// false if there is none, or too many requests wait already.
    pub(super) fn request_vips(
        &mut self,
        now: Now,
        mut tried: BTreeSet<NodeId>,
        purpose: impl FnOnce(BTreeSet<NodeId>) -> Purpose,
    ) -> bool {
        let vips = self.replica.plan.vips();
        let donor = self
            .space
            .best_donor(vips, &tried, &self.replica, &self.peers);
        tried.extend(donor);
        self.send_request(now, donor, &Request::Space { vips: true }, purpose(tried))
            .is_ok()
    }

    pub(super) fn vip_failed(
        &mut self,
        now: Now,
        command: u64,
        service: Box<Service>,
        tried: BTreeSet<NodeId>,
        answer: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        let is_requested = self.request_vips(now, tried, |tried| Purpose::Vip {
            command,
            service,
            tried,
        });
        if is_requested {
            return;
        }

        let why = match answer {
            Some((_, Answer::No(why))) => why,
            _ => "no node answered".to_owned(),
        };
        let vips = self.replica.plan.vips();
        let why = self
            .space
            .owners_down(&vips, &self.replica, &self.peers)
            .unwrap_or(why);
        let text = format!("this host has no free virtual IP, and got none from others ({why})");
        fail(command, CommandError::unavailable(text), out);
    }

    /// Gives a new virtual IP to each service that shares one of this node's with an older service.
    /// Only the owner of the address does so, because only the owner decides about that part of the
    /// range.
    ///
    /// Two services can get the same virtual IP in three ways: the removal of a service was void,
    /// because its writer had been removed and its last records don't count; both sides of a split
    /// took addresses by force; or two copies of a node ran.
    pub(super) fn separate_services(&mut self, now: Now, out: &mut Vec<Output>) {
        self.upkeep.set_vips_unique(false);
        if !self.may_write() || !self.replica.rights().has(Rights::PUBLISH) {
            return;
        }
        if self.replica.catalog.are_vips_valid() {
            return self.upkeep.set_vips_unique(true);
        }

        self.upkeep.report_impossible_vips(&mut self.replica, out);
        let in_common = self.replica.catalog.services_sharing_vips();
        self.upkeep.set_vips_unique(in_common.is_empty());

        for (first, service) in in_common {
            if self.space.ring().owner(service.vip) != Some(self.replica.id()) {
                continue;
            }
            let Some(vip) = self.space.allocate_vip() else {
                let is_requested = self
                    .requests
                    .has(|purpose| matches!(purpose, Purpose::SeparateServices { .. }));
                if !is_requested {
                    self.request_separate_vips(now, BTreeSet::new());
                }
                return;
            };

            let old = service.vip;
            let name = service.name.clone();
            let moved = Object::Service(service.moved(vip));
            if self.put(now, &moved, Vec::new(), out).is_ok() {
                out.push(Output::ClusterWarning(ClusterWarning::ServicesParted {
                    first,
                    service: name,
                    old,
                    vip,
                }));
            }
        }
    }

    /// Requests a virtual IP for a service that shares one. If that fails, the next periodic check
    /// tries again.
    pub(super) fn request_separate_vips(&mut self, now: Now, tried: BTreeSet<NodeId>) {
        self.request_vips(now, tried, |tried| Purpose::SeparateServices { tried });
    }
}
