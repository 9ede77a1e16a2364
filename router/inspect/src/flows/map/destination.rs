//! Finds what is behind the address that a client connects to. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use weft_model::NodeId;
use weft_model::objects::{Endpoint, Member, Service, Span};
use weft_model::owner::{Addresses, Via};
use weft_model::reach::{Traffic, behind_host};
use weft_model::view::View;

use super::report::{End, Pair};

#[derive(Clone, Copy)]
pub(super) enum Destination<'a> {
    Endpoint(&'a Endpoint),
    /// A virtual IP, with the backends' port.
    Service(&'a Service, u16),
    /// A published port, with the backends' port.
    Published(&'a Service, u16),
    /// A program of a host, at the host's own address.
    Host(&'a Member),
    Outside,
    /// An address of the cluster that nothing has.
    Unused,
}

pub(super) struct Destinations<'a> {
    all: Addresses<'a>,
    hosts: BTreeMap<IpAddr, NodeId>,
}

impl<'a> Destinations<'a> {
    pub(super) fn new(view: &'a View) -> Self {
        Self {
            all: Addresses::of(view),
            hosts: view.member_addresses(),
        }
    }

    /// Returns the host that has this address outside of the cluster. Distant hosts may have the
    /// same private address, so the reporting host comes first.
    pub(super) fn host_at(&self, reporter: NodeId, ip: IpAddr) -> Option<&'a Member> {
        let view = self.all.view;
        let own = view
            .member(&reporter)
            .filter(|m| m.host_addrs.contains(&ip));
        own.or_else(|| view.member(self.hosts.get(&ip)?))
    }

    /// `endpoint` is the one with the pair's destination address, if any.
    pub(super) fn of(
        &self,
        reporter: NodeId,
        pair: &Pair,
        endpoint: Option<&'a Endpoint>,
    ) -> Destination<'a> {
        let view = self.all.view;
        if let Some(service) = self.all.owner(pair.to, Via::Host).service() {
            return Destination::Service(service, service.spec.target(pair.proto, pair.port));
        }

        let host = match endpoint {
            // Containers find published ports also at their own host's address in the cluster.
            Some(own) if own.is_host() && own.node == reporter => view.member(&reporter),
            Some(_) => None,
            None => self.host_at(reporter, pair.to),
        };
        let entrance = host.filter(|_| pair.end == End::Client);
        let traffic = Traffic::Port(pair.proto, pair.port);
        let claim = entrance.and_then(|host| behind_host(view, host, pair.to, traffic));
        if let Some((claim, Traffic::Port(proto, at_vip))) = claim {
            let service = claim.by.service;
            return Destination::Published(service, service.spec.target(proto, at_vip));
        }

        match (endpoint, host) {
            (Some(endpoint), _) => Destination::Endpoint(endpoint),
            (None, Some(host)) => Destination::Host(host),
            (None, None) if view.overlay_ip(pair.to).is_some() => Destination::Unused,
            (None, None) => Destination::Outside,
        }
    }
}

/// Returns a published port that leads to this port of a container, at the container's own host.
/// The container's socket does not tell which one an outside client has used.
pub(super) fn entrance(view: &View, server: &Endpoint, pair: &Pair) -> Option<SocketAddr> {
    let services = view.publishing().chain(&view.remote_ports);
    let services = services.filter(|service| service.selects(server));
    let mut published = services.flat_map(|service| service.spec.published());
    let (at, ports) = published.find(|(_, ports)| {
        Span::new(ports.proto, ports.target, ports.count).has(pair.proto, pair.port)
    })?;

    let own = view.member(&server.node)?.host_addrs.iter();
    let own = own.min_by_key(|ip| ip.is_ipv4() != pair.from.is_ipv4());
    let port = at.port.saturating_add(pair.port - ports.target);
    Some(SocketAddr::new(at.addr.or(own.copied())?, port))
}
