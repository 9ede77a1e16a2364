//! Everything besides the claims that decides about the ports of one host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Starts;
use crate::layout::{ESP_UDP_PORT, VXLAN_PORT};
use crate::objects::{Application, ClosedAt, ClosedPorts, Obstacle, PortReservation, Span};
use crate::view::View;
use crate::{NodeId, Proto};

/// Default port of nodes (`weft up --port`).
const DEFAULT_PORT: u16 = 6783;
const SSH_PORT: u16 = 22;

/// Ports that no host publishes. They apply to TCP and UDP alike, so that users need not remember
/// which.
const FORBIDDEN: [(u16, Obstacle); 4] = [
    (SSH_PORT, Obstacle::Ssh),
    (DEFAULT_PORT, Obstacle::Weft),
    (VXLAN_PORT, Obstacle::Weft),
    (ESP_UDP_PORT, Obstacle::Weft),
];

/// Whether no host publishes this port.
pub fn forbidden(port: u16) -> bool {
    FORBIDDEN.iter().any(|(forbidden, _)| *forbidden == port)
}

#[derive(Clone, Debug)]
pub struct HostFacts {
    pub node: NodeId,
    /// The claims come from this host's own view, so their virtual addresses are valid there.
    pub is_own: bool,
    /// Addresses of the host, as far as they are known.
    pub addrs: BTreeSet<IpAddr>,
    pub reservations: Vec<PortReservation>,
    pub starts: Starts,
    /// Ports that the host serves for nobody. If several entries apply, the first is the reason.
    pub closed: Vec<ClosedPorts>,
    /// Names of programs that hold ports only for the cluster's containers, and get no reservation.
    pub runtimes: BTreeSet<String>,
}

impl HostFacts {
    /// Returns the facts that every member has about a host.
    pub fn of(view: &View, node: NodeId) -> Self {
        let closed = [Proto::Tcp, Proto::Udp].into_iter().flat_map(|proto| {
            FORBIDDEN.map(|(port, obstacle)| {
                ClosedPorts::new(Span::new(proto, port, 1), ClosedAt::All, obstacle)
            })
        });
        let addrs = view
            .member(&node)
            .into_iter()
            .flat_map(|host| &host.host_addrs);
        let reservations = view.reservations_of(node).filter(|one| match &one.holder {
            Application::Project(name) => !view.has_ended(name),
            _ => true,
        });

        Self {
            node,
            is_own: node == view.me,
            addrs: addrs.copied().collect(),
            reservations: reservations.cloned().collect(),
            starts: Starts::default(),
            closed: closed.collect(),
            runtimes: BTreeSet::new(),
        }
    }

    /// `None` is all addresses.
    pub(super) fn has_address(&self, addr: Option<IpAddr>) -> bool {
        addr.is_none_or(|ip| ip.is_loopback() || self.addrs.contains(&ip))
    }

    /// Returns a port among these that SSH or weft needs on this host.
    pub fn forbidden_in(&self, ports: Span) -> Option<&ClosedPorts> {
        let mut forbidden = self.closed.iter().filter(|c| c.obstacle.is_forbidden());
        forbidden.find(|closed| closed.ports.meets(&ports).is_some())
    }
}
