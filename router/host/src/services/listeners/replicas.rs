//! Decides what this host reports about the [`Listeners`] of its replicas. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use weft_model::host::BackendAddr;
use weft_model::objects::{Endpoint, Listeners};
use weft_model::view::View;
use weft_model::{AddressPlan, EndpointId, Proto};

use crate::system::listeners::{Acceptance, acceptance};

/// The reasons for watching a replica's listeners. They are read at once if any of them changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Watch {
    /// Single TCP ports that the services of several replicas lead to.
    ports: BTreeSet<u16>,
    /// Ports that the daemon forwards to loopback, after a PROXY protocol header.
    proxied: BTreeSet<u16>,
    /// Ports at which it has just refused a connection.
    refused: BTreeSet<u16>,
    /// One of these services has no other replica that takes connections.
    is_needed: bool,
}

/// Returns this host's containers that share a TCP service with another backend.
pub(super) fn watches(
    view: &View,
    refusing: &BTreeSet<BackendAddr>,
) -> BTreeMap<EndpointId, Watch> {
    let mut watches: BTreeMap<EndpointId, Watch> = BTreeMap::new();
    if !view.own_endpoints().any(Endpoint::is_workload) {
        return watches;
    }

    let serves = |e: &Endpoint| !view.is_draining(e) && e.health().listeners == Listeners::Open;
    for service in view.balanced().filter(|s| s.has_port_of(Proto::Tcp)) {
        let backends = view.selected(service);
        if backends.len() < 2 {
            continue;
        }

        for own in backends.iter().filter(|e| e.node == view.me) {
            let watch = watches.entry(own.id).or_default();
            watch.ports.extend(service.single_tcp_targets());
            if service.has_proxy_protocol() {
                watch.proxied.extend(service.single_tcp_targets());
            }
            let refused = refusing.iter().filter(|backend| *backend.ip() == own.ip);
            watch.refused.extend(refused.map(BackendAddr::port));
            watch.is_needed |= !backends.iter().any(|e| e.id != own.id && serves(e));
        }
    }
    watches
}

/// Returns the ports on which other containers can reach one of a container's `sockets`.
pub fn reachable_ports(
    sockets: &[SocketAddr],
    endpoint: &Endpoint,
    plan: &AddressPlan,
) -> BTreeSet<u16> {
    let addresses = [endpoint.ip.into(), plan.v6(endpoint.ip).into()];
    let accepts = |at: SocketAddr| acceptance(sockets, at) == Acceptance::Yes;
    let ports = sockets.iter().map(SocketAddr::port);
    ports
        .filter(|port| {
            addresses
                .iter()
                .any(|ip| accepts(SocketAddr::new(*ip, *port)))
        })
        .collect()
}

impl Watch {
    /// Returns the ports that reach a server.
    pub(super) fn open_ports(
        &self,
        sockets: &[SocketAddr],
        reachable: BTreeSet<u16>,
    ) -> BTreeSet<u16> {
        let ports = sockets.iter().map(SocketAddr::port);
        let proxied = ports.filter(|port| self.proxied.contains(port));
        proxied.chain(reachable).collect()
    }

    /// `has_listened`: the container has had an open port since its start.
    pub(super) fn judge(&self, open: &BTreeSet<u16>, has_listened: bool) -> Listeners {
        let closed = self.ports.difference(open).copied();
        let closed: BTreeSet<u16> = closed.take(Listeners::MAX_CLOSED).collect();
        if open.is_empty() && !has_listened {
            Listeners::Starting
        } else if closed.is_empty() {
            Listeners::Open
        } else {
            Listeners::Closed(closed)
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_model::{ClusterId, NodeId};

    use super::*;

    fn judged(sockets: &[&str], proxied: &[u16], has_listened: bool) -> Listeners {
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([1; 16])).unwrap();
        let endpoint = Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 7].into());
        let sockets = Vec::from_iter(sockets.iter().map(|at| at.parse().unwrap()));
        let watch = Watch {
            ports: [80, 443].into(),
            proxied: proxied.iter().copied().collect(),
            ..Watch::default()
        };
        let open = watch.open_ports(&sockets, reachable_ports(&sockets, &endpoint, &plan));
        watch.judge(&open, has_listened)
    }

    #[test]
    fn only_listeners_that_clients_reach_open_a_port() {
        let closed = |ports: &[u16]| Listeners::Closed(ports.iter().copied().collect());
        assert_eq!(judged(&["127.0.0.1:80"], &[], false), Listeners::Starting);
        assert_eq!(judged(&["127.0.0.1:80"], &[], true), closed(&[80, 443]));
        assert_eq!(judged(&["127.0.0.1:80"], &[80], false), closed(&[443]));
        assert_eq!(
            judged(&["10.32.0.7:80", "[::]:443"], &[], false),
            Listeners::Open
        );
    }
}
