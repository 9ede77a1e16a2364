//! Makes the local ends of deleted connections notice. The client's answer to a probe is balanced
//! again, and the new backend resets the connection, which it doesn't know. Without a backend, the
//! packet filter resets it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::warn;
use weft_kernel::{Host, TcpEnd, TcpLink, WeftNetns};
use weft_model::Proto;
use weft_model::host::Tracked;
use weft_model::view::View;

use super::local_ends::{client_end, is_established, server_end};

/// Seconds from the first probe to each repeat. The host translates the packets of a connection
/// for ten seconds after its reset (`nf_conntrack_tcp_timeout_close`).
const REPEAT_DELAYS: [u64; 3] = [1, 3, 8];

pub(super) fn probe(netns: &WeftNetns, ends: &[TcpEnd]) {
    if let Err(error) = netns.probe_tcp(ends) {
        warn!(%error, "can't notify the ends of broken connections; they may time out");
    }
}

pub(super) fn probe_local_ends(netns: &WeftNetns, view: &View, deleted: &[Tracked]) {
    probe(netns, &to_probe(view, deleted.iter()));
}

/// Returns both ends of deleted flows, because either may wait for the other.
pub(super) fn to_probe<'a>(view: &View, deleted: impl Iterator<Item = &'a Tracked>) -> Vec<TcpEnd> {
    let mut ends = Vec::new();
    for flow in deleted.filter(|flow| flow.proto == Proto::Tcp) {
        let both = client_end(view, flow)
            .into_iter()
            .chain(server_end(view, flow));
        ends.extend(both.filter(|end| match end.link {
            TcpLink::Veth(..) | TcpLink::Peer(_) => true,
            TcpLink::HostClient => is_established(flow),
            // Its probe is a SYN, which a policy may just have forbidden.
            TcpLink::HostServer | TcpLink::Gateway(_) => false,
        }));
    }
    ends
}

/// Probes the machines outside whose translated connections were deleted on the host: the clients
/// of published ports, and outside targets.
pub(super) fn probe_outside_ends(host: &Host, view: &View, deleted: &[Tracked]) {
    let mut connections = Vec::new();
    for flow in deleted.iter().filter(|flow| is_established(flow)) {
        let [to, translated_to] =
            [flow.to, flow.translated_to].map(|end| view.overlay_ip(end.ip()).is_some());
        match (to, translated_to) {
            (false, true) => connections.push((flow.to, flow.client)),
            (true, false) => connections.push((flow.translated_from, flow.translated_to)),
            // The host has only routed it, so the host's TCP would not see the answer.
            _ => {}
        }
    }

    if let Err(error) = host.probe_tcp(&connections) {
        warn!(%error, "can't notify machines outside of broken connections; they may time out");
    }
}

/// Probes that may have had no effect: packets can be lost, and a new backend is in the rules a
/// moment before its interface exists.
#[derive(Default)]
pub(super) struct Repeats(BTreeMap<Instant, Vec<TcpEnd>>);

impl Repeats {
    pub(super) fn add(&mut self, ends: &[TcpEnd], now: Instant) {
        for end in ends {
            for delay in REPEAT_DELAYS.map(Duration::from_secs) {
                self.0.entry(now + delay).or_default().push(*end);
            }
        }
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Vec<TcpEnd> {
        let later = self.0.split_off(&now);
        let due = std::mem::replace(&mut self.0, later);
        due.into_values().flatten().collect()
    }

    pub(super) fn time_to_next(&self, now: Instant) -> Option<Duration> {
        Some(self.0.keys().next()?.saturating_duration_since(now))
    }
}
