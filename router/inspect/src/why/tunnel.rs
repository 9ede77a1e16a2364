//! Tunnels from this host to the receiver's hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_host::address_owner::host_endpoint;
use weft_host::rows;
use weft_host::rows::describe_path;
use weft_host::warning::to_warning;
use weft_model::NodeId;
use weft_model::control::PeerRow;
use weft_model::diagnostics::Step;
use weft_model::reach::Open;
use weft_model::view::{View, node_name};
use weft_model::warning::ClusterWarning;

use super::Tracer;
use super::fault::Fault;
use super::stage::Stage;
use crate::loss;

/// Part of the time in which this host must answer the host that the user asked.
const MEASURE_LIMIT: Duration = Duration::from_millis(300);

pub(super) struct Tunnel {
    pub(crate) host: String,
    pub(crate) step: Step,
    pub(super) loss: Option<Step>,
    /// The host's address in the cluster, and the path MTU.
    pub(super) longest: Option<(IpAddr, u16)>,
}

/// Returns the tunnels to all hosts that packets of this host (`from`) may go to.
pub(super) async fn tunnels(
    tracer: &Tracer,
    view: &View,
    from: NodeId,
    open: Option<&Open>,
) -> Vec<Tunnel> {
    let mut hosts = open.map(|open| hosts(view, open)).unwrap_or_default();
    hosts.remove(&from);
    if hosts.is_empty() {
        return Vec::new();
    }

    let members: Vec<_> = hosts.iter().filter_map(|host| view.member(host)).collect();
    let started = Instant::now();
    tracer.core.connect(&members).await;

    let ids: Vec<NodeId> = hosts.iter().copied().collect();
    let left = MEASURE_LIMIT.saturating_sub(started.elapsed());
    let measured = loss::measure(&tracer.core, &ids, left).await;
    let measured = rows::peers(view, &measured, &tracer.packets.counters());

    let peers = tracer.peers(view).await;
    let me = node_name(view, &from);
    let tunnels = hosts.iter().filter_map(|host| {
        let member = view.member(host)?;
        let row = peers.iter().find(|row| row.node == host.short())?;
        let host_endpoint = host_endpoint(view, member);
        let measured = measured.iter().find(|measured| measured.node == row.node);
        let loss = measured.and_then(ClusterWarning::packet_loss);
        Some(Tunnel {
            loss: loss.map(|warning| Stage::Quality.failed(me.as_str(), to_warning(&warning))),
            host: member.name.to_string(),
            step: step(row, me.as_str()),
            longest: host_endpoint
                .map(|host_endpoint| host_endpoint.ip.into())
                .zip(row.mtu),
        })
    });
    tunnels.collect()
}

fn hosts(view: &View, open: &Open) -> BTreeSet<NodeId> {
    let of = |id| {
        view.endpoints
            .iter()
            .find(move |e| e.id == id)
            .map(|e| e.node)
    };

    match open {
        Open::SameNetwork { endpoint, .. }
        | Open::Rule { endpoint, .. }
        | Open::FromHost { endpoint } => of(*endpoint).into_iter().collect(),
        Open::Service { backends, .. } => backends.iter().filter_map(|id| of(*id)).collect(),
        // That host forwards them.
        Open::Published { node, .. } | Open::Host { node } | Open::HostPort { node } => {
            BTreeSet::from([*node])
        }
        Open::Itself | Open::Dns | Open::Outside => BTreeSet::new(),
    }
}

fn step(row: &PeerRow, me: &str) -> Step {
    let host = row.name.to_string();
    if row.carrier == "-" {
        let tried = row.paths.iter().map(describe_path).collect();
        return Fault::NoSession { host, tried }.at(Stage::Path, me);
    }

    let mut text = format!("{host} is reached by {}", row.carrier);
    if let Some(in_use) = row.paths.iter().find(|path| path.in_use) {
        text += &format!(" ({})", describe_path(in_use));
    }
    if let Some(rtt) = row.rtt_ms {
        text += &format!(", {rtt:.1} ms");
    }
    if let Some(mtu) = row.mtu {
        text += &format!(", MTU {mtu}");
    }
    if let Some(why) = &row.detour {
        text += &format!("; a detour, because {why}");
    }
    Stage::Path.fine(me, text)
}
