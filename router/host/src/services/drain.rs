//! Drains containers: all hosts stop sending them new connections, and the open ones end or reach
//! the time limit.
//!
//! ```text
//! endpoint's label --> gossip --> rules of every live host --> each confirms --> connections end
//! ```

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use weft_core::node::{Command, CommandError};
use weft_kernel::WeftNetns;
use weft_model::diagnostics::Question;
use weft_model::objects::{
    Abilities, DrainRequest, Drained, DrainedRow, Endpoint, Liveness, Service, Span, ToDrain, Which,
};
use weft_model::view::View;
use weft_model::{EndpointId, ErrorKind, NodeId, Proto, refers_to_node};

use super::Services;
use super::proxies::LateProxies;
use crate::address_owner::node_name;
use crate::containers::attachments::Attachment;
use crate::error::ApiError;
use crate::reconcile::thread::ApplyError;
use crate::system::connections::POLL_INTERVAL;

/// Timeout for confirmations. Hosts that die while it waits are skipped. Only the death of a slow
/// host may take longer to detect, and the drain then names it as unconfirmed.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a host that could not confirm is queried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Connections that started before the last confirmation may arrive up to this much later.
const DELIVERY_DELAY: Duration = Duration::from_millis(200);

/// Reason why a drained container may still get new connections.
#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    Kernel(#[from] ApplyError),
    #[error("{} still sends new connections there, because it runs an older weft", .0.join(", "))]
    OlderHosts(Vec<String>),
    #[error(transparent)]
    Proxies(#[from] LateProxies),
}

impl Services {
    pub async fn drain(&self, request: DrainRequest) -> Result<Drained, ApiError> {
        let DrainRequest {
            what,
            undo,
            limit_ms,
        } = request;
        let view = self.core.current_view()?;
        let mut chosen = chosen(&view, &what, |id| self.interfaces_of(id))?;
        if matches!(what, ToDrain::Container(_)) {
            // It is stopped once, however many networks it is in.
            chosen.containers.truncate(1);
        }

        for endpoint in &chosen.marked {
            let command = Command::Drain {
                id: endpoint.id,
                begins: !undo,
            };
            self.core.command(command).await?;
        }
        let mut unconfirmed = if chosen.marked.is_empty() {
            None
        } else {
            self.in_force_everywhere().await.err()
        };

        let open = if undo || chosen.marked.is_empty() {
            0
        } else {
            let begin = Instant::now();
            let limit = Duration::from_millis(limit_ms);
            unconfirmed = unconfirmed.or(self
                .wait_for_proxies(&view, limit)
                .await
                .err()
                .map(Unconfirmed::from));
            self.wait_for_connections(&chosen, limit.saturating_sub(begin.elapsed()))
                .await
        };

        let view = self.core.current_view()?;
        Ok(Drained {
            containers: chosen
                .containers
                .iter()
                .map(|e| self.drained_row(&view, e))
                .collect(),
            open,
            unconfirmed: unconfirmed.map(|reason| reason.to_string()),
        })
    }

    /// Returns all endpoints in the network namespace of this one.
    fn interfaces_of(&self, id: EndpointId) -> BTreeSet<EndpointId> {
        let others = self.containers.lock().others_in_netns(&id);
        others
            .iter()
            .map(|other| other.attached.id)
            .chain([id])
            .collect()
    }

    /// Drains a container of this host, or all of them, at the request of another member. Doesn't
    /// wait for open connections.
    pub async fn drain_for_other(&self, id: EndpointId, begins: bool) -> Result<(), Unconfirmed> {
        self.core.command(Command::Drain { id, begins }).await?;
        self.in_force_everywhere().await
    }

    /// Waits until all live hosts apply what this one has written. Returns an error with the names
    /// of hosts that may not apply it.
    async fn in_force_everywhere(&self) -> Result<(), Unconfirmed> {
        let end = Instant::now() + CONFIRM_TIMEOUT;
        self.kernel.apply().await?;
        while let Err(error) = self.core.command(Command::Confirm).await {
            if Instant::now() >= end {
                return Err(error.into());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }

        let view = self.core.current_view().map_err(|error| error.0)?;
        let older = view.lacking(Abilities::HEALTH);
        let older = older.filter(|member| member.liveness != Liveness::Down);
        let names: Vec<String> = older.map(|member| member.name.to_string()).collect();
        if names.is_empty() {
            Ok(())
        } else {
            Err(Unconfirmed::OlderHosts(names))
        }
    }

    /// Counts open connections of services to one or all containers of this host, for another
    /// member.
    pub async fn open_for_member(&self, id: Option<EndpointId>) -> Result<Vec<u8>, ApiError> {
        let view = self.core.current_view()?;
        let requested = view
            .own_endpoints()
            .filter(|e| id.is_none_or(|id| e.id == id));
        let chosen = Chosen::of(&view, requested.cloned().collect());
        Ok(self.open_connections(&chosen).await.to_string().into())
    }

    /// Waits until the services' connections to these containers have ended. Returns how many are
    /// left after `limit`.
    async fn wait_for_connections(&self, chosen: &Chosen, limit: Duration) -> usize {
        let begin = Instant::now();
        let mut end = DrainEnd::new(limit);
        let interval = if chosen.elsewhere.is_empty() && chosen.forwarded.is_empty() {
            POLL_INTERVAL
        } else {
            RETRY_INTERVAL
        };

        loop {
            let open = self.open_connections(chosen).await + self.open_elsewhere(chosen).await;
            if end.is_reached(begin.elapsed(), open) {
                return open;
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Counts connections on other hosts. An older weft can't report them, so they are ignored.
    async fn open_elsewhere(&self, chosen: &Chosen) -> usize {
        let mut open = 0;
        for (node, endpoint) in &chosen.elsewhere {
            let question = Question::Open {
                endpoint: *endpoint,
            };
            let count = self.core.ask_with_retry::<usize>(*node, &question).await;
            open += count.unwrap_or_default();
        }
        open
    }

    async fn open_connections(&self, chosen: &Chosen) -> usize {
        let served: Vec<(OwnedFd, Ports)> = chosen
            .served
            .iter()
            .filter_map(|(id, ports)| Some((self.containers.namespace_of(*id)?, ports.clone())))
            .collect();
        let forwarded = chosen.forwarded.clone();
        let weft_netns = self.weft_netns.clone();
        tokio::task::spawn_blocking(move || {
            let in_containers = served
                .iter()
                .map(|(netns, ports)| ports.count_connections(netns));
            in_containers.sum::<usize>() + count_forwarded(&weft_netns, &forwarded)
        })
        .await
        .unwrap_or_default()
    }

    fn drained_row(&self, view: &View, endpoint: &Endpoint) -> DrainedRow {
        let attachment = self.containers.lock().find(&Which::Id(endpoint.id)).pop();
        let is_still_drained = |e: &Endpoint| e.id == endpoint.id && view.is_draining(e);
        let is_only_backend = view
            .balanced()
            .any(|service| view.backends(service).iter().any(|e| is_still_drained(e)));
        let draining = view.endpoints.iter().any(is_still_drained);
        let is_only_gateway =
            draining && endpoint.is_outside() && !view.failovers().contains_key(&endpoint.ip);

        DrainedRow {
            id: endpoint.id,
            name: endpoint.called(),
            ip: endpoint.ip,
            draining,
            only_healthy: is_only_backend || is_only_gateway,
            node: node_name(view, &endpoint.node),
            pid: attachment.as_ref().and_then(Attachment::pid),
            container: self.containers.engine_id(endpoint.id),
        }
    }
}

/// Decides when a drain ends. Times count from its start.
struct DrainEnd {
    limit: Duration,
    /// Time since which no connection is open.
    idle_since: Option<Duration>,
}

impl DrainEnd {
    fn new(limit: Duration) -> Self {
        Self {
            limit,
            idle_since: None,
        }
    }

    fn is_reached(&mut self, now: Duration, open: usize) -> bool {
        if open > 0 {
            self.idle_since = None;
            return now >= self.limit;
        }

        let idle_since = *self.idle_since.get_or_insert(now);
        now >= self.limit || now - idle_since >= DELIVERY_DELAY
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
            .filter(|service| service.selects(endpoint))
            .partition(|service| service.has_proxy_protocol());

        let with_header: BTreeSet<u16> = proxied.into_iter().flat_map(tcp_targets).collect();
        let plain = others
            .into_iter()
            .flat_map(tcp_targets)
            .filter(|port| !with_header.contains(port))
            .collect();
        Self { plain, with_header }
    }

    /// Counts the container's open connections. Blocks.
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
struct Forwarded {
    addresses: [IpAddr; 2],
    /// The ports that get no new connections. `None` for all, if another gateway takes over.
    ports: Option<Ports>,
}

impl Forwarded {
    fn of(view: &View, endpoint: &Endpoint) -> Self {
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

/// Counts the open connections to these external endpoints. Blocks.
fn count_forwarded(netns: &WeftNetns, endpoints: &[Forwarded]) -> usize {
    if endpoints.is_empty() {
        return 0;
    }
    // An error counts as one connection, so that the time limit applies.
    let Ok(flows) = netns.flows(Proto::Tcp) else {
        return 1;
    };

    let open = flows.iter().filter(|flow| flow.phase.is_some());
    open.filter(|flow| endpoints.iter().any(|e| e.serves(flow.translated_to)))
        .count()
}

/// Containers selected by a request.
#[derive(Debug, Default)]
struct Chosen {
    /// Containers to show to the user.
    containers: Vec<Endpoint>,
    /// Endpoints whose labels must be changed.
    marked: Vec<Endpoint>,
    /// Containers of this host with the ports on which services reach them.
    served: Vec<(EndpointId, Ports)>,
    forwarded: Vec<Forwarded>,
    /// Containers of other hosts: one, or all of a host.
    elsewhere: Vec<(NodeId, Option<EndpointId>)>,
}

impl Chosen {
    /// Selects containers. Those that neither a service nor a proxy may use are left out.
    fn of(view: &View, containers: Vec<Endpoint>) -> Self {
        let has_proxies = super::proxies::hosts(view).next().is_some();
        let is_used =
            |e: &&Endpoint| has_proxies || view.balanced().any(|service| service.selects(e));
        let (here, elsewhere): (Vec<&Endpoint>, Vec<&Endpoint>) =
            containers.iter().partition(|e| e.node == view.me);
        let (external, here): (Vec<&Endpoint>, Vec<&Endpoint>) =
            here.into_iter().partition(|e| e.is_external());
        Self {
            marked: containers.iter().filter(is_used).cloned().collect(),
            forwarded: external.iter().map(|e| Forwarded::of(view, e)).collect(),
            served: here
                .into_iter()
                .map(|e| (e.id, Ports::of(view, e)))
                .collect(),
            elsewhere: elsewhere.iter().map(|e| (e.node, Some(e.id))).collect(),
            containers,
        }
    }
}

fn tcp_targets(service: &Service) -> impl Iterator<Item = u16> + '_ {
    let ports = service.spec.ports.iter();
    let tcp = ports.filter(|port| port.proto == Proto::Tcp);
    tcp.flat_map(|port| {
        let inside = Span::new(port.proto, port.target, port.count);
        inside.first..=inside.last
    })
}

fn chosen(
    view: &View,
    target: &ToDrain,
    interfaces_of: impl Fn(EndpointId) -> BTreeSet<EndpointId>,
) -> Result<Chosen, ApiError> {
    let containers = || view.endpoints.iter().filter(|e| e.is_workload());
    let here = || containers().filter(|e| e.node == view.me);
    match target {
        ToDrain::Endpoint(id) => {
            let found = here().filter(|e| e.id == *id).cloned();
            Ok(Chosen::of(view, found.collect()))
        }
        ToDrain::Container(requested) => {
            // A container in several networks matches only once.
            let mut seen = BTreeSet::new();
            let mut distinct = Vec::new();
            for endpoint in here().filter(|e| is_called(e, requested)) {
                let is_new = seen.insert(interfaces_of(endpoint.id));
                if is_new {
                    distinct.push(endpoint);
                }
            }
            let found = find_one(distinct.into_iter(), requested, "container on this host")?;

            let id = found.id;
            let all = interfaces_of(id);
            let others = here()
                .filter(|e| e.id != id && all.contains(&e.id))
                .cloned();
            Ok(Chosen::of(
                view,
                [found].into_iter().chain(others).collect(),
            ))
        }
        ToDrain::Service(name, backend) => {
            let service = view.service(name.as_str());
            let service =
                service.ok_or_else(|| not_found(format!("there is no service \"{name}\"")))?;
            let backends = containers().filter(|e| service.selects(e));
            let backends = match backend {
                Some(requested) => vec![find_one(
                    backends,
                    requested,
                    &format!("backend of {name}"),
                )?],
                None => backends.filter(|e| e.node == view.me).cloned().collect(),
            };
            if backends.is_empty() {
                Err(not_found(format!(
                    "{name} has no backend on this host; select one on another host with \
                     --backend, or run this there"
                )))
            } else {
                Ok(Chosen::of(view, backends))
            }
        }
        ToDrain::Node(requested) => node(view, requested.as_deref()),
    }
}

fn is_called(endpoint: &Endpoint, requested: &str) -> bool {
    endpoint.is_called(requested)
        || endpoint.ip.to_string() == requested
        || endpoint.id.to_string() == requested
}

/// Finds one endpoint by name, address or id.
fn find_one<'a>(
    among: impl Iterator<Item = &'a Endpoint>,
    requested: &str,
    kind: &str,
) -> Result<Endpoint, ApiError> {
    let found: Vec<&Endpoint> = among.filter(|e| is_called(e, requested)).collect();
    match found[..] {
        [endpoint] => Ok(endpoint.clone()),
        [] => Err(not_found(format!(
            "there is no {kind} named {requested}; see: weft ps"
        ))),
        [..] => {
            let addresses: Vec<String> = found.iter().map(|e| e.ip.to_string()).collect();
            let text = format!(
                "{requested} matches {}; use an address instead",
                addresses.join(", ")
            );
            Err(ApiError::new(ErrorKind::Conflict, text))
        }
    }
}

/// Selects a host's own endpoint, which stands for all of its containers.
fn node(view: &View, requested: Option<&str>) -> Result<Chosen, ApiError> {
    let is_requested = |id: &NodeId| match requested {
        None => *id == view.me,
        Some(requested) => refers_to_node(requested, &node_name(view, id), &id.short()),
    };
    let mut hosts = view.endpoints.iter().filter(|e| e.is_host());
    let host = hosts.find(|e| is_requested(&e.node)).ok_or_else(|| {
        let requested = requested.unwrap_or("this node");
        not_found(format!(
            "{requested} is not a node that is up; see: weft node ls"
        ))
    })?;

    let containers = view.endpoints.iter().filter(|e| e.node == host.node);
    let containers = containers.filter(|e| e.is_workload());
    let elsewhere = if host.node == view.me {
        Vec::new()
    } else {
        vec![(host.node, None)]
    };
    Ok(Chosen {
        marked: vec![host.clone()],
        elsewhere,
        ..Chosen::of(view, containers.cloned().collect())
    })
}

fn not_found(text: String) -> ApiError {
    ApiError::new(ErrorKind::NotFound, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time at which a drain of one second ends, if the connections are counted every
    /// 100 ms.
    fn end_ms(open: &[usize]) -> Option<u64> {
        let mut end = DrainEnd::new(Duration::from_secs(1));
        let mut counts = (0..).step_by(100).zip(open);
        let (time, _) =
            counts.find(|(time, open)| end.is_reached(Duration::from_millis(*time), **open))?;
        Some(time)
    }

    #[test]
    fn drain_waits_for_late_connections_but_not_past_its_limit() {
        assert_eq!(end_ms(&[0, 0, 0]), Some(200));
        assert_eq!(end_ms(&[0, 0, 1, 0, 0, 0]), Some(500));
        assert_eq!(end_ms(&[3; 20]), Some(1000));
    }
}
