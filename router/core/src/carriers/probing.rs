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
use weft_model::Now;

/// Interval of probes along a working path.
const INTERVAL: Duration = Duration::from_secs(2);
/// Extra interval per peer, from some forty peers on. Otherwise probes would cost more than gossip.
const SHARE: Duration = Duration::from_millis(50);
/// How long to wait for an answer before the peer is asked. Any trusted network is faster.
const ASK_AFTER: Duration = Duration::from_millis(250);
/// How long to wait for the peer's reply. A peer that doesn't reply is busy or gone, which the
/// session detects. The probe then counts neither as arrived nor as lost.
const FORGET_AFTER: Duration = Duration::from_secs(1);
/// Without any answer for this long (or three probes) the path is given up: the peer may have lost
/// the session, and then accepts nothing from this host.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// Pause after a lost probe.
const SOON: Duration = Duration::from_millis(100);
/// Lost probes in a row after which a path is given up, and arrived ones after which it is used
/// again.
const IN_A_ROW: u32 = 3;
/// First and last interval of probes along a path that never worked, and along one that failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(5));
const RETRY_FALLEN: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));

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

/// What to do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Send a probe over VXLAN. With `whole` it is as long as the path MTU.
    Probe { nonce: u64, whole: bool },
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

    /// Returns what is due now. `crowd` is the number of peers.
    pub(super) fn step(&mut self, now: Now, crowd: usize, random: &mut Random) -> Option<Step> {
        if self.due().is_some_and(|due| due > now) {
            return None;
        }
        let share = SHARE * u32::try_from(crowd).unwrap_or(u32::MAX);
        let every = INTERVAL.max(share);
        if let Flight::Sent { nonce, .. } = self.flight {
            self.flight = Flight::Asked { nonce, at: now };
            return Some(Step::AskPeer(nonce));
        }
        self.flight = Flight::None;
        let timeout = GIVE_UP_AFTER.max(every * IN_A_ROW);
        if self.reaches == Some(true) && self.last_seen.is_some_and(|at| now.since(at) > timeout) {
            self.reaches = Some(false);
            self.arrived = 0;
        }
        if self.next.is_some_and(|next| next > now) {
            return None;
        }
        let nonce = random.u64();
        self.flight = Flight::Sent { nonce, at: now };
        self.next = Some(now.plus(every));
        let whole = self.reaches != Some(true);
        Some(Step::Probe { nonce, whole })
    }

    /// The peer reports that this probe arrived.
    pub(super) fn on_came(&mut self, now: Now, nonce: u64) {
        if !self.is_mine(nonce) {
            return;
        }
        self.flight = Flight::None;
        self.last_seen = Some(now);
        self.missed = 0;
        self.arrived = self.arrived.saturating_add(1);
        if self.reaches != Some(false) || self.arrived >= IN_A_ROW {
            self.reaches = Some(true);
        } else {
            self.next = Some(now.plus(SOON));
        }
    }

    /// The peer reports that this probe did not arrive.
    pub(super) fn on_missed(&mut self, now: Now, nonce: u64) {
        if !self.is_mine(nonce) {
            return;
        }
        self.flight = Flight::None;
        self.arrived = 0;
        self.missed = self.missed.saturating_add(1);
        let wait = match self.reaches {
            Some(true) if self.missed < IN_A_ROW => SOON,
            Some(true) => {
                self.missed = 0;
                self.reaches = Some(false);
                RETRY_FALLEN.0
            }
            None if self.missed >= IN_A_ROW => {
                self.reaches = Some(false);
                back_off(RETRY, self.missed)
            }
            None => back_off(RETRY, self.missed),
            Some(false) => back_off(RETRY_FALLEN, self.missed),
        };
        self.next = Some(now.plus(wait));
    }

    fn is_mine(&self, requested: u64) -> bool {
        match self.flight {
            Flight::Sent { nonce, .. } | Flight::Asked { nonce, .. } => nonce == requested,
            Flight::None => false,
        }
    }
}

/// Doubles the first wait with each lost probe, up to the last one.
fn back_off((first, last): (Duration, Duration), missed: u32) -> Duration {
    first
        .saturating_mul(1 << missed.saturating_sub(1).min(8))
        .min(last)
}
