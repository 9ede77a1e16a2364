//! Keeps clients away from Docker's containers while these start and stop, and tells `weft compose`
//! whether a container serves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tracing::debug;
use weft_compose::replicas::crashed_hosts;
use weft_core::node::Command;
use weft_host::containers::stops::{StopCause, Until};
use weft_host::engine::summary::Summary;
use weft_host::error::ApiError;
use weft_host::services::listeners::reachable_ports;
use weft_host::system::listeners::listening;
use weft_model::compose::{ProjectVips, Replica, UnreadyHosts};
use weft_model::objects::{
    Condition, ContainerPorts, Endpoint, Listeners, ServiceState, query_name,
};
use weft_model::view::{View, node_name};
use weft_model::{EndpointId, Label, Proto};

use super::Driver;

/// A container that still runs this long after its timeout has ignored a signal of `docker kill`.
pub(super) const KILL_MARGIN: Duration = Duration::from_secs(5);
/// The number that Docker gives to `SIGRTMIN`.
const FIRST_REALTIME_SIGNAL: i32 = 34;

impl Driver {
    /// Returns the container if the signal is to end it. Other signals often reload a server.
    pub(super) fn stopping(&self, container: &str, signal: Option<i32>) -> Option<Arc<Summary>> {
        let summary = self.private.summary_of(container)?;
        let stopping = [
            Some(Signal::SIGKILL as i32),
            signal_number(&summary.stop_signal),
        ];
        stopping.contains(&Some(signal?)).then_some(summary)
    }

    pub(super) fn on_signal(&self, container: &str, signal: Option<i32>) {
        let Some(summary) = self.stopping(container, signal) else {
            return;
        };
        let Some(view) = self.core.view() else {
            return;
        };

        let ids = self.containers.endpoints_of(container);
        let until = Until::Time(Instant::now() + summary.stop_timeout + KILL_MARGIN);
        for endpoint in view.own_endpoints().filter(|e| ids.contains(&e.id)) {
            if has_alternative(&view, endpoint) {
                self.containers
                    .stops
                    .mark(endpoint.id, StopCause::Signal, until);
            }
        }
    }

    /// Ends the marks of a container that has started. Its events can be late.
    pub(super) fn on_start(&self, container: &str) {
        if !self.containers.stops.marked().is_empty() {
            let ids = self.containers.endpoints_of(container);
            let stops = &self.containers.stops;
            stops.end(|id, cause, _| ids.contains(&id) && cause == StopCause::Signal);
        }
    }

    /// Stores whether a starting container joins replicas that serve, before its record gets ports
    /// or names. It then gets no connections until it listens.
    pub(super) async fn announce_start(
        &self,
        view: &View,
        id: EndpointId,
        joins_replicas: impl FnOnce() -> bool,
    ) {
        let Some(endpoint) = view
            .own_endpoints()
            .find(|e| e.id == id && !e.is_described())
        else {
            return;
        };

        let listeners = match joins_replicas() {
            true => Listeners::Starting,
            false => Listeners::Open,
        };
        if endpoint.health().listeners != listeners
            && let Err(error) = self
                .core
                .command(Command::SetListeners { id, listeners })
                .await
        {
            debug!(endpoint = %id, %error, "can't report that it does not listen yet");
        }
    }

    /// Returns this host's containers of a project.
    pub async fn replicas(&self, project: &str) -> Result<Vec<Replica>, ApiError> {
        let view = self.core.current_view()?;
        // A closed port is no failure while the container's check says that it is starting.
        let mut unready = BTreeMap::from_iter(view.passed_over());
        unready.extend(view.unhealthy());
        let mut replicas = Vec::new();
        for summary in self.private.summaries() {
            if summary.project() != Some(project) || summary.is_one_off() {
                continue;
            }

            let ids = self.containers.endpoints_of(&summary.details.id);
            let endpoints = view.own_endpoints().filter(|e| ids.contains(&e.id));
            let endpoints: Vec<&Endpoint> = endpoints.filter(|e| e.is_described()).collect();
            let netns = endpoints
                .first()
                .and_then(|e| self.containers.namespace_of(e.id));
            let read = move || weft_kernel::inside(netns?.as_fd(), || listening(Proto::Tcp)).ok();
            let sockets = tokio::task::spawn_blocking(read).await.ok().flatten();

            let sockets = sockets.unwrap_or_default();
            replicas.push(replica(&view, &unready, &summary, &endpoints, &sockets));
        }
        Ok(replicas)
    }

    pub fn project_vips(&self, project: &str) -> Result<ProjectVips, ApiError> {
        let view = self.core.current_view()?;
        let specs = view.services.iter().map(|service| &service.spec);
        let own = specs.filter(|spec| spec.project_vip().is_some_and(|vip| vip.project == project));
        Ok(ProjectVips {
            services: own.cloned().collect(),
            may_publish: view.may_publish(&view.me),
        })
    }
}

/// Whether a TCP service has a backend with one of these names in this project.
pub(super) fn joins_replicas(view: &View, names: &[Label], project: Option<&str>) -> bool {
    let mut replicas = view.endpoints.iter().filter(|e| {
        !e.is_spare && e.project() == project && e.names.iter().any(|name| names.contains(name))
    });
    replicas.any(|replica| {
        view.balanced()
            .any(|service| service.has_port_of(Proto::Tcp) && service.selects(replica))
    })
}

/// Whether another container in the network of this one publishes one of these ports.
pub(super) fn has_neighbour_with(view: &View, id: EndpointId, ports: &[ContainerPorts]) -> bool {
    let network = view
        .own_endpoints()
        .find(|e| e.id == id)
        .map(|e| &e.network);
    let mut neighbours = view
        .endpoints
        .iter()
        .filter(|e| Some(&e.network) == network);
    neighbours
        .any(|e| e.is_described() && e.published_ports().iter().any(|one| ports.contains(one)))
}

/// Whether another container shares a name or a service with this one.
fn has_alternative(view: &View, endpoint: &Endpoint) -> bool {
    let mut others = view.endpoints.iter().filter(|e| e.id != endpoint.id);
    let mut services = view.balanced().filter(|service| service.selects(endpoint));
    others.any(|other| other.is_replica_of(endpoint))
        || services.any(|service| view.selected(service).len() > 1)
}

fn replica(
    view: &View,
    unready: &BTreeMap<EndpointId, Condition>,
    summary: &Summary,
    endpoints: &[&Endpoint],
    sockets: &[SocketAddr],
) -> Replica {
    let open = endpoints
        .iter()
        .flat_map(|e| reachable_ports(sockets, e, &view.plan));
    let open_ports: BTreeSet<u16> = open.collect();
    let services = view
        .balanced()
        .filter(|service| endpoints.iter().any(|e| service.selects(e)));
    let services: Vec<_> = services.collect();

    let is_announced = |endpoint: &&Endpoint| {
        let mut open = open_ports.iter();
        !unready.contains_key(&endpoint.id)
            && endpoint.health().stopping.is_none()
            && !open.any(|port| endpoint.health().listeners.lacks(*port))
    };
    let has_records = !endpoints.is_empty() || summary.on_weft().next().is_none();
    let has_substitute = |endpoint: &&Endpoint| {
        let remote = view.endpoints.iter().filter(|other| other.node != view.me);
        view.has_substitute(
            endpoint,
            remote.filter(|other| other.is_replica_of(endpoint)),
        )
    };

    let service = summary.service().unwrap_or_default();
    let name = query_name(service);
    let mut remote = view.endpoints.iter().filter(|other| {
        let is_replica = other.project() == summary.project() && other.has_name(&name);
        is_replica && other.node != view.me && !other.is_spare
    });

    let mut unready_on = unready_hosts(view, unready, remote.clone());
    let project = summary.project().unwrap_or_default();
    unready_on
        .failing
        .extend(crashed_hosts(view, project, service));

    let has_engine_check = summary.state == ServiceState::Healthy || summary.condition().is_some();
    Replica {
        id: summary.details.id.clone(),
        name: summary.details.name.clone(),
        service: service.to_owned(),
        state: summary.state,
        stop_timeout_secs: summary.stop_timeout.as_secs(),
        is_on_weft: summary.on_weft().next().is_some(),
        has_anonymous_volume: summary.data.iter().any(|mount| !mount.is_lasting()),
        has_remote_substitute: endpoints.iter().any(has_substitute),
        running_on: remote
            .clone()
            .filter(|other| view.answers(&other.node))
            .filter(|other| !view.is_draining(other) || view.is_finishing(other))
            .map(|other| node_name(view, &other.node))
            .collect(),
        unready_on,
        is_served_elsewhere: remote
            .any(|other| !unready.contains_key(&other.id) && !view.is_finishing(other)),
        has_check: has_engine_check
            || endpoints.iter().any(|e| e.own_check().is_some())
            || services.iter().any(|service| service.spec.health.is_some()),
        is_ready: matches!(summary.state, ServiceState::Running | ServiceState::Healthy)
            && has_records
            && endpoints.iter().all(is_announced),
        balanced_ports: services
            .iter()
            .flat_map(|s| s.single_tcp_targets())
            .collect(),
        open_ports,
    }
}

fn unready_hosts<'a>(
    view: &View,
    unready: &BTreeMap<EndpointId, Condition>,
    replicas: impl Iterator<Item = &'a Endpoint>,
) -> UnreadyHosts {
    let mut hosts = UnreadyHosts::default();
    for one in replicas.filter(|one| view.answers(&one.node) && !view.is_draining(one)) {
        let Some(&condition) = unready.get(&one.id) else {
            continue;
        };
        let host = node_name(view, &one.node);
        if condition == Condition::Starting || one.health().listeners == Listeners::Starting {
            hosts.starting.insert(host);
        } else {
            hosts.failing.insert(host);
        }
    }
    hosts
}

/// Parses a container's stop signal, such as `SIGQUIT`, `QUIT`, `3` or `SIGRTMIN+3`.
fn signal_number(text: &str) -> Option<i32> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    if name.is_empty() {
        return Some(Signal::SIGTERM as i32);
    }
    if let Some(offset) = name.strip_prefix("RTMIN+") {
        return FIRST_REALTIME_SIGNAL.checked_add(offset.parse().ok()?);
    }

    let named = format!("SIG{name}").parse::<Signal>().ok();
    named.map(|signal| signal as i32).or(name.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_signal_is_read_in_each_of_docker_s_forms() {
        let numbers = ["", "SIGQUIT", "winch", "2", "SIGRTMIN+3", "SIGNONE"].map(signal_number);
        assert_eq!(
            numbers,
            [Some(15), Some(3), Some(28), Some(2), Some(37), None]
        );
    }
}
