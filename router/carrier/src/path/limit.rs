//! Rate limits for handshakes. The reading thread recognises handshakes without the cluster's
//! secret by their MAC. Every other handshake costs the core a Diffie-Hellman computation.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Instant;

use weft_model::{Now, Quota, TokenBucket};

/// Number of buckets for sources. A keyed hash assigns them, so an attacker can't pick the bucket
/// of a victim.
const CELLS: usize = 4096;

/// Limits for datagrams of handshakes with the cluster's secret. Each side of a handshake sends
/// two.
pub(crate) const HANDSHAKES: Limits = Limits {
    per_source: Quota::per_second(40, 80),
    in_all: Quota::per_second(10_000, 2000),
};

/// Limits for join-inits, which anybody can send. A flood with forged addresses may cost a joining
/// node some attempts, but it repeats them every second. At this rate, they take a few percent of
/// one processor.
pub(crate) const JOINS: Limits = Limits {
    per_source: Quota::per_second(20, 40),
    in_all: Quota::per_second(4000, 1000),
};

/// Limits for datagrams in the session of a joining node. They cost no Diffie-Hellman computation,
/// and the welcome of an old cluster has thousands of them.
pub(crate) const WELCOMES: Limits = Limits {
    per_source: Quota::per_second(10_000, 4000),
    in_all: Quota::per_second(20_000, 5000),
};

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// For an IPv4 address or an IPv6 /64.
    per_source: Quota,
    /// Limit for all sources together.
    in_all: Quota,
}

/// Limit for probes of the `vxlan` carrier from all senders. For each probe, the core searches its
/// peers, and any host on a trusted network can send them.
const PROBES: Quota = Quota::per_second(1000, 500);

/// Rate limiter for probes.
pub(crate) struct ProbeGate {
    start: Instant,
    bucket: TokenBucket,
}

impl ProbeGate {
    pub(crate) fn new() -> Self {
        Self {
            start: Instant::now(),
            bucket: TokenBucket::default(),
        }
    }

    /// Whether another probe is within the limit.
    pub(crate) fn admits(&mut self) -> bool {
        self.bucket.take(PROBES, Now(self.start.elapsed()), 1)
    }
}

/// Rate limiter for one kind of handshake.
pub(crate) struct HandshakeGate {
    limits: Limits,
    start: Instant,
    hash: RandomState,
    all: TokenBucket,
    cells: Vec<TokenBucket>,
}

impl HandshakeGate {
    pub(crate) fn new(limits: Limits, now: Instant) -> Self {
        Self {
            limits,
            start: now,
            hash: RandomState::new(),
            all: TokenBucket::default(),
            cells: vec![TokenBucket::default(); CELLS],
        }
    }

    /// Whether another handshake from `ip` is within the limit.
    pub(crate) fn admits(&mut self, ip: IpAddr, now: Instant) -> bool {
        let source = match ip {
            IpAddr::V4(ip) => u64::from(u32::from(ip)),
            IpAddr::V6(ip) => (u128::from(ip) >> 64) as u64,
        };
        let cell = self.hash.hash_one(source) as usize % CELLS;

        let now = Now(now.saturating_duration_since(self.start));
        let Limits { per_source, in_all } = self.limits;
        self.cells[cell].take(per_source, now, 1) && self.all.take(in_all, now, 1)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
