//! Selects the path of a link: sends echo requests along known paths and through relays, and
//! measures the path MTU.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Link, Unanswered};
use crate::path::headers;
use crate::path::paths::{Activity, MAX_RELAYS, MAX_TRIAL_RELAYS};
use crate::session::budget::{Cost, Urgency};
use crate::session::registry::Registry;
use crate::session::timers::KEEPALIVE_BUSY;
use crate::session::{Probe, SessionEvent};
use weft_model::path::Path;
use weft_model::wire::{FrameKind, OVERHEAD, RelayHead};
use weft_model::{NodeId, Now};

/// Pause between offers of relays, so that those offered before have time to reply.
const OFFER_INTERVAL: Duration = Duration::from_secs(2);

impl Link {
    pub(super) fn report_path(&mut self, before: Option<Path>, out: &mut Vec<SessionEvent>) {
        if let Some(path) = self.paths.current()
            && before != Some(path)
        {
            self.restart_measuring();
            let peer = self.peer;
            out.push(SessionEvent::Path { peer, path });
        }
    }

    /// Sends an echo request along the current path.
    pub(in crate::session) fn probe(
        &mut self,
        now: Now,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        let Some(path) = self.paths.current() else {
            return;
        };

        self.last_probe = Some(now);
        for requests in [&mut self.unanswered, &mut self.unreplied] {
            let requests = requests.get_or_insert(Unanswered {
                since: now,
                count: 0,
            });
            requests.count = requests.count.saturating_add(1);
        }

        self.send_echo_request(now, path, registry, out);
    }

    pub(super) fn send_echo_request(
        &mut self,
        now: Now,
        path: Path,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        let nonce = registry.random.u64();
        self.paths.on_request(now, path, nonce);
        let request = Probe::Request(nonce).to_bytes();
        self.seal(FrameKind::Probe, &request, Some(path), registry, out);
    }

    /// Handles a datagram that came along another path: sends echo requests along that path and the
    /// current one. The path changes only if the new one replies.
    pub(in crate::session) fn challenge(
        &mut self,
        now: Now,
        from: Path,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.paths.current() == Some(from) || self.current.is_none() {
            return;
        }
        self.paths.on_arrival(now, from);
        if !self.is_unresponsive() && self.paths.is_settled_against(now, from) {
            return;
        }
        // The peer reacts to these requests in the same way, so they must count.
        if !self.is_carrying(now) && !registry.budget.has_room(now, Urgency::Traffic) {
            return;
        }

        let is_new = !self.paths.is_unconfirmed();
        let should_probe = self.paths.on_received(now, from);
        if should_probe {
            registry.spend(now, Cost::of_probe(from), Urgency::Traffic);
            self.send_echo_request(now, from, registry, out);
        }
        if is_new {
            registry.spend(now, Cost::Probe, Urgency::Traffic);
            self.probe(now, registry, out);
        }
    }

    /// Handles a change of this host's addresses: all paths are measured again.
    pub(in crate::session) fn on_moved(
        &mut self,
        now: Now,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.current.is_none() {
            return;
        }
        self.paths.invalidate(now);
        self.probe(now, registry, out);
    }

    /// Offers relays, nearest first. If there are too many, the nearest are tried, and one random
    /// other each time. A trial gets a random sample.
    pub(in crate::session) fn offer_relays(
        &mut self,
        now: Now,
        mut relays: Vec<NodeId>,
        registry: &mut Registry,
    ) {
        self.offered = Some(now);
        self.paths.add_sources(&registry.own);

        if self.paths.is_on_trial() {
            while relays.len() > MAX_TRIAL_RELAYS {
                relays.remove(registry.random.range(relays.len() as u64) as usize);
            }
        } else if relays.len() > MAX_RELAYS {
            let others = relays.len() - (MAX_RELAYS - 1);
            let drawn = registry.random.range(others as u64) as usize;
            relays.swap(MAX_RELAYS - 1, MAX_RELAYS - 1 + drawn);
        }
        self.paths.set_relays(&relays);
    }

    /// Whether the link needs a relay, or a better one.
    pub(in crate::session) fn wants_relay(&self, now: Now) -> bool {
        if self.paths.is_on_trial() {
            return self.paths.wants_rivals();
        }

        let is_relayed = self
            .paths
            .current()
            .is_some_and(|path| path.relay().is_some());
        let wanted = match self.current {
            Some(_) => self.is_unresponsive() || (is_relayed && !self.paths.is_detour()),
            None => self.dial.is_some_and(|dial| {
                !dial.is_for_other && dial.tries as usize >= self.paths.direct()
            }),
        };
        wanted
            && self
                .offered
                .is_none_or(|at| now.since(at) >= OFFER_INTERVAL)
    }

    /// Handles the loss of a relay.
    pub(in crate::session) fn lose_relay(
        &mut self,
        now: Now,
        relay: &NodeId,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        let was_current = self.paths.lose_relay(relay);
        if was_current {
            self.probe(now, registry, out);
        }
    }

    /// Handles the end of the TCP connection along `path`.
    pub(in crate::session) fn lose_connection(
        &mut self,
        now: Now,
        path: Path,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        let may_reconnect = self.paths.lose_connection(now, path);
        if may_reconnect {
            self.probe(now, registry, out);
            // Most often the peer has restarted and lost its keys.
            self.start_dial(now);
        }
    }

    /// Sends echo requests along the paths that are due, and takes the best path.
    pub(super) fn look_for_paths(
        &mut self,
        now: Now,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.current.is_none() {
            return;
        }

        let activity = self.activity(now);
        for path in self.paths.due(now, activity) {
            // Avoided paths must not use up the reserve for failover.
            let can_wait = self.paths.is_avoided(path) && !activity.silent;
            let urgency = if can_wait {
                Urgency::Idle
            } else {
                self.urgency(now)
            };
            if registry.spend(now, Cost::of_probe(path), urgency) {
                self.send_echo_request(now, path, registry, out);
            }
        }

        self.choose(now, activity, out);
        let before = self.paths.mtu();
        if let Some((path, size)) = self.paths.size_due(now, activity) {
            self.probe_size(now, path, size, registry, out);
        }
        self.report_mtu(before, out);
    }

    /// Sends an echo request in an IP packet of `size` bytes.
    fn probe_size(
        &mut self,
        now: Now,
        path: Path,
        size: u16,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        let nonce = registry.random.u64();
        self.paths.on_probe(now, path, size, nonce);

        let mut request = Probe::Request(nonce).to_bytes();
        let body = usize::from(size.saturating_sub(headers(path))).saturating_sub(OVERHEAD);
        request.resize(body.max(request.len()), 0);
        self.seal(FrameKind::Probe, &request, Some(path), registry, out);
    }

    fn report_mtu(&self, before: Option<u16>, out: &mut Vec<SessionEvent>) {
        if self.paths.mtu() != before {
            out.push(SessionEvent::Mtu { peer: self.peer });
        }
    }

    /// Sets the largest IP packet that the kernel sends along `path` unfragmented. Applies only to
    /// the current path.
    pub(in crate::session) fn set_ceiling(
        &mut self,
        path: Path,
        ceiling: u16,
        out: &mut Vec<SessionEvent>,
    ) {
        // Called for each link every few seconds, so check the path first.
        if self.paths.current() != Some(path) {
            return;
        }

        let has_changed = self.paths.set_ceiling(path, ceiling);
        if has_changed {
            out.push(SessionEvent::Mtu { peer: self.peer });
        }
    }

    /// Largest inner packet that fits into one datagram; `None` before it is known.
    pub(in crate::session) fn inner_mtu(&self) -> Option<u16> {
        let path = self.paths.current()?;
        let overhead = headers(path) + OVERHEAD as u16;
        Some(self.paths.mtu()?.saturating_sub(overhead))
    }

    /// Longest datagram that this peer can relay.
    pub(in crate::session) fn relay_capacity(&self) -> Option<u16> {
        let overhead = headers(self.paths.transit()?) + (OVERHEAD + RelayHead::LEN) as u16;
        self.paths.transit_mtu()?.checked_sub(overhead)
    }

    fn choose(&mut self, now: Now, activity: Activity, out: &mut Vec<SessionEvent>) {
        let before = self.paths.current();
        let has_changed = self.paths.choose(now, activity);
        if has_changed {
            self.unanswered = None;
            self.report_path(before, out);
        }
    }

    pub(super) fn activity(&self, now: Now) -> Activity {
        Activity {
            busy: self.is_carrying(now),
            silent: self.is_unresponsive(),
        }
    }

    /// Whether echo requests along the current path get no reply, even if the peer is heard.
    pub(super) fn is_unresponsive(&self) -> bool {
        self.silent || self.paths.is_one_way()
    }

    pub(in crate::session) fn on_probe(
        &mut self,
        now: Now,
        from: Path,
        probe: Probe,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        match probe {
            Probe::Request(nonce) => {
                let reply = Probe::Reply(nonce, from.udp()).to_bytes();
                self.seal(FrameKind::Probe, &reply, Some(from), registry, out);
                self.on_request(now, registry, out);
            }
            Probe::Reply(nonce, seen) => {
                self.unreplied = None;
                if self.reported_silent {
                    self.reported_silent = false;
                    out.push(SessionEvent::Answering { peer: self.peer });
                }
                self.on_echo(now, from, nonce, seen, out);
            }
        }
    }

    /// Handles an echo request. A peer that sends one every half second receives nothing, so the
    /// path is checked.
    fn on_request(&mut self, now: Now, registry: &mut Registry, out: &mut Vec<SessionEvent>) {
        let before = self.last_request.replace(now);
        let is_hurried = before.is_some_and(|at| now.since(at) < KEEPALIVE_BUSY * 2);
        let is_checked = self
            .last_probe
            .is_some_and(|at| now.since(at) < KEEPALIVE_BUSY)
            || self.paths.has_answered_within(now, KEEPALIVE_BUSY * 2);
        if !is_hurried || is_checked {
            return;
        }

        if registry.spend(now, Cost::Probe, self.urgency(now)) {
            self.probe(now, registry, out);
        }
    }

    fn on_echo(
        &mut self,
        now: Now,
        from: Path,
        nonce: u64,
        seen: Option<SocketAddr>,
        out: &mut Vec<SessionEvent>,
    ) {
        let before = self.paths.mtu();
        if !self.paths.on_echo(now, from, nonce) {
            return;
        }

        self.report_mtu(before, out);
        let peer = self.peer;
        self.choose(now, self.activity(now), out);
        let is_current = self.paths.current() == Some(from);
        if is_current {
            let rtt = self.rtt();
            out.push(SessionEvent::Rtt { peer, rtt });
        }
        if let Some(addr) = seen {
            out.push(SessionEvent::SeenAt {
                peer,
                addr,
                path: from,
                is_current,
            });
        }
    }

    /// Smoothed round-trip time along the current path.
    pub(in crate::session) fn rtt(&self) -> Duration {
        self.paths.rtt().smoothed().unwrap_or_default()
    }
}
