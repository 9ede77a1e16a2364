//! One path to a peer: how it became known, and its measurements.

use std::time::Duration;

use crate::path::history::History;
use crate::path::mtu::Mtu;
use crate::path::rtt::Rtt;
use weft_model::Now;
use weft_model::path::Path;

/// How long an answer proves that a path works.
const PROOF: Duration = Duration::from_secs(5);
/// Number of round trips per group. The current and the previous group count.
const WINDOW: u32 = 8;
/// A path must be faster by this much to be worth a change.
const FASTER: Duration = Duration::from_millis(2);

/// How a path became known. Handshakes are sent in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// The peer's record contains the address.
    Record,
    /// An encrypted datagram came from the address.
    Heard,
    /// The address is one of the others, but with another source address than the kernel would
    /// choose.
    OtherSource,
    /// A relay.
    Relay,
}

#[derive(Clone, Debug)]
pub(super) struct Known {
    pub(super) path: Path,
    pub(super) origin: Origin,
    pub(super) rtt: Rtt,
    /// Shortest round trips of the current and the previous group. Longer ones say more about the
    /// load of the hosts than about the path.
    pub(super) shortest: [Option<Duration>; 2],
    /// Shortest round trip ever.
    pub(super) minimum: Duration,
    pub(super) samples: u32,
    /// When the path last answered.
    pub(super) proven: Option<Now>,
    /// Time of the last echo request.
    pub(super) requested: Option<Now>,
    /// Echo requests since the last answer.
    pub(super) missed: u32,
    pub(super) history: History,
    pub(super) mtu: Mtu,
}

impl Known {
    pub(super) fn new(path: Path, origin: Origin) -> Self {
        Self {
            path,
            origin,
            rtt: Rtt::default(),
            shortest: [None; 2],
            minimum: Duration::MAX,
            samples: 0,
            proven: None,
            requested: None,
            missed: 0,
            history: History::default(),
            mtu: super::super::initial_mtu(path),
        }
    }

    pub(super) fn is_proven(&self, now: Now) -> bool {
        self.proven.is_some_and(|at| now.since(at) < PROOF)
    }

    /// Whether an echo request was sent within the last `time`.
    pub(super) fn is_requested_within(&self, now: Now, time: Duration) -> bool {
        self.requested.is_some_and(|at| now.since(at) < time)
    }

    pub(super) fn measure(&mut self, rtt: Duration) {
        self.rtt.sample(rtt);
        self.minimum = self.minimum.min(rtt);

        if self.samples.is_multiple_of(WINDOW) {
            self.shortest = [None, self.shortest[0]];
        }
        let current = &mut self.shortest[0];
        *current = Some(current.map_or(rtt, |shortest| shortest.min(rtt)));
        self.samples = self.samples.saturating_add(1);
    }

    pub(super) fn shortest(&self) -> Option<Duration> {
        self.shortest.iter().flatten().min().copied()
    }

    /// Whether it is faster than `other`, by more than chance and by enough to be worth a change.
    pub(super) fn is_faster(&self, other: &Self) -> bool {
        let (Some(mine), Some(theirs)) = (self.shortest(), other.shortest()) else {
            return false;
        };
        mine + FASTER < theirs && mine * 5 < theirs * 4
    }
}
