//! The link to one peer: its addresses, sessions, handshakes in progress, keepalives and queued
//! messages.
//!
//! ```text
//!            send, want                    answer came, or its first datagram
//!   idle ------------------> dialling ------------------------------------------> live
//!    ^                          |  30 s without success: Lost                     | | 120 s, worn
//!    |<-------------------------+                                                 | | out, or 3 s
//!    |                                                                            | | of silence
//!    |                                        dialling beside the live session <--|-+
//!    |<---------------------------------------------------------------------------+
//!                               10 min unused, spare, Bye, or given up: Lost
//! ```
//!
//! INVARIANT: the path changes only to an address that answered an encrypted echo request, or
//! through which a complete handshake went.

mod path;
mod quality;
mod repair;
mod watch;

use std::collections::VecDeque;
use std::ops::AddAssign;
use std::sync::Arc;

use self::quality::Quality;
pub(super) use self::quality::uplink_delay;
use self::repair::Receipts;
use super::SessionEvent;
use super::cookie::Cookie;
use super::drops::DropReason;
use super::handshake::{Capabilities, Received, ResponsePayload};
use super::hybrid::{self, Accepted, Offer, ShareId};
use super::noise::Noise;
use super::registry::Registry;
use super::starts::Starts;
use super::timers::{Dial, KEEP_REPLACED, KEEPALIVE_BUSY, OUTAGE, SIMULTANEOUS, YIELD_TIME};
use super::transport::{Counters, Transport};
use crate::path::distance::Distance;
use crate::path::paths::Paths;
use crate::path::repair::Repair;
use weft_model::path::Path;
use weft_model::wire::{DataHeader, FrameKind};
use weft_model::{Generation, NodeId, Now};

/// Most control messages that wait for a session.
const QUEUE: usize = 64;
/// Most own handshakes in progress with one peer. An answer may take longer than the pause before
/// the next try.
pub(super) const ATTEMPTS: usize = 4;
/// Most responded handshakes that wait for the peer's first datagram; also the most replaced
/// sessions that are kept.
const SPARE: usize = 3;
/// Most sessions of one peer that accept packets: the current one, the responded and the replaced
/// ones.
pub(crate) const MAX_SESSIONS: usize = 1 + 2 * SPARE;

/// An established session.
pub(super) struct Live {
    pub(super) transport: Arc<Transport>,
    pub(super) initiated: bool,
    pub(super) since: Now,
    pub(super) generation: Generation,
    pub(super) capabilities: Capabilities,
    /// Counters at the last check.
    seen: Counters,
    receipts: Receipts,
}

/// Traffic that has passed through a session since the last check.
#[derive(Default)]
struct Passed {
    /// Any datagram arrived.
    received: bool,
    /// Inner packets, in either direction.
    packets: u64,
    bytes: u64,
    /// The part of `bytes` that this host has sent.
    sent_bytes: u64,
    relayed: bool,
}

impl Live {
    pub(super) fn new(
        transport: Arc<Transport>,
        initiated: bool,
        since: Now,
        generation: Generation,
        capabilities: Capabilities,
    ) -> Self {
        Self {
            transport,
            initiated,
            since,
            generation,
            capabilities,
            seen: Counters::default(),
            receipts: Receipts::default(),
        }
    }

    /// Returns what has passed since the last check.
    fn take_passed(&mut self) -> Passed {
        let now = self.transport.counters();
        let before = std::mem::replace(&mut self.seen, now);
        Passed {
            received: now.rx_datagrams != before.rx_datagrams,
            packets: now.tx_packets + now.rx_packets - before.tx_packets - before.rx_packets,
            bytes: now.tx_bytes + now.rx_bytes - before.tx_bytes - before.rx_bytes,
            sent_bytes: now.tx_bytes - before.tx_bytes,
            relayed: now.rx_relayed != before.rx_relayed,
        }
    }
}

impl AddAssign for Passed {
    fn add_assign(&mut self, other: Self) {
        self.received |= other.received;
        self.packets += other.packets;
        self.bytes += other.bytes;
        self.sent_bytes += other.sent_bytes;
        self.relayed |= other.relayed;
    }
}

/// A session from the peer's handshake, until its first datagram arrives.
pub(super) struct Pending {
    pub(super) live: Live,
    pub(super) from: Path,
}

/// The peer's handshake initiation, until its key share arrives.
pub(super) struct Incomplete {
    pub(super) arrived: Received,
    pub(super) from: Path,
    pub(super) since: Now,
    /// This node has given up waiting, and has begun a handshake itself.
    pub(super) is_called_back: bool,
}

/// An own handshake initiation, until its response and the peer's key share arrive.
pub(super) struct Attempt {
    pub(super) index: u32,
    pub(super) noise: Noise,
    pub(super) mac1: [u8; 16],
    pub(super) to: Path,
    /// The datagram went to a broadcast or multicast address, so `to` is not the peer's address.
    pub(super) is_broadcast: bool,
    pub(super) sent: Now,
    /// The response, while the key share is missing.
    pub(super) answer: Option<Answer>,
}

/// A response to an own initiation.
pub(super) struct Answer {
    pub(super) remote_index: u32,
    pub(super) payload: ResponsePayload,
    pub(super) from: Path,
}

/// A cookie that the peer demands in initiations along one path.
#[derive(Clone, Copy)]
pub(super) struct ReceivedCookie {
    pub(super) value: Cookie,
    pub(super) path: Path,
    pub(super) since: Now,
}

/// A replaced session, which still decrypts datagrams in flight.
struct Former {
    live: Live,
    retire: Now,
}

/// Echo requests without a reply.
#[derive(Clone, Copy)]
struct Unanswered {
    /// When the first of them was sent.
    since: Now,
    count: u32,
}

/// Actions for the caller of [`Link::poll`].
pub(super) enum Action {
    Nothing,
    /// Close the link.
    Close,
}

pub(super) struct Link {
    pub(super) peer: NodeId,
    pub(super) paths: Paths,
    pub(super) repair: Repair,
    pub(super) current: Option<Live>,
    former: Vec<Former>,
    pub(super) incomplete: Option<Incomplete>,
    /// ML-KEM exchanges of the handshakes in progress, by initiator: this node, the peer.
    pub(super) offer: Option<Offer>,
    pub(super) accepted: Option<Accepted>,
    pub(super) pending: Vec<Pending>,
    pub(super) attempts: Vec<Attempt>,
    pub(super) dial: Option<Dial>,
    /// Handshakes were given up since the last session.
    pub(super) is_unreachable: bool,
    pub(super) cookie: Option<ReceivedCookie>,
    queue: VecDeque<Vec<u8>>,
    pub(super) starts: Starts,
    last_probe: Option<Now>,
    /// When the peer last sent an echo request.
    last_request: Option<Now>,
    last_seen: Now,
    /// When the peer was first heard after its last outage.
    heard_since: Now,
    last_used: Now,
    last_packet: Option<Now>,
    /// Echo requests since the peer was last heard.
    unanswered: Option<Unanswered>,
    /// Echo requests since the last reply. A peer that is heard may still receive nothing.
    unreplied: Option<Unanswered>,
    /// Since when a message has waited for any datagram from the peer.
    awaiting_since: Option<Now>,
    /// Since when the link has had traffic or an overdue reply. Earlier silence does not count.
    fast_since: Option<Now>,
    /// [`SessionEvent::Silent`] was sent: new connections avoid the peer.
    reported_silent: bool,
    /// [`SessionEvent::Deaf`] was sent.
    pub(super) reported_deaf: bool,
    /// The peer is silent, so other paths are tried.
    pub(super) silent: bool,
    /// When relays were last offered.
    offered: Option<Now>,
    /// The peer sees this host at an address that is not its own. Only regular traffic keeps a NAT
    /// mapping alive.
    behind_nat: bool,
    pub(super) distance: Distance,
    reported_quality: Quality,
}

impl Link {
    pub(super) fn new(peer: NodeId, registry: &Registry, now: Now) -> Self {
        Self {
            peer,
            paths: Paths::new(registry.trusted.clone()),
            repair: Repair::default(),
            current: None,
            former: Vec::new(),
            incomplete: None,
            offer: None,
            accepted: None,
            pending: Vec::new(),
            attempts: Vec::new(),
            dial: None,
            is_unreachable: false,
            cookie: None,
            queue: VecDeque::new(),
            starts: Starts::new(now),
            last_probe: None,
            last_request: None,
            last_seen: now,
            heard_since: now,
            last_used: now,
            last_packet: None,
            unanswered: None,
            unreplied: None,
            awaiting_since: None,
            fast_since: None,
            reported_silent: false,
            reported_deaf: false,
            silent: false,
            offered: None,
            behind_nat: false,
            distance: Distance::default(),
            reported_quality: Quality::default(),
        }
    }

    /// Whether the link has a session or a handshake in progress.
    pub(super) fn is_busy(&self) -> bool {
        self.current.is_some() || self.half_open() > 0
    }

    /// Number of handshakes in progress.
    pub(super) fn half_open(&self) -> usize {
        self.attempts.len() + self.pending.len() + usize::from(self.incomplete.is_some())
    }

    /// Whether the link has no timers.
    pub(super) fn is_at_rest(&self) -> bool {
        !self.is_busy() && self.dial.is_none()
    }

    pub(super) fn transport(&self, index: u32) -> Option<Arc<Transport>> {
        let former = self.former.iter().map(|f| &f.live);
        let pending = self.pending.iter().map(|p| &p.live);
        self.current
            .iter()
            .chain(former)
            .chain(pending)
            .find(|live| live.transport.local_index() == index)
            .map(|live| live.transport.clone())
    }

    /// Starts to establish a session, unless that is in progress.
    pub(super) fn start_dial(&mut self, now: Now) {
        if let Some(dial) = &mut self.dial
            && !dial.is_for_other
        {
            dial.is_for_silence = false;
            return;
        }

        let is_answered = self
            .pending
            .iter()
            .any(|p| now.since(p.live.since) < YIELD_TIME);
        let next = if is_answered {
            now.plus(YIELD_TIME)
        } else {
            now
        };
        self.dial = Some(Dial {
            since: now,
            next,
            tries: 0,
            is_for_other: false,
            is_for_silence: false,
        });
    }

    /// Lets the peer's handshake go first.
    pub(super) fn yield_dial(&mut self, now: Now) {
        if let Some(dial) = &mut self.dial {
            dial.next = dial.next.max(now.plus(YIELD_TIME));
        }
    }

    /// Adds an attempt, and drops the oldest if there are too many.
    pub(super) fn add_attempt(&mut self, attempt: Attempt, registry: &mut Registry) {
        if self.attempts.len() >= ATTEMPTS {
            registry.release(self.attempts.remove(0).index);
        }
        self.attempts.push(attempt);
    }

    /// Returns the peer's initiation that needs this key share.
    pub(super) fn take_incomplete(&mut self, share: &ShareId) -> Option<Incomplete> {
        self.incomplete.take_if(|incomplete| {
            hybrid::announced(&incomplete.arrived.payload.extra) == Some(*share)
        })
    }

    /// Returns the latest own initiation whose response needs this key share.
    pub(super) fn take_answered(&mut self, share: &ShareId) -> Option<(Attempt, Answer)> {
        let position = self.attempts.iter().rposition(|attempt| {
            attempt
                .answer
                .as_ref()
                .is_some_and(|answer| hybrid::announced(&answer.payload.extra) == Some(*share))
        })?;

        let mut attempt = self.attempts.remove(position);
        let answer = attempt.answer.take()?;
        Some((attempt, answer))
    }

    /// Adds a responded handshake, and drops the oldest if there are too many.
    pub(super) fn add_pending(
        &mut self,
        pending: Pending,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.pending.len() >= SPARE {
            let oldest = self.pending.remove(0);
            registry.retire(&oldest.live, out);
        }
        self.pending.push(pending);
    }

    /// Handles the first datagram of a responded handshake: now both sides have the keys.
    pub(super) fn confirm(
        &mut self,
        now: Now,
        index: u32,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        let position = self
            .pending
            .iter()
            .position(|p| p.live.transport.local_index() == index);
        let Some(position) = position else {
            return;
        };

        let confirmed = self.pending.remove(position);
        for older in self.pending.drain(..position) {
            registry.retire(&older.live, out);
        }
        self.adopt(now, confirmed.live, confirmed.from, registry, out);
    }

    /// Uses a new session from now on. If both sides established one at the same time, both keep
    /// the one that the lower node id initiated.
    pub(super) fn adopt(
        &mut self,
        now: Now,
        live: Live,
        path: Path,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        self.dial = None;
        self.is_unreachable = false;
        self.offer = None;
        self.accepted = None;
        for attempt in self.attempts.drain(..) {
            registry.release(attempt.index);
        }

        let was_silent = self.silent;
        self.unreplied = None;
        self.on_received(now, out);
        if self.keeps_current(now, &live, registry) {
            self.keep_replaced(now, live, registry, out);
            return;
        }

        let established = SessionEvent::Established {
            peer: self.peer,
            transport: live.transport.clone(),
            generation: live.generation,
        };
        if let Some(former) = self.current.replace(live) {
            self.keep_replaced(now, former, registry, out);
        }

        let before = self.paths.current();
        self.paths.on_handshake(now, path, was_silent);
        self.report_path(before, out);
        out.push(established);

        self.fast_since = None;
        self.probe(now, registry, out);
        for body in std::mem::take(&mut self.queue) {
            self.seal(FrameKind::Control, &body, None, registry, out);
        }
    }

    fn keeps_current(&self, now: Now, new: &Live, registry: &Registry) -> bool {
        self.current.as_ref().is_some_and(|current| {
            let at_once = now.since(current.since) < SIMULTANEOUS
                && current.initiated != new.initiated
                && current.generation == new.generation;
            at_once && current.initiated == (registry.me < self.peer)
        })
    }

    fn keep_replaced(
        &mut self,
        now: Now,
        live: Live,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.former.len() >= SPARE {
            let oldest = self.former.remove(0);
            registry.retire(&oldest.live, out);
        }
        let retire = now.plus(KEEP_REPLACED);
        self.former.push(Former { live, retire });
    }

    /// Sends a control message, or queues it without a session. Returns false if it was queued.
    pub(super) fn send(
        &mut self,
        now: Now,
        body: Vec<u8>,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) -> bool {
        self.last_used = now;
        let is_sent = self.seal(FrameKind::Control, &body, None, registry, out);
        if is_sent {
            // After a long silence, check soon whether this gets an answer instead of waiting for
            // the next keepalive.
            if now.since(self.last_seen) > KEEPALIVE_BUSY * 2 {
                self.awaiting_since.get_or_insert(now);
            }
            return true;
        }

        if self.queue.len() >= QUEUE {
            self.queue.pop_front();
            registry.drops.count(DropReason::Unsendable);
        }
        self.queue.push_back(body);
        false
    }

    /// Handles inner packets for this peer.
    pub(super) fn on_wanted(&mut self, now: Now) {
        self.last_used = now;
        self.last_packet = Some(now);
    }

    /// Encrypts a frame and sends it along `path`, by default the current one.
    fn seal(
        &self,
        kind: FrameKind,
        body: &[u8],
        path: Option<Path>,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) -> bool {
        let (Some(live), Some(path)) = (&self.current, path.or(self.paths.current())) else {
            return false;
        };

        let mut datagram = Vec::new();
        match live.transport.seal(kind, body, &mut datagram) {
            Ok(()) => {
                if Some(path) != self.paths.current()
                    && let Some(header) = DataHeader::parse(&datagram)
                {
                    live.transport.marks().stray.accept(header.counter);
                }
                out.push(SessionEvent::send(path, self.peer, datagram));
                true
            }
            Err(_) => {
                registry.drops.count(DropReason::Unsendable);
                false
            }
        }
    }

    /// Sends a frame that contains another node's datagram.
    pub(super) fn send_frame(
        &mut self,
        now: Now,
        kind: FrameKind,
        body: &[u8],
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) -> bool {
        self.last_used = now;
        self.seal(kind, body, self.paths.transit(), registry, out)
    }

    /// See [`Self::behind_nat`].
    pub(super) fn set_behind_nat(&mut self, behind_nat: bool) {
        self.behind_nat = behind_nat;
    }

    /// Handles the arrival of any authenticated datagram.
    pub(super) fn on_received(&mut self, now: Now, out: &mut Vec<SessionEvent>) {
        let peer = self.peer;
        if now.since(self.last_seen) >= OUTAGE {
            self.heard_since = now;
        }
        self.last_seen = now;
        self.unanswered = None;
        self.awaiting_since = None;
        self.silent = false;
        self.dial.take_if(|dial| dial.is_for_silence);

        if self.unreplied.is_none() && self.reported_silent {
            self.reported_silent = false;
            out.push(SessionEvent::Answering { peer });
        }
        out.push(SessionEvent::Heard { peer });
    }

    /// Handles any frame but probes, in both directions.
    pub(super) fn on_used(&mut self, now: Now) {
        self.last_used = now;
    }

    /// Deletes all keys and queued messages. Returns false if there were none.
    pub(super) fn close(&mut self, registry: &mut Registry, out: &mut Vec<SessionEvent>) -> bool {
        let was_open = !self.is_at_rest();

        for live in self
            .current
            .take()
            .into_iter()
            .chain(self.former.drain(..).map(|f| f.live))
            .chain(self.pending.drain(..).map(|p| p.live))
        {
            registry.retire(&live, out);
        }
        for attempt in self.attempts.drain(..) {
            registry.release(attempt.index);
        }

        self.incomplete = None;
        self.offer = None;
        self.accepted = None;
        for _ in self.queue.drain(..) {
            registry.drops.count(DropReason::Unsendable);
        }

        self.dial = None;
        self.paths.close();
        self.repair = Repair::default();
        self.reported_quality.lasting_loss = None;
        self.unreplied = None;
        self.unanswered = None;
        self.awaiting_since = None;
        self.fast_since = None;
        self.last_probe = None;
        self.last_request = None;
        self.reported_silent = false;
        self.reported_deaf = false;
        self.silent = false;
        was_open
    }
}
