//! Turns the counters of sockets into rates for each pair. No I/O.
//!
//! Each socket is compared with its own earlier counters, so a connection that ends takes nothing
//! away from a sum, and one that was open before the first reading adds only its new bytes.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use weft_kernel::{TcpFlow, TcpProgress};
use weft_model::owner::Via;

use super::report::{End, Figures, Pair, Row, Summary};

/// Rates are averages over about this time.
const WINDOW: Duration = Duration::from_secs(10);
/// How long a pair stays after its last traffic. No other container gets its addresses this soon.
pub(super) const RETENTION: Duration = weft_model::view::ADDRESS_REST;
/// How long the counters of a socket are kept that is neither open nor has ended. A socket that
/// its program has closed is not listed while it sends its last data.
const CLOSING: Duration = Duration::from_secs(300);
/// Limit for the pairs.
pub(super) const MAX_PAIRS: usize = 8192;
/// Limit for the sockets that are kept although they are no longer listed.
const MAX_CLOSING: usize = 100_000;

/// Everything that the kernel has reported at one time.
#[derive(Default)]
pub(super) struct Reading {
    /// Sockets that have ended since the last reading.
    pub(super) ended: Vec<(Pair, TcpFlow)>,
    pub(super) open: Vec<(Pair, TcpFlow)>,
    /// One element for each UDP flow.
    pub(super) datagrams: Vec<Pair>,
    /// Attempts that a policy has refused since the last reading.
    pub(super) refused: Vec<(Pair, u64)>,
}

#[derive(Default)]
pub(super) struct Meter {
    sockets: HashMap<(SocketAddr, SocketAddr, Via), (TcpFlow, Instant)>,
    pairs: BTreeMap<Pair, History>,
    /// Times of the readings in the window. The oldest one is its start.
    readings: VecDeque<Instant>,
    last_number: u64,
    /// When a pair last found no room.
    overflow: Option<Instant>,
}

struct History {
    number: u64,
    pair: Pair,
    last_active: Instant,
    /// The figures that are no rates.
    figures: Figures,
    /// Attempts that hung at the last reading.
    hanging: u64,
    /// Traffic by the time of the reading that found it.
    intervals: VecDeque<(Instant, Counts)>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    new: u64,
    sent: u64,
    received: u64,
}

impl Meter {
    pub(super) fn add(&mut self, now: Instant, reading: &Reading) {
        let is_first = self.readings.is_empty();
        self.readings.push_back(now);
        while self.readings.get(1).is_some_and(|at| now - *at >= WINDOW) {
            self.readings.pop_front();
        }
        self.forget(now, reading.open.len());

        // Ended sockets come first, because an open one may use their ports again.
        for (pair, socket) in &reading.ended {
            let known = self
                .sockets
                .remove(&(socket.here, socket.there, socket.via));
            self.count(now, *pair, socket, known.map(|(known, _)| known));
        }
        for (pair, socket) in &reading.open {
            if socket.progress == TcpProgress::Hanging {
                if let Some(history) = self.history(now, *pair) {
                    history.hanging += 1;
                }
                continue;
            }

            let id = (socket.here, socket.there, socket.via);
            let known = self.sockets.insert(id, (*socket, now));
            let known = known.map(|(known, _)| known);
            let before = known.or(is_first.then_some(*socket));
            if let Some(history) = self.count(now, *pair, socket, before) {
                history.figures.open += 1;
                // Clients that vanish are no fault of their server.
                let is_stuck = socket.progress == TcpProgress::Stuck && pair.end == End::Client;
                history.figures.stuck += u64::from(is_stuck);
            }
        }

        for pair in &reading.datagrams {
            if let Some(history) = self.history(now, *pair) {
                history.figures.open += 1;
            }
        }
        for (pair, attempts) in &reading.refused {
            if let Some(history) = self.history(now, *pair) {
                history.figures.refused += attempts;
            }
        }
    }

    /// Forgets the sockets that never connected. A socket does not show whether a policy was the
    /// cause, so after a change the new policy would give a wrong reason.
    pub(super) fn forget_failures(&mut self) {
        for history in self.pairs.values_mut() {
            history.figures.failed = 0;
        }
    }

    fn forget(&mut self, now: Instant, open: usize) {
        let previous = self.readings.iter().rev().nth(1).copied();
        let has_room = self.sockets.len() <= open + MAX_CLOSING;
        self.sockets
            .retain(|_, (_, seen)| Some(*seen) == previous || (has_room && now - *seen < CLOSING));

        let start = self.readings.front().copied().unwrap_or(now);
        self.pairs.retain(|_, history| {
            history.figures.open = 0;
            history.figures.stuck = 0;
            history.hanging = 0;
            history.intervals.retain(|(at, _)| *at > start);
            now - history.last_active < RETENTION
        });
    }

    /// Adds a socket's traffic since `before`.
    fn count(
        &mut self,
        now: Instant,
        pair: Pair,
        socket: &TcpFlow,
        before: Option<TcpFlow>,
    ) -> Option<&mut History> {
        // Counters that went down belong to a new connection with the same ports.
        let before =
            before.filter(|old| old.sent <= socket.sent && old.received <= socket.received);
        let history = self.history(now, pair)?;
        let figures = &mut history.figures;

        let never_connected = socket.sent == 0 && socket.received == 0 && socket.rtt.is_zero();
        if before.is_none() && never_connected && pair.end == End::Client {
            figures.failed += 1;
            return Some(history);
        }
        if before.is_none() {
            figures.refused = 0;
            figures.failed = 0;
        }

        if history.intervals.back().is_none_or(|(at, _)| *at != now) {
            history.intervals.push_back((now, Counts::default()));
            figures.rtt_micros = 0;
        }
        let (sent, received, retransmits) =
            before.map_or((0, 0, 0), |old| (old.sent, old.received, old.retransmits));
        figures.rtt_micros = figures.rtt_micros.max(socket.rtt.as_micros() as u64);
        figures.retransmits += u64::from(socket.retransmits.saturating_sub(retransmits));

        let mut bytes = [socket.sent - sent, socket.received - received];
        if socket.is_answering {
            bytes.reverse();
        }
        let (_, counts) = history.intervals.back_mut()?;
        counts.new += u64::from(before.is_none());
        counts.sent += bytes[0];
        counts.received += bytes[1];
        Some(history)
    }

    /// Marks a pair as active. Returns `None` if there is no room for it.
    fn history(&mut self, now: Instant, pair: Pair) -> Option<&mut History> {
        let mut key = pair;
        if pair.end == End::ServerOfOutside {
            key.from = Ipv4Addr::UNSPECIFIED.into();
        }
        if self.pairs.len() >= MAX_PAIRS && !self.pairs.contains_key(&key) {
            self.overflow = Some(now);
            return None;
        }

        let history = self.pairs.entry(key).or_insert_with(|| {
            self.last_number += 1;
            History {
                number: self.last_number,
                pair,
                last_active: now,
                figures: Figures::default(),
                hanging: 0,
                intervals: VecDeque::new(),
            }
        });
        history.last_active = now;
        Some(history)
    }

    pub(super) fn rows(&self) -> (Summary, Vec<Row>) {
        let (Some(start), Some(now)) = (self.readings.front(), self.readings.back()) else {
            return Default::default();
        };
        let millis = (*now - *start).as_millis().max(1);
        let summary = Summary {
            has_rates: now > start,
            is_cut: self.overflow.is_some_and(|at| *now - at < RETENTION),
            ..Summary::default()
        };

        let rows = self.pairs.values().map(|history| {
            // Rounds up, so that little traffic does not look like none.
            let rate = |unit_millis: u128, of: fn(&Counts) -> u64| {
                let sum: u64 = history.intervals.iter().map(|(_, counts)| of(counts)).sum();
                (u128::from(sum) * unit_millis).div_ceil(millis) as u64
            };
            Row {
                number: history.number,
                pair: history.pair,
                figures: Figures {
                    new_per_minute: rate(60_000, |counts| counts.new),
                    sent_per_sec: rate(1000, |counts| counts.sent),
                    received_per_sec: rate(1000, |counts| counts.received),
                    failed: history.figures.failed + history.hanging,
                    ..history.figures
                },
                rule: None,
                other_servers: Vec::new(),
            }
        });
        (summary, rows.collect())
    }
}
