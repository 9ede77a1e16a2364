//! Makes the local ends of deleted connections notice. The client's answer to a probe is balanced
//! again, and the new backend resets the connection, which it doesn't know. Without a backend, the
//! packet filter resets it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::warn;
use weft_kernel::WeftNetns;
use weft_model::host::{LocalFacts, TcpPhase, Tracked};
use weft_model::owner::Addresses;
use weft_model::view::View;

/// Seconds from the first probe to each repeat. The host translates the packets of a connection
/// for ten seconds after its reset (`nf_conntrack_tcp_timeout_close`).
const REPEAT_DELAYS: [u64; 3] = [1, 3, 8];

pub(super) fn probe_local_ends(netns: &WeftNetns, view: &View, ended: &[Tracked]) {
    if ended.is_empty() {
        return;
    }

    let all = Addresses::of(view);
    let mut through_host = ended.to_vec();
    through_host.retain(|flow| is_established(flow) && entered_through_host(&all, flow));

    let containers = netns.probe_stale_tcp(&LocalFacts::from_view(view).veths, ended);
    let others = netns.probe_clients_of_host(&through_host);
    if let Err(error) = containers.and(others) {
        warn!(%error, "can't notify clients of broken connections; they may time out");
    }
}

pub(super) fn is_established(flow: &Tracked) -> bool {
    flow.phase == Some(TcpPhase::Established)
}

/// Whether the client is a program of this host or a machine of its LANs, or this host balanced the
/// flow for a client outside the cluster.
fn entered_through_host(all: &Addresses<'_>, flow: &Tracked) -> bool {
    let view = all.view;
    let is_balanced = flow.to != flow.translated_to;
    match all.owner(flow.client.ip(), flow.via).client() {
        Some(client) if client.is_host() || client.is_lan() => {
            is_balanced || client.node == view.me
        }
        _ => is_balanced && view.overlay_ip(flow.client.ip()).is_none(),
    }
}

/// Probes that may have had no effect: packets can be lost, and a new backend is in the rules a
/// moment before its interface exists. Connections that one end has begun to close get no repeats.
#[derive(Default)]
pub(super) struct Repeats(BTreeMap<Instant, Vec<Tracked>>);

impl Repeats {
    pub(super) fn add(&mut self, ended: &[Tracked], now: Instant) {
        for flow in ended.iter().filter(|flow| is_established(flow)) {
            for delay in REPEAT_DELAYS.map(Duration::from_secs) {
                self.0.entry(now + delay).or_default().push(*flow);
            }
        }
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Tracked> {
        let later = self.0.split_off(&now);
        let due = std::mem::replace(&mut self.0, later);
        due.into_values().flatten().collect()
    }

    pub(super) fn time_to_next(&self, now: Instant) -> Option<Duration> {
        Some(self.0.keys().next()?.saturating_duration_since(now))
    }
}
