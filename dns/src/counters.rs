//! Counters of query outcomes. There is no log line per query, since a flood would fill the disk.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long a client is reported after its last lost query.
const REPORT_DURATION: Duration = Duration::from_secs(60);
const MAX_REPORTED_CLIENTS: usize = 256;

#[derive(Debug)]
struct Excess {
    queries: u64,
    last: Instant,
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counters, which only increase.
        #[derive(Debug, Default)]
        pub struct Counters {
            $(pub(crate) $name: AtomicU64,)*
            excess: Mutex<BTreeMap<IpAddr, Excess>>,
        }

        /// Values of the counters at one moment.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Snapshot {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            pub fn snapshot(&self) -> Snapshot {
                Snapshot { $($name: self.$name.load(Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Queries that could be parsed.
    queries,
    /// Answered from the cluster's own names, including negative answers.
    from_cluster,
    /// Answered by one of the host's resolvers.
    forwarded,
    /// Answered from the cache.
    from_cache,
    /// SERVFAIL because no resolver answered.
    upstream_failed,
    /// SERVFAIL because this client has too many queries waiting for the host's resolvers.
    busy,
    /// Dropped because the client exceeds its rate limit, or has filled its queue.
    rate_dropped,
    /// Invalid or unsupported queries: FORMERR, NOTIMP, REFUSED or BADVERS.
    rejected,
    /// Records removed from resolvers' answers because they point into the cluster or to loopback.
    rebinding_dropped,
    /// TCP connections closed because of a connection limit.
    tcp_refused,
}

impl Counters {
    /// Returns the clients that have recently lost queries by sending too many, with their number.
    pub fn excess(&self) -> BTreeMap<IpAddr, u64> {
        let mut clients = self.excess.lock();
        clients.retain(|_, excess| excess.last.elapsed() < REPORT_DURATION);
        clients
            .iter()
            .map(|(client, excess)| (*client, excess.queries))
            .collect()
    }

    pub(crate) fn count_dropped(&self, client: IpAddr, queries: u64) {
        if queries > 0 {
            self.rate_dropped.fetch_add(queries, Relaxed);
            self.note_excess(client, queries);
        }
    }

    pub(crate) fn note_excess(&self, client: IpAddr, queries: u64) {
        let mut clients = self.excess.lock();
        if clients.len() >= MAX_REPORTED_CLIENTS && !clients.contains_key(&client) {
            return;
        }

        let last = Instant::now();
        let excess = clients.entry(client).or_insert(Excess { queries: 0, last });
        excess.queries += queries;
        excess.last = last;
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}
