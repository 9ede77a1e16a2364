//! All paths to one peer: their origins, their measurements, and the current one.
//!
//! INVARIANT: a path becomes the current one only after an echo reply or a complete handshake
//! along it. Updates of the peer's addresses and relays never remove the current path.

mod choice;
mod detours;
mod known;
mod review;

use std::cmp::Ordering;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use self::choice::{Candidate, Current, Preference, Rank, Reason};
use self::detours::Detours;
pub(crate) use self::detours::{Permit, Requests};
use self::known::{Known, Origin};
use super::Class;
use crate::path::history::History;
use crate::path::load::{Capacity, Load};
use crate::path::rtt::Rtt;
use weft_model::path::{Path, PathInfo, PathState};
use weft_model::underlay::UnderlayAddr;
use weft_model::{Backoff, NodeId, Now};

/// Most addresses from the peer's record, TCP included.
const MAX_RECORDED: usize = 20;
/// Most addresses from which the peer was heard and that its record lacks.
const MAX_HEARD: usize = 4;
/// Most paths from other source addresses of this host.
const MAX_SOURCES: usize = 8;
/// Most relays that are tried.
pub(crate) const MAX_RELAYS: usize = 3;
/// The same in a trial. The nearest relays often share the bad link.
pub(crate) const MAX_TRIAL_RELAYS: usize = 8;
/// Interval of echo requests to an address from which the peer was heard. An attacker between the
/// hosts could choose such an address, so the rate is limited.
const HEARD_INTERVAL: Duration = Duration::from_secs(1);
/// First interval of echo requests along a path that may replace the current one at once: better
/// paths, and all paths while the current one is silent.
const REPLACEMENT_INTERVAL: Duration = Duration::from_millis(500);
/// Longest interval of echo requests to a silent peer.
const MAX_SILENT_INTERVAL: Duration = Duration::from_secs(4);
/// Longest interval of echo requests along better paths, under traffic and without.
const BETTER_BUSY: Duration = Duration::from_secs(30);
const BETTER_IDLE: Duration = Duration::from_secs(300);
/// The same while the current path is a TCP connection. There one lost segment delays all data, so
/// weft leaves it as soon as possible.
const FROM_TCP_BUSY: Duration = Duration::from_secs(3);
const FROM_TCP_IDLE: Duration = Duration::from_secs(30);
/// Interval of echo requests along equal or worse paths, under traffic.
const OTHERS_BUSY: Duration = Duration::from_secs(120);
/// Interval of echo requests along avoided paths.
const AVOIDED_INTERVAL: Duration = Duration::from_secs(2);
/// Round trips to measure before a path counts as faster than another.
const SAMPLES: u32 = 3;
/// How long the current path may take to answer, besides its round-trip time, once the peer sends
/// from elsewhere.
const DOUBT: Duration = Duration::from_millis(200);
/// Unanswered probes in a row after which a path counts as broken in this direction, although
/// packets of the peer arrive.
const ONE_WAY: u32 = 4;
/// The same on a path that loses single probes, and on a detour.
const ONE_WAY_IF_LOSING: u32 = 10;
/// Time that these probes must span, besides the round-trip time.
const ONE_WAY_AFTER: Duration = Duration::from_millis(350);
/// Time beyond twice the path's own round trip that shows a queue or a slow host.
const QUEUED: Duration = Duration::from_millis(100);

/// Interval of echo requests to a silent peer, after this many got no reply.
pub(crate) fn silent_interval(missed: u32) -> Duration {
    Backoff::new(REPLACEMENT_INTERVAL, MAX_SILENT_INTERVAL).delay(missed.saturating_sub(2))
}

/// State of the link that the choice of paths depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    /// Packets pass.
    pub(crate) busy: bool,
    /// The current path owes an answer.
    pub(crate) silent: bool,
}

/// The paths to one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paths {
    /// Trusted underlay networks.
    trusted: Arc<[IpNet]>,
    known: Vec<Known>,
    current: Option<Path>,
    /// The address that the peer itself sends from, if this host follows its choice.
    followed: Option<IpAddr>,
    /// Since when the peer has sent from elsewhere without an answer along the current path.
    unconfirmed: Option<Now>,
    /// When a datagram from an unknown address last added a path.
    last_added: Option<Now>,
    /// Extra time that replies get while this host is slow.
    grace: Duration,
    detours: Detours,
}

impl Paths {
    /// `trusted` lists the underlay networks that this host trusts.
    pub(crate) fn new(trusted: Arc<[IpNet]>) -> Self {
        Self {
            trusted,
            ..Self::default()
        }
    }

    fn class(&self, path: Path) -> Class {
        super::class(path, &self.trusted)
    }

    fn preference(&self, path: Path) -> Preference {
        Preference {
            class: self.class(path),
            has_other_source: path.source().is_some(),
        }
    }

    fn rank(&self, path: Path) -> Rank {
        let address = path.udp().map(|to| to.ip().to_canonical());
        Rank {
            is_avoided: self.is_avoided(path),
            preference: self.preference(path),
            differs_from_peer: self.followed.is_some() && address != self.followed,
        }
    }

    /// Prefers this address of the peer to others of its class.
    pub(crate) fn follow(&mut self, address: Option<IpAddr>) {
        self.followed = address;
    }

    pub(crate) fn current(&self) -> Option<Path> {
        self.current
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Replaces the addresses from the peer's record, best first. The current path stays.
    pub(crate) fn set_recorded(&mut self, addresses: &[UnderlayAddr]) {
        let mut recorded: Vec<Path> = Vec::new();
        for path in addresses.iter().copied().map(Path::Direct) {
            if !recorded.contains(&path) && recorded.len() < MAX_RECORDED {
                recorded.push(path);
            }
        }
        self.replace(Origin::Record, &recorded);
    }

    /// Replaces the available relays, best first.
    pub(crate) fn set_relays(&mut self, relays: &[NodeId]) {
        let limit = if self.is_on_trial() {
            MAX_TRIAL_RELAYS
        } else {
            MAX_RELAYS
        };
        let relays: Vec<Path> = relays
            .iter()
            .take(limit)
            .map(|by| Path::Relayed(*by))
            .collect();
        self.replace(Origin::Relay, &relays);
    }

    /// Adds paths from this host's other addresses, besides those that leave from the kernel's
    /// choice: another uplink may work if the first one fails.
    pub(crate) fn add_sources(&mut self, own: &[IpAddr]) {
        let mut paths = Vec::new();
        for known in &self.known {
            let Path::Direct(UnderlayAddr::Udp(to)) = known.path else {
                continue;
            };
            let sources = own
                .iter()
                .copied()
                .filter(|ip| ip.is_ipv4() == to.is_ipv4());
            for from in sources.clone() {
                // A single address is the kernel's choice.
                if sources.clone().any(|other| other != from) {
                    paths.push(Path::Direct(UnderlayAddr::UdpFrom(from, to)));
                }
            }
        }

        // Paths along which the peer was heard are known already.
        paths.retain(|path| {
            let known = self.look_up(*path);
            known.is_none_or(|known| known.origin == Origin::OtherSource)
        });
        paths.truncate(MAX_SOURCES);
        self.replace(Origin::OtherSource, &paths);
    }

    /// Removes a relay that has no session any more. Returns whether it was the current path.
    pub(crate) fn lose_relay(&mut self, relay: &NodeId) -> bool {
        let lost = Path::Relayed(*relay);
        self.known
            .retain(|known| known.path != lost || self.current == Some(lost));
        if let Some(known) = self.find(lost) {
            known.proven = None;
        }
        self.current == Some(lost)
    }

    /// Handles the end of the TCP connection along `path`. Returns whether it was the current path
    /// and this host can connect again.
    pub(crate) fn lose_connection(&mut self, now: Now, path: Path) -> bool {
        let is_current = self.current == Some(path);
        // Nobody listens at the source address of an incoming connection.
        self.known
            .retain(|known| known.path != path || known.origin != Origin::Heard || is_current);

        let Some(known) = self.find(path) else {
            return false;
        };
        known.proven = None;
        let is_recorded = known.origin == Origin::Record;
        if is_current {
            self.unconfirmed.get_or_insert(now);
        }
        is_current && is_recorded
    }

    fn replace(&mut self, origin: Origin, paths: &[Path]) {
        let mut rest = std::mem::take(&mut self.known);
        let mut listed = Vec::with_capacity(paths.len());
        for path in paths {
            let mut known = match rest.iter().position(|known| known.path == *path) {
                Some(position) => rest.remove(position),
                None => Known::new(*path, origin),
            };
            known.origin = origin;
            listed.push(known);
        }

        for known in &mut rest {
            if known.origin == origin && (Some(known.path) == self.current || known.is_avoided()) {
                known.origin = Origin::Heard;
            }
        }
        rest.retain(|known| known.origin != origin);
        listed.append(&mut rest);

        // Handshakes are tried in this order.
        listed.sort_by_key(|known| known.origin);
        self.known = listed;
    }

    /// Paths to send a handshake along, best first.
    pub(crate) fn to_try(&self) -> Vec<Path> {
        let others = self.known.iter().map(|known| known.path);
        self.current
            .into_iter()
            .chain(others.filter(|path| Some(*path) != self.current))
            .collect()
    }

    /// State of all paths, in the same order.
    pub(crate) fn list(&self, now: Now) -> Vec<PathInfo> {
        self.known
            .iter()
            .filter(|known| {
                // Hide paths from this host's other addresses that never worked.
                let works = known.samples > 0 || Some(known.path) == self.current;
                known.origin != Origin::OtherSource || works
            })
            .map(|known| self.info(now, known))
            .collect()
    }

    fn info(&self, now: Now, known: &Known) -> PathInfo {
        let state = self.state(now, known);
        // An unused path gets too few ordinary requests to show its loss.
        let of_trial = known.shared_loss.filter(|_| state == PathState::AlsoLossy);
        PathInfo {
            path: known.path,
            in_use: Some(known.path) == self.current,
            rtt_micros: known
                .rtt
                .smoothed()
                .map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
            unanswered: known.missed,
            answered: known.proven.is_some() || known.samples > 0,
            loss_percent: of_trial.or_else(|| known.history.loss_percent(now, known.rtt.slack())),
            mtu: known.mtu.size(),
            state,
        }
    }

    fn state(&self, now: Now, known: &Known) -> PathState {
        if let Some(probation) = &known.probation {
            return PathState::Avoided(probation.flaw);
        }

        let has_answered = known.proven.is_some() || known.samples > 0;
        let Some(current) = self.current.filter(|path| *path != known.path) else {
            return match self.current {
                Some(_) if self.detours.is_kept && self.lasting_loss().is_some() => PathState::Kept,
                Some(_) => PathState::Taken,
                None if known.missed == 0 => PathState::Untried,
                None => PathState::Unanswered,
            };
        };

        let of_trial = self.lasting_loss().and(known.drawback);
        let drawback = self.detours.regrets.of(now, known.path).or(of_trial);
        match (has_answered, known.missed, drawback) {
            (false, 0, _) => PathState::Untried,
            (false, _, _) => PathState::Unanswered,
            // The last request may still be in flight.
            (true, 2.., _) => PathState::Silent,
            (true, _, _) if known.shared_loss.and(self.lasting_loss()).is_some() => {
                PathState::AlsoLossy
            }
            (true, _, Some(drawback)) => PathState::Worse(drawback),
            (true, _, None) => match self.preference(known.path).cmp(&self.preference(current)) {
                Ordering::Greater => PathState::Lesser,
                Ordering::Equal => PathState::NotFaster,
                Ordering::Less => PathState::OnTrial,
            },
        }
    }

    /// A handshake initiation was sent along `path`.
    pub(crate) fn on_initiation(&mut self, path: Path) {
        if let Some(known) = self.find(path) {
            known.missed = known.missed.saturating_add(1);
        }
    }

    /// Number of paths without a relay that leave from the kernel's choice of address.
    pub(crate) fn direct(&self) -> usize {
        self.known
            .iter()
            .filter(|known| known.origin < Origin::OtherSource)
            .count()
    }

    /// Whether the current address of the peer is missing in its record.
    pub(crate) fn is_off_record(&self) -> bool {
        let mut recorded = self
            .known
            .iter()
            .filter(|known| known.origin == Origin::Record)
            .peekable();
        let current = self.current.map(Path::far_end);
        recorded.peek().is_some() && recorded.all(|known| Some(known.path) != current)
    }

    /// Handles an encrypted datagram that came along another path than the current one. Returns
    /// whether to send an echo request there.
    pub(crate) fn on_received(&mut self, now: Now, path: Path) -> bool {
        self.unconfirmed.get_or_insert(now);
        if let Some(known) = self.look_up(path) {
            return !known.is_requested_within(now, HEARD_INTERVAL) && !known.is_proven(now);
        }

        if self
            .last_added
            .is_some_and(|at| now.since(at) < HEARD_INTERVAL)
        {
            return false;
        }
        self.last_added = Some(now);
        self.add_heard(path);
        true
    }

    /// Whether a datagram along `path` is no news: the path is known or relayed, and not better
    /// than the current one, which has just answered.
    pub(crate) fn is_settled_against(&self, now: Now, path: Path) -> bool {
        (self.look_up(path).is_some() || path.relay().is_some())
            && self
                .current
                .is_some_and(|current| self.rank(current) <= self.rank(path))
            && self.has_answered_within(now, HEARD_INTERVAL + self.slack() * 4)
    }

    /// Adds an address that the peer was heard from. Removes the oldest such address if there are
    /// too many.
    fn add_heard(&mut self, path: Path) {
        let is_idle = |known: &Known| {
            known.origin == Origin::Heard && Some(known.path) != self.current && !known.is_avoided()
        };
        let idle = self.known.iter().filter(|known| is_idle(known)).count();
        if idle >= MAX_HEARD
            && let Some(oldest) = self.known.iter().position(is_idle)
        {
            self.known.remove(oldest);
        }

        let position = self
            .known
            .iter()
            .position(|known| known.origin > Origin::Heard)
            .unwrap_or(self.known.len());
        self.known.insert(position, Known::new(path, Origin::Heard));
    }

    /// Whether echo requests along the current path get no reply, even if the peer is heard along
    /// it.
    pub(crate) fn is_one_way(&self) -> bool {
        self.in_use().is_some_and(|known| {
            let limit = if self.tolerates_loss() {
                ONE_WAY_IF_LOSING
            } else {
                ONE_WAY
            };
            known.missed >= limit && known.history.unanswered_for() >= ONE_WAY_AFTER + self.slack()
        })
    }

    /// A few lost probes are no reason to leave a lossy path, nor to return to an avoided one.
    fn tolerates_loss(&self) -> bool {
        self.in_use().is_some_and(Known::is_losing) || self.is_detour()
    }

    /// Whether the current path answered within the last `time`.
    pub(crate) fn has_answered_within(&self, now: Now, time: Duration) -> bool {
        let proven = self.in_use().and_then(|known| known.proven);
        proven.is_some_and(|at| now.since(at) < time)
    }

    /// Whether the peer sends from elsewhere while the current path has not answered.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.unconfirmed.is_some()
    }

    /// Paths along which to send an echo request now.
    pub(crate) fn due(&self, now: Now, activity: Activity) -> Vec<Path> {
        self.others()
            .filter(|known| {
                self.interval(known, activity)
                    .is_some_and(|interval| !known.is_requested_within(now, interval))
            })
            .map(|known| known.path)
            .collect()
    }

    fn interval(&self, known: &Known, activity: Activity) -> Option<Duration> {
        let current = self.in_use()?;
        let backed_off = Backoff::new(REPLACEMENT_INTERVAL, Duration::MAX).delay(known.missed);
        if activity.silent {
            return Some(silent_interval(known.missed));
        }
        if known.is_avoided() {
            // Other pairs may depend on it, so its failure must show soon.
            let is_in_doubt = (1..detours::SILENT_AFTER).contains(&known.missed);
            return Some(if is_in_doubt {
                known.rtt.slack().max(DOUBT)
            } else {
                AVOIDED_INTERVAL
            });
        }
        if known.origin == Origin::OtherSource {
            return None;
        }
        if known.path.tcp().is_some() && !self.wants_tcp(current.path) {
            return None;
        }

        let is_promising = known.missed == 0 && known.samples < SAMPLES && known.is_faster(current);
        if is_promising {
            return Some(REPLACEMENT_INTERVAL);
        }

        let (busy, idle) = match current.path.tcp() {
            Some(_) => (FROM_TCP_BUSY, FROM_TCP_IDLE),
            None => (BETTER_BUSY, BETTER_IDLE),
        };
        let is_better = self.rank(known.path) < self.rank(current.path);
        match (is_better, activity.busy) {
            (true, true) => Some(backed_off.min(busy)),
            (true, false) => Some(backed_off.min(idle)),
            (false, true) => Some(OTHERS_BUSY),
            // Once, to have a working alternative. Not the relays that an outage left behind.
            (false, false) if known.requested.is_none() && known.origin != Origin::Relay => {
                Some(Duration::ZERO)
            }
            (false, false) => None,
        }
    }

    /// Whether to try TCP. An open connection costs both sides, so none is opened or kept only as
    /// an alternative: neither if UDP works, nor beside another connection.
    fn wants_tcp(&self, current: Path) -> bool {
        self.class(current) > Class::Tcp && self.transit() == Some(current)
    }

    /// Sets the largest IP packet, in bytes, that the kernel sends along `path` unfragmented.
    /// Returns whether that changes the MTU of the current path.
    pub(crate) fn set_ceiling(&mut self, path: Path, ceiling: u16) -> bool {
        let before = self.mtu();
        if let Some(known) = self.find(path) {
            known.mtu.set_ceiling(ceiling);
        }
        self.mtu() != before
    }

    /// MTU of the current path in bytes, IP header included; `None` before it is known.
    pub(crate) fn mtu(&self) -> Option<u16> {
        self.in_use()?.mtu.size()
    }

    /// Size of the next MTU probe along the current path, if one is due.
    pub(crate) fn size_due(&mut self, now: Now, activity: Activity) -> Option<(Path, u16)> {
        if !activity.busy || activity.silent {
            return None;
        }

        let path = self.current?;
        let slack = self.slack();
        let known = self.find(path)?;
        Some((path, known.mtu.due(now, slack)?))
    }

    /// An MTU probe of this size was sent along `path`.
    pub(crate) fn on_probe(&mut self, now: Now, path: Path, size: u16, nonce: u64) {
        if let Some(known) = self.find(path) {
            known.mtu.on_request(now, size, nonce);
        }
    }

    /// An echo request with this nonce was sent along `path`.
    pub(crate) fn on_request(&mut self, now: Now, path: Path, nonce: u64) {
        if let Some(known) = self.find(path) {
            known.requested = Some(now);
            known.missed = known.missed.saturating_add(1);
            known.history.on_request(now, nonce);
        }
    }

    /// Handles an echo reply along `path`. Returns whether it answers an ordinary request there.
    pub(crate) fn on_echo(&mut self, now: Now, path: Path, nonce: u64) -> bool {
        let current = self.current;
        let was_out = self.is_one_way();
        let Some(known) = self.find(path) else {
            return false;
        };
        if known.mtu.on_echo(now, nonce) {
            known.proven = Some(now);
            return true;
        }
        let Some(rtt) = known.history.on_reply(now, nonce) else {
            self.on_burst_reply(now, path, nonce);
            return false;
        };

        known.on_answer(now, rtt);
        if current == Some(path) {
            self.unconfirmed = None;
            self.count_losses(now, was_out);
        }
        true
    }

    /// Handles a complete handshake along `path`, which proves that the path works. Takes the path
    /// if no better one works.
    pub(crate) fn on_handshake(&mut self, now: Now, path: Path, is_silent: bool) {
        if self.find(path).is_none() {
            self.add_heard(path);
        }
        if let Some(known) = self.find(path) {
            known.proven = Some(now);
            known.missed = 0;
            // A peer that has restarted could not read the requests before.
            known.history.dismiss();
        }

        let is_lost = self.current.is_none() || is_silent;
        let is_better = self
            .current
            .is_some_and(|at| self.rank(path) < self.rank(at));
        if is_lost || is_better {
            self.switch_to(path);
        }
    }

    fn switch_to(&mut self, path: Path) {
        self.current = Some(path);
        self.unconfirmed = None;
        self.end_trial();
        self.detours.restart();

        for index in 0..self.known.len() {
            let other = self.known[index].path;
            let is_lesser = self.preference(other) > self.preference(path);
            let known = &mut self.known[index];
            if other == path || is_lesser {
                known.probation = None;
                known.left = None;
            }
            known.history.dismiss();
            known.capacity.interrupt();
            known.capacity.load = Load::Light;
            known.drawback = None;
        }
    }

    /// Takes the best working path. Returns whether the path changed.
    pub(crate) fn choose(&mut self, now: Now, activity: Activity) -> bool {
        let (Some(before), Some((path, reason))) = (self.current, self.decide(now, activity))
        else {
            return false;
        };

        self.pause_searches(now, path, reason);
        match reason {
            Reason::Gone => {
                let may_return = self.preference(before) <= self.preference(path);
                if let Some(silent) = self.find(before) {
                    // Earlier answers along the silent path don't count any more.
                    silent.proven = None;
                    silent.left = may_return.then_some(now);
                }
            }
            Reason::Better(_) => {
                if let Some(winner) = self.find(path) {
                    winner.pardon(now);
                }
                self.avoid_losers(now, path);
            }
            Reason::Preferred | Reason::Faster => {}
        }
        self.switch_to(path);
        true
    }

    /// Collects the facts for [`choice::choose`].
    fn decide(&self, now: Now, activity: Activity) -> Option<(Path, Reason)> {
        let current = self.in_use()?;
        let slack = self.slack() + DOUBT;
        // Under traffic, further probes follow a lost one.
        let is_doubtful = self.unconfirmed.is_some_and(|at| now.since(at) >= slack)
            && !(activity.busy && self.tolerates_loss());
        // After an outage any path may answer first. Without traffic, the current one gets time.
        let is_urgent = activity.silent && activity.busy;

        // A peer that is down answers nowhere. So a path counts only if it has answered since the
        // current one was last probed.
        let since = if is_urgent { current.requested } else { None };
        let trial = self.detours.trial.as_ref();
        let candidates: Vec<Candidate> = self
            .others()
            .filter(|known| known.is_proven(now) && known.proven >= since)
            .map(|known| Candidate {
                path: known.path,
                rank: self.rank(known.path),
                shortest: known.shortest(),
                is_faster: known.samples.min(current.samples) >= SAMPLES
                    && known.is_faster(current),
                is_worse: self.drawback(now, known).is_some(),
                comparison: trial
                    .map(|trial| trial.compare(known.path))
                    .unwrap_or_default(),
            })
            .collect();

        let current = Current {
            rank: self.rank(current.path),
            is_gone: is_urgent || is_doubtful,
            is_detour: self.is_detour(),
            trial: self.trial_cause(),
        };
        choice::choose(current, &candidates)
    }

    /// Drops all measurements: the sessions are gone, or this host has moved.
    pub(crate) fn invalidate(&mut self, now: Now) {
        self.end_trial();
        for known in &mut self.known {
            known.proven = None;
            known.requested = None;
            known.history = History::default();
            known.capacity = Capacity::default();
            known.last_loss = None;
            known.missed = 0;
        }
        self.unconfirmed.get_or_insert(now);
    }

    /// Keeps only the addresses from the peer's record.
    pub(crate) fn close(&mut self) {
        self.known.retain(|known| known.origin == Origin::Record);
        for known in &mut self.known {
            *known = Known::new(known.path, known.origin);
        }
        self.followed = None;
        self.detours.restart();
        self.unconfirmed = None;
    }

    /// Round-trip time of the current path.
    pub(crate) fn rtt(&self) -> Rtt {
        self.in_use().map(|known| known.rtt).unwrap_or_default()
    }

    /// Number of round trips that were measured along the current path.
    pub(crate) fn samples(&self) -> u32 {
        self.in_use().map_or(0, |known| known.samples)
    }

    pub(crate) fn set_grace(&mut self, grace: Duration) {
        self.grace = grace;
    }

    /// Time after which a reply along the current path is late.
    pub(crate) fn slack(&self) -> Duration {
        self.rtt().slack().max(self.grace)
    }

    /// Whether the round-trip time of the current path includes a delay that may be over.
    pub(crate) fn is_rtt_inflated(&self) -> bool {
        self.in_use().is_some_and(|known| {
            // A single sample may itself have been delayed.
            let own = if known.samples < SAMPLES {
                Duration::ZERO
            } else {
                known.minimum
            };
            known.rtt.smoothed() > Some(own * 2 + QUEUED)
        })
    }

    /// Measurements of the current path.
    fn in_use(&self) -> Option<&Known> {
        self.look_up(self.current?)
    }

    fn others(&self) -> impl Iterator<Item = &Known> {
        self.known
            .iter()
            .filter(|known| Some(known.path) != self.current)
    }

    fn find(&mut self, path: Path) -> Option<&mut Known> {
        self.known.iter_mut().find(|known| known.path == path)
    }

    fn look_up(&self, path: Path) -> Option<&Known> {
        self.known.iter().find(|known| known.path == path)
    }
}

#[cfg(test)]
mod tests;
