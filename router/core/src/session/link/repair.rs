//! Exchanges receipts with the peer, and passes them to the link's [`Repair`].

use std::ops::Range;
use std::time::Duration;

use super::Link;
use crate::path::repair::Repair;
use crate::session::handshake::{PARITY, RECEIPTS};
use crate::session::receipt::{MAX_COUNTERS, Receipt};
use crate::session::registry::Registry;
use crate::session::timers::POLL;
use crate::session::{ReceiptMessage, SessionEvent};
use weft_model::Now;
use weft_model::path::Path;
use weft_model::repair::RepairState;
use weft_model::wire::FrameKind;

/// Interval of requests on a link without recent loss.
const CLEAN_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two receipts for the peer.
const ANSWER_GAP: Duration = Duration::from_millis(50);
/// Newest datagrams of a fast stream that a request leaves out, because their parity may not have
/// arrived.
const IN_FLIGHT: u64 = 1024;

/// Progress of the receipts for the datagrams that one session has sent.
#[derive(Default)]
pub(super) struct Receipts {
    /// First counter without a receipt.
    next: u64,
    /// End of the last requested range.
    requested: u64,
    requested_at: Now,
    /// The session's counter in the previous round.
    previous: u64,
    round: Now,
    /// When the peer last got a receipt.
    answered_at: Now,
}

impl Receipts {
    /// Returns the counters to ask for, if a request is due.
    fn due(&mut self, now: Now, counter: u64, interval: Duration) -> Option<Range<u64>> {
        if now.since(self.round) < POLL {
            return None;
        }
        self.round = now;

        let previous = std::mem::replace(&mut self.previous, counter);
        let end = previous.max(counter.saturating_sub(IN_FLIGHT));
        let counters = self.next.max(end.saturating_sub(MAX_COUNTERS))..end;
        if counters.is_empty() || now.since(self.requested_at) < interval {
            return None;
        }

        self.requested = end;
        self.requested_at = now;
        Some(counters)
    }
}

impl Link {
    /// Requests a receipt while packets pass, and decides about the repair.
    pub(super) fn measure_loss(
        &mut self,
        now: Now,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        let is_carrying = self.is_carrying(now) && !self.silent;
        let Some(live) = &mut self.current else {
            return;
        };
        let framing = live.capabilities.framing;

        let interval = if self.repair.losses().has_recent_loss(now) {
            POLL
        } else {
            CLEAN_INTERVAL
        };
        let counter = live.transport.counters().tx_datagrams;
        if !is_carrying || framing & RECEIPTS == 0 {
            live.receipts.next = counter;
        } else if let Some(counters) = live.receipts.due(now, counter, interval) {
            let request = ReceiptMessage::Request(counters).to_bytes();
            self.seal(FrameKind::Probe, &request, None, registry, out);
        }

        let obstacle = if !registry.repair {
            Some(RepairState::SwitchedOff)
        } else if framing & PARITY == 0 {
            Some(RepairState::PeerDeclines)
        } else if self.paths.current().and_then(Path::udp).is_none() {
            Some(RepairState::NotDirect)
        } else {
            None
        };
        let effects = |repair: &Repair| (repair.protection(), repair.needs_udp());
        let before = effects(&self.repair);
        if let Some(conditions) = self.paths.conditions(now) {
            self.repair.advance(now, conditions, obstacle);
        }
        if effects(&self.repair) != before {
            out.push(SessionEvent::Repair { peer: self.peer });
        }
    }

    /// Drops the measurements of the previous path.
    pub(super) fn restart_measuring(&mut self) {
        self.repair = Repair::default();
        if let Some(live) = &mut self.current {
            live.receipts.next = live.transport.counters().tx_datagrams;
        }
    }

    /// Handles a message that arrived in the session with this index.
    pub(in crate::session) fn on_receipt_message(
        &mut self,
        now: Now,
        index: u32,
        message: ReceiptMessage,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        // Counters belong to one session, and this host answers only in the current one.
        let current = self.current.as_mut();
        let Some(live) = current.filter(|live| live.transport.local_index() == index) else {
            return;
        };

        match message {
            ReceiptMessage::Request(_) if now.since(live.receipts.answered_at) < ANSWER_GAP => {}
            ReceiptMessage::Request(counters) => {
                live.receipts.answered_at = now;
                if let Some(receipt) = live.transport.receipt(counters) {
                    let body = ReceiptMessage::Receipt(receipt).to_bytes();
                    self.seal(FrameKind::Probe, &body, None, registry, out);
                }
            }
            ReceiptMessage::Receipt(receipt) => self.on_receipt(now, &receipt),
        }
    }

    fn on_receipt(&mut self, now: Now, receipt: &Receipt) {
        let Some(live) = &mut self.current else {
            return;
        };
        let receipts = &mut live.receipts;
        let end = receipt.counters.end;
        if end <= receipts.next || end > receipts.requested {
            return;
        }

        let sample = receipt.sample(receipts.next, &live.transport.marks());
        receipts.next = end;
        self.repair.on_sample(now, sample);
    }
}
