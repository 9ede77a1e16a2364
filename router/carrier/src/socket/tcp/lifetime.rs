//! Decides how long a connection stays open, and which one is closed when there are too many.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use super::connection::Origin;

/// Maximum number of connections. Each needs a descriptor, and the rest of the daemon needs some,
/// too.
pub(crate) const MAX_CONNECTIONS: usize = 640;
/// Maximum number of strangers: connections without any authentic datagram yet.
const MAX_STRANGERS: usize = 128;
/// Maximum number of strangers from one IPv4 address or IPv6 /64. Several hosts behind one NAT may
/// reconnect at the same time.
const MAX_OF_SOURCE: usize = 16;

/// Time for the first datagram of a new connection. It normally follows the TCP handshake
/// immediately.
const TIMEOUT_MS: u64 = 4_000;
/// Time to wait after the core has sent something.
const ANSWERED_MS: u64 = 15_000;
/// Time to stay open after the last datagram, unless a peer's path uses the connection.
const IDLE_MS: u64 = 30_000;
/// Maximum number of datagrams that are checked before one is authentic or the core replies.
const BUDGET: u32 = 64;

/// Lifetime of a connection. Times are milliseconds since the start.
#[derive(Debug)]
pub(crate) struct Lifetime {
    pub(crate) origin: Origin,
    until: AtomicU64,
    is_proven: AtomicBool,
    checks_left: AtomicU32,
}

impl Lifetime {
    fn new(origin: Origin, until: u64) -> Self {
        Self {
            origin,
            until: until.into(),
            is_proven: false.into(),
            checks_left: BUDGET.into(),
        }
    }

    pub(crate) fn accepted(now: u64) -> Self {
        Self::new(Origin::Accepted, now + TIMEOUT_MS)
    }

    pub(crate) fn dialled(now: u64) -> Self {
        Self::new(Origin::Dialled, now + TIMEOUT_MS)
    }

    /// Must be called when the core has sent something through the connection.
    pub(crate) fn on_answered(&self, now: u64) {
        self.until.fetch_max(now + ANSWERED_MS, Ordering::Relaxed);
        self.checks_left.store(BUDGET, Ordering::Relaxed);
    }

    /// Must be called when an authentic datagram has arrived.
    pub(crate) fn on_authentic(&self, now: u64) {
        self.until.fetch_max(now + IDLE_MS, Ordering::Relaxed);
        self.is_proven.store(true, Ordering::Relaxed);
    }

    /// Counts a datagram against the budget. Returns whether it may be checked.
    pub(crate) fn may_check(&self) -> bool {
        if self.is_proven() {
            return true;
        }

        self.checks_left
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                left.checked_sub(1)
            })
            .is_ok()
    }

    pub(crate) fn is_proven(&self) -> bool {
        self.is_proven.load(Ordering::Relaxed)
    }

    /// Whether the remote side established the connection and has sent nothing authentic yet.
    pub(crate) fn is_stranger(&self) -> bool {
        self.origin == Origin::Accepted && !self.is_proven()
    }

    /// Whether the time is up. The connection may still be a peer's path.
    pub(crate) fn is_over(&self, now: u64) -> bool {
        now >= self.until.load(Ordering::Relaxed)
    }
}

/// Returns the stranger to close for a new connection from `from`, if necessary. `strangers` are
/// sorted by age.
pub(crate) fn displaced(strangers: &[(usize, IpAddr)], from: IpAddr) -> Option<usize> {
    let source = source(from);
    let mut of_source = strangers
        .iter()
        .filter(|(_, ip)| self::source(*ip) == source);
    let oldest = of_source.next();
    if oldest.is_some() && of_source.count() + 1 >= MAX_OF_SOURCE {
        return oldest.map(|(token, _)| *token);
    }

    if strangers.len() < MAX_STRANGERS {
        return None;
    }
    strangers.first().map(|(token, _)| *token)
}

fn source(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u128::from(u32::from(ip)),
        IpAddr::V6(ip) => u128::from(ip) >> 64 | 1 << 127,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authentic_datagram_extends_the_lifetime() {
        let lifetime = Lifetime::accepted(1000);
        assert!(!lifetime.is_over(1000) && lifetime.is_stranger());
        assert!(lifetime.is_over(1000 + TIMEOUT_MS));
        lifetime.on_answered(2000);
        assert!(!lifetime.is_over(1000 + TIMEOUT_MS) && lifetime.is_stranger());
        assert!(lifetime.is_over(2000 + ANSWERED_MS));
        lifetime.on_authentic(3000);
        assert!(!lifetime.is_stranger() && !lifetime.is_over(2000 + ANSWERED_MS));
        assert!(lifetime.is_over(3000 + IDLE_MS));
    }

    #[test]
    fn the_number_of_unauthentic_datagrams_is_limited() {
        let lifetime = Lifetime::accepted(0);
        assert!((0..BUDGET).all(|_| lifetime.may_check()));
        assert!(!lifetime.may_check());
        lifetime.on_answered(0);
        assert!(lifetime.may_check());
        lifetime.on_authentic(0);
        assert!((0..1000).all(|_| lifetime.may_check()));
    }

    #[test]
    fn a_source_displaces_its_own_connections_before_others() {
        let ip = |n: u32| IpAddr::V4((0xc000_0200 + n).into());
        let mut strangers = vec![(1, ip(1)), (2, ip(2))];
        assert_eq!(displaced(&strangers, ip(3)), None);
        strangers.extend((0..MAX_OF_SOURCE).map(|n| (10 + n, ip(9))));
        assert_eq!(displaced(&strangers, ip(3)), None);
        assert_eq!(displaced(&strangers, ip(9)), Some(10));
        let others = (strangers.len()..MAX_STRANGERS).map(|n| (100 + n, ip(100 + n as u32)));
        strangers.extend(others.collect::<Vec<_>>());
        assert_eq!(displaced(&strangers, ip(3)), Some(1));
        let v6 = |text: &str| text.parse::<IpAddr>().unwrap();
        let crowd: Vec<_> = (0..MAX_OF_SOURCE)
            .map(|n| (n, v6(&format!("2001:db8::{n:x}"))))
            .collect();
        assert_eq!(displaced(&crowd, v6("2001:db8::ffff")), Some(0));
        assert_eq!(displaced(&crowd, v6("2001:db8:0:1::1")), None);
    }
}
