//! Checks whether VXLAN packets reach a peer: sends probes, and asks the peer about those that were
//! not answered.
//!
//! ```text
//!   unknown --------arrived--> reaches --3 lost in a row----> does not reach
//!        ^ probes 0.3 s to 5 s   ^ probes 2 s              | probes 2 s to 30 s
//!                                +------3 arrived in a row-+
//! ```

use std::time::Duration;

use crate::crypto::Random;
use weft_model::{Backoff, Now};

/// Interval of probes along a working path.
const INTERVAL: Duration = Duration::from_secs(2);
/// Interval per peer, which applies from some forty peers on. Otherwise probes would cost more
/// than gossip.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(50);
/// How long to wait for an answer before the peer is asked. Any trusted network is faster.
const ASK_AFTER: Duration = Duration::from_millis(250);
/// How long to wait for the peer's reply. A peer that doesn't reply is busy or gone, which the
/// session detects. The probe then counts neither as arrived nor as lost.
const FORGET_AFTER: Duration = Duration::from_secs(1);
/// Without any answer for this long (or three probes) the path is given up: the peer may have lost
/// the session, and then accepts nothing from this host.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// Pause after a probe whose result contradicts the state of the path.
const RECHECK_AFTER: Duration = Duration::from_millis(100);
/// Lost probes in a row after which a path is given up, and arrived ones after which it is used
/// again.
const IN_A_ROW: u32 = 3;
/// Intervals of probes along a path that never worked.
const RETRY_UNKNOWN: Backoff = Backoff::new(Duration::from_millis(300), Duration::from_secs(5));
/// Intervals of probes along a path that failed.
const RETRY_FAILED: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flight {
    None,
    /// A probe was sent.
    Sent {
        nonce: u64,
        at: Now,
    },
    /// The peer was asked whether the probe arrived.
    Asked {
        nonce: u64,
        at: Now,
    },
}

/// The caller's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Send a probe over VXLAN. With `full_size` it is as long as the path MTU.
    Probe { nonce: u64, full_size: bool },
    /// Ask the peer inside the session whether this probe arrived.
    AskPeer(u64),
}

/// Result and timers of the probes to one peer.
#[derive(Debug)]
pub(super) struct Probing {
    reaches: Option<bool>,
    flight: Flight,
    next: Option<Now>,
    last_seen: Option<Now>,
    arrived: u32,
    missed: u32,
}

impl Default for Probing {
    fn default() -> Self {
        Self {
            reaches: None,
            flight: Flight::None,
            next: None,
            last_seen: None,
            arrived: 0,
            missed: 0,
        }
    }
}

impl Probing {
    /// Whether probes arrive; `None` before the first did.
    pub(super) fn reaches(&self) -> Option<bool> {
        self.reaches
    }

    /// When [`Self::step`] is due; `None` before its first call.
    pub(super) fn due(&self) -> Option<Now> {
        match self.flight {
            Flight::None => self.next,
            Flight::Sent { at, .. } => Some(at.plus(ASK_AFTER)),
            Flight::Asked { at, .. } => Some(at.plus(FORGET_AFTER)),
        }
    }

    /// Returns the step that is due now.
    pub(super) fn step(
        &mut self,
        now: Now,
        peer_count: usize,
        random: &mut Random,
    ) -> Option<Step> {
        if self.due().is_some_and(|due| due > now) {
            return None;
        }

        if let Flight::Sent { nonce, .. } = self.flight {
            self.flight = Flight::Asked { nonce, at: now };
            return Some(Step::AskPeer(nonce));
        }
        self.flight = Flight::None;

        let peer_count = u32::try_from(peer_count).unwrap_or(u32::MAX);
        let interval = INTERVAL.max(INTERVAL_PER_PEER * peer_count);
        let timeout = GIVE_UP_AFTER.max(interval * IN_A_ROW);
        if self.reaches == Some(true) && self.last_seen.is_some_and(|at| now.since(at) > timeout) {
            self.reaches = Some(false);
            self.arrived = 0;
        }

        if self.next.is_some_and(|next| next > now) {
            return None;
        }
        let nonce = random.u64();
        self.flight = Flight::Sent { nonce, at: now };
        self.next = Some(now.plus(interval));
        let full_size = self.reaches != Some(true);
        Some(Step::Probe { nonce, full_size })
    }

    /// The peer reports that this probe arrived.
    pub(super) fn on_came(&mut self, now: Now, nonce: u64) {
        if !self.is_in_flight(nonce) {
            return;
        }

        self.flight = Flight::None;
        self.last_seen = Some(now);
        self.missed = 0;
        self.arrived = self.arrived.saturating_add(1);

        if self.reaches != Some(false) || self.arrived >= IN_A_ROW {
            self.reaches = Some(true);
        } else {
            self.next = Some(now.plus(RECHECK_AFTER));
        }
    }

    /// The peer reports that this probe did not arrive.
    pub(super) fn on_missed(&mut self, now: Now, nonce: u64) {
        if !self.is_in_flight(nonce) {
            return;
        }

        self.flight = Flight::None;
        self.arrived = 0;
        self.missed = self.missed.saturating_add(1);

        let retries = self.missed.saturating_sub(1);
        let wait = match self.reaches {
            Some(true) if self.missed < IN_A_ROW => RECHECK_AFTER,
            Some(true) => {
                self.missed = 0;
                self.reaches = Some(false);
                RETRY_FAILED.first
            }
            None if self.missed >= IN_A_ROW => {
                self.reaches = Some(false);
                RETRY_UNKNOWN.delay(retries)
            }
            None => RETRY_UNKNOWN.delay(retries),
            Some(false) => RETRY_FAILED.delay(retries),
        };
        self.next = Some(now.plus(wait));
    }

    fn is_in_flight(&self, reported: u64) -> bool {
        match self.flight {
            Flight::Sent { nonce, .. } | Flight::Asked { nonce, .. } => nonce == reported,
            Flight::None => false,
        }
    }
}
