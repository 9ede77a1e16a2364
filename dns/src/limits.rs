//! Limits per client: queries per second, and concurrent queries and connections.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weft_model::{Now, Quota, TokenBucket};

/// Limits of a server, which protect clients from each other. Normal use never reaches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Queries per second and burst size per client address. Further ones are dropped without being
    /// parsed.
    pub per_client_rate: u32,
    /// Concurrent queries to the host's resolvers, shared fairly between clients. Names of the
    /// cluster are not limited by this.
    pub in_flight: usize,
    /// Queries that may wait for a resolver. Beyond that, the client with the most waiting queries
    /// gets SERVFAIL.
    pub waiting: usize,
    /// TCP connections of all clients. Further ones are closed at once.
    pub tcp: usize,
    pub tcp_per_client: usize,
    /// Idle timeout of a TCP connection.
    pub tcp_idle: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            per_client_rate: 50_000,
            in_flight: 512,
            waiting: 4096,
            tcp: 256,
            tcp_per_client: 32,
            tcp_idle: Duration::from_secs(10),
        }
    }
}

/// Maximum number of rate-limited clients; idle ones are removed first.
const MAX_CLIENTS: usize = 4096;

/// Token bucket per client.
#[derive(Debug)]
pub(crate) struct Rate {
    quota: Quota,
    buckets: BTreeMap<IpAddr, TokenBucket>,
}

impl Rate {
    pub(crate) fn new(per_second: u32) -> Self {
        Self {
            quota: Quota::per_second(per_second.into(), per_second.into()),
            buckets: BTreeMap::new(),
        }
    }

    /// Takes a token of this client, if it has one. `now` counts from any fixed moment.
    pub(crate) fn allow(&mut self, client: IpAddr, now: Duration) -> bool {
        let now = Now(now);
        if !self.buckets.contains_key(&client) && self.buckets.len() >= MAX_CLIENTS {
            // A bucket is full after a second without queries, so removing it changes nothing.
            self.buckets
                .retain(|_, bucket| now.since(bucket.refilled_at()) < Duration::from_secs(1));
            if self.buckets.len() >= MAX_CLIENTS {
                return false;
            }
        }

        let bucket = self.buckets.entry(client).or_default();
        bucket.take(self.quota, now, 1)
    }
}

/// Counted permits, limited in total and per client.
#[derive(Debug)]
pub(crate) struct Slots {
    total: usize,
    per_client: usize,
    taken: Mutex<BTreeMap<IpAddr, usize>>,
}

/// A permit, returned when dropped.
#[derive(Debug)]
pub(crate) struct Slot {
    slots: Arc<Slots>,
    client: IpAddr,
}

impl Slots {
    pub(crate) fn new(total: usize, per_client: usize) -> Arc<Self> {
        Arc::new(Self {
            total,
            per_client,
            taken: Mutex::new(BTreeMap::new()),
        })
    }

    pub(crate) fn take(self: &Arc<Self>, client: IpAddr) -> Option<Slot> {
        let mut taken = self.taken.lock();
        let of_client = taken.get(&client).copied().unwrap_or(0);
        if of_client >= self.per_client || taken.values().sum::<usize>() >= self.total {
            return None;
        }

        taken.insert(client, of_client + 1);
        Some(Slot {
            slots: self.clone(),
            client,
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.slots.taken.lock();
        if let Some(of_client) = taken.get_mut(&self.client) {
            *of_client -= 1;
            if *of_client == 0 {
                taken.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 0, 1));
    const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 0, 2));

    #[test]
    fn rate_limits_of_clients_are_independent() {
        let mut rate = Rate::new(200);
        let at = Duration::from_millis;
        let first = (0..1000).filter(|_| rate.allow(A, at(0))).count();
        assert_eq!(first, 200);
        assert!(rate.allow(B, at(0)));
        let later = (0..1000).filter(|_| rate.allow(A, at(100))).count();
        assert_eq!(later, 20);
        let much_later = (0..1000).filter(|_| rate.allow(A, at(60_000))).count();
        assert_eq!(much_later, 200);
    }

    #[test]
    fn many_clients_take_bounded_memory_and_old_ones_make_room() {
        let mut rate = Rate::new(1);
        for n in 0..10_000u32 {
            rate.allow(std::net::Ipv4Addr::from(n).into(), Duration::ZERO);
        }
        assert_eq!(rate.buckets.len(), MAX_CLIENTS);
        assert!(!rate.allow(A, Duration::ZERO));
        assert!(rate.allow(A, Duration::from_secs(2)));
    }

    #[test]
    fn slots_are_bounded_in_all_and_per_client_and_come_back() {
        let slots = Slots::new(3, 2);
        let permits = [slots.take(A), slots.take(A)];
        assert!(permits.iter().all(Option::is_some));
        assert!(slots.take(A).is_none());
        let other = slots.take(B);
        assert!(other.is_some());
        assert!(slots.take(B).is_none());
        drop(permits);
        assert!(slots.take(B).is_some());
    }
}
