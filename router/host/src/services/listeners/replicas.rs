//! Decides what this host reports about the [`Listeners`] of its replicas. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_kernel::{Listener, Unfinished};
use weft_lb::{AcceptQueue, QueueReading};
use weft_model::objects::{Endpoint, Listeners};
use weft_model::view::View;
use weft_model::{AddressPlan, EndpointId, Proto};

use crate::system::listeners::{Acceptance, acceptance};

/// A port counts as open for this long after its listener has closed. Retries bridge such a gap,
/// whereas a report would move clients with affinity for good.
const GAP: Duration = Duration::from_millis(600);

/// The reasons for watching a replica's listeners. They are read at once if any of them changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Watch {
    /// Single TCP ports that its services lead to.
    pub(super) ports: BTreeSet<u16>,
    /// Another backend could take its clients. Otherwise the reports serve only for diagnosis.
    pub(super) has_replicas: bool,
    /// Ports that the daemon forwards to loopback, after a PROXY protocol header.
    proxied: BTreeSet<u16>,
    /// One of these services has no other replica that takes connections.
    is_needed: bool,
}

/// Returns this host's containers that are backends of a TCP service.
pub(super) fn watches(view: &View) -> BTreeMap<EndpointId, Watch> {
    let mut watches: BTreeMap<EndpointId, Watch> = BTreeMap::new();
    if !view.own_endpoints().any(Endpoint::is_workload) {
        return watches;
    }

    let serves = |e: &Endpoint| !view.is_draining(e) && e.health().listeners == Listeners::Open;
    for service in view.balanced().filter(|s| s.has_port_of(Proto::Tcp)) {
        let backends = view.selected(service);
        for own in backends.iter().filter(|e| e.node == view.me) {
            let watch = watches.entry(own.id).or_default();
            watch.ports.extend(service.single_tcp_targets());
            watch.has_replicas |= backends.len() > 1;
            if service.has_proxy_protocol() {
                watch.proxied.extend(service.single_tcp_targets());
            }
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

/// The earlier readings of one run of a replica.
#[derive(Default)]
pub(super) struct History {
    /// Ports that count as open, and since when each has had no listener.
    open: BTreeMap<u16, Option<Instant>>,
    queues: BTreeMap<u16, AcceptQueue>,
}

impl History {
    /// Whether connections were waiting at the last reading.
    pub(super) fn has_queue(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Adds the ports that have only just closed to those that are `open`.
    pub(super) fn bridge_gaps(&mut self, open: BTreeSet<u16>, now: Instant) -> BTreeSet<u16> {
        self.open
            .retain(|_, closed| now < *closed.get_or_insert(now) + GAP);
        self.open.extend(open.into_iter().map(|port| (port, None)));
        self.open.keys().copied().collect()
    }

    /// Returns the ports at which the program has stopped accepting.
    pub(super) fn stalled(
        &mut self,
        listeners: &[Listener],
        sockets: &[Unfinished],
        now: Instant,
    ) -> BTreeSet<u16> {
        let mut readings: BTreeMap<u16, QueueReading> = BTreeMap::new();
        for listener in listeners {
            if listener.waiting > 0 && !listener.at.ip().is_loopback() {
                let reading = readings.entry(listener.at.port()).or_default();
                reading.length += listener.waiting;
                reading.is_full |= listener.is_full;
            }
        }
        for socket in sockets {
            if let Some(reading) = readings.get_mut(&socket.here.port()) {
                match socket.is_accepted {
                    true => reading.accepted.insert(socket.id),
                    false => reading.waiting.insert(socket.id),
                };
            }
        }

        self.queues.retain(|port, _| readings.contains_key(port));
        let stalled = readings.into_iter().filter_map(|(port, reading)| {
            let queue = self.queues.entry(port).or_default();
            queue.update(reading, now).then_some(port)
        });
        stalled.collect()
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
    fn a_short_gap_closes_no_port() {
        let start = Instant::now();
        let mut history = History::default();
        let readings = [
            (0, true),
            (5000, false),
            (5250, true),
            (5500, false),
            (6250, false),
        ];
        let open = readings.map(|(millis, is_open)| {
            let open = is_open.then_some(80).into_iter().collect();
            history
                .bridge_gaps(open, start + Duration::from_millis(millis))
                .len()
        });
        assert_eq!(open, [1, 1, 1, 1, 0]);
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
