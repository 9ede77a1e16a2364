//! Carries out commands of users and programs. A command either succeeds as a whole or changes
//! nothing. Its answer comes once the change is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::Ipv4Net;

use super::networks::no_network;
use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::io::{Command, CommandError, Output, Reply, Request};
use crate::node::requests::{Purpose, fail};

use crate::ipam::ExactError;
use crate::roster::Rights;
use crate::token::{Token, TokenBody, TokenMember};
use weft_model::control::TokenRequest;
use weft_model::objects::{
    Abilities, BoundName, Endpoint, EndpointKind, Kind, MAX_ADDRESSES, NameSpec, Object,
    PUBLISH_LABEL, Service, ServiceError, ServiceSpec, endpoint_key, label_key,
};
use weft_model::underlay::HostName;
use weft_model::{EndpointId, EndpointName, ErrorKind, Label, NetworkName, NodeId, Now};

/// Longest lifetime of a token: thirty days.
const MAX_TTL_SECS: u64 = 30 * 24 * 3600;
/// Most members, and addresses per member, in a token. More would not fit into a handshake.
const TOKEN_MEMBERS: usize = 5;
const TOKEN_ADDRESSES: usize = 4;

/// An attachment that needs an address.
#[derive(Clone, Debug)]
pub(in crate::node) struct AttachRequest {
    pub(in crate::node) kind: EndpointKind,
    pub(in crate::node) names: Vec<EndpointName>,
    pub(in crate::node) network: NetworkName,
    pub(in crate::node) ip: Option<Ipv4Addr>,
    pub(in crate::node) labels: BTreeMap<String, String>,
}

/// Why there is no address for an attachment.
pub(in crate::node) enum NoAddress {
    NoNetwork,
    Exhausted(Ipv4Net),
    Exact(ExactError),
}

impl Cluster {
    pub(in crate::node) fn on_command(
        &mut self,
        now: Now,
        id: u64,
        command: Command,
        out: &mut Vec<Output>,
    ) {
        if !self.is_member() {
            let text = "this node was removed from its cluster; run: weft reset, then join with a new token";
            return fail(id, ErrorKind::Conflict, text.to_owned(), out);
        }
        if let Command::SearchAt(token) = &command {
            return self.find_by(now, id, token, out);
        }
        if !self.life.is_ready() {
            if let Command::Release(endpoint) = command {
                return self.release_early(id, endpoint, out);
            }
            let text = "this node is still fetching its own records from other members; try again in a moment";
            return fail(id, ErrorKind::Unavailable, text.to_owned(), out);
        }
        // These commands work without a write: a released endpoint is gone already, a token is
        // stored when it is used, and a node that leaves deletes its state.
        let writes = !matches!(
            command,
            Command::Release(_)
                | Command::MintToken(_)
                | Command::Confirm
                | Command::Query { .. }
                | Command::WithOldSecret
                | Command::LeaveForGood
        );
        if let Some(why) = self.writing.refusal().filter(|_| writes) {
            return fail(id, ErrorKind::Unavailable, why.to_owned(), out);
        }
        if let Some(why) = self.right_missing(&command) {
            return fail(id, ErrorKind::Conflict, why.to_owned(), out);
        }
        if writes {
            self.make_room(now, out);
        }
        match command {
            Command::Attach {
                kind,
                names,
                network,
                ip,
                labels,
            } => {
                self.attach(
                    now,
                    id,
                    AttachRequest {
                        kind,
                        names,
                        network,
                        ip,
                        labels,
                    },
                    out,
                );
            }
            Command::Describe {
                id: which,
                names,
                labels,
            } => {
                let replace = |endpoint: &mut Endpoint| {
                    endpoint.names = names;
                    endpoint.labels = labels.into();
                };
                self.describe(now, id, &which, replace, out);
            }
            Command::Relabel {
                id: which,
                details,
                selected,
            } => {
                let apply = |endpoint: &mut Endpoint| {
                    if !endpoint.is_blank() {
                        details.apply_to(endpoint, &selected);
                    }
                };
                self.describe(now, id, &which, apply, out);
            }
            Command::SetHealth { id: which, found } => self.set_health(now, id, &which, found, out),
            Command::SetGroups { id: which, groups } => {
                self.set_groups(now, id, &which, &groups, out);
            }
            Command::ListenOnIpv4 { id: which, only } => {
                self.listen_on_ipv4(now, id, &which, only, out);
            }
            Command::Drain { id: which, begins } => self.drain(now, id, &which, begins, out),
            Command::Confirm => self.confirm_in_force(now, id, out),
            Command::Query { node, question } => {
                self.request_one(now, id, node, &Request::Query(question), out)
            }
            Command::Release(endpoint) => {
                let done = vec![Then::Reply(id, Reply::Done)];
                if let Err(error) = self.release(now, &endpoint, done, out) {
                    out.push(Output::Reply(id, Err(error)));
                }
            }
            Command::CreateService(spec) => self.create_service(now, id, spec, out),
            Command::UpdateService(spec) => self.update_service(now, id, spec, out),
            Command::RemoveService(name) => {
                self.remove_shared(now, id, Kind::SERVICE, "service", &name, out)
            }
            Command::AddName(spec) => self.add_name(now, id, &spec, out),
            Command::RemoveName(name, ip) => self.remove_name(now, id, &name, ip, out),
            Command::CreateNetwork(spec, in_use) => {
                self.create_network(now, id, spec, in_use, out);
            }
            Command::RemoveNetwork(name) => self.remove_network(now, id, &name, out),
            Command::ChangePolicy(changes) => self.change_policy(now, id, (&changes, false), out),
            Command::CheckPolicy(changes) => self.change_policy(now, id, (&changes, true), out),
            Command::SetMulticast(network, on) => {
                self.set_multicast(now, id, (&network, on), out);
            }
            Command::MintToken(request) => self.mint(now, id, &request, out),
            Command::RemoveNode { node, force } => self.remove_node(now, id, &node, force, out),
            Command::CancelRemoval(node) => self.cancel_removal(now, id, &node, out),
            Command::ReplaceSecret => self.replace_secret(now, id, out),
            Command::WithOldSecret => self.report_rekeying(id, out),
            Command::LeaveForGood => self.leave_permanently(now, id, out),
            // Handled above: the node may need it to become ready.
            Command::SearchAt(_) => {}
        }
    }

    /// Error message if this node has no right to carry out the command.
    fn right_missing(&self, command: &Command) -> Option<&'static str> {
        let (right, why) = match command {
            Command::CreateService(_)
            | Command::UpdateService(_)
            | Command::RemoveService(_)
            | Command::AddName(_)
            | Command::RemoveName(..)
            | Command::CreateNetwork(..)
            | Command::RemoveNetwork(_)
            | Command::ChangePolicy(_)
            | Command::CheckPolicy(_)
            | Command::SetMulticast(..) => (
                Rights::PUBLISH,
                "this host was invited without the right to change services, networks, names and policies; use another host",
            ),
            Command::Attach { labels, .. } if labels.contains_key(PUBLISH_LABEL) => (
                Rights::PUBLISH,
                "this host was invited without the right to publish ports",
            ),
            Command::MintToken(_) => (
                Rights::INVITE,
                "this host was invited without the right to invite others; use another host",
            ),
            Command::RemoveNode { .. } => (
                Rights::REVOKE,
                "this host was invited without the right to remove others; use another host",
            ),
            Command::ReplaceSecret => (
                Rights(Rights::PUBLISH.0 | Rights::REVOKE.0),
                "this host was invited with fewer rights; use another host",
            ),
            _ => return None,
        };
        (!self.rights().has(right)).then_some(why)
    }

    /// This node's own rights.
    pub(in crate::node) fn rights(&self) -> Rights {
        self.roster().rights_of(&self.me.id())
    }

    pub(in crate::node) fn attach(
        &mut self,
        now: Now,
        id: u64,
        request: AttachRequest,
        out: &mut Vec<Output>,
    ) {
        match self.find_address(&request) {
            Ok(ip) => self.store_endpoint(now, id, request, ip, out),
            Err(NoAddress::NoNetwork) => {
                fail(id, ErrorKind::NotFound, no_network(&request.network), out);
            }
            Err(NoAddress::Exact(error)) => self.request_from_owner(now, id, request, error, out),
            Err(NoAddress::Exhausted(net)) => self.request_space(now, id, request, net, out),
        }
    }

    pub(in crate::node) fn find_address(
        &mut self,
        request: &AttachRequest,
    ) -> Result<Ipv4Addr, NoAddress> {
        let Some(net) = self.network(&request.network) else {
            return Err(NoAddress::NoNetwork);
        };
        match request.ip {
            None => self
                .space
                .allocator
                .allocate(&net)
                .map_err(|_| NoAddress::Exhausted(net)),
            Some(ip) => self
                .space
                .allocator
                .allocate_exact(ip, &net)
                .map(|()| ip)
                .map_err(NoAddress::Exact),
        }
    }

    pub(in crate::node) fn store_endpoint(
        &mut self,
        now: Now,
        id: u64,
        request: AttachRequest,
        ip: Ipv4Addr,
        out: &mut Vec<Output>,
    ) {
        let mut endpoint = Endpoint {
            id: EndpointId(self.random.bytes()),
            node: self.me.id(),
            kind: request.kind,
            names: request.names,
            network: request.network,
            ip,
            labels: request.labels.into(),
        };
        endpoint.keep_reports(None);
        let then = vec![Then::Reply(id, Reply::Attached(endpoint.clone()))];
        if let Err(error) = self.put(now, &Object::Endpoint(endpoint), then, out) {
            let batch = self.space.allocator.release(ip, now);
            self.persist(now, batch, Vec::new(), out);
            out.push(Output::Reply(id, Err(error)));
        }
    }

    /// Replaces names and labels of an endpoint, but not what this host reports about it. Without a
    /// change nothing is written.
    fn describe(
        &mut self,
        now: Now,
        id: u64,
        which: &EndpointId,
        change: impl FnOnce(&mut Endpoint),
        out: &mut Vec<Output>,
    ) {
        let before = match self.own_endpoint(which) {
            Ok(endpoint) => endpoint,
            Err(error) => return out.push(Output::Reply(id, Err(error))),
        };
        let mut endpoint = before.clone();
        change(&mut endpoint);
        endpoint.keep_reports(Some(&before));
        let reply = Reply::Attached(endpoint.clone());
        if endpoint == before {
            return out.push(Output::Reply(id, Ok(reply)));
        }
        let then = vec![Then::Reply(id, reply)];
        if let Err(error) = self.put(now, &Object::Endpoint(endpoint), then, out) {
            out.push(Output::Reply(id, Err(error)));
        }
    }

    /// Removes an endpoint and frees its address.
    pub(in crate::node) fn release(
        &mut self,
        now: Now,
        endpoint: &EndpointId,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let key = endpoint_key(endpoint);
        let ip = match self.catalog.own_object(&self.me.id(), Kind::ENDPOINT, &key) {
            Some(Object::Endpoint(endpoint)) => Some(endpoint.ip),
            _ => None,
        };
        self.remove_freeing(now, (Kind::ENDPOINT, &key), ip, then, out)
    }

    /// Removes an object and frees its address. Both are in one batch, so that no crash can come
    /// between them.
    fn remove_freeing(
        &mut self,
        now: Now,
        (kind, key): (Kind, &[u8]),
        ip: Option<Ipv4Addr>,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let wall = self.time(now);
        let mut written = self
            .catalog
            .remove(kind, key, &self.me, wall)
            .map_err(|error| CommandError::new(ErrorKind::Conflict, error.to_string()))?;
        let resting = ip.map(|ip| self.space.allocator.release(ip, now));
        written.batch.append(resting.unwrap_or_default());
        self.publish(now, written, then, out);
        Ok(())
    }

    /// Services that the new one may conflict with: the one of the same name, and if it publishes
    /// ports, all others.
    fn possible_conflicts(&mut self, spec: &ServiceSpec) -> Vec<Arc<Service>> {
        if spec.published_spans().is_empty() {
            let of_its_name = self.catalog.service(&spec.name);
            of_its_name.into_iter().map(Arc::new).collect()
        } else {
            self.catalog.services()
        }
    }

    fn check_containers(
        &self,
        spec: &ServiceSpec,
        old: Option<&ServiceSpec>,
    ) -> Result<(), ServiceError> {
        let mut nodes = self.peers.alive();
        nodes.insert(self.me.id());
        let containers = nodes
            .iter()
            .flat_map(|node| self.catalog.endpoints_of(node));
        spec.check_containers(old, containers)
    }

    fn create_service(&mut self, now: Now, id: u64, spec: ServiceSpec, out: &mut Vec<Output>) {
        let services = self.possible_conflicts(&spec);
        let sound = spec.check().and_then(|()| spec.check_new(&services));
        if let Err(error) = sound.and_then(|()| self.check_containers(&spec, None)) {
            return fail(id, error.kind(), error.to_string(), out);
        }
        let service = spec.over(None).at(Ipv4Addr::UNSPECIFIED);
        if let Some(why) = self.unenforceable(&service.spec, None) {
            return fail(id, ErrorKind::Conflict, why, out);
        }
        match self.space.allocator.allocate_vip() {
            Ok(vip) => self.check_everywhere(now, id, Service { vip, ..service }, out),
            Err(_) => {
                let donor = self.member_with_most_free(self.space.plan.vips(), &BTreeSet::new());
                let tried = donor.into_iter().collect();
                let purpose = Purpose::Vip {
                    command: id,
                    service: Box::new(service),
                    tried,
                };
                if self
                    .send_request(
                        now,
                        donor.into_iter().collect(),
                        &Request::Space { vips: true },
                        purpose,
                    )
                    .is_err()
                {
                    let text = format!(
                        "this host has no free virtual IP, and no other node is up to grant one{}",
                        self.owners_down(&self.space.plan.vips())
                            .map_or(String::new(), |text| format!(": {text}"))
                    );
                    fail(id, ErrorKind::Unavailable, text, out);
                }
            }
        }
    }

    fn update_service(&mut self, now: Now, id: u64, spec: ServiceSpec, out: &mut Vec<Output>) {
        if let Err(error) = spec.check() {
            return fail(id, error.kind(), error.to_string(), out);
        }
        let services = self.possible_conflicts(&spec);
        let Some(old) = services.iter().find(|old| old.spec.name == spec.name) else {
            return fail(id, ErrorKind::NotFound, no_such("service", &spec.name), out);
        };
        let free = spec.check_published(&services);
        if let Err(error) = free.and_then(|()| self.check_containers(&spec, Some(&old.spec))) {
            return fail(id, error.kind(), error.to_string(), out);
        }
        let service = spec.over(Some(&old.spec)).at(old.vip);
        if let Some(why) = self.unenforceable(&service.spec, Some(&old.spec)) {
            return fail(id, ErrorKind::Conflict, why, out);
        }
        self.check_everywhere(now, id, service, out);
    }

    /// Error message if a member would publish the service's ports for more clients than it lists.
    fn unenforceable(&self, spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Option<String> {
        spec.publish_from.as_ref()?;
        let is_unchanged = old.is_some_and(|old| {
            (&old.publish_from, &old.ports) == (&spec.publish_from, &spec.ports)
        });
        let why = self
            .unsupported(Abilities::EXTENDED_POLICY)
            .filter(|_| !is_unchanged)?;
        Some(format!("--publish-from: {why}"))
    }

    /// Has all live nodes check the published ports, and then stores the service.
    pub(in crate::node) fn check_everywhere(
        &mut self,
        now: Now,
        id: u64,
        service: Service,
        out: &mut Vec<Output>,
    ) {
        // Ports of a range that are taken on a host stay with their owner. The host reports them
        // later.
        let places = service.spec.published().map(|(place, _)| place);
        let single = places.filter(|place| !place.is_range());
        let places: Vec<_> = single.map(Into::into).collect();
        let peers = if places.is_empty() {
            BTreeSet::new()
        } else {
            self.peers.alive()
        };
        let purpose = Purpose::Publish {
            command: id,
            service: Box::new(service),
        };
        if let Err(Purpose::Publish { service, .. }) =
            self.send_request(now, peers, &Request::Publish(places), purpose)
        {
            self.store_service(now, id, *service, out);
        }
    }

    pub(in crate::node) fn store_service(
        &mut self,
        now: Now,
        id: u64,
        service: Service,
        out: &mut Vec<Output>,
    ) {
        let wall = self.time(now);
        match self.catalog.put_service(&service, &self.me, wall) {
            Ok(written) => {
                let then = vec![Then::Reply(id, Reply::Service(service))];
                self.publish(now, written, then, out);
            }
            Err(error) => fail(id, ErrorKind::Conflict, error.to_string(), out),
        }
    }

    fn add_name(&mut self, now: Now, id: u64, spec: &NameSpec, out: &mut Vec<Output>) {
        if let Some(holder) = self.holder_of(&spec.name) {
            let text = format!(
                "the name \"{}\" already belongs to {holder}; choose another name, or remove the holder first",
                spec.name
            );
            return fail(id, ErrorKind::Conflict, text, out);
        }
        let mut ips = self.addresses_of(&spec.name);
        if !ips.contains(&spec.ip) {
            ips.push(spec.ip);
        }
        if ips.len() > MAX_ADDRESSES {
            let text = format!(
                "{} already has {MAX_ADDRESSES} addresses, the most that a name can have",
                spec.name
            );
            return fail(id, ErrorKind::Invalid, text, out);
        }
        self.bind(now, id, &spec.name, &ips, out);
    }

    fn remove_name(
        &mut self,
        now: Now,
        id: u64,
        name: &BoundName,
        ip: Option<IpAddr>,
        out: &mut Vec<Output>,
    ) {
        let mut ips = self.addresses_of(name);
        let before = ips.len();
        ips.retain(|known| ip.is_some_and(|ip| *known != ip));
        if ips.len() == before {
            let text = match ip {
                Some(ip) if before > 0 => format!("{name} is not bound to {ip}; see: weft dns ls"),
                _ => no_such("name", name),
            };
            return fail(id, ErrorKind::NotFound, text, out);
        }
        self.bind(now, id, name, &ips, out);
    }

    fn addresses_of(&self, name: &BoundName) -> Vec<IpAddr> {
        let bound = self.catalog.names().into_iter();
        let bound = bound.filter(|bound| bound.name == *name);
        bound.map(|bound| bound.ip).collect()
    }

    fn bind(&mut self, now: Now, id: u64, name: &BoundName, ips: &[IpAddr], out: &mut Vec<Output>) {
        let wall = self.time(now);
        match self.catalog.bind(name, ips, &self.me, wall) {
            Ok(written) => self.publish(now, written, vec![Then::Reply(id, Reply::Done)], out),
            Err(error) => fail(id, ErrorKind::Conflict, error.to_string(), out),
        }
    }

    /// Kind of object that already has this name, if any.
    fn holder_of(&self, name: &BoundName) -> Option<&'static str> {
        let label = name.label()?;
        let service = self
            .catalog
            .shared_object(Kind::SERVICE, &label_key(&label));
        if service.is_some() {
            return Some("a service");
        }
        let is_taken = self.catalog.is_endpoint_name(&label);
        is_taken.then_some("an endpoint")
    }

    pub(super) fn remove_shared(
        &mut self,
        now: Now,
        id: u64,
        kind: Kind,
        what: &str,
        name: &Label,
        out: &mut Vec<Output>,
    ) {
        let key = label_key(name);
        let vip = match self.catalog.shared_object(kind, &key) {
            None => return fail(id, ErrorKind::NotFound, no_such(what, name), out),
            Some(Object::Service(service)) => Some(service.vip),
            Some(_) => None,
        };
        let done = vec![Then::Reply(id, Reply::Done)];
        if let Err(error) = self.remove_freeing(now, (kind, &key), vip, done, out) {
            out.push(Output::Reply(id, Err(error)));
        }
    }

    fn mint(&mut self, now: Now, id: u64, request: &TokenRequest, out: &mut Vec<Output>) {
        if request.ttl_secs == 0 || request.ttl_secs > MAX_TTL_SECS {
            return fail(
                id,
                ErrorKind::Invalid,
                "--ttl must be between 1 second and 30 days".to_owned(),
                out,
            );
        }
        if !request.reusable && request.uses == 0 {
            return fail(
                id,
                ErrorKind::Invalid,
                "--uses must be at least 1".to_owned(),
                out,
            );
        }
        let mut rights = Rights::ALL;
        if request.no_publish {
            rights = rights.without(Rights::PUBLISH);
        }
        if request.no_invite {
            rights = rights.without(Rights::INVITE).without(Rights::REVOKE);
        }
        let is_limited = rights != Rights::ALL || request.ephemeral;
        let limit = is_limited.then(|| TokenMember::limiting(rights, request.ephemeral));
        if let Some(why) = self.unsupported(Abilities::POLICY).filter(|_| is_limited) {
            return fail(id, ErrorKind::Conflict, why, out);
        }
        let issued_at = self.time(now).0 / 1_000_000;
        let body = TokenBody {
            cluster: self.meta.cluster,
            id: self.random.bytes(),
            issuer: self.me.id(),
            issued_at,
            expires_at: issued_at + request.ttl_secs,
            uses: if request.reusable { 0 } else { request.uses },
            members: self.token_members(limit),
        };
        let has_address = |member: &TokenMember| !member.addresses.is_empty();
        if !body.members.iter().any(has_address) && body.names().is_empty() {
            let text = "this host has no address that others can reach; set one with: weft up --advertise ADDR";
            return fail(id, ErrorKind::Conflict, text.to_owned(), out);
        }
        match Token::issue(&self.me, self.meta.secrets.latest(), body) {
            Ok(token) => out.push(Output::Reply(id, Ok(Reply::Token(token.text())))),
            Err(error) => fail(id, ErrorKind::Internal, error.to_string(), out),
        }
    }

    /// Members in the order in which a joining node tries them: this node first, then other live
    /// ones. A member with a DNS name is followed by an entry with that name.
    fn token_members(&self, limit: Option<TokenMember>) -> Vec<TokenMember> {
        let nodes = self.catalog.nodes();
        let alive = self.peers.alive();
        let member = |id, noise_key, addresses: &[std::net::SocketAddr], tcp_port| TokenMember {
            id,
            noise_key,
            addresses: addresses.iter().copied().take(TOKEN_ADDRESSES).collect(),
            tcp_port,
        };
        let mut members = vec![member(
            self.me.id(),
            self.me.noise_public(),
            &self.config.underlay,
            self.config.tcp_port,
        )];
        members.extend(self.config.names.iter().find_map(TokenMember::named));
        for keys in self
            .roster()
            .members()
            .filter(|keys| alive.contains(&keys.id) && keys.rights.has(Rights::INVITE))
        {
            if let Some(info) = nodes.get(&keys.id) {
                members.push(member(keys.id, keys.noise, &info.underlay, info.tcp_port));
                let names = self.host_names(&keys.id);
                members.extend(names.iter().find_map(TokenMember::named));
            }
        }
        members.truncate(TOKEN_MEMBERS - limit.iter().len());
        members.extend(limit);
        members
    }

    fn host_names(&self, node: &NodeId) -> Vec<HostName> {
        let mut endpoints = self.catalog.endpoints_of(node);
        let host = endpoints.find(|endpoint| endpoint.is_host());
        host.map_or_else(Vec::new, |host| host.host_settings().names.clone())
    }
}

pub(in crate::node) fn published_text(service: &Service) -> String {
    let spans = service.spec.published_spans();
    let ports: Vec<String> = spans.iter().map(ToString::to_string).collect();
    ports.join(", ")
}

fn no_such(what: &str, name: &impl std::fmt::Display) -> String {
    format!("there is no {what} \"{name}\"")
}
