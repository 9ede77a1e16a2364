//! One path to a peer: how it became known, and its measurements.

use std::time::Duration;

use crate::path::history::History;
use crate::path::load::{Capacity, Load};
use crate::path::mtu::Mtu;
use crate::path::probation::Probation;
use crate::path::rtt::{Rtt, Shortest};
use weft_model::Now;
use weft_model::path::{Drawback, Path};

/// How long an answer proves that a path works.
const PROOF: Duration = Duration::from_secs(5);
/// Shortest time of a group of round trips.
const GROUP_TIME: Duration = Duration::from_secs(12);
/// The same under load. A delay that never shrinks in this time belongs to the route.
const QUEUED_GROUP_TIME: Duration = Duration::from_secs(60);
/// How long several lost probes make further ones unsurprising.
const LOSSY_FOR: Duration = Duration::from_secs(120);
/// Time without an answer, after a path was left, that counts as an outage.
const OUTAGE: Duration = Duration::from_secs(3);
/// Outages that make a path unsteady, if no longer time lies between them.
const MAX_OUTAGES: u32 = 3;
const OUTAGE_GAP: Duration = Duration::from_secs(300);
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
    /// Longer round trips say more about the load of the hosts than about the path.
    shortest: Shortest,
    /// The same over minutes, so that it outlasts another link's queue, but not a change of route.
    baseline: Shortest,
    pub(super) latest: Duration,
    /// Loss in percent in the last trial, if that found no better path.
    pub(super) shared_loss: Option<u8>,
    /// Its drawback in that trial.
    pub(super) drawback: Option<Drawback>,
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
    pub(super) capacity: Capacity,
    pub(super) last_loss: Option<Now>,
    /// When its silence forced a change, unless it has answered since.
    pub(super) left: Option<Now>,
    recent_outages: u32,
    last_outage: Now,
    /// Present while the path is avoided.
    pub(super) probation: Option<Probation>,
}

impl Known {
    pub(super) fn new(path: Path, origin: Origin) -> Self {
        Self {
            path,
            origin,
            rtt: Rtt::default(),
            shortest: Shortest::default(),
            baseline: Shortest::default(),
            minimum: Duration::MAX,
            samples: 0,
            proven: None,
            requested: None,
            missed: 0,
            history: History::default(),
            mtu: super::super::initial_mtu(path),
            latest: Duration::MAX,
            shared_loss: None,
            drawback: None,
            capacity: Capacity::default(),
            last_loss: None,
            left: None,
            recent_outages: 0,
            last_outage: Now::default(),
            probation: None,
        }
    }

    pub(super) fn is_proven(&self, now: Now) -> bool {
        self.proven.is_some_and(|at| now.since(at) < PROOF)
    }

    /// Whether an echo request was sent within the last `time`.
    pub(super) fn is_requested_within(&self, now: Now, time: Duration) -> bool {
        self.requested.is_some_and(|at| now.since(at) < time)
    }

    pub(super) fn is_avoided(&self) -> bool {
        self.probation.is_some()
    }

    /// Stops avoiding a path that has proven to be good.
    pub(super) fn pardon(&mut self, now: Now) {
        if let Some(rate) = self.probation.take().and_then(|ended| ended.blamed_rate) {
            self.capacity.set_limit(now, rate);
        }
    }

    /// Whether it lost single probes shortly before its last one.
    pub(super) fn is_losing(&self) -> bool {
        let both = self.requested.zip(self.last_loss);
        both.is_some_and(|(requested, loss)| requested.since(loss) < LOSSY_FOR)
    }

    /// Counts an outage once it has lasted. Returns whether it is one too many.
    pub(super) fn count_outage(&mut self, now: Now) -> bool {
        if self.left.take_if(|at| now.since(*at) >= OUTAGE).is_none() {
            return false;
        }

        if now.since(self.last_outage) >= OUTAGE_GAP {
            self.recent_outages = 0;
        }
        self.recent_outages += 1;
        self.last_outage = now;
        self.recent_outages >= MAX_OUTAGES
    }

    pub(super) fn on_answer(&mut self, now: Now, rtt: Duration) {
        self.proven = Some(now);
        self.missed = 0;
        self.left = None;
        self.rtt.sample(rtt);
        self.minimum = self.minimum.min(rtt);

        // The pair's own queue must not become the path's round trip.
        let time = match self.capacity.load {
            Load::Light => GROUP_TIME,
            Load::Queued => QUEUED_GROUP_TIME,
            Load::AtLimit => Duration::MAX,
        };
        self.shortest.sample(now, rtt, time);
        self.baseline.sample(now, rtt, QUEUED_GROUP_TIME * 2);
        self.samples = self.samples.saturating_add(1);

        self.latest = rtt;
        self.capacity
            .on_rtt(now, rtt, self.shortest().unwrap_or(rtt));
    }

    pub(super) fn shortest(&self) -> Option<Duration> {
        self.shortest.rtt()
    }

    /// Time that a round trip has spent in queues.
    pub(super) fn queued_part(&self, rtt: Duration) -> Duration {
        rtt.saturating_sub(self.baseline.rtt().unwrap_or(rtt))
    }

    /// Whether it is faster than `other`, by more than chance and by enough to be worth a change.
    pub(super) fn is_faster(&self, other: &Self) -> bool {
        let (Some(mine), Some(theirs)) = (self.shortest(), other.shortest()) else {
            return false;
        };
        // Its samples are older, and may be from before a queue that both paths share.
        let is_still_faster = self.latest * 5 < theirs * 4;
        mine + FASTER < theirs && is_still_faster
    }
}
