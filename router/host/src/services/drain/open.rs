//! Counts the connections that a drain waits for. All functions that count block.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

use parking_lot::Mutex;
use weft_kernel::WeftNetns;
use weft_model::host::Tracked;
use weft_model::objects::{Endpoint, Service, Span};
use weft_model::view::View;
use weft_model::{AddressPlan, Proto};

use crate::services::listeners::reachable_ports;
use crate::system::listeners::listening;

/// A UDP flow counts as open for this many seconds after its last packet.
const UDP_IDLE_SECONDS: u32 = 2;

/// A container of this host that is drained.
#[derive(Clone, Debug)]
pub(super) struct Served {
    pub(super) endpoint: Endpoint,
    plan: AddressPlan,
    ports: Ports,
    udp_ports: Vec<Span>,
    /// Its name resolves to other containers from now on.
    leaves_name: bool,
    /// A project's virtual IP leads to all of its ports, also those of its outgoing connections.
    has_project_vip: bool,
}

impl Served {
    pub(super) fn of(view: &View, endpoint: &Endpoint, leaves_name: bool) -> Self {
        Self {
            endpoint: endpoint.clone(),
            plan: view.plan,
            ports: Ports::of(view, endpoint),
            udp_ports: udp_targets(view, endpoint).collect(),
            leaves_name,
            has_project_vip: view
                .balanced()
                .any(|service| service.spec.project_vip().is_some() && service.selects(endpoint)),
        }
    }

    fn listening_ports(&self, netns: &OwnedFd, proto: Proto) -> BTreeSet<u16> {
        let sockets = weft_kernel::inside(netns.as_fd(), || listening(proto));
        reachable_ports(&sockets.unwrap_or_default(), &self.endpoint, &self.plan)
    }

    /// Whether clients can come with an earlier answer for its name.
    pub(super) fn expects_late_clients(&self, netns: &OwnedFd) -> bool {
        let mut protocols = [Proto::Tcp, Proto::Udp].into_iter();
        self.leaves_name && protocols.any(|proto| !self.listening_ports(netns, proto).is_empty())
    }

    pub(super) fn count_connections(&self, netns: &OwnedFd) -> usize {
        let mut ports = self.ports.clone();
        if self.leaves_name || self.has_project_vip {
            let listening = self.listening_ports(netns, Proto::Tcp);
            ports.plain.extend(&listening - &ports.with_header);
        }
        ports.count_connections(netns)
    }

    fn serves_udp(&self, server: SocketAddr) -> bool {
        let ip = self.endpoint.ip;
        let addresses: [IpAddr; 2] = [ip.into(), self.plan.v6(ip).into()];
        let mut ports = self.udp_ports.iter();
        addresses.contains(&server.ip()) && ports.any(|span| span.has(Proto::Udp, server.port()))
    }
}

/// Counts the UDP flows that these containers answer, such as those of HTTP/3. A flow without
/// replies can move to another backend at once.
pub(super) fn count_udp_flows(netns: &WeftNetns, containers: &[Served]) -> usize {
    if containers.iter().all(|one| one.udp_ports.is_empty()) {
        return 0;
    }
    // An error counts as one connection, so that the time limit applies.
    let Ok(flows) = netns.active_udp_flows(UDP_IDLE_SECONDS) else {
        return 1;
    };

    let is_served = |flow: &&Tracked| containers.iter().any(|c| c.serves_udp(flow.translated_to));
    flows.iter().filter(is_served).count()
}

/// The connections that had entered the cluster through this host when its drain began, by client
/// and virtual IP. A drain can't keep new ones away, so these don't count.
#[derive(Debug, Default)]
pub struct EnteredConnections(Mutex<Option<BTreeSet<(SocketAddr, SocketAddr)>>>);

impl EnteredConnections {
    /// Makes the next count the first one of a drain.
    pub(super) fn reset(&self) {
        *self.0.lock() = None;
    }

    /// Counts the connections that go to other hosts, and are still open.
    pub(super) fn count(&self, netns: &WeftNetns, view: &View) -> usize {
        let Ok(flows) = netns.flows(Proto::Tcp) else {
            return 1;
        };

        let open = flows.iter().filter(|flow| flow.passes_through(view));
        let open: BTreeSet<_> = open.map(|flow| (flow.client, flow.to)).collect();

        let mut entered = self.0.lock();
        let entered = entered.get_or_insert_with(|| open.clone());
        entered.retain(|connection| open.contains(connection));
        entered.len()
    }
}

/// Ports on which services reach a container.
#[derive(Clone, Debug, Default)]
struct Ports {
    plain: BTreeSet<u16>,
    /// Ports whose connections start with a PROXY protocol header.
    with_header: BTreeSet<u16>,
}

impl Ports {
    fn of(view: &View, endpoint: &Endpoint) -> Self {
        let (proxied, others): (Vec<&Service>, Vec<&Service>) = view
            .balanced()
            .filter(|service| service.spec.project_vip().is_none() && service.selects(endpoint))
            .partition(|service| service.has_proxy_protocol());

        let with_header: BTreeSet<u16> = proxied.into_iter().flat_map(tcp_targets).collect();
        let plain = others
            .into_iter()
            .flat_map(tcp_targets)
            .filter(|port| !with_header.contains(port))
            .collect();
        Self { plain, with_header }
    }

    /// Counts the container's open connections.
    fn count_connections(&self, netns: &OwnedFd) -> usize {
        // An error counts as one connection, so that the time limit applies.
        let count = |ports| weft_kernel::tcp_served(netns.as_fd(), ports).unwrap_or(1);
        // A connection with a header has two ends in the container: to the client and to the
        // server.
        count(&self.plain) + count(&self.with_header).div_ceil(2)
    }
}

/// An external endpoint of this host. It has no sockets here, but all its connections are tracked.
#[derive(Clone, Debug)]
pub(super) struct Forwarded {
    addresses: [IpAddr; 2],
    /// The ports that get no new connections. `None` for all, if another gateway takes over.
    ports: Option<Ports>,
}

impl Forwarded {
    pub(super) fn of(view: &View, endpoint: &Endpoint) -> Self {
        let has_other_gateway = endpoint.is_outside()
            && view.outside_targets().any(|other| {
                other.id != endpoint.id && other.is_same_target(endpoint) && !view.is_down(other)
            });
        Self {
            addresses: [endpoint.ip.into(), view.plan.v6(endpoint.ip).into()],
            ports: (!has_other_gateway).then(|| Ports::of(view, endpoint)),
        }
    }

    fn serves(&self, server: SocketAddr) -> bool {
        let port = server.port();
        let has_port =
            |ports: &Ports| ports.plain.contains(&port) || ports.with_header.contains(&port);
        self.addresses.contains(&server.ip()) && self.ports.as_ref().is_none_or(has_port)
    }
}

/// Counts the open connections to these external endpoints.
pub(super) fn count_forwarded(netns: &WeftNetns, endpoints: &[Forwarded]) -> usize {
    if endpoints.is_empty() {
        return 0;
    }
    // An error counts as one connection, so that the time limit applies.
    let Ok(flows) = netns.flows(Proto::Tcp) else {
        return 1;
    };

    let open = flows.iter().filter(|flow| flow.is_open());
    open.filter(|flow| endpoints.iter().any(|e| e.serves(flow.translated_to)))
        .count()
}

fn tcp_targets(service: &Service) -> impl Iterator<Item = u16> + '_ {
    let tcp = service.targets().filter(|span| span.proto == Proto::Tcp);
    tcp.flat_map(|span| span.first..=span.last)
}

/// Returns the UDP ports of a container that services lead to.
pub(super) fn udp_targets<'a>(
    view: &'a View,
    endpoint: &'a Endpoint,
) -> impl Iterator<Item = Span> {
    let services = view.balanced().filter(|service| service.selects(endpoint));
    services
        .flat_map(Service::targets)
        .filter(|span| span.proto == Proto::Udp)
}
