//! Decides which pair a socket or a tracked flow of this host belongs to. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use weft_kernel::{TcpFlow, UnmatchedFlow};
use weft_model::host::Tracked;
use weft_model::objects::{Endpoint, Span};
use weft_model::owner::{Addresses, Owner, Via};
use weft_model::{NodeId, Proto};

use super::report::{End, Pair};

pub(super) struct Ends<'a> {
    all: &'a Addresses<'a>,
    hosts: BTreeMap<IpAddr, NodeId>,
    own_host: Option<&'a Endpoint>,
    published: Vec<Span>,
}

impl<'a> Ends<'a> {
    pub(super) fn new(all: &'a Addresses<'a>) -> Self {
        let view = all.view;
        let services = view.publishing().chain(&view.remote_ports);
        let published = services.flat_map(|service| service.spec.published());
        Self {
            all,
            hosts: view.member_addresses(),
            own_host: view.own_endpoints().find(|endpoint| endpoint.is_host()),
            published: published.map(|(at, _)| at.span()).collect(),
        }
    }

    /// Returns `None` for connections that don't use weft.
    pub(super) fn of_socket(&self, socket: &TcpFlow) -> Option<Pair> {
        if socket.is_answering {
            return self.at_server(Proto::Tcp, socket.there.ip(), socket.via, socket.here);
        }

        let from = match self.all.view.overlay_ip(socket.here.ip()) {
            Some(ip) => ip,
            // A program of the host uses a published port with the host's own address.
            None if self.is_own(socket.here.ip()) && self.is_published(socket.there) => {
                self.own_host?.ip
            }
            None => return None,
        };
        self.at_client(Proto::Tcp, from.into(), socket.there)
    }

    pub(super) fn of_datagrams(&self, flow: &Tracked) -> Option<Pair> {
        let client = self.all.owner(flow.client.ip(), flow.via).client();
        match client.filter(|client| client.node == self.all.view.me) {
            Some(client) => self.at_client(Proto::Udp, client.ip.into(), flow.to),
            None => self.at_server(Proto::Udp, flow.client.ip(), flow.via, flow.translated_to),
        }
    }

    pub(super) fn of_refusal(&self, flow: &UnmatchedFlow) -> Option<Pair> {
        let client = self.all.owner(flow.from, Via::Host).client();
        let from = client.map_or_else(|| self.normal(flow.from), |client| client.ip.into());
        self.at_client(flow.proto, from, SocketAddr::new(flow.to, flow.port))
    }

    fn at_client(&self, proto: Proto, from: IpAddr, to: SocketAddr) -> Option<Pair> {
        let to = self.behind_relay(proto, from, to).unwrap_or(to);
        let is_lookup = self.all.owner(to.ip(), Via::Host) == Owner::NameServer;
        let is_group = weft_model::objects::is_group(to.ip());
        (!is_lookup && !is_group).then(|| Pair {
            end: End::Client,
            from,
            to: self.normal(to.ip()),
            proto,
            port: to.port(),
        })
    }

    /// Returns a backend for a connection that the daemon relays to a container's published port,
    /// such as from 127.0.0.1. All containers share one virtual IP for this, whose ports differ
    /// between hosts.
    fn behind_relay(&self, proto: Proto, from: IpAddr, to: SocketAddr) -> Option<SocketAddr> {
        let view = self.all.view;
        if from != self.own_host?.ip {
            return None;
        }

        let vip = view.overlay_ip(to.ip())?;
        let service = view.container_ports.iter().find(|service| {
            let mut ports = service.spec.ports.iter();
            service.vip == vip && ports.any(|ports| ports.span().has(proto, to.port()))
        })?;
        let backends = view.selected(service).into_iter();
        let backend = backends.min_by_key(|backend| backend.node != view.me)?;
        Some((backend.ip, service.spec.target(proto, to.port())).into())
    }

    fn at_server(&self, proto: Proto, from: IpAddr, via: Via, to: SocketAddr) -> Option<Pair> {
        let view = self.all.view;
        let server = view.endpoint_at(view.overlay_ip(to.ip())?)?;
        // This host only forwards the flow, and the server's host reports it.
        if server.node != view.me {
            return None;
        }

        let owner = self.all.owner(from, via);
        // A backend that reaches itself through a service sees this address as the client's.
        if owner == Owner::NameServer {
            return None;
        }

        let (end, from) = match owner.client() {
            Some(client) => (End::Server, client.ip.into()),
            None if view.overlay_ip(from).is_some() || self.hosts.contains_key(&from) => {
                (End::Server, self.normal(from))
            }
            None => (End::ServerOfOutside, from),
        };
        Some(Pair {
            end,
            from,
            to: server.ip.into(),
            proto,
            port: to.port(),
        })
    }

    fn normal(&self, ip: IpAddr) -> IpAddr {
        self.all.view.overlay_ip(ip).map_or(ip, IpAddr::from)
    }

    fn is_own(&self, ip: IpAddr) -> bool {
        self.hosts.get(&ip) == Some(&self.all.view.me)
    }

    fn is_published(&self, at: SocketAddr) -> bool {
        let mut spans = self.published.iter();
        self.hosts.contains_key(&at.ip()) && spans.any(|span| span.has(Proto::Tcp, at.port()))
    }
}
