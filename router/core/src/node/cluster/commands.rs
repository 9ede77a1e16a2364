//! Carries out commands of users and programs. A command either succeeds as a whole or changes
//! nothing. Its answer comes once the change is durable.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::Cluster;
use crate::catalog::Written;
use crate::node::commands::bindings::{is_own, write_binding};
use crate::node::commands::endpoints::{remote_owner, write_groups, write_health};
use crate::node::commands::invitations::mint_token;
use crate::node::commands::names::{add_name, remove_name};
use crate::node::commands::networks::{
    check_removable, network_request, next_block, no_block, other_owners, set_multicast,
    write_network,
};
use crate::node::commands::policy::PolicyEdits;
use crate::node::commands::services::{new_service, ports_to_check, updated_service};
use crate::node::commands::{check_rights, needs_disk};
use crate::node::durable::Then;
use crate::node::entry::moving::check_movable;
use crate::node::io::{Answer, Command, CommandError, Output, Reply, Request, fail};
use crate::node::purpose::{AttachRequest, NetworkRequest, PendingAttach, Purpose};
use crate::node::rekeying::members_with_old_secret;
use crate::node::removal::Cause;
use crate::node::removal::theft::after_theft;
use crate::node::space::NoAddress;
use crate::token::Token;
use weft_model::objects::{
    Endpoint, Health, Kind, Network, Object, Service, ServiceSpec, endpoint_key, label_key,
};
use weft_model::view::NewBinding;
use weft_model::{EndpointId, Label, NodeId, Now};

impl Cluster {
    /// Begins a command. If the result is an error, the caller must answer the command with it.
    pub(super) fn on_command(
        &mut self,
        now: Now,
        id: u64,
        command: Command,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        if !self.replica.is_member() {
            let text = "this node was removed from its cluster; run: weft reset, then join with a \
                new token";
            return Err(CommandError::conflict(text));
        }
        if let Command::SearchAt(token) = &command {
            return self.search_at(now, id, token, out);
        }
        if !self.lifecycle.is_ready() {
            if let Command::Release(endpoint) = command {
                self.release_early(id, endpoint, out);
                return Ok(());
            }
            let text = "this node is still fetching its own records from other members; try again \
                in a moment";
            return Err(CommandError::unavailable(text));
        }

        let writes = needs_disk(&command);
        if writes && let Some(why) = self.writing.refusal() {
            return Err(CommandError::unavailable(why));
        }
        check_rights(&command, self.replica.rights())?;

        if writes {
            self.make_room(now, out);
        }
        self.run_command(now, id, command, out)
    }

    #[expect(clippy::too_many_lines, reason = "a table with one arm per command")]
    fn run_command(
        &mut self,
        now: Now,
        id: u64,
        command: Command,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let time = self.time(now);
        let seconds = self.seconds(now);
        let done = vec![Then::Reply(id, Reply::Done)];

        match command {
            Command::Attach {
                kind,
                names,
                network,
                ip,
                labels,
            } => {
                let request = AttachRequest {
                    kind,
                    names,
                    network,
                    ip,
                    labels,
                };
                self.attach(now, id, request, out);
            }
            Command::Describe {
                id: which,
                names,
                labels,
            } => {
                let before = self.replica.own_endpoint(&which)?;
                let endpoint = Endpoint {
                    names,
                    labels: labels.into(),
                    ..before.clone()
                };
                self.describe(now, id, &before, endpoint, out)?;
            }
            Command::Relabel {
                id: which,
                details,
                selected,
            } => {
                let before = self.replica.own_endpoint(&which)?;
                let mut endpoint = before.clone();
                if !endpoint.is_blank() {
                    details.apply_to(&mut endpoint, &selected);
                }
                self.describe(now, id, &before, endpoint, out)?;
            }
            Command::SetHealth { id: which, found } => {
                self.change_health(
                    now,
                    id,
                    &which,
                    |health| health.set_results(found, seconds),
                    out,
                )?;
            }
            Command::SetGroups { id: which, groups } => {
                let written = write_groups(&which, &groups, time, &mut self.replica)?;
                self.publish(now, written, done, out);
            }
            Command::ListenOnIpv4 { id: which, only } => {
                self.change_health(now, id, &which, |health| health.ipv4_only = only, out)?;
            }
            Command::ListenOnIpv6 { id: which, only } => {
                self.change_health(now, id, &which, |health| health.ipv6_only = only, out)?;
            }
            Command::SetStalled { id: which, ports } => {
                self.change_health(now, id, &which, |health| health.stalled = ports, out)?;
            }
            Command::SetListeners {
                id: which,
                listeners,
            } => self.change_health(now, id, &which, |health| health.listeners = listeners, out)?,
            Command::SetStopping {
                id: which,
                is_stopping,
            } => {
                let change = |health: &mut Health| health.stopping = is_stopping.then_some(seconds);
                self.change_health(now, id, &which, change, out)?;
            }
            Command::Drain { id: which, begins } => self.drain(now, id, &which, begins, out)?,
            Command::Confirm => self
                .request_in_force(now, Purpose::InForce { command: id }, out)
                .map_err(|_| CommandError::too_many_requests())?,
            Command::Query {
                node,
                question,
                extra_time,
            } => {
                let purpose = Purpose::Query {
                    command: id,
                    extra_time,
                };
                self.request_one(now, node, &Request::Query(question), purpose)?;
            }
            Command::Release(endpoint) => self.release(now, &endpoint, done, out)?,
            Command::Announce(announcement) => {
                let object = Object::from(announcement);
                if object.kind() == Kind::PLACEMENT {
                    self.require_level("the hosts of a Compose service can't change", now, out)?;
                }
                self.put(now, &object, done, out)?;
            }
            Command::Retract(announcement) => {
                let object = Object::from(announcement);
                self.remove(now, object.kind(), &object.key(), done, out)?;
            }

            Command::CreateService(spec) => self.create_service(now, id, spec, out)?,
            Command::UpdateService(spec) => {
                let service = updated_service(spec, &mut self.replica, &self.peers)?;
                self.check_everywhere(now, id, service, out);
            }
            Command::RemoveService(name) => {
                self.remove_shared(now, id, Kind::SERVICE, "service", &name, out)?;
            }
            Command::AddName(spec) => {
                let written = add_name(&spec, time, &mut self.replica)?;
                self.publish(now, written, done, out);
            }
            Command::RemoveName(name, ip) => {
                let written = remove_name(&name, ip, time, &mut self.replica)?;
                self.publish(now, written, done, out);
            }

            Command::CreateNetwork(spec, in_use) => {
                let existing = self.occupancy.networks(&self.replica, &self.space);
                let request = network_request(spec, in_use, &existing, &self.replica, &self.space)?;
                self.try_next_block(now, id, request, out);
            }
            Command::RemoveNetwork(name) => {
                check_removable(&name, &self.replica)?;
                self.remove_shared(now, id, Kind::NETWORK, "network", &name, out)?;
            }
            Command::ChangePolicy(changes) => {
                let edits = PolicyEdits::prepare(&changes, time, &self.replica)?;
                let written = edits.write(time, &mut self.replica)?;
                self.publish(now, written, done, out);
            }
            Command::CheckPolicy(changes) => {
                PolicyEdits::prepare(&changes, time, &self.replica)?;
                out.push(Output::Reply(id, Ok(Reply::Done)));
            }
            Command::StoreBindings { bindings, only_own } => {
                self.store_bindings(now, &bindings, only_own, done, out)?;
            }
            Command::Rehearse(rehearsal, change) => {
                self.rehearse(now, id, rehearsal, *change, out)?;
            }
            Command::CheckPublished(specs) => self.check_published(now, id, &specs, out),
            Command::RevokeKey(key) => self.put(now, &Object::RevokedKey(key), done, out)?,
            Command::SetMulticast(network, on) => {
                let written = set_multicast(&network, on, time, &mut self.replica)?;
                self.publish(now, written, done, out);
            }

            Command::MintToken(request) => {
                let token = mint_token(
                    &request,
                    self.trusted_seconds(now),
                    &self.config,
                    &self.replica,
                    &self.peers,
                    &mut self.random,
                )?;
                if request.force {
                    self.end_restore(out);
                }
                out.push(Output::Reply(id, Ok(Reply::Token(token.text()))));
            }
            Command::StartLevel(hosts) => self.start_level_without(now, &hosts, done, out)?,
            Command::Call(token, at, duration) => {
                self.calls.begin(now, &token, &at, duration)?;
                out.push(Output::Reply(id, Ok(Reply::Done)));
            }
            Command::RemoveNode { node, force } => {
                self.remove_node(now, id, &node, force, Cause::Unwanted, out)?
            }
            Command::RemoveStolen { node, force } => {
                self.remove_node(now, id, &node, force, Cause::Stolen, out)?
            }
            Command::AfterTheft(subject) => {
                let left = after_theft(&subject, &self.replica, &self.peers, &self.space)?;
                out.push(Output::Reply(id, Ok(Reply::AfterTheft(left))));
            }
            Command::CancelRemoval(node) => self.cancel_removal(now, id, &node, out)?,
            Command::ReplaceSecret => self.replace_secret(now, done, out)?,
            Command::WithOldSecret => {
                let names = members_with_old_secret(&self.replica);
                out.push(Output::Reply(id, Ok(Reply::Members(names))));
            }
            Command::LeaveForGood => self.leave_permanently(now, id, out)?,
            // Handled by `on_command`: the node may need it to become ready.
            Command::SearchAt(_) => {}
        }
        Ok(())
    }

    /// The bindings before a failure stay stored.
    fn store_bindings(
        &mut self,
        now: Now,
        bindings: &[NewBinding],
        only_own: bool,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let time = self.time(now);
        let mut all = Written::default();
        for binding in bindings {
            if only_own && !is_own(binding, &self.replica) {
                continue;
            }
            match write_binding(binding, time, &mut self.replica) {
                Ok(written) => all = all.and(written),
                Err(error) => {
                    self.publish(now, all, Vec::new(), out);
                    return Err(error.into());
                }
            }
        }
        self.publish(now, all, then, out);
        Ok(())
    }

    pub(super) fn attach(
        &mut self,
        now: Now,
        id: u64,
        request: AttachRequest,
        out: &mut Vec<Output>,
    ) {
        match self.space.find_address(&request, &self.replica) {
            Ok(ip) => self.store_endpoint(now, id, request, ip, out),
            Err(NoAddress::NoNetwork) => {
                fail(id, CommandError::no_network(&request.network), out);
            }
            Err(NoAddress::Exact(error)) => {
                self.request_from_owner(now, PendingAttach::new(id, request), error, out)
            }
            Err(NoAddress::Exhausted(net)) => {
                self.request_space(now, PendingAttach::new(id, request), net, None, out)
            }
        }
    }

    pub(super) fn store_endpoint(
        &mut self,
        now: Now,
        id: u64,
        request: AttachRequest,
        ip: Ipv4Addr,
        out: &mut Vec<Output>,
    ) {
        let mut endpoint = Endpoint {
            id: EndpointId(self.random.bytes()),
            node: self.replica.id(),
            kind: request.kind,
            names: request.names,
            network: request.network,
            ip,
            labels: request.labels.into(),
            is_spare: false,
        };
        endpoint.keep_reports(None);

        let then = vec![Then::Reply(id, Reply::Attached(endpoint.clone()))];
        if let Err(error) = self.put(now, &Object::Endpoint(endpoint), then, out) {
            self.writing.store(self.space.release(now, ip), out);
            fail(id, error, out);
        }
    }

    /// Replaces names and labels of an endpoint, but not what this host reports about it. Without a
    /// change nothing is written.
    fn describe(
        &mut self,
        now: Now,
        id: u64,
        before: &Endpoint,
        mut endpoint: Endpoint,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        endpoint.keep_reports(Some(before));
        let reply = Reply::Attached(endpoint.clone());
        if endpoint == *before {
            out.push(Output::Reply(id, Ok(reply)));
            return Ok(());
        }

        let then = vec![Then::Reply(id, reply)];
        self.put(now, &Object::Endpoint(endpoint), then, out)
    }

    /// Stops or resumes new connections to an endpoint.
    fn drain(
        &mut self,
        now: Now,
        id: u64,
        which: &EndpointId,
        begins: bool,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        if let Some(owner) = remote_owner(which, &self.replica) {
            let request = Request::Drain { id: *which, begins };
            return self.request_one(now, owner, &request, Purpose::InForce { command: id });
        }

        let seconds = self.seconds(now);
        let change = |health: &mut Health| {
            let since = health.draining.unwrap_or(seconds);
            health.draining = begins.then_some(since);
        };
        self.change_health(now, id, which, change, out)
    }

    fn change_health(
        &mut self,
        now: Now,
        id: u64,
        which: &EndpointId,
        change: impl FnOnce(&mut Health),
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let written = write_health(which, change, self.time(now), &mut self.replica)?;
        self.publish(now, written, vec![Then::Reply(id, Reply::Done)], out);
        Ok(())
    }

    /// Hides an endpoint that is gone. Its record is removed once the node is ready.
    fn release_early(&mut self, id: u64, gone: EndpointId, out: &mut Vec<Output>) {
        if self.replica.own_endpoint(&gone).is_ok() && !self.lifecycle.is_released(&gone) {
            self.lifecycle.hide_released(gone);
            self.changes.mark_view();
            self.changes.show(out);
        }
        out.push(Output::Reply(id, Ok(Reply::Done)));
    }

    /// Removes an endpoint and frees its address.
    pub(super) fn release(
        &mut self,
        now: Now,
        endpoint: &EndpointId,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let key = endpoint_key(endpoint);
        let ip = self
            .replica
            .own_endpoint(endpoint)
            .ok()
            .map(|endpoint| endpoint.ip);
        self.remove_freeing(now, Kind::ENDPOINT, &key, ip, then, out)
    }

    fn remove_shared(
        &mut self,
        now: Now,
        id: u64,
        kind: Kind,
        what: &str,
        name: &Label,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let key = label_key(name);
        let vip = match self.replica.catalog.shared_object(kind, &key) {
            None => return Err(CommandError::no_such(what, name)),
            Some(Object::Service(service)) => Some(service.vip),
            Some(_) => None,
        };

        let done = vec![Then::Reply(id, Reply::Done)];
        self.remove_freeing(now, kind, &key, vip, done, out)
    }

    /// Removes an object and frees its address. Both are in one batch, so that no crash can come
    /// between them.
    fn remove_freeing(
        &mut self,
        now: Now,
        kind: Kind,
        key: &[u8],
        ip: Option<Ipv4Addr>,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let mut written = self.replica.remove(kind, key, self.time(now))?;
        if let Some(ip) = ip {
            written.batch.append(self.space.release(now, ip));
        }

        self.publish(now, written, then, out);
        Ok(())
    }

    fn create_service(
        &mut self,
        now: Now,
        id: u64,
        spec: ServiceSpec,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let service = new_service(spec, &mut self.replica, &self.peers)?;
        if let Some(vip) = self.space.allocate_vip() {
            self.check_everywhere(now, id, Service { vip, ..service }, out);
            return Ok(());
        }

        let is_requested = self.request_vips(now, BTreeSet::new(), |tried| Purpose::Vip {
            command: id,
            service: Box::new(service),
            tried,
        });
        if is_requested {
            return Ok(());
        }
        Err(self.no_vip())
    }

    pub(super) fn no_vip(&self) -> CommandError {
        let cause = self
            .space
            .owners_down(&self.replica.plan.vips(), &self.replica, &self.peers)
            .map_or(String::new(), |text| format!(": {text}"));
        CommandError::unavailable(format!(
            "this host has no free virtual IP, and no other node is up to grant one{cause}"
        ))
    }

    /// Has all live nodes check the published ports, and then stores the service.
    pub(super) fn check_everywhere(
        &mut self,
        now: Now,
        id: u64,
        service: Service,
        out: &mut Vec<Output>,
    ) {
        let ports = ports_to_check(&service.spec);
        if ports.is_empty() {
            return self.store_service(now, id, service, out);
        }

        let purpose = Purpose::Publish {
            command: id,
            service: Box::new(service),
        };
        let sent = self.send_request(now, self.peers.alive(), &Request::Publish(ports), purpose);
        if let Err(Purpose::Publish { service, .. }) = sent {
            self.store_service(now, id, *service, out);
        }
    }

    pub(super) fn store_service(
        &mut self,
        now: Now,
        id: u64,
        service: Service,
        out: &mut Vec<Output>,
    ) {
        let wall = self.time(now);
        match self
            .replica
            .catalog
            .put_service(&service, &self.replica.me, wall)
        {
            Ok(written) => {
                let then = vec![Then::Reply(id, Reply::Service(service))];
                self.publish(now, written, then, out);
            }
            Err(error) => {
                fail(id, error.into(), out);
                self.release_unused_vip(now, &service, out);
            }
        }
    }

    /// Frees the virtual IP of a refused service, unless a stored service has it.
    pub(super) fn release_unused_vip(
        &mut self,
        now: Now,
        refused: &Service,
        out: &mut Vec<Output>,
    ) {
        if !self.space.is_only_reserved(refused.vip) {
            return;
        }

        let batch = self.space.release(now, refused.vip);
        self.persist(now, batch, Vec::new(), out);
    }

    /// Creates the network from the next available block, or requests that block.
    fn try_next_block(
        &mut self,
        now: Now,
        command: u64,
        request: NetworkRequest,
        out: &mut Vec<Output>,
    ) {
        let block = next_block(
            &request,
            &self.replica,
            &self.peers,
            &self.space,
            &self.requests,
        );
        let Some(block) = block else {
            let error = no_block(&request, &self.replica, &self.peers, &self.space);
            return fail(command, error, out);
        };

        let net = block.net;
        if self.space.allocator().is_own_block(&net) {
            return self.store_network(now, command, request, net, out);
        }

        let owners = other_owners(&block, &self.replica.id());
        let purpose = Purpose::Network {
            command,
            request: Box::new(request),
            net,
        };
        let sent = self.send_request(now, owners, &Request::Block(net), purpose);
        if sent.is_err() {
            fail(command, CommandError::too_many_requests(), out);
        }
    }

    /// Handles a refusal, or no answer, for a requested block.
    pub(super) fn block_failed(
        &mut self,
        now: Now,
        command: u64,
        mut request: NetworkRequest,
        net: Ipv4Net,
        answer: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        request.tried.insert(net);
        request.why = Some(match answer {
            Some((node, Answer::No(why))) => self.replica.quote(&node, &why),
            _ => format!("the owner of {net} did not answer in time"),
        });
        self.try_next_block(now, command, request, out);
    }

    pub(super) fn store_network(
        &mut self,
        now: Now,
        command: u64,
        request: NetworkRequest,
        net: Ipv4Net,
        out: &mut Vec<Output>,
    ) {
        let NetworkRequest { name, settings, .. } = request;
        let network = Network { name, net };
        let time = self.time(now);

        match write_network(&network, settings, time, &mut self.replica, &mut self.space) {
            Ok(written) => {
                let view = self.occupancy.view_of(network, &self.replica, &self.space);
                let then = vec![Then::Reply(command, Reply::Network(view))];
                self.publish(now, written, then, out);
            }
            Err(error) => fail(command, error, out),
        }
    }

    /// Handles [`Command::SearchAt`].
    fn search_at(
        &mut self,
        now: Now,
        id: u64,
        token: &Token,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        if token.body().cluster == self.replica.meta.cluster {
            let batch = self.peers.search_at(now, token, &mut self.replica)?;
            self.persist(now, batch, vec![Then::Reply(id, Reply::Done)], out);
        } else {
            check_movable(&self.replica.meta.roster, &mut self.replica.catalog)
                .map_err(CommandError::conflict)?;
            out.push(Output::Reply(id, Ok(Reply::Done)));
        }
        Ok(())
    }
}
