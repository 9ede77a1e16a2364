//! Tells a path that the pair's own traffic fills from a bad one. The loss and the delay of a full
//! path would follow the traffic to any other.

use std::time::Duration;

use weft_model::Now;

/// Time constant of the smoothed rate.
const SMOOTHING: Duration = Duration::from_secs(2);
/// Bytes per second that fill no link between servers.
pub(super) const LIGHT: u64 = 32_000;
/// Delay that shows a queue, besides a tenth of the round trip. It is CoDel's target (RFC 8289).
pub(super) const QUEUE: Duration = Duration::from_millis(5);
/// A shorter delay, which BBR reaches each time that it tests the path's rate.
const SHORT_QUEUE: Duration = Duration::from_millis(2);
/// How long a delay must persist. A busy host delays all probes of one round together.
const STANDING: Duration = Duration::from_millis(600);
/// How long a queue counts after it was seen: TCP empties it after each loss.
const QUEUE_LASTS: Duration = Duration::from_secs(5);
/// How long a path must carry a rate without loss or queue to prove that it can.
const PROOF: Duration = Duration::from_secs(60);
/// Lost probes that this period may have: about half a percent.
const MAX_LOST: u32 = 3;
/// How long a limit is believed.
const LIMIT_LASTS: Duration = Duration::from_secs(3600);

/// `base` is the round trip of the empty path.
pub(super) fn shows_queue(rtt: Duration, base: Duration) -> bool {
    rtt > base + base / 10 + QUEUE
}

/// Smoothed traffic, in bytes per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rate {
    smoothed: u64,
    latest: u64,
    bytes: u64,
    updated: Now,
}

impl Rate {
    pub(super) fn add(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub(super) fn update(&mut self, now: Now) {
        let bytes = self.smoothed as f64 * SMOOTHING.as_secs_f64() + self.bytes as f64;
        *self = Self {
            smoothed: (bytes / (SMOOTHING + now.since(self.updated)).as_secs_f64()) as u64,
            latest: (self.bytes as f64 / now.since(self.updated).as_secs_f64()) as u64,
            bytes: 0,
            updated: now,
        };
    }

    pub(super) fn per_second(&self) -> u64 {
        self.smoothed
    }

    /// The rate between the last two updates.
    pub(super) fn latest(&self) -> u64 {
        self.latest
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Load {
    #[default]
    Light,
    /// Unusually much traffic meets a delay: a queue, or else a longer route.
    Queued,
    /// This much traffic has made the path bad before.
    AtLimit,
}

/// The delays of a path's recent echo requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    Absent,
    AtTimes,
    Standing,
}

/// Evidence of how much one path can carry. Rates are in bytes per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Capacity {
    proven: u64,
    calm: Option<Calm>,
    lost: u32,
    delayed_since: Option<Now>,
    last_delay: Option<Now>,
    queued: Option<Now>,
    /// The rate at which the path last had a queue.
    full_at: Option<Limit>,
    limit: Option<Limit>,
    /// Time near that rate without loss or queue. Pauses of the traffic don't restart it.
    against_limit: Duration,
    pub(super) load: Load,
}

/// The present period without loss or queue.
#[derive(Clone, Copy, Debug)]
struct Calm {
    length: Duration,
    lowest_rate: u64,
}

/// A rate that made the path bad. A policer drops packets without queueing them, so only leaving
/// the path reveals it.
#[derive(Clone, Copy, Debug)]
struct Limit {
    rate: u64,
    found_at: Now,
}

impl Capacity {
    /// `base` is the round trip of the empty path.
    pub(super) fn on_rtt(&mut self, now: Now, rtt: Duration, base: Duration) {
        if rtt > base + base / 10 + SHORT_QUEUE {
            self.last_delay = Some(now);
        }
        self.delayed_since = shows_queue(rtt, base).then(|| self.delayed_since.unwrap_or(now));
        if self
            .delayed_since
            .is_some_and(|at| now.since(at) >= STANDING)
        {
            self.queued = Some(now);
            self.interrupt();
        }
    }

    pub(super) fn queue(&self, now: Now) -> Queue {
        let is_recent = |at: Option<Now>, time| at.is_some_and(|at| now.since(at) < time);
        if self.queued >= self.delayed_since
            && self.delayed_since.is_some()
            && is_recent(self.queued, QUEUE_LASTS)
        {
            Queue::Standing
        } else if is_recent(self.last_delay, QUEUE_LASTS) {
            Queue::AtTimes
        } else {
            Queue::Absent
        }
    }

    /// The rate that has filled the path.
    pub(super) fn ceiling(&self) -> Option<u64> {
        self.full_at.or(self.limit).map(|limit| limit.rate)
    }

    /// Ends the period that could have proven a rate.
    pub(super) fn interrupt(&mut self) {
        self.calm = None;
        self.lost = 0;
        self.against_limit = Duration::ZERO;
    }

    pub(super) fn on_loss(&mut self) {
        self.lost += 1;
        if self.lost > MAX_LOST {
            self.interrupt();
        }
    }

    /// At a rate that the path has carried before, a queue consists of other people's traffic.
    pub(super) fn is_heavy(&self, rate: u64) -> bool {
        rate > LIGHT && rate / 2 > self.proven
    }

    pub(super) fn set_limit(&mut self, now: Now, rate: u64) {
        if rate > LIGHT {
            self.limit = Some(Limit {
                rate,
                found_at: now,
            });
        }
    }

    /// Updates [`Self::load`] for the path in use, which has had the whole rate for `carried`.
    pub(super) fn update(&mut self, now: Now, carried: Duration, rate: u64) {
        let calm = self.calm.get_or_insert(Calm {
            length: Duration::ZERO,
            lowest_rate: rate,
        });
        calm.length += carried;
        calm.lowest_rate = rate.min(calm.lowest_rate);
        if calm.length >= PROOF {
            self.proven = self.proven.max(calm.lowest_rate);
            self.calm = None;
            self.lost = 0;
        }

        if self.limit.is_some_and(|limit| rate >= limit.rate / 3 * 2) {
            self.against_limit += carried;
        }
        let is_refuted = self.against_limit >= PROOF;
        self.limit
            .take_if(|limit| is_refuted || now.since(limit.found_at) >= LIMIT_LASTS);

        let is_queued = self.queued.is_some_and(|at| now.since(at) < QUEUE_LASTS);
        let is_at_limit = self.limit.is_some_and(|limit| rate >= limit.rate / 2);
        self.load = if is_at_limit {
            Load::AtLimit
        } else if self.is_heavy(rate) && is_queued {
            Load::Queued
        } else {
            Load::Light
        };

        self.full_at
            .take_if(|full| rate > full.rate || now.since(full.found_at) >= LIMIT_LASTS);
        if self.load == Load::Queued && self.queue(now) == Queue::Standing {
            self.full_at.get_or_insert(Limit {
                rate,
                found_at: now,
            });
        }
    }
}
