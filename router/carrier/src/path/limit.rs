//! Rate limits for handshakes. Those without the cluster's secret are recognised by their MAC in
//! the reading thread. Each of the others costs the core a Diffie-Hellman computation.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Number of buckets for sources. A keyed hash assigns them, so an attacker can't pick the bucket
/// of a victim.
const CELLS: usize = 4096;
/// Limits for datagrams of handshakes with the cluster's secret. Each side of a handshake sends
/// two.
pub(crate) const HANDSHAKES: Limits = Limits {
    per_source: Rate {
        per_second: 40,
        burst: 80,
    },
    in_all: Rate {
        per_second: 10_000,
        burst: 2000,
    },
};
/// Limits for join-inits, which anybody can send. A flood with forged addresses may cost a joining
/// node some attempts, but it repeats them every second. At this rate, they take a few percent of
/// one processor.
pub(crate) const JOINS: Limits = Limits {
    per_source: Rate {
        per_second: 20,
        burst: 40,
    },
    in_all: Rate {
        per_second: 4000,
        burst: 1000,
    },
};

/// Limits for datagrams in the session of a joining node. They cost no Diffie-Hellman computation,
/// and the welcome of an old cluster has thousands of them.
pub(crate) const WELCOMES: Limits = Limits {
    per_source: Rate {
        per_second: 10_000,
        burst: 4000,
    },
    in_all: Rate {
        per_second: 20_000,
        burst: 5000,
    },
};

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// For an IPv4 address or an IPv6 /64.
    per_source: Rate,
    /// Limit for all sources together.
    in_all: Rate,
}

#[derive(Clone, Copy)]
struct Rate {
    per_second: u32,
    burst: u32,
}

/// A token bucket with a resolution of a thousandth of a token, so that it also fills within
/// fractions of a second.
#[derive(Clone, Copy)]
struct Bucket {
    milli_tokens: u32,
    at_ms: u32,
}

impl Bucket {
    fn take(&mut self, rate: Rate, now_ms: u32) -> bool {
        let passed = now_ms.wrapping_sub(self.at_ms);
        self.at_ms = now_ms;
        self.milli_tokens = passed
            .saturating_mul(rate.per_second)
            .saturating_add(self.milli_tokens)
            .min(rate.burst * 1000);
        match self.milli_tokens.checked_sub(1000) {
            Some(rest) => {
                self.milli_tokens = rest;
                true
            }
            None => false,
        }
    }
}

/// Limit for probes of the `vxlan` carrier from all senders. For each probe, the core searches its
/// peers, and any host on a trusted network can send them.
const PROBES: Rate = Rate {
    per_second: 1000,
    burst: 500,
};

/// Rate limiter for probes.
pub(crate) struct ProbeGate {
    start: Instant,
    bucket: Bucket,
}

impl ProbeGate {
    pub(crate) fn new() -> Self {
        let bucket = Bucket {
            milli_tokens: PROBES.burst * 1000,
            at_ms: 0,
        };
        Self {
            start: Instant::now(),
            bucket,
        }
    }

    /// Whether another probe is within the limit.
    pub(crate) fn admits(&mut self) -> bool {
        let now = self.start.elapsed().as_millis() as u32;
        self.bucket.take(PROBES, now)
    }
}

/// Rate limiter for one kind of handshake.
pub(crate) struct HandshakeGate {
    limits: Limits,
    start: Instant,
    hash: RandomState,
    all: Bucket,
    cells: Vec<Bucket>,
}

impl HandshakeGate {
    pub(crate) fn new(limits: Limits, now: Instant) -> Self {
        let full = |rate: Rate| Bucket {
            milli_tokens: rate.burst * 1000,
            at_ms: 0,
        };
        Self {
            limits,
            start: now,
            hash: RandomState::new(),
            all: full(limits.in_all),
            cells: vec![full(limits.per_source); CELLS],
        }
    }

    /// Whether another handshake from `ip` is within the limit.
    pub(crate) fn admits(&mut self, ip: IpAddr, now: Instant) -> bool {
        // Wraps after 49 days. So does the arithmetic of the buckets.
        let elapsed: Duration = now.saturating_duration_since(self.start);
        let now_ms = elapsed.as_millis() as u32;
        let source = match ip {
            IpAddr::V4(ip) => u64::from(u32::from(ip)),
            IpAddr::V6(ip) => (u128::from(ip) >> 64) as u64,
        };
        let cell = self.hash.hash_one(source) as usize % CELLS;
        let Limits { per_source, in_all } = self.limits;
        self.cells[cell].take(per_source, now_ms) && self.all.take(in_all, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(gate: &mut HandshakeGate, ip: &str, tries: usize, now: Instant) -> usize {
        let ip = ip.parse().unwrap();
        (0..tries).filter(|_| gate.admits(ip, now)).count()
    }

    #[test]
    fn a_source_may_send_its_burst_and_then_its_rate() {
        let start = Instant::now();
        let mut gate = HandshakeGate::new(HANDSHAKES, start);
        assert_eq!(admitted(&mut gate, "192.0.2.1", 1000, start), 80);
        let later = start + Duration::from_millis(500);
        assert_eq!(admitted(&mut gate, "192.0.2.1", 1000, later), 20);
    }

    #[test]
    fn an_ipv6_slash_64_counts_as_one_source() {
        let start = Instant::now();
        let mut gate = HandshakeGate::new(HANDSHAKES, start);
        assert_eq!(admitted(&mut gate, "2001:db8::1", 100, start), 80);
        assert_eq!(admitted(&mut gate, "2001:db8::2", 100, start), 0);
    }

    #[test]
    fn all_sources_together_are_limited() {
        let start = Instant::now();
        let mut gate = HandshakeGate::new(HANDSHAKES, start);
        let admitted = (0..100_000u32)
            .filter(|n| gate.admits(IpAddr::V4((0xc000_0000 + n).into()), start))
            .count();
        assert_eq!(admitted, 2000);
    }
}
