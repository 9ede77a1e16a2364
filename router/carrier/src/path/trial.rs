//! Tests whether runs and additional source ports reach a peer. Some network cards and drivers
//! accept a run but send nothing or garbage. So each new session and path is tested with runs of
//! full-sized echo requests, along with single ones of the same length. If the single ones are
//! answered but some position in the runs never is, runs to that peer are switched off. An
//! additional source port is only used after an echo request from it was answered.
//!
//! ```text
//! new session, path or size ──> round ── a whole run answered ──> good
//!                                │ ^
//!                       200 ms   └─┘ six times, then 1 s ──> single ones answered, a position never: failing
//!                                                        └─> hardly any answered: repeated after 10 s if packets are sent
//! ```

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use weft_model::PeerNumber;
use weft_model::underlay::{Offload, OffloadState, UnderlayAddr};
use weft_model::wire::{DATA_HEADER, ECHO_REPLY, ECHO_REQUEST, FrameKind, OVERHEAD};

use crate::packet::run::{Run, Sent};
use crate::path::batch::Wire;
use crate::path::route::Route;
use crate::path::shared::Shared;
use crate::path::table::{Peer, Table};
use crate::socket::source_ports::MAX_SOURCE_PORTS;

/// Number of rounds before a decision.
const ROUNDS: u32 = 6;
/// Time between two rounds.
const GAP: Duration = Duration::from_millis(200);
/// Time to wait for the last replies.
const GRACE: Duration = Duration::from_secs(1);
/// Pause after a trial without a result.
const AGAIN: Duration = Duration::from_secs(10);
/// Time between two searches for peers to test.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of datagrams in one run.
const TRAIN: u64 = 4;
/// Bits of [`Echoes`] per round: the single datagram, the run, and one datagram from each
/// additional source port.
const ROUND_BITS: u32 = 8;
/// Bits of a whole run.
const ALL: u64 = ((1 << TRAIN) - 1) << 1;
/// First bit of the additional source ports.
const FURTHER: u64 = TRAIN + 1;
const _: () = assert!(FURTHER + MAX_SOURCE_PORTS as u64 - 1 == ROUND_BITS as u64);
/// Number of answered single datagrams needed before missing replies to the others count.
const ENOUGH: u32 = 3;
/// Bytes of an echo before its padding: flag and nonce.
const ECHO: usize = 9;

/// Replies in the trial of one peer, recorded by the receiving threads.
#[derive(Debug, Default)]
pub(crate) struct Echoes {
    /// High bits of this trial's nonces. The low six bits number the reply. Zero if there is no
    /// trial.
    base: AtomicU64,
    answered: AtomicU64,
}

impl Echoes {
    fn begin(&self, base: u64) {
        self.answered.store(0, Ordering::Relaxed);
        self.base.store(base, Ordering::Release);
    }

    fn end(&self) {
        self.base.store(0, Ordering::Relaxed);
    }

    /// Records a reply. Returns false if the body does not belong to this trial.
    pub(crate) fn take(&self, body: &[u8]) -> bool {
        let base = self.base.load(Ordering::Acquire);
        let Some((&[flag, ref nonce @ ..], _)) = body.split_first_chunk::<ECHO>() else {
            return false;
        };
        let nonce = u64::from_le_bytes(*nonce);
        let ours = base != 0 && flag == ECHO_REPLY && nonce & !63 == base;
        if ours {
            self.answered.fetch_or(1 << (nonce & 63), Ordering::Relaxed);
        }
        ours
    }

    fn round(&self, round: u32) -> u64 {
        self.answered.load(Ordering::Relaxed) >> (round * ROUND_BITS) & ((1 << ROUND_BITS) - 1)
    }

    /// Returns the additional source ports with a reply. Bit n stands for port n + 1.
    fn ports(&self) -> u8 {
        let of = |round| (self.round(round) >> FURTHER) as u8;
        (0..ROUNDS).fold(0, |all, round| all | of(round))
    }

    /// Returns the result for runs, or `None` if there is none yet.
    fn verdict(&self, is_over: bool) -> Option<OffloadState> {
        let rounds: Vec<u64> = (0..ROUNDS).map(|n| self.round(n)).collect();
        if rounds.iter().any(|answers| answers & ALL == ALL) {
            return Some(OffloadState::On);
        }
        let singles = rounds.iter().filter(|answers| *answers & 1 != 0).count();
        let ever = rounds.iter().fold(0, |all, answers| all | answers);
        let failing = is_over && singles as u32 >= ENOUGH && ever & ALL != ALL;
        failing.then_some(OffloadState::Failing)
    }
}

/// Scope of a trial's result: session, address and MTU.
type Subject = (u32, UnderlayAddr, usize);

#[derive(Debug)]
struct Trial {
    subject: Subject,
    /// Questions that are not answered yet.
    open: Open,
    /// Number of rounds sent so far.
    rounds: u32,
    base: u64,
    /// Time of the next step. `None` when the trial is over.
    next: Option<Instant>,
    /// When to repeat the trial, if it ended without a result.
    again: Option<Instant>,
}

/// Open questions of a trial.
#[derive(Clone, Copy, Debug)]
struct Open {
    /// Whether runs arrive.
    runs: bool,
    /// Number of additional source ports that are being tested.
    further_ports: u8,
}

impl Open {
    fn all(shared: &Shared) -> Self {
        Self {
            runs: shared.offloads.is_on(Offload::Gso),
            further_ports: shared.further_ports,
        }
    }

    fn is_any(self) -> bool {
        self.runs || self.further_ports > 0
    }
}

/// The trials of all peers, including finished ones.
#[derive(Debug)]
pub(crate) struct Trials {
    of: BTreeMap<PeerNumber, Trial>,
    hash: RandomState,
    begun: u64,
    check_again: Instant,
    /// Time of the earliest next step. It is cached because it is needed for every packet.
    next: Option<Instant>,
}

impl Trials {
    /// Starts without trials.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            of: BTreeMap::new(),
            hash: RandomState::default(),
            begun: 0,
            check_again: now,
            next: None,
        }
    }

    /// Whether a step is due, or there may be new peers to test.
    pub(crate) fn is_due_at(&self, now: Instant) -> bool {
        now >= self.check_again || self.deadline().is_some_and(|at| now >= at)
    }

    /// Returns when [`Self::go_on`] must be called next, unless the table changes before.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.next
    }

    /// Starts trials for new sessions and paths, and continues the others.
    pub(crate) fn go_on(&mut self, now: Instant, table: &Table, shared: &Shared, wire: &impl Wire) {
        self.of
            .retain(|number, _| table.index_of(*number).is_some());
        let open = Open::all(shared);
        if open.is_any() {
            self.go_through(now, table, open, wire);
        }
        self.next = self.of.values().filter_map(|trial| trial.next).min();
        self.check_again = now + POLL_INTERVAL;
    }

    fn go_through(&mut self, now: Instant, table: &Table, open: Open, wire: &impl Wire) {
        for route in table.peers.iter().filter_map(Peer::route) {
            // A peer without traffic needs no runs, and hundreds of trials on an idle cluster would
            // cost more than all gossip. Relays segment runs themselves, and TCP needs no trial.
            if route.transport.counters().tx_packets == 0 || !route.is_direct_udp() {
                continue;
            }
            let subject = (
                route.transport.remote_index(),
                route.destination.to,
                route.peer.mtu,
            );
            let known = self.of.get(&route.peer.number);
            if !known.is_some_and(|trial| trial.holds_for(subject, now)) {
                let is_elsewhere = known.is_none_or(|known| known.subject.1 != subject.1);
                let trial = self.begin(subject, open, now);
                route.peer.state.echoes.begin(trial.base);
                // For a new session on the same path, the ports remain in use until they fail.
                if is_elsewhere {
                    route.peer.state.source_ports.set(0);
                }
                self.of.insert(route.peer.number, trial);
            }
            if let Some(trial) = self.of.get_mut(&route.peer.number) {
                trial.go_on(now, route, wire);
            }
        }
    }

    fn begin(&mut self, subject: Subject, open: Open, now: Instant) -> Trial {
        self.begun += 1;
        // The seal protects the nonce. It only needs to differ from earlier ones.
        let base = self.hash.hash_one(self.begun) & !63 | 64;
        Trial {
            subject,
            open,
            rounds: 0,
            base,
            next: Some(now),
            again: None,
        }
    }
}

impl Trial {
    fn holds_for(&self, subject: Subject, now: Instant) -> bool {
        self.subject == subject && self.again.is_none_or(|at| now < at)
    }

    fn go_on(&mut self, now: Instant, route: Route<'_>, wire: &impl Wire) {
        if self.next.is_none_or(|next| now < next) {
            return;
        }
        let is_over = self.rounds >= ROUNDS;
        self.take_answers(route, is_over);
        if !self.open.is_any() {
            return self.end(route);
        }
        if is_over {
            // Without replies, there is no result for runs. Additional ports without a reply are
            // not used.
            self.again = self.open.runs.then(|| now + AGAIN);
            return self.end(route);
        }
        self.send_round(route, wire);
        if !self.open.is_any() {
            return self.end(route);
        }
        self.rounds += 1;
        let wait = if self.rounds < ROUNDS { GAP } else { GRACE };
        self.next = Some(now + wait);
    }

    /// Evaluates the replies, and closes the questions that they answer.
    fn take_answers(&mut self, route: Route<'_>, is_over: bool) {
        let state = &route.peer.state;
        if self.open.runs
            && let Some(verdict) = state.echoes.verdict(is_over)
        {
            self.close_runs(route, verdict);
        }
        if self.open.further_ports > 0 {
            let (proven, all) = (state.echoes.ports(), (1 << self.open.further_ports) - 1);
            let former = if is_over { 0 } else { state.source_ports.get() };
            state.source_ports.set((former | proven) & all);
            if proven & all == all {
                self.open.further_ports = 0;
            }
        }
    }

    fn close_runs(&mut self, route: Route<'_>, verdict: OffloadState) {
        route.peer.state.gso.set(verdict);
        self.open.runs = false;
    }

    fn end(&mut self, route: Route<'_>) {
        route.peer.state.echoes.end();
        self.next = None;
    }

    /// Sends the requests of one round. Losses don't matter, because there are more rounds.
    fn send_round(&mut self, route: Route<'_>, wire: &impl Wire) {
        let stride = route.peer.mtu + OVERHEAD;
        let ask = |bytes: &[u8], source| {
            let run = Run {
                bytes,
                stride,
                tos: 0,
            };
            wire.send(route.leaving_by(source).destination, run)
        };
        if let Some(single) = self.questions(route, 0..1) {
            let _ = ask(&single, 0);
        }
        if self.open.runs
            && let Some(train) = self.questions(route, 1..FURTHER)
            && let Ok(Sent::OneByOne) = ask(&train, 0)
        {
            self.close_runs(route, OffloadState::Refused);
        }
        for port in 0..self.open.further_ports {
            let position = FURTHER + u64::from(port);
            if let Some(single) = self.questions(route, position..position + 1) {
                let _ = ask(&single, port + 1);
            }
        }
    }

    /// Seals echo requests for these positions in the current round. Returns `None` if the
    /// session's key is used up.
    fn questions(&self, route: Route<'_>, places: Range<u64>) -> Option<Vec<u8>> {
        let stride = route.peer.mtu + OVERHEAD;
        let mut bytes = Vec::new();
        for position in places {
            let start = bytes.len();
            let nonce = self.base | (u64::from(self.rounds * ROUND_BITS) + position);
            bytes.resize(start + stride, 0);
            let frame = bytes[start + DATA_HEADER..].first_chunk_mut::<{ 1 + ECHO }>()?;
            frame[0] = FrameKind::Probe as u8;
            frame[1] = ECHO_REQUEST;
            frame[2..].copy_from_slice(&nonce.to_le_bytes());
            let length = 1 + route.peer.mtu;
            route
                .transport
                .seal_in_place(&mut bytes[start..], length)
                .ok()?;
        }
        Some(bytes)
    }
}

#[cfg(test)]
mod tests;
