//! Connections that a policy refuses, for `weft top` and the map.

use std::sync::Arc;

use tokio::task::spawn_blocking;
use weft_host::reconcile::unmatched::{UnmatchedCounters, servers};
use weft_kernel::UnmatchedFlow;
use weft_kernel::nft::Where;
use weft_model::flows::FlowRow;
use weft_model::owner::{Addresses, Via};
use weft_model::view::View;

use super::{Flows, client, server, service_name};

impl Flows {
    /// Returns the connections since the last call that no policy rule allows, or `None` if the
    /// counters can't be read.
    pub(super) async fn unmatched_since(
        &self,
        view: &Arc<View>,
        counters: &mut UnmatchedCounters,
    ) -> Option<Vec<(UnmatchedFlow, u64)>> {
        if !view.has_policy() {
            return Some(counters.update(Vec::new()));
        }

        let weft_netns = self.weft_netns.clone();
        let host = self.host.clone();
        let view = view.clone();
        let reading = spawn_blocking(move || {
            let places = Where::recording(&view, &weft_netns, &host).into_iter();
            places.map(Where::unmatched).collect::<Result<Vec<_>, _>>()
        });
        match reading.await {
            Ok(Ok(found)) => Some(counters.update(found.concat())),
            _ => None,
        }
    }
}

/// Returns the connections that were refused, with their numbers. A network that is only watched
/// refuses none.
pub(super) fn refused_flows(
    all: &Addresses,
    unmatched: &[(UnmatchedFlow, u64)],
) -> Vec<(FlowRow, u64)> {
    unmatched
        .iter()
        .filter(|(unmatched, _)| has_closed_end(all, unmatched))
        .map(|(unmatched, count)| (flow(all, unmatched), *count))
        .collect()
}

pub(super) fn has_closed_end(all: &Addresses, unmatched: &UnmatchedFlow) -> bool {
    let mut ends = servers(all, unmatched.to);
    ends.extend(all.owner(unmatched.from, Via::Host).client());
    ends.iter()
        .any(|end| all.view.closed_network(end.ip).is_some())
}

fn flow(all: &Addresses, unmatched: &UnmatchedFlow) -> FlowRow {
    FlowRow {
        proto: unmatched.proto,
        from: client(all, unmatched.from, Via::Host),
        from_port: 0,
        to: server(all, unmatched.to),
        to_port: unmatched.port,
        service: service_name(all, unmatched.to),
        sent_bytes: None,
        received_bytes: None,
        rtt_ms: None,
        retransmits: None,
        backend_of: Vec::new(),
        ended: true,
    }
}
