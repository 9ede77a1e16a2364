//! Tests whether runs and additional source ports reach a peer. Some network cards and drivers
//! accept a run but send nothing or garbage. So each new session and path is tested with runs of
//! full-sized echo requests, along with single ones of the same length. If the single ones are
//! answered but some position in the runs never is, runs to that peer are switched off. An
//! additional source port is only used after an echo request from it was answered.
//!
//! ```text
//! new session, path or size ──> round ── a whole run answered ──> good
//!                               │ ^
//!                               ├─┘ six times, every 200 ms
//!                               │ after another second
//!                               ├──> single ones answered, a position never: failing
//!                               └──> hardly any answered: repeated after 10 s with traffic
//! ```
//!
//! INVARIANT: a result applies to one session, address and MTU. If any of them changes, a new trial
//! begins with new nonces, so that late replies don't count.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io;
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
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Time to wait for the last replies.
const GRACE: Duration = Duration::from_secs(1);
/// Pause after a trial without a result.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Time between two searches for peers to test.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of datagrams in one run.
const RUN_LENGTH: u64 = 4;
/// Bits of [`Echoes`] per round: the single datagram, the run, and one datagram from each
/// additional source port.
const ROUND_BITS: u32 = 8;
/// Bits of a whole run.
const RUN_MASK: u64 = ((1 << RUN_LENGTH) - 1) << 1;
/// First bit of the additional source ports.
const FIRST_PORT_BIT: u64 = RUN_LENGTH + 1;
const _: () = assert!(FIRST_PORT_BIT + MAX_SOURCE_PORTS as u64 - 1 == ROUND_BITS as u64);
/// Number of answered single datagrams needed before missing replies to the others count.
const MIN_SINGLE_REPLIES: u32 = 3;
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
        (0..ROUNDS).fold(0, |ports, round| {
            ports | (self.round(round) >> FIRST_PORT_BIT) as u8
        })
    }

    /// Returns the result for runs, or `None` if there is none yet.
    fn verdict(&self, is_over: bool) -> Option<OffloadState> {
        let rounds: Vec<u64> = (0..ROUNDS).map(|n| self.round(n)).collect();
        if rounds.iter().any(|answers| answers & RUN_MASK == RUN_MASK) {
            return Some(OffloadState::On);
        }

        let singles = rounds.iter().filter(|answers| *answers & 1 != 0).count();
        let answered = rounds.iter().fold(0, |all, answers| all | answers);
        let failing =
            is_over && singles as u32 >= MIN_SINGLE_REPLIES && answered & RUN_MASK != RUN_MASK;
        failing.then_some(OffloadState::Failing)
    }
}

/// Scope of a trial's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Subject {
    session: u32,
    to: UnderlayAddr,
    mtu: usize,
}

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
    retry_at: Option<Instant>,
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
    by_peer: BTreeMap<PeerNumber, Trial>,
    hash: RandomState,
    begun: u64,
    next_search: Instant,
    /// Time of the earliest next step. It is cached because it is needed for every packet.
    next: Option<Instant>,
}

impl Trials {
    /// Starts without trials.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            by_peer: BTreeMap::new(),
            hash: RandomState::default(),
            begun: 0,
            next_search: now,
            next: None,
        }
    }

    /// Whether a step is due, or there may be new peers to test.
    pub(crate) fn is_due_at(&self, now: Instant) -> bool {
        now >= self.next_search || self.deadline().is_some_and(|at| now >= at)
    }

    /// Returns when [`Self::advance`] must be called next, unless the table changes before.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.next
    }

    /// Starts trials for new sessions and paths, and continues the others.
    pub(crate) fn advance(
        &mut self,
        now: Instant,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
    ) {
        self.by_peer
            .retain(|number, _| table.index_of(*number).is_some());

        let open = Open::all(shared);
        if open.is_any() {
            self.test_peers(now, table, open, wire);
        }

        self.next = self.by_peer.values().filter_map(|trial| trial.next).min();
        self.next_search = now + POLL_INTERVAL;
    }

    fn test_peers(&mut self, now: Instant, table: &Table, open: Open, wire: &impl Wire) {
        for route in table.peers.iter().filter_map(Peer::route) {
            // A peer without traffic needs no runs, and hundreds of trials on an idle cluster would
            // cost more than all gossip. Relays segment runs themselves, and TCP needs no trial.
            if route.transport.counters().tx_packets == 0 || !route.is_direct_udp() {
                continue;
            }

            let subject = Subject {
                session: route.transport.remote_index(),
                to: route.destination.to,
                mtu: route.peer.mtu,
            };
            let known = self.by_peer.get(&route.peer.number);
            if !known.is_some_and(|trial| trial.holds_for(subject, now)) {
                let is_new_path = known.is_none_or(|known| known.subject.to != subject.to);
                let trial = self.begin(subject, open, now);
                route.peer.state.echoes.begin(trial.base);
                // For a new session on the same path, the ports remain in use until they fail.
                if is_new_path {
                    route.peer.state.source_ports.set(0);
                }
                self.by_peer.insert(route.peer.number, trial);
            }

            if let Some(trial) = self.by_peer.get_mut(&route.peer.number) {
                trial.advance(now, route, wire);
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
            retry_at: None,
        }
    }
}

impl Trial {
    fn holds_for(&self, subject: Subject, now: Instant) -> bool {
        self.subject == subject && self.retry_at.is_none_or(|at| now < at)
    }

    fn advance(&mut self, now: Instant, route: Route<'_>, wire: &impl Wire) {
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
            self.retry_at = self.open.runs.then(|| now + RETRY_DELAY);
            return self.end(route);
        }

        self.send_round(route, wire);
        if !self.open.is_any() {
            return self.end(route);
        }

        self.rounds += 1;
        let wait = if self.rounds < ROUNDS {
            ROUND_INTERVAL
        } else {
            GRACE
        };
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
            let proven = state.echoes.ports();
            let all = (1 << self.open.further_ports) - 1;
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
        if let Some(single) = self.seal_requests(route, 0..1) {
            let _ = send_requests(route, wire, 0, &single);
        }

        if self.open.runs
            && let Some(run) = self.seal_requests(route, 1..FIRST_PORT_BIT)
        {
            let sent = send_requests(route, wire, 0, &run);
            if let Ok(Sent::OneByOne) = sent {
                self.close_runs(route, OffloadState::Refused);
            }
        }

        for port in 0..self.open.further_ports {
            let position = FIRST_PORT_BIT + u64::from(port);
            if let Some(single) = self.seal_requests(route, position..position + 1) {
                let _ = send_requests(route, wire, port + 1, &single);
            }
        }
    }

    /// Seals echo requests for these positions in the current round. Returns `None` if the
    /// session's key is used up.
    fn seal_requests(&self, route: Route<'_>, positions: Range<u64>) -> Option<Vec<u8>> {
        let stride = route.peer.mtu + OVERHEAD;
        let mut bytes = Vec::new();
        for position in positions {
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

/// Sends sealed echo requests as one run, from the source port with this number.
fn send_requests(route: Route<'_>, wire: &impl Wire, source: u8, bytes: &[u8]) -> io::Result<Sent> {
    let run = Run {
        bytes,
        stride: route.peer.mtu + OVERHEAD,
        tos: 0,
    };
    wire.send(route.leaving_by(source).destination, run)
}

#[cfg(test)]
mod tests;
