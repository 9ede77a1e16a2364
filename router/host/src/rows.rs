//! Converts a [`View`] to the rows of the API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use weft_carrier::{Counters, Dropped, PeerTraffic};
use weft_kernel::CarrierTraffic;
use weft_life::Attachments;
use weft_model::carrier::{Carrier, VxlanView, Why};
use weft_model::control::{FastPathCounters, LinkRow, PathRow, PeerRow};
use weft_model::layout::{peer_mac, vxlan_mac};
use weft_model::objects::{
    BackendRow, Condition, DETAILS_LABEL, Endpoint, EndpointRow, HealthState, NameRow, NetworkRow,
    NetworkView, NodeRow, SERVICE_TAG_LABEL, Service, ServiceRow, WEFT_PREFIX,
};
use weft_model::path::{Path, PathState};
use weft_model::repair::RepairState;
use weft_model::underlay::{Offload, OffloadState, UnderlayAddr};
use weft_model::view::{Admitted, PeerView, View, node_name};
use weft_model::{Label, NodeId};

use crate::containers::Containers;
use crate::core_thread::Clock;
use crate::warning::ports_held;

/// Members that are down, with the number of seconds, if this host saw them go down.
pub type Down = BTreeMap<NodeId, Option<u64>>;

/// Rows of `weft ps`. Endpoints of hosts that are down come last.
pub fn endpoints(view: &View, down: &Down) -> Vec<EndpointRow> {
    let ailments = view.ailments();
    let present = view.endpoints.iter().map(|e| EndpointRow {
        state: ailments.get(&e.id).map(|found| found.result.condition),
        ..endpoint_row(view, e)
    });
    let lost = lost(view, down).map(|(endpoint, for_secs)| EndpointRow {
        lost: true,
        lost_for_secs: for_secs,
        ..endpoint_row(view, endpoint)
    });
    present.chain(lost).collect()
}

/// Adds the labels of this host's running containers that their records lack.
pub fn add_own_labels(rows: &mut [EndpointRow], attachments: &Attachments) {
    for row in rows {
        let is_stopped = row.names.is_empty() && attachments.is_started_again(&row.id);
        if !is_stopped && let Some(details) = attachments.details(&row.id) {
            let labels = details.labels.clone().into_iter();
            row.labels
                .extend(labels.filter(|(key, _)| !key.starts_with(WEFT_PREFIX)));
        }
    }
}

/// Marks this host's containers that don't run.
pub fn mark_stopped(rows: &mut [EndpointRow], containers: &Containers) {
    let attachments = containers.attachments();
    for row in rows.iter_mut().filter(|row| row.names.is_empty()) {
        row.stopped =
            attachments.get(&row.id).is_some() && containers.namespace_of(row.id).is_none();
    }
}

/// Endpoints of hosts that are down, without hosts that were removed from the cluster.
fn lost<'a>(
    view: &'a View,
    down: &'a Down,
) -> impl Iterator<Item = (&'a Endpoint, Option<u64>)> + 'a {
    let away = view.away.iter().map(|away| &away.endpoint);
    away.filter_map(|endpoint| Some((endpoint, *down.get(&endpoint.node)?)))
}

fn endpoint_row(view: &View, endpoint: &Endpoint) -> EndpointRow {
    let mut labels = endpoint.labels.to_map();
    labels.remove(DETAILS_LABEL);
    labels.remove(SERVICE_TAG_LABEL);

    EndpointRow {
        id: endpoint.id,
        names: endpoint.names.clone(),
        kind: endpoint.kind,
        ip: endpoint.ip,
        ip6: view.plan.v6(endpoint.ip),
        network: endpoint.network.clone(),
        node: node_name(view, &endpoint.node),
        node_id: endpoint.node.short(),
        local: endpoint.node == view.me,
        labels,
        device: None,
        state: None,
        ports: endpoint
            .published_ports()
            .iter()
            .map(ToString::to_string)
            .collect(),
        limits: endpoint.limits(),
        stopped: false,
        lost: false,
        lost_for_secs: None,
    }
}

/// Rows of `weft node ls`.
pub fn nodes(view: &View) -> Vec<NodeRow> {
    view.members
        .iter()
        .map(|member| (member, view.admissions.get(&member.id)))
        .map(|(member, admitted)| NodeRow {
            node: member.id.short(),
            key: member.id.0.iter().map(|b| format!("{b:02x}")).collect(),
            name: member.name.clone(),
            liveness: member.liveness,
            too_old: view.is_too_old(&member.id),
            me: member.id == view.me,
            prefixes: member.prefixes.clone(),
            voters: Some(member.voters),
            host_addrs: member.host_addrs.clone(),
            nat_addrs: view.nat_addresses(member),
            draining: view.draining.contains(&member.id),
            admitted_by: admitted.and_then(|a| a.by).map(|by| node_name(view, &by)),
            lacks: admitted.map(missing_rights).unwrap_or_default(),
            ephemeral: is_ephemeral(view, member.id),
        })
        .collect()
}

fn missing_rights(admitted: &Admitted) -> Vec<String> {
    let mut missing = Vec::new();
    if !admitted.may_publish {
        missing.push("publish".to_owned());
    }
    if !admitted.may_invite {
        missing.push("invite".to_owned());
    }
    missing
}

fn is_ephemeral(view: &View, node: NodeId) -> bool {
    let away = view.away.iter().map(|away| &away.endpoint);
    view.endpoints
        .iter()
        .chain(away)
        .any(|e| e.node == node && e.is_ephemeral())
}

/// Rows of `weft service ls`.
pub fn services(view: &View, down: &Down) -> Vec<ServiceRow> {
    view.services
        .iter()
        .map(|service| service_row(view, down, service))
        .collect()
}

pub fn service_row(view: &View, down: &Down, service: &Service) -> ServiceRow {
    let lost = lost(view, down).filter(|(endpoint, _)| service.selects(endpoint));
    let lost = lost.map(|(endpoint, for_secs)| BackendRow {
        state: Condition::Failing,
        lost: true,
        for_secs,
        last_failure: Some("its host is down".to_owned()),
        ..backend_row(view, service, endpoint)
    });

    let mut backends = view.backends(service);
    if backends.is_empty() {
        backends = view.internal_backends(service, |_| true);
    }

    let selected = view.selected(service);
    let scheduling = service.scheduling(&selected);
    ServiceRow {
        spec: service.spec.clone(),
        vip: service.vip,
        vip6: view.plan.v6(service.vip),
        backends: backends.iter().map(|endpoint| endpoint.ip).collect(),
        states: selected
            .into_iter()
            .map(|endpoint| backend_row(view, service, endpoint))
            .chain(lost)
            .collect(),
        scheduling_in_force: scheduling,
        uncounted_hosts: BTreeMap::new(),
        conflicts: ports_held(view, [service], |_| true)
            .into_iter()
            .map(|warning| warning.to_string())
            .collect(),
    }
}

fn backend_row(view: &View, service: &Service, endpoint: &Endpoint) -> BackendRow {
    let HealthState { result, since } = view.health_of(service, endpoint);
    let now = Clock::wall().0 / 1_000_000;
    BackendRow {
        id: endpoint.id,
        name: endpoint.called(),
        ip: endpoint.ip,
        node: node_name(view, &endpoint.node),
        weight: service.weight(endpoint),
        state: result.condition,
        lost: false,
        for_secs: since.map(|since| now.saturating_sub(since)),
        last_failure: result.why,
        connections: None,
    }
}

/// Rows of `weft network ls`.
pub fn networks(view: &View) -> Vec<NetworkRow> {
    view.networks
        .iter()
        .map(|network| network_row(view, network))
        .collect()
}

pub(crate) fn network_row(view: &View, network: &NetworkView) -> NetworkRow {
    NetworkRow {
        net6: view.plan.v6_cover(network.net),
        endpoints: view
            .endpoints
            .iter()
            .filter(|e| e.network == network.name)
            .count(),
        network: network.clone(),
    }
}

/// Rows of `weft dns ls`.
pub fn names(view: &View) -> Vec<NameRow> {
    view.names.clone()
}

/// Rows of `weft peers`: all other members, with their paths and the carrier's counters.
pub fn peers(view: &View, known: &[PeerView], counters: &Counters) -> Vec<PeerRow> {
    let known: BTreeMap<_, _> = known.iter().map(|peer| (peer.id, peer)).collect();
    let counted: BTreeMap<_, _> = counters.peers.iter().map(|t| (t.number, t)).collect();

    view.members
        .iter()
        .filter(|member| member.id != view.me)
        .map(|member| {
            let peer = known.get(&member.id).copied();
            let path = peer.and_then(|peer| peer.path);
            let traffic = counted.get(&member.number).copied();
            let carrier = match peer.and_then(|p| p.carrier) {
                Some(Carrier::Udp) => "udp",
                Some(Carrier::Vxlan) => "vxlan",
                Some(Carrier::Esp) => "esp",
                None => "-",
            };
            let why = peer.map_or(Why::NoPath, |p| p.why.clone());
            let paths = peer.map(|p| paths(view, p)).unwrap_or_default();

            PeerRow {
                node: member.id.short(),
                name: member.name.clone(),
                liveness: member.liveness,
                carrier: carrier.to_owned(),
                carrier_why: why.to_string(),
                path: path.and_then(Path::direct).map(UnderlayAddr::socket),
                tcp: path.and_then(Path::tcp).is_some(),
                relay: path.and_then(Path::relay).map(|by| node_name(view, &by)),
                detour: peer.and_then(|p| detour(p, &paths)),
                lasting_loss_percent: peer.and_then(|p| p.lasting_loss),
                link: peer.and_then(link),
                parity_bytes: traffic.map_or(0, |t| t.parity_bytes),
                rtt_ms: peer
                    .and_then(|p| p.rtt_micros)
                    .map(|micros| micros as f64 / 1000.0),
                handshake_age_secs: peer
                    .and_then(|p| p.handshake_age_millis)
                    .map(|millis| millis as f64 / 1000.0),
                too_old: view.is_too_old(&member.id),
                post_quantum: peer.and_then(|p| p.post_quantum),
                idle: peer.is_some_and(|p| p.is_idle),
                tx_packets: traffic.map_or(0, |t| t.tx_packets),
                tx_bytes: traffic.map_or(0, |t| t.tx_bytes),
                rx_packets: traffic.map_or(0, |t| t.rx_packets),
                rx_bytes: traffic.map_or(0, |t| t.rx_bytes),
                fast_path: None,
                drops: traffic.map(|t| drops(&t.drops)).unwrap_or_default(),
                offloads: offloads(counters, traffic),
                source_ports: traffic.map_or(1, |t| t.source_ports),
                mtu: peer.and_then(|p| p.mtu),
                paths,
            }
        })
        .collect()
}

/// Adds the traffic of the fast path for the peers that use it.
pub fn add_fast_path(
    rows: &mut [PeerRow],
    view: &View,
    next_hops: &BTreeSet<[u8; 6]>,
    fast: &BTreeMap<[u8; 6], CarrierTraffic>,
) {
    for row in rows {
        let mut members = view.members.iter();
        let Some(member) = members.find(|member| member.id.short() == row.node) else {
            continue;
        };

        let macs = [peer_mac(member.number), vxlan_mac(&member.id)];
        if macs.iter().any(|mac| next_hops.contains(mac)) {
            let traffic = macs.iter().filter_map(|mac| fast.get(mac));
            row.fast_path = Some(FastPathCounters {
                tx_packets: traffic.clone().map(|fast| fast.tx_packets).sum(),
                rx_packets: traffic.map(|fast| fast.rx_packets).sum(),
            });
        }
    }
}

/// Adds the traffic that the kernel carried without weft.
pub fn add_vxlan(
    rows: &mut [PeerRow],
    vxlan: &VxlanView,
    counted: &BTreeMap<[u8; 6], CarrierTraffic>,
) {
    for row in rows {
        let peer = vxlan.peers.iter().find(|peer| peer.id.short() == row.node);
        let Some(traffic) = peer.and_then(|peer| counted.get(&peer.mac)) else {
            continue;
        };
        row.tx_packets += traffic.tx_packets;
        row.tx_bytes += traffic.tx_bytes;
        row.rx_packets += traffic.rx_packets;
        row.rx_bytes += traffic.rx_bytes;
    }
}

fn link(peer: &PeerView) -> Option<LinkRow> {
    let loss = peer.link_loss?;
    let percent = |ppm: u32| f64::from(ppm / 10) / 1000.0;
    let remaining = loss
        .remaining_ppm
        .filter(|_| peer.repair == RepairState::On);
    Some(LinkRow {
        loss_percent: percent(loss.lost_ppm),
        // It counts only data, so chance can make it the larger figure.
        remaining_loss_percent: percent(
            remaining.map_or(loss.lost_ppm, |ppm| ppm.min(loss.lost_ppm)),
        ),
        repair: peer.repair,
        repair_why: peer.repair.to_string(),
    })
}

/// Describes the flaw of the first avoided path.
fn detour(peer: &PeerView, rows: &[PathRow]) -> Option<String> {
    let mut all = peer.paths.iter().zip(rows);
    all.find_map(|(known, row)| match known.state {
        PathState::Avoided(flaw) => {
            let to = if row.relay.is_some() { "" } else { "to " };
            Some(format!("the path {to}{} {flaw}", describe_path(row)))
        }
        _ => None,
    })
}

fn paths(view: &View, peer: &PeerView) -> Vec<PathRow> {
    peer.paths
        .iter()
        .map(|known| PathRow {
            path: known.path.direct().map(UnderlayAddr::socket),
            tcp: known.path.tcp().is_some(),
            relay: known.path.relay().map(|by| node_name(view, &by)),
            source: known.path.direct().and_then(UnderlayAddr::source),
            in_use: known.in_use,
            answered: known.answered,
            unanswered: known.unanswered,
            rtt_ms: known.rtt_micros.map(|micros| micros as f64 / 1000.0),
            loss_percent: known.loss_percent,
            mtu: known.mtu,
            why: known.state.to_string(),
        })
        .collect()
}

/// Converts counters of dropped packets to the names of the reasons.
pub fn drops(drops: &[(Dropped, u64)]) -> BTreeMap<String, u64> {
    drops
        .iter()
        .map(|(reason, count)| (reason.name().to_owned(), *count))
        .collect()
}

/// State of the offloads of this host, and whether packets to this peer are sent in batches (GSO).
fn offloads(counters: &Counters, traffic: Option<&PeerTraffic>) -> BTreeMap<Offload, OffloadState> {
    let mut offloads: BTreeMap<_, _> = counters.offloads.iter().copied().collect();
    if let Some(traffic) = traffic
        && let Some(state @ OffloadState::On) = offloads.get_mut(&Offload::Gso)
    {
        *state = traffic.gso;
    }
    offloads
}

pub fn describe_path(row: &PathRow) -> String {
    let to = path_text(row.relay.as_ref(), row.tcp, row.path);
    match row.source {
        Some(source) => format!("{to} from {source}"),
        None => to,
    }
}

/// Address of a peer, or the node that relays its packets.
pub fn path_text(relay: Option<&Label>, tcp: bool, addr: Option<SocketAddr>) -> String {
    match (relay, addr) {
        (Some(relay), _) => format!("through {relay}"),
        (None, Some(addr)) if tcp => UnderlayAddr::Tcp(addr).to_string(),
        (None, Some(addr)) => addr.to_string(),
        (None, None) => "-".to_owned(),
    }
}
