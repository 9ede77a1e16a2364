//! Time-dependent work of a link: keepalives, silence, rekeying, and removal of old state.

use std::time::Duration;

use super::{Action, Link, Passed};
use crate::path::paths::silent_interval;
use crate::session::SessionEvent;
use crate::session::budget::{Cost, Urgency};
use crate::session::registry::Registry;
use crate::session::timers::{
    BUSY_FOR, DEAF_AFTER, DEAF_PROBES, DISTANCE_PROBES, GIVE_UP_AFTER, HALF_OPEN, IDLE_AFTER,
    KEEP_REPLACED, KEEPALIVE_BUSY, KEEPALIVE_UNANSWERED, POLL, REINITIATE_AFTER, REKEY_AFTER,
    REKEY_GRACE, REKEY_QUIET, REMEASURE_INTERVAL, REPORT_SILENT_AFTER, REPORT_SILENT_PROBES,
    SILENT_AFTER, SPARE_AFTER, SPARE_IF_SILENT, WARN_DEAF_AFTER, keepalive_nat,
};
use weft_model::Now;

impl Link {
    /// Checks counters and timers.
    pub(in crate::session) fn poll(
        &mut self,
        now: Now,
        idle: Duration,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) -> Action {
        self.paths.set_grace(registry.grace());
        self.read_counters(now, registry, out);
        self.remove_expired(now, registry, out);
        self.keep_alive(now, idle, registry, out);
        self.report_silence(now, out);

        self.look_for_paths(now, registry, out);
        self.measure_loss(now, registry, out);
        self.measure_quality(now, registry, out);
        if !self.waits_for_network(now, registry) {
            self.dial_if_due(now);
        }

        let is_hopeless = self
            .dial
            .is_some_and(|dial| now.since(dial.since) >= GIVE_UP_AFTER);
        let is_idle = self.current.is_some() && now.since(self.last_used) >= IDLE_AFTER;
        self.is_unreachable |= is_hopeless;
        if is_hopeless || is_idle {
            Action::Close
        } else {
            Action::Nothing
        }
    }

    /// Reads the transports' counters, because the carrier doesn't report each packet.
    fn read_counters(&mut self, now: Now, registry: &mut Registry, out: &mut Vec<SessionEvent>) {
        let confirmed = self
            .pending
            .iter()
            .rev()
            .map(|p| &p.live.transport)
            .find(|transport| transport.counters().rx_datagrams > 0)
            .map(|transport| transport.local_index());
        if let Some(index) = confirmed {
            self.confirm(now, index, registry, out);
        }

        let mut passed = Passed::default();
        for former in &mut self.former {
            let late = former.live.take_passed();
            if late.received {
                former.retire = now.plus(KEEP_REPLACED);
            }
            passed += late;
        }
        if let Some(live) = &mut self.current {
            passed += live.take_passed();
        }

        if passed.received {
            self.on_received(now, out);
        }
        if passed.packets > 0 {
            self.paths.on_traffic(passed.packets, passed.bytes);
            self.repair.on_sent(passed.sent_bytes);
            self.on_wanted(now);
        }
        if passed.relayed {
            self.on_used(now);
        }
    }

    /// Whether the session served only control messages, and is not worth keeping. If the peer
    /// doesn't answer, the search for another path costs more than a later handshake, and would add
    /// to the load of hosts that are only slow.
    pub(in crate::session) fn is_spare(&self, now: Now) -> bool {
        let Some(live) = &self.current else {
            return false;
        };
        if self
            .last_packet
            .is_some_and(|at| now.since(at) < IDLE_AFTER)
        {
            return false;
        }

        let unused = now.since(self.last_used);
        if self.is_unresponsive() {
            unused >= SPARE_IF_SILENT
        } else {
            live.initiated && unused >= SPARE_AFTER
        }
    }

    /// Removes replaced sessions and incomplete handshakes whose time is over.
    fn remove_expired(&mut self, now: Now, registry: &mut Registry, out: &mut Vec<SessionEvent>) {
        let replaced = self.former.extract_if(.., |former| {
            now >= former.retire || now.since(former.live.since) >= REKEY_AFTER * 2
        });
        for former in replaced {
            registry.retire(&former.live, out);
        }

        self.incomplete
            .take_if(|incomplete| now.since(incomplete.since) >= HALF_OPEN);
        let unconfirmed = self
            .pending
            .extract_if(.., |pending| now.since(pending.live.since) >= HALF_OPEN);
        for pending in unconfirmed {
            registry.retire(&pending.live, out);
        }

        let unanswered = self
            .attempts
            .extract_if(.., |attempt| now.since(attempt.sent) >= HALF_OPEN);
        for attempt in unanswered {
            registry.release(attempt.index);
        }

        if self.attempts.is_empty() {
            self.offer = None;
        }
        if self.pending.is_empty() {
            self.accepted = None;
        }
    }

    fn keep_alive(
        &mut self,
        now: Now,
        idle: Duration,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.current.is_none() {
            return;
        }

        let overdue = self
            .unanswered
            .map(|requested| requested.since)
            .filter(|at| now.since(*at) >= KEEPALIVE_BUSY);
        let is_busy = self.is_carrying(now);
        self.fast_since = match (self.fast_since, overdue) {
            (Some(since), Some(_)) => Some(since),
            (since, _) if is_busy => Some(since.unwrap_or(now)),
            (_, overdue) => overdue,
        };

        if self.is_keepalive_due(now, idle) {
            return self.probe(now, registry, out);
        }
        if is_busy || !self.is_idle_probe_due(now, registry) {
            return;
        }
        if registry.spend(now, Cost::Probe, Urgency::Idle) {
            self.probe(now, registry, out);
        }
    }

    /// Whether an echo request is due that no budget may delay: failover or a NAT depends on it.
    fn is_keepalive_due(&self, now: Now, idle: Duration) -> bool {
        let Some(probe) = self.last_probe else {
            return true;
        };

        if self.is_in_doubt(now) {
            let interval = self
                .paths
                .slack()
                .clamp(KEEPALIVE_UNANSWERED, KEEPALIVE_BUSY);
            now.since(probe) >= interval
        } else if self.is_carrying(now) {
            now.since(probe) >= KEEPALIVE_BUSY
        } else if self.reported_silent && self.unanswered.is_none() {
            // The peer is heard again, but gets no connections until it has replied.
            now.since(probe) >= KEEPALIVE_BUSY + self.paths.slack()
        } else if self.behind_nat {
            // Only an echo reply shows that the NAT has another address.
            now.since(probe) >= keepalive_nat()
        } else {
            // A mapping of the peer's NAT needs regular traffic, too.
            let interval = if self.paths.is_off_record() {
                keepalive_nat()
            } else {
                idle
            };
            // Any authenticated datagram counts as a reply.
            now.since(probe.max(self.last_seen)) >= interval
        }
    }

    /// Whether a link without traffic has a reason to check its path.
    fn is_idle_probe_due(&self, now: Now, registry: &Registry) -> bool {
        let waited = now.since(self.last_probe.unwrap_or_default());
        let timeout = KEEPALIVE_BUSY.max(self.paths.slack());

        if let Some(requests) = self.unanswered {
            return waited >= timeout.max(silent_interval(requests.count));
        }
        if self.unreplied.is_some() {
            return waited >= timeout;
        }
        if self
            .awaiting_since
            .is_some_and(|at| now.since(at) >= timeout)
        {
            return true;
        }
        if registry.needs_distances && waited >= DISTANCE_PROBES.delay(self.paths.samples()) {
            return true;
        }

        // All members measure a slow host again, so each waits longer the slower it is.
        let interval = REMEASURE_INTERVAL + self.paths.slack() * 4;
        self.paths.is_rtt_inflated() && (self.paths.rtt().is_falling() || waited >= interval)
    }

    fn report_silence(&mut self, now: Now, out: &mut Vec<SessionEvent>) {
        if self.current.is_none() {
            return;
        }

        let peer = self.peer;
        let unanswered = self.unanswered.map_or(0, |requests| requests.count);
        self.silent |= unanswered > 1 && self.silence(now) > SILENT_AFTER;

        let is_silent =
            unanswered >= REPORT_SILENT_PROBES && self.silence(now) > REPORT_SILENT_AFTER;
        if !self.reported_silent && (is_silent || self.is_deaf(now)) {
            self.reported_silent = true;
            out.push(SessionEvent::Silent { peer });
        }

        let is_deaf = self.is_deaf(now)
            && now.since(self.last_seen) < WARN_DEAF_AFTER
            && self.unreplied.is_some_and(|requests| {
                let heard_for = self.last_seen.since(requests.since.max(self.heard_since));
                heard_for >= WARN_DEAF_AFTER
            });
        if self.reported_deaf != is_deaf {
            self.reported_deaf = is_deaf;
            out.push(SessionEvent::Deaf { peer });
        }
    }

    /// Whether the link is idle while this host's own network is out. Neither a relay nor new keys
    /// would help.
    pub(in crate::session) fn waits_for_network(&self, now: Now, registry: &Registry) -> bool {
        registry.is_isolated && self.current.is_some() && !self.is_carrying(now)
    }

    pub(in crate::session) fn urgency(&self, now: Now) -> Urgency {
        if self.is_carrying(now) {
            Urgency::Traffic
        } else {
            Urgency::Idle
        }
    }

    /// Whether the peer replies to no echo request, along any path.
    fn is_deaf(&self, now: Now) -> bool {
        self.unreplied
            .is_some_and(|requests| requests.count >= DEAF_PROBES)
            && self.owes_reply_for(now, DEAF_AFTER)
    }

    fn owes_reply_for(&self, now: Now, time: Duration) -> bool {
        self.unreplied
            .is_some_and(|requests| now.since(requests.since) >= time + self.paths.slack())
    }

    /// Whether packets passed lately.
    pub(super) fn is_carrying(&self, now: Now) -> bool {
        self.last_packet.is_some_and(|at| now.since(at) < BUSY_FOR)
    }

    /// Whether packets are sent but nothing has come back since the last check: the peer may have
    /// died. Without a known round-trip time a late reply can't be told from a missing one.
    pub(in crate::session) fn is_in_doubt(&self, now: Now) -> bool {
        self.current.is_some()
            && !self.reported_silent
            && self.is_carrying(now)
            && (now.since(self.last_seen) >= POLL || self.owes_reply_for(now, KEEPALIVE_UNANSWERED))
            && self.paths.rtt().smoothed().is_some()
    }

    /// How long the peer has owed a reply.
    fn silence(&self, now: Now) -> Duration {
        match (self.fast_since, self.unanswered) {
            (Some(since), Some(_)) => now
                .since(self.last_seen.max(since))
                .saturating_sub(self.paths.slack()),
            _ => Duration::ZERO,
        }
    }

    fn dial_if_due(&mut self, now: Now) {
        let Some(live) = &self.current else {
            return;
        };

        let has_carried = self.last_packet.is_some_and(|at| at > live.since);
        let lifetime = if has_carried {
            REKEY_AFTER
        } else {
            REKEY_QUIET
        };
        let due = if live.initiated {
            lifetime
        } else {
            lifetime + REKEY_GRACE
        };
        // The initiator sees only its own counter, so the responder steps in when its own is used
        // up.
        let is_old = now.since(live.since) >= due || live.transport.needs_rekey();

        if is_old {
            self.start_dial(now);
        } else if self.dial.is_none() && self.silent && self.silence(now) > REINITIATE_AFTER {
            self.start_dial(now);
            if let Some(dial) = &mut self.dial {
                dial.is_for_silence = true;
            }
        }
    }
}
