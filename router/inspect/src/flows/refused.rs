//! Connections that a policy refuses, for `weft top`.

use std::net::IpAddr;

use tokio::task::spawn_blocking;
use weft_host::address_owner::Addresses;
use weft_host::reconcile::unmatched::UnmatchedCounters;
use weft_kernel::UnmatchedFlow;
use weft_model::flows::FlowRow;
use weft_model::view::View;

use super::{Flows, party};

impl Flows {
    /// Returns the connections since the last call that no policy rule allows.
    pub(super) async fn unmatched_since(
        &self,
        view: &View,
        counters: &mut UnmatchedCounters,
    ) -> Vec<(UnmatchedFlow, u64)> {
        if !view.has_policy() {
            return counters.update(Vec::new());
        }

        let weft_netns = self.weft_netns.clone();
        match spawn_blocking(move || weft_netns.unmatched()).await {
            Ok(Ok(found)) => counters.update(found),
            _ => Vec::new(),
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
        .filter(|(unmatched, _)| {
            in_closed_network(all, unmatched.from) || in_closed_network(all, unmatched.to)
        })
        .map(|(unmatched, count)| (flow(all, unmatched), *count))
        .collect()
}

fn in_closed_network(all: &Addresses, ip: IpAddr) -> bool {
    let endpoint = all.endpoint(ip);
    let network = endpoint.and_then(|endpoint| all.view.network(endpoint.network.as_str()));
    network.is_some_and(|network| network.is_closed())
}

fn flow(all: &Addresses, unmatched: &UnmatchedFlow) -> FlowRow {
    FlowRow {
        proto: unmatched.proto,
        from: party(all, unmatched.from),
        from_port: 0,
        to: party(all, unmatched.to),
        to_port: unmatched.port,
        service: None,
        sent_bytes: None,
        received_bytes: None,
        rtt_ms: None,
        retransmits: None,
        ended: true,
    }
}
