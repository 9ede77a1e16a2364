//! Metrics for Prometheus in the OpenMetrics format (`--metrics`). They are computed for each
//! request from what the daemon counts anyway.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tracing::{debug, info, warn};
use weft_host::error::ApiError;
use weft_host::publish::is_here;
use weft_host::reconcile::unmatched::UnmatchedRows;
use weft_host::warning::DaemonWarning;
use weft_model::control::{DnsCounters, PeerRow, Status};
use weft_model::health::ServiceHealth;
use weft_model::objects::{ConnectionReport, Liveness, NetworkRow, ServiceRow};
use weft_model::ports::PortTable;
use weft_model::waits::Usage;

use crate::Daemon;

/// Delay before listening is tried again. An address of the cluster exists only after the host's
/// interface.
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Limit for concurrent clients.
const MAX_CLIENTS: usize = 8;
/// Timeout for the head of a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

type Labels = Vec<(&'static str, String)>;
type Gauges = Family<Labels, Gauge<f64, AtomicU64>>;
type Counters = Family<Labels, Counter>;

/// Serves `/metrics` and `/ready` for as long as the daemon lives.
pub(crate) async fn serve(daemon: Arc<Daemon>, at: SocketAddr) {
    let listener = listen(&daemon, at).await;
    info!(%at, "metrics");

    let router = axum::Router::new()
        .route("/metrics", get(metrics))
        .route("/ready", get(ready))
        .with_state(daemon);

    let slots = Arc::new(Semaphore::new(MAX_CLIENTS));
    loop {
        let Ok(slot) = slots.clone().acquire_owned().await else {
            return;
        };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };

        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(async move {
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service);
            if let Err(error) = connection.await {
                debug!(%error, "a client of the metrics failed");
            }
            drop(slot);
        });
    }
}

async fn listen(daemon: &Daemon, at: SocketAddr) -> TcpListener {
    loop {
        let refused = match TcpListener::bind(at).await {
            Ok(listener) => {
                daemon.metrics.set(Vec::new());
                return listener;
            }
            Err(error) => DaemonWarning::MetricsRefused {
                at,
                why: error.to_string(),
            },
        };

        let is_new = daemon.metrics.set(vec![refused.clone()]);
        if is_new {
            warn!("{refused}");
        }
        tokio::time::sleep(LISTEN_RETRY_INTERVAL).await;
    }
}

async fn ready(
    State(daemon): State<Arc<Daemon>>,
    RawQuery(query): RawQuery,
) -> (StatusCode, String) {
    let answer = daemon.readiness(query.as_deref()).await;
    let status = match answer.ready {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("{answer}\n"))
}

async fn metrics(State(daemon): State<Arc<Daemon>>, headers: HeaderMap) -> Response {
    let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    let is_modern = accepted.is_some_and(|types| types.contains("application/openmetrics-text"));

    match render(&daemon).await {
        Ok(text) if is_modern => ([(CONTENT_TYPE, OPENMETRICS)], text).into_response(),
        Ok(text) => ([(CONTENT_TYPE, PROMETHEUS)], older(&text)).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.0.text).into_response(),
    }
}

async fn render(daemon: &Daemon) -> Result<String, ApiError> {
    let mut registry = Registry::default();
    of_process(&mut registry);

    let weft = registry.sub_registry_with_prefix("weft");
    let status = daemon.status().await?;
    of_host(weft, &status);
    of_questions(weft, status.questions);
    of_peers(weft, &daemon.peers().rows().await?);
    of_services(weft, &daemon.service_rows()?);
    match daemon.services().own_connections().await {
        Ok(report) => of_backends(weft, &report),
        Err(error) => warn!(error = %error.0, "the metrics lack the connections of backends"),
    }

    let publishing = daemon.publisher().publishing().await;
    let view = daemon.core.current_view()?;
    of_health(weft, &weft_compose::health::of_view(&view));
    of_published_ports(weft, &publishing.table(&view));
    of_networks(weft, &daemon.networks()?);

    let mut containers: Vec<Usage> = daemon
        .container_usage(&view)
        .into_iter()
        .map(|(_, usage)| usage)
        .collect();
    // Of several values for a limit, the last one is shown.
    containers.sort_by_key(|usage| usage.used * 1000 / usage.max.max(1));
    of_limits(weft, &[daemon.usage(&view).await, containers].concat());
    of_policy(weft, &daemon.kernel.status().recorded.rows);

    let mut text = String::new();
    encode(&mut text, &registry).map_err(|error| ApiError::from(anyhow::Error::from(error)))?;
    Ok(text)
}

/// Converts OpenMetrics to Prometheus's own format, in which metadata has the full name of a
/// counter, and there are no units and no end marker.
fn older(text: &str) -> String {
    let counters: BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();

    let mut older = String::new();
    for line in text.lines() {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some("UNIT" | "EOF"), ..) => {}
            (Some("#"), Some(what), Some(name), Some(rest)) if counters.contains(name) => {
                older += &format!("# {what} {name}_total {rest}\n");
            }
            _ => older += &format!("{line}\n"),
        }
    }
    older
}

fn gauges(registry: &mut Registry, name: &str, help: &str) -> Gauges {
    let family = Gauges::default();
    registry.register(name, help, family.clone());
    family
}

fn seconds(registry: &mut Registry, name: &str, help: &str) -> Gauges {
    let family = Gauges::default();
    registry.register_with_unit(name, help, Unit::Seconds, family.clone());
    family
}

/// The format adds `_total` to the names.
fn counters(registry: &mut Registry, name: &str, help: &str) -> Counters {
    let family = Counters::default();
    registry.register(name, help, family.clone());
    family
}

/// Common metrics of a process under their usual names.
fn of_process(registry: &mut Registry) {
    let cpu: Counter<f64, AtomicU64> = Counter::default();
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        let micros = (usage.user_time() + usage.system_time()).num_microseconds();
        cpu.inc_by(micros as f64 / 1e6);
    }
    registry.register("process_cpu_seconds", "CPU time used by the daemon", cpu);

    let memory = gauges(
        registry,
        "process_resident_memory_bytes",
        "Resident memory of the daemon",
    );
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"));
    if let Some(kib) = resident.and_then(|kib| kib.parse::<f64>().ok()) {
        memory.get_or_create(&Labels::new()).set(kib * 1024.0);
    }

    let open = gauges(
        registry,
        "process_open_fds",
        "Open file descriptors of the daemon",
    );
    if let Some(count) = weft_host::system::open_files::count() {
        open.get_or_create(&Labels::new()).set(count as f64);
    }
}

fn of_host(registry: &mut Registry, status: &Status) {
    let build = gauges(registry, "build_info", "Version of the daemon");
    build
        .get_or_create(&vec![("version", status.version.clone())])
        .set(1.0);

    let node = gauges(registry, "node_info", "Name of this host in the cluster");
    let cluster = ("cluster", status.cluster.clone());
    node.get_or_create(&vec![("node", status.name.to_string()), cluster])
        .set(1.0);

    let nodes = gauges(
        registry,
        "nodes",
        "Hosts of the cluster as seen from this one, including itself",
    );
    for (state, count) in [
        ("alive", status.nodes_alive),
        ("down", status.nodes.saturating_sub(status.nodes_alive)),
    ] {
        nodes
            .get_or_create(&vec![("state", state.to_owned())])
            .set(count as f64);
    }

    let up = seconds(registry, "uptime", "Time since the start of the daemon");
    up.get_or_create(&Labels::new())
        .set(status.uptime_secs as f64);

    let containers = gauges(registry, "containers", "Endpoints attached on this host");
    containers
        .get_or_create(&Labels::new())
        .set(status.endpoints_local as f64);

    let warnings = gauges(registry, "warnings", "Warnings of weft status, by code");
    // `weft_service_state` has a stop on purpose, which is to raise no alert.
    let all = status.warning_details.iter();
    for warning in all.filter(|one| one.code != "stopped-on-purpose") {
        warnings
            .get_or_create(&vec![("code", warning.code.clone())])
            .inc();
    }

    let dropped = counters(
        registry,
        "dropped_packets",
        "Packets dropped on this host, by reason",
    );
    for (reason, count) in &status.drops {
        dropped
            .get_or_create(&vec![("reason", reason.clone())])
            .inc_by(*count);
    }
}

fn of_questions(registry: &mut Registry, questions: DnsCounters) {
    let requests = counters(registry, "dns_questions", "DNS queries, by result");
    let DnsCounters {
        from_cluster,
        from_cache,
        forwarded,
        unanswered,
        refused,
    } = questions;

    for (outcome, count) in [
        ("own", from_cluster),
        ("remembered", from_cache),
        ("forwarded", forwarded),
        ("unanswered", unanswered),
        ("refused", refused),
    ] {
        requests
            .get_or_create(&vec![("outcome", outcome.to_owned())])
            .inc_by(count);
    }
}

fn of_peers(registry: &mut Registry, peers: &[PeerRow]) {
    let up = gauges(
        registry,
        "peer_up",
        "1 if the peer is reachable, otherwise 0",
    );
    let rtt = seconds(registry, "peer_rtt", "Round-trip time to the peer");
    let loss = gauges(
        registry,
        "peer_loss_ratio",
        "Fraction of the last probes to the peer without an answer",
    );

    let sent = counters(
        registry,
        "peer_sent_bytes",
        "Bytes sent to the peer inside the tunnel",
    );
    let received = counters(
        registry,
        "peer_received_bytes",
        "Bytes received from the peer inside the tunnel",
    );
    let sent_packets = counters(
        registry,
        "peer_sent_packets",
        "Packets sent to the peer inside the tunnel",
    );
    let received_packets = counters(
        registry,
        "peer_received_packets",
        "Packets received from the peer inside the tunnel",
    );

    let relayed = gauges(
        registry,
        "peer_relayed",
        "1 if another host relays packets to the peer",
    );
    let detour = gauges(
        registry,
        "peer_detour",
        "1 if packets to the peer avoid a lossy or slow path",
    );
    let lasting_loss = gauges(
        registry,
        "peer_lasting_loss_ratio",
        "Lasting loss to the peer that no other path avoids",
    );

    for peer in peers {
        let labels = vec![("peer", peer.name.to_string())];
        up.get_or_create(&labels)
            .set(f64::from(peer.liveness == Liveness::Alive));
        if let Some(ms) = peer.rtt_ms {
            rtt.get_or_create(&labels).set(ms / 1000.0);
        }
        let mut paths = peer.paths.iter().filter(|path| path.in_use);
        if let Some(percent) = paths.find_map(|path| path.loss_percent) {
            loss.get_or_create(&labels).set(f64::from(percent) / 100.0);
        }
        relayed
            .get_or_create(&labels)
            .set(f64::from(peer.relay.is_some()));
        detour
            .get_or_create(&labels)
            .set(f64::from(peer.detour.is_some()));
        lasting_loss
            .get_or_create(&labels)
            .set(f64::from(peer.lasting_loss_percent.unwrap_or(0)) / 100.0);

        for (counters, count) in [
            (&sent, peer.tx_bytes),
            (&received, peer.rx_bytes),
            (&sent_packets, peer.tx_packets),
            (&received_packets, peer.rx_packets),
        ] {
            counters.get_or_create(&labels).inc_by(count);
        }
    }
    of_links(registry, peers);
}

fn of_links(registry: &mut Registry, peers: &[PeerRow]) {
    let loss = gauges(
        registry,
        "peer_link_loss_ratio",
        "Share of the recent datagrams to the peer that the link has lost",
    );
    let remaining = gauges(
        registry,
        "peer_remaining_loss_ratio",
        "The part of the link's loss that was not repaired",
    );
    let parity = counters(
        registry,
        "peer_parity_bytes",
        "Bytes of parity sent to the peer to repair the link",
    );

    for peer in peers {
        let labels = vec![("peer", peer.name.to_string())];
        parity.get_or_create(&labels).inc_by(peer.parity_bytes);
        if let Some(link) = &peer.link {
            loss.get_or_create(&labels).set(link.loss_percent / 100.0);
            remaining
                .get_or_create(&labels)
                .set(link.remaining_loss_percent / 100.0);
        }
    }
}

fn of_services(registry: &mut Registry, services: &[ServiceRow]) {
    let backends = gauges(
        registry,
        "service_backends",
        "Backends of a service, by state",
    );

    // `weft_service_state` has the virtual IPs of Compose services, by their own names.
    for service in services
        .iter()
        .filter(|one| one.spec.project_vip().is_none())
    {
        // Present even without backends, so that an alert can match it.
        backends
            .get_or_create(&backend_labels(service, "ready"))
            .set(0.0);
        for backend in &service.states {
            let labels = backend_labels(service, backend.state.word());
            backends.get_or_create(&labels).inc();
        }
    }
}

fn of_health(registry: &mut Registry, services: &[ServiceHealth]) {
    let states = gauges(
        registry,
        "service_state",
        "1 for the present state of a service",
    );
    let serving = gauges(
        registry,
        "service_serving_containers",
        "Containers that serve",
    );
    let stated = gauges(
        registry,
        "service_stated_containers",
        "Containers that are meant to",
    );
    let faults = gauges(
        registry,
        "container_fault",
        "1 for a container that does not serve",
    );

    for service in services {
        let labels = vec![("service", service.name.clone())];
        serving
            .get_or_create(&labels)
            .inc_by(service.serving as f64);
        stated.get_or_create(&labels).inc_by(service.stated as f64);
        let state = [("state", service.state.word().to_owned())];
        states
            .get_or_create(&[&labels, &state[..]].concat())
            .set(1.0);

        for one in service.containers.iter().filter(|one| !one.state.serves()) {
            let more = [
                ("container", one.name.clone()),
                ("node", one.node.to_string()),
                ("state", one.state.word().to_owned()),
                ("cause", one.cause.clone()),
            ];
            faults
                .get_or_create(&[&labels, &more[..]].concat())
                .set(1.0);
        }
    }
}

fn backend_labels(service: &ServiceRow, state: &str) -> Labels {
    vec![
        ("service", service.spec.name.to_string()),
        ("state", state.to_owned()),
    ]
}

fn of_backends(registry: &mut Registry, report: &ConnectionReport) {
    let open = gauges(
        registry,
        "backend_open_connections",
        "Open connections of a backend on this host",
    );
    let total = counters(
        registry,
        "backend_connections",
        "Connections that this host has sent to a backend",
    );
    let refused = counters(
        registry,
        "backend_refusals",
        "Connections from this host that a backend has refused",
    );
    let omitted = gauges(
        registry,
        "backends_omitted",
        "Backends beyond the limit of series",
    );

    omitted
        .get_or_create(&Labels::new())
        .set(report.omitted as f64);
    for backend in &report.backends {
        let labels = vec![
            ("backend", backend.name.to_string()),
            ("address", backend.ip.to_string()),
        ];
        if let Some(count) = backend.connections.open {
            open.get_or_create(&labels).set(count as f64);
        }
        let sent = backend.connections.sent;
        total.get_or_create(&labels).inc_by(sent.total);
        refused.get_or_create(&labels).inc_by(sent.refused);
    }
}

fn of_published_ports(registry: &mut Registry, table: &PortTable<'_>) {
    let up = gauges(
        registry,
        "published_port_up",
        "1 if this host serves the published port, otherwise 0",
    );

    // A range is up if any part of it is, so served claims come last.
    let closed = table.closed().map(|(refused, _)| (&refused.claim, false));
    let served = table
        .served()
        .map(|(place, claim)| (claim, place.addr.is_none_or(is_here)));
    for (claim, is_served) in closed.chain(served) {
        let port = claim.place;
        let mut labels = vec![
            ("service", claim.by.service.spec.name.to_string()),
            ("port", port.span().to_string()),
        ];
        labels.extend(port.addr.map(|addr| ("address", addr.to_string())));
        up.get_or_create(&labels).set(f64::from(is_served));
    }
}

fn of_networks(registry: &mut Registry, networks: &[NetworkRow]) {
    let size = gauges(registry, "network_addresses", "Addresses of a network");
    let used = gauges(
        registry,
        "network_used_addresses",
        "Addresses of a network that are in use",
    );

    for row in networks {
        let labels = vec![("network", row.network.name.to_string())];
        size.get_or_create(&labels).set(row.network.size as f64);
        used.get_or_create(&labels).set(row.network.used as f64);
    }
}

fn of_limits(registry: &mut Registry, all: &[Usage]) {
    let used = gauges(registry, "limit_used", "Use of a limit");
    let max = gauges(registry, "limit_max", "Value of a limit");

    for usage in all {
        let name = serde_json::to_value(usage.limit).unwrap_or_default();
        let labels = vec![("limit", name.as_str().unwrap_or_default().to_owned())];
        used.get_or_create(&labels).set(usage.used as f64);
        max.get_or_create(&labels).set(usage.max as f64);
    }
}

fn of_policy(registry: &mut Registry, rows: &UnmatchedRows) {
    let name = "unruled_connections";
    let counted = counters(registry, name, "Connections that no policy rule allows");
    for row in rows.values() {
        let rule = row.counted_as.as_ref().unwrap_or(&row.rule).clone();
        // The stored form, which never changes.
        let labels = vec![
            ("from", String::from(rule.from)),
            ("to", String::from(rule.to)),
        ];
        counted.get_or_create(&labels).inc_by(row.connections);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_without_openmetrics_get_the_older_format() {
        let mut registry = Registry::with_prefix("weft");
        let sent = counters(&mut registry, "sent_bytes", "Sent");
        sent.get_or_create(&vec![("peer", "h2".to_owned())])
            .inc_by(7);
        seconds(&mut registry, "rtt", "Round trip")
            .get_or_create(&Labels::new())
            .set(0.5);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        assert!(text.ends_with("# EOF\n") && text.contains("# UNIT weft_rtt_seconds seconds"));
        let expected = "# HELP weft_sent_bytes_total Sent.\n# TYPE weft_sent_bytes_total counter\n\
            weft_sent_bytes_total{peer=\"h2\"} 7\n# HELP weft_rtt_seconds Round trip.\n\
            # TYPE weft_rtt_seconds gauge\nweft_rtt_seconds 0.5\n";
        assert_eq!(older(&text), expected);
    }
}
