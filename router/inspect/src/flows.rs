//! Network flows on this host. The kernel counts them anyway, so reading them costs nothing while
//! nobody asks.

mod backends;
pub mod ended;
pub mod ipfix;
pub mod lines;
pub mod map;
mod pace;
pub(crate) mod placement;
pub(crate) mod refused;
pub mod tap;
pub(crate) mod top;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use weft_host::address_owner::called;
use weft_host::containers::Containers;
use weft_host::core_thread::Core;
use weft_host::error::ApiError;
use weft_host::reconcile::thread::Kernel;
use weft_kernel::{Attempts, Host, TcpFlow, TcpProgress, WeftNetns, tcp_flows, tcp_flows_here};
use weft_model::flows::{FlowRow, Party};
use weft_model::host::Tracked;
use weft_model::objects::Endpoint;
use weft_model::owner::{Addresses, Owner, Via};
use weft_model::view::{View, node_name};
use weft_model::{Label, Proto, ServiceName};

use backends::Backends;
use ended::Ended;
use map::watch::Watch;

/// How far back ended connections are returned. Clients ask more often, and recognize
/// connections by addresses and ports.
const ENDED_WINDOW: Duration = Duration::from_secs(10);

/// Handles that are needed to read the connections of this host and its containers.
#[derive(Clone)]
pub struct Flows {
    pub core: Core,
    pub weft_netns: Arc<WeftNetns>,
    pub host: Arc<Host>,
    pub containers: Arc<Containers>,
    pub kernel: Kernel,
    pub ended: Arc<Ended>,
    pub watch: Arc<Watch>,
}

impl Flows {
    /// Rows of `weft flows`. `ended`: includes connections that ended a moment ago.
    pub async fn list(&self, ended: bool) -> Result<Vec<FlowRow>, ApiError> {
        let view = self.core.current_view()?;
        let begun = Instant::now();
        let since = begun.checked_sub(ENDED_WINDOW).unwrap_or(begun);
        let ended = if ended {
            self.ended_since(since)
        } else {
            Vec::new()
        };

        let tcp = self.connections().await?;
        let tracked = self.without_sockets().await?;
        let all = Addresses::of(&view);
        Ok(with_ended(&all, rows(&all, &tcp, &tracked), &ended))
    }

    /// UDP flows, and the TCP connections that only pass through this host.
    async fn without_sockets(&self) -> Result<Vec<Tracked>, ApiError> {
        let view = self.core.current_view()?;
        let mut flows = self.datagrams().await?;
        if view
            .balanced()
            .any(|service| service.spec.published().next().is_some())
        {
            let netns = self.weft_netns.clone();
            let reading = spawn_blocking(move || netns.flows(Proto::Tcp).unwrap_or_default());
            let tcp = reading.await.map_err(anyhow::Error::from)?;
            flows.extend(tcp.into_iter().filter(|flow| flow.passes_through(&view)));
        }
        Ok(flows)
    }

    /// UDP flows.
    pub async fn datagrams(&self) -> Result<Vec<Tracked>, ApiError> {
        Ok(self.readable_datagrams().await?.unwrap_or_default())
    }

    /// Returns `None` if the UDP flows can't be read.
    async fn readable_datagrams(&self) -> Result<Option<Vec<Tracked>>, ApiError> {
        let weft_netns = self.weft_netns.clone();
        let reading = spawn_blocking(move || weft_netns.datagrams().ok());
        Ok(reading.await.map_err(anyhow::Error::from)?)
    }

    /// TCP connections, by both ends on this host.
    pub async fn connections(&self) -> Result<Vec<TcpFlow>, ApiError> {
        Ok(self.readable_connections(Attempts::Excluded).await?.0)
    }

    /// Also returns the number of containers whose connections can't be read.
    async fn readable_connections(
        &self,
        attempts: Attempts,
    ) -> Result<(Vec<TcpFlow>, usize), ApiError> {
        let containers = self.container_namespaces();
        let host = self.host.clone();
        let view = self.core.current_view()?;
        let netns = self.weft_netns.clone();

        let reading = spawn_blocking(move || {
            let inside = containers
                .values()
                .filter_map(|n| tcp_flows(n.as_fd(), attempts).ok());
            let inside: Vec<Vec<TcpFlow>> = inside.collect();
            let unreadable = containers.len() - inside.len();
            let mut tcp = inside.concat();
            if let Ok(Ok(of_host)) = host.run(move || tcp_flows_here(attempts)) {
                tcp.extend(of_host);
            }

            let all = Addresses::of(&view);
            find_ways(&all, &netns, &mut tcp);
            let mut external = external_ends(&all, &netns);
            if !external.is_empty() {
                let clients: HashSet<_> = tcp.iter().map(client_end).collect();
                external.retain(|flow| !clients.contains(&client_end(flow)));
            }
            ([tcp, external].concat(), unreadable)
        });
        Ok(reading.await.map_err(anyhow::Error::from)?)
    }

    /// Returns the network namespaces of this host's containers by their inode numbers.
    pub(crate) fn container_namespaces(&self) -> BTreeMap<u64, OwnedFd> {
        let targets: Vec<_> = {
            let attachments = self.containers.attachments();
            attachments.all().map(|a| a.target.clone()).collect()
        };

        // Fails if the container has just ended.
        let opened = targets.iter().filter_map(|target| {
            let netns = weft_kernel::open_netns(target).ok()?;
            Some((weft_kernel::netns_number(netns.as_fd()).ok()?, netns))
        });
        opened.collect()
    }
}

fn client_end(flow: &TcpFlow) -> (SocketAddr, Via) {
    if flow.is_answering {
        (flow.there, flow.via)
    } else {
        (flow.here, flow.via)
    }
}

/// Sets the ways of clients whose addresses may exist at several sites. Blocks.
fn find_ways(all: &Addresses, netns: &WeftNetns, flows: &mut [TcpFlow]) {
    let mut ambiguous: Vec<&mut TcpFlow> = flows.iter_mut().collect();
    ambiguous.retain(|flow| flow.is_answering && all.is_ambiguous(flow.there.ip()));
    ambiguous.retain(|flow| is_cluster(all.view, flow.here.ip()));
    if ambiguous.is_empty() {
        return;
    }

    let tracked = netns.flows(Proto::Tcp).unwrap_or_default().into_iter();
    let ways: HashMap<_, _> = tracked
        .map(|flow| ((flow.translated_from, flow.translated_to), flow.via))
        .collect();
    for flow in ambiguous {
        // Only connections from this host's interfaces can bypass connection tracking.
        let via = ways.get(&(flow.there, flow.here));
        flow.via = via.copied().unwrap_or(Via::Host);
    }
}

/// Adds ended connections, except those of which one end is still open and in `rows`.
pub(crate) fn with_ended(
    all: &Addresses,
    mut rows: Vec<FlowRow>,
    ended: &[TcpFlow],
) -> Vec<FlowRow> {
    let open: HashSet<_> = rows.iter().map(FlowRow::key).collect();
    let ended = self::rows(all, ended, &[]).into_iter();
    let ended = ended.filter(|row| !open.contains(&row.key()));
    rows.extend(ended.map(|row| FlowRow { ended: true, ..row }));
    rows
}

/// Rows for traffic within the cluster. A connection between two containers of this host has two
/// ends here, but gets one row.
pub fn rows(all: &Addresses, tcp: &[TcpFlow], tracked: &[Tracked]) -> Vec<FlowRow> {
    let mut backends = Backends::new(all.view);
    let mut rows: BTreeMap<(SocketAddr, Via), FlowRow> = BTreeMap::new();
    let (answering, beginning): (Vec<&TcpFlow>, Vec<&TcpFlow>) =
        tcp.iter().partition(|flow| flow.is_answering);

    for flow in beginning {
        if is_cluster(all.view, flow.here.ip()) {
            rows.insert(client_end(flow), row(all, flow));
        }
    }

    for flow in answering {
        if !is_cluster(all.view, flow.here.ip()) {
            continue;
        }
        let seen = FlowRow {
            backend_of: backends.services(Proto::Tcp, flow.here),
            ..row(all, flow)
        };
        match rows.get_mut(&client_end(flow)) {
            // The other end connected to a service, and this end is the backend.
            Some(row) => {
                row.to = seen.to;
                row.backend_of = seen.backend_of;
            }
            None => drop(rows.insert(client_end(flow), seen)),
        }
    }

    // The clients of this host's LANs have their rows already.
    let has_row =
        |flow: &Tracked| flow.proto == Proto::Tcp && rows.contains_key(&(flow.client, flow.via));
    let others = tracked.iter().filter(|flow| !has_row(flow));
    let others: Vec<FlowRow> = others
        .map(|flow| FlowRow {
            backend_of: backends.services(flow.proto, flow.translated_to),
            ..tracked_row(all, flow)
        })
        .collect();
    rows.into_values().chain(others).collect()
}

fn row(all: &Addresses, flow: &TcpFlow) -> FlowRow {
    let (from, to) = if flow.is_answering {
        (flow.there, flow.here)
    } else {
        (flow.here, flow.there)
    };
    let (sent, received) = if flow.is_answering {
        (flow.received, flow.sent)
    } else {
        (flow.sent, flow.received)
    };

    FlowRow {
        proto: Proto::Tcp,
        from: client(all, from.ip(), flow.via),
        from_port: from.port(),
        to: server(all, to.ip()),
        to_port: to.port(),
        service: service_name(all, to.ip()),
        sent_bytes: Some(sent),
        received_bytes: Some(received),
        rtt_ms: (!flow.rtt.is_zero()).then_some(flow.rtt.as_secs_f64() * 1000.0),
        retransmits: Some(flow.retransmits),
        backend_of: Vec::new(),
        ended: false,
    }
}

fn tracked_row(all: &Addresses, flow: &Tracked) -> FlowRow {
    FlowRow {
        proto: flow.proto,
        from: client(all, flow.client.ip(), flow.via),
        from_port: flow.client.port(),
        to: server(all, flow.translated_to.ip()),
        to_port: flow.to.port(),
        service: service_name(all, flow.to.ip()),
        sent_bytes: None,
        received_bytes: None,
        rtt_ms: None,
        retransmits: None,
        backend_of: Vec::new(),
        ended: false,
    }
}

pub(crate) fn is_cluster(view: &View, ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => view.claims(ip),
        IpAddr::V6(ip) => view.plan.range6().contains(&ip),
    }
}

/// Returns the TCP connections of this host's external endpoints, from connection tracking. They
/// have no round-trip time.
fn external_ends(all: &Addresses, netns: &WeftNetns) -> Vec<TcpFlow> {
    let view = all.view;
    if view.own_externals().next().is_none() {
        return Vec::new();
    }
    let Ok(counters) = netns.accounts() else {
        return Vec::new();
    };

    let mut ends = Vec::new();
    // After an error, these rows are missing until the next call.
    let _ = counters.all(|one| {
        let is_served = view.overlay_ip(one.translated_to.ip()).is_some();
        let client = all.owner(one.from.ip(), one.via).client();
        let server = all.owner(one.translated_to.ip(), Via::Host).server();
        let mut endpoints = client.into_iter().chain(server);
        let is_external = endpoints.any(|e| e.node == view.me && e.is_external());
        if one.proto == Proto::Tcp.number() && !one.is_over && is_served && is_external {
            ends.push(TcpFlow {
                here: one.translated_to,
                there: one.from,
                via: one.via,
                is_answering: true,
                sent: one.received.bytes,
                received: one.sent.bytes,
                rtt: Duration::ZERO,
                retransmits: 0,
                progress: TcpProgress::Normal,
            });
        }
    });
    ends
}

fn client(all: &Addresses, ip: IpAddr, via: Via) -> Party {
    party(all.view, ip, all.owner(ip, via))
}

fn server(all: &Addresses, ip: IpAddr) -> Party {
    match all.owner(ip, Via::Host) {
        // The connection leaves the cluster, as if the machine were not attached.
        Owner::Lan(_) => party(all.view, ip, Owner::Unknown),
        owner => party(all.view, ip, owner),
    }
}

fn service_name(all: &Addresses, ip: IpAddr) -> Option<ServiceName> {
    let service = all.owner(ip, Via::Host).service()?;
    Some(service.spec.name.clone())
}

fn party(view: &View, ip: IpAddr, owner: Owner) -> Party {
    let qualified_names = qualified_names(view, &owner);
    let (name, node) = match owner {
        Owner::Endpoint(endpoint) | Owner::Lan(endpoint) => {
            let node = node_name(view, &endpoint.node);
            (called(view, endpoint), Some(node))
        }
        Owner::Service(service) => (service.spec.name.to_string(), None),
        Owner::NameServer => ("dns".to_owned(), None),
        Owner::Host(_) | Owner::Unknown => (ip.to_string(), None),
    };
    Party {
        name,
        ip,
        node,
        qualified_names,
    }
}

fn names_in_project<'a>(endpoint: &'a Endpoint, service: Option<&'a str>) -> Vec<String> {
    let names = endpoint.names.iter().map(Label::as_str);
    let names = names.chain(endpoint.full_names()).chain(service);
    names
        .filter_map(|name| Some(format!("{}/{name}", endpoint.project()?)))
        .collect()
}

fn qualified_names(view: &View, owner: &Owner) -> Vec<String> {
    match owner {
        Owner::Endpoint(endpoint) => names_in_project(endpoint, None),
        // The client's host does not know the backend, so only names that all backends have count.
        Owner::Service(service) => {
            let backends = view.selected(service).into_iter();
            let mut all = backends.map(|e| names_in_project(e, Some(service.spec.name.as_str())));
            let mut common = all.next().unwrap_or_default();
            for names in all {
                common.retain(|name| names.contains(name));
            }
            common.sort();
            common.dedup();
            common
        }
        Owner::Lan(_) | Owner::NameServer | Owner::Host(_) | Owner::Unknown => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_model::objects::{Endpoint, Member, ServicePort, ServiceSpec};
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId};

    use super::*;

    fn flow(here: &str, there: &str, is_answering: bool) -> TcpFlow {
        TcpFlow {
            here: here.parse().unwrap(),
            there: there.parse().unwrap(),
            via: Via::Host,
            is_answering,
            sent: 10,
            received: 2000,
            rtt: Duration::from_micros(500),
            retransmits: 1,
            progress: TcpProgress::Normal,
        }
    }

    #[test]
    fn connection_between_two_containers_is_one_row_with_both_names() {
        let label = |text: &str| Label::parse(text).unwrap();
        let (me, cluster) = (NodeId([1; 32]), ClusterId([1; 16]));
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(me, cluster, plan);
        view.members.push(Member::new(me, label("h1")));
        for (name, last) in [("client", 5), ("web-1", 6)] {
            let mut endpoint = Endpoint::new(EndpointId([last; 8]), me, [10, 32, 0, last].into());
            endpoint.names = vec![label(name)];
            view.endpoints.push(endpoint);
        }
        let spec = ServiceSpec::new(label("web"), vec![ServicePort::new(Proto::Tcp, 80)]);
        view.services.push(spec.at([10, 47, 0, 9].into()).into());
        let tcp = [
            flow("10.32.0.5:4000", "10.47.0.9:80", false),
            flow("10.32.0.6:8080", "10.32.0.5:4000", true),
            flow("127.0.0.1:5000", "127.0.0.1:22", false),
        ];
        let all = Addresses::of(&view);
        let rows = rows(&all, &tcp, &[]);
        assert_eq!(rows.len(), 1);
        let row = &rows[0];
        assert_eq!(
            (row.from.name.as_str(), row.to.name.as_str()),
            ("client", "web-1")
        );
        assert_eq!((row.to_port, row.service.clone()), (80, Some(label("web"))));
        assert_eq!((row.sent_bytes, row.received_bytes), (Some(10), Some(2000)));
        // If only the server's end is here, the direction is reversed.
        let answered = super::rows(&all, &tcp[1..2], &[]);
        assert_eq!(answered[0].sent_bytes, Some(2000));
        assert_eq!(answered[0].from.name, "client");
    }
}
