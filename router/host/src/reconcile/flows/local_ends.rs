//! Finds the ends of TCP connections that are on this host or behind it.
//!
//! | source | shows |
//! |---|---|
//! | sockets of containers and of the host | direct connections, which are mostly not tracked |
//! | connection tracking in weft's namespace | backends of virtual IPs, and machines outside |
//! | connection tracking on the host | backends that kube-proxy has selected |

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use weft_kernel::{Host, KernelError, TcpEnd, TcpFlow, TcpLink, WeftNetns, tcp_established_here};
use weft_model::Proto;
use weft_model::host::{TcpPhase, Tracked};
use weft_model::objects::{Endpoint, Span};
use weft_model::owner::Via;
use weft_model::view::View;

use super::departures::Departures;
use crate::reconcile::namespaces::Namespaces;

/// Handles that are needed to read the connections.
pub(super) struct Sources<'a> {
    pub(super) netns: &'a WeftNetns,
    pub(super) host: &'a Host,
    pub(super) containers: &'a dyn Namespaces,
}

impl Sources<'_> {
    /// Returns the local ends of the established connections with these endpoints, each with
    /// the endpoint's address.
    pub(super) fn connected_with(
        &self,
        view: &View,
        departures: &Departures,
    ) -> Result<Vec<(TcpEnd, Ipv4Addr)>, KernelError> {
        let among = |end: SocketAddr| {
            let ip = view.overlay_ip(end.ip());
            ip.filter(|ip| departures.addresses.contains(ip))
        };

        let mut tracked = self.netns.flows(Proto::Tcp)?;
        let of_lans = servers_of_lans(view, departures, &tracked);
        tracked.extend(&departures.deleted);
        tracked.retain(|flow| {
            flow.has_unaware_end() && among(flow.client).or(among(flow.translated_to)).is_some()
        });
        // The host may track many connections, and most endpoints end without leaving any.
        if !tracked.is_empty() {
            follow_detours(view, &mut tracked, self.host.flows(Proto::Tcp)?);
        }

        let mut ends = Vec::new();
        for flow in self.container_sockets()? {
            let link = own_endpoint(view, flow.here).and_then(veth);
            ends.push((link.map(|link| socket_end(&flow, link)), flow.there));
        }
        for flow in self.host.run(tcp_established_here)?.unwrap_or_default() {
            let link = if flow.is_answering {
                TcpLink::HostServer
            } else {
                TcpLink::HostClient
            };
            ends.push((Some(socket_end(&flow, link)), flow.there));
        }
        for flow in &tracked {
            ends.push((client_end(view, flow), flow.translated_to));
            ends.push((server_end(view, flow), flow.client));
        }

        // Connection tracking comes last, because it knows for sure which end is the client.
        let found: BTreeMap<_, _> = ends
            .into_iter()
            .filter_map(|(end, other)| Some((end?, among(other)?)))
            .map(|(end, other)| ((end.here, end.there), (end, other)))
            .collect();
        Ok(found.into_values().chain(of_lans).collect())
    }

    /// A container whose namespace can't be read has ended.
    fn container_sockets(&self) -> Result<Vec<TcpFlow>, KernelError> {
        let each = weft_kernel::inside_each(|| self.containers.open_each(), tcp_established_here)?;
        Ok(each.into_iter().filter_map(Result::ok).flatten().collect())
    }
}

/// Returns the local servers of the machines of ended LANs, each with the LAN's address.
fn servers_of_lans(
    view: &View,
    departures: &Departures,
    tracked: &[Tracked],
) -> Vec<(TcpEnd, Ipv4Addr)> {
    // These machines remain clients of published ports, and this host can't tell by which address
    // they came.
    let is_published = |server: &Endpoint, port| {
        view.publishing().any(|service| {
            let mut published = service.spec.published();
            published.any(|(_, to)| Span::new(to.proto, to.target, to.count).has(Proto::Tcp, port))
                && service.selects(server)
        })
    };

    let established = tracked.iter().filter(|flow| is_established(flow));
    let ends = established.filter_map(|flow| {
        let lan = departures.lan_of(flow)?;
        let server = own_endpoint(view, flow.translated_to)?;
        let end = server_end(view, flow)?;
        (!is_published(server, end.here.port())).then_some((end, lan))
    });
    ends.collect()
}

/// Replaces the flows that the host translates back into the cluster by the host's entries, which
/// show the real server.
fn follow_detours(view: &View, tracked: &mut Vec<Tracked>, mut on_host: Vec<Tracked>) {
    let is_inside = |end: SocketAddr| view.overlay_ip(end.ip()).is_some();
    on_host.retain(|flow| {
        let is_detour =
            is_inside(flow.client) && !is_inside(flow.to) && is_inside(flow.translated_to);
        is_detour && is_established(flow)
    });

    let detours: BTreeSet<_> = on_host.iter().map(|flow| (flow.client, flow.to)).collect();
    tracked.retain(|flow| !detours.contains(&(flow.translated_from, flow.translated_to)));
    tracked.append(&mut on_host);
}

pub(super) fn is_established(flow: &Tracked) -> bool {
    flow.phase == Some(TcpPhase::Established)
}

/// Returns the client's end of a flow in weft's namespace, unless the flow came from a peer.
pub(super) fn client_end(view: &View, flow: &Tracked) -> Option<TcpEnd> {
    let through_host = || entered_through_host(view, flow).then_some(TcpLink::HostClient);
    let link = own_endpoint(view, flow.client).and_then(veth);
    Some(TcpEnd {
        here: flow.client,
        there: flow.to,
        link: link.or_else(through_host)?,
    })
}

/// Returns the server's end of a flow in weft's namespace, unless the flow goes to a peer.
pub(super) fn server_end(view: &View, flow: &Tracked) -> Option<TcpEnd> {
    let server = flow.translated_to;
    let link = match view.overlay_ip(server.ip()) {
        Some(_) => veth(own_endpoint(view, server)?),
        None => None,
    };
    Some(TcpEnd {
        here: server,
        there: flow.translated_from,
        link: link.unwrap_or(TcpLink::HostServer),
    })
}

/// Whether the client is a program of this host or a machine of its LANs, or this host balanced the
/// flow for a client outside the cluster.
fn entered_through_host(view: &View, flow: &Tracked) -> bool {
    let is_balanced = flow.to != flow.translated_to;
    let client = flow.client.ip();
    match view.overlay_ip(client) {
        Some(ip) => view
            .endpoint_at(ip)
            .is_some_and(|e| e.is_host() && (is_balanced || e.node == view.me)),
        None => {
            let mut subnets = view.own_externals().flat_map(|e| e.subnets());
            // Another site may use the same subnet.
            is_balanced || (flow.via == Via::Host && subnets.any(|subnet| subnet.contains(&client)))
        }
    }
}

fn socket_end(flow: &TcpFlow, link: TcpLink) -> TcpEnd {
    TcpEnd {
        here: flow.here,
        there: flow.there,
        link,
    }
}

fn own_endpoint(view: &View, end: SocketAddr) -> Option<&Endpoint> {
    let endpoint = view.endpoint_at(view.overlay_ip(end.ip())?)?;
    (endpoint.node == view.me).then_some(endpoint)
}

fn veth(endpoint: &Endpoint) -> Option<TcpLink> {
    let link = TcpLink::Veth(endpoint.id, endpoint.ip);
    endpoint.has_own_interface().then_some(link)
}
