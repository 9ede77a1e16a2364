//! Decides when failed connections are evidence against their backend. One client may be the only
//! one that a backend refuses, and a short gap is over before new rules are in force. Retries cover
//! both, so an exclusion only saves their cost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_model::Backoff;
use weft_model::host::BackendAddr;

/// So many failures must take at least the first time, and at most the second. On a busy host, single
/// SYNs get lost all the time.
const MIN_FAILURES: u32 = 8;
const MIN_SPAN: Duration = Duration::from_millis(300);
const MAX_SPAN: Duration = Duration::from_secs(2);
/// After this time without a failure, a backend's record is clean.
const MAX_GAP: Duration = Duration::from_secs(3);
/// Afterwards the backend gets connections again, which shows whether it accepts them.
const EXCLUSIONS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));
const MAX_BACKENDS: usize = 1024;

/// Failures in quick succession.
struct Series {
    since: Instant,
    first_client: IpAddr,
    has_several_clients: bool,
    count: u32,
}

struct Record {
    series: Option<Series>,
    exclusions: u32,
    excluded_until: Instant,
    last_failure: Instant,
}

#[derive(Default)]
pub(crate) struct Suspects(BTreeMap<BackendAddr, Record>);

impl Suspects {
    pub(crate) fn add(&mut self, backend: BackendAddr, client: IpAddr, now: Instant) {
        if self.0.get(&backend).is_some_and(|old| old.is_clean(now)) {
            self.0.remove(&backend);
        }
        if self.0.len() >= MAX_BACKENDS && !self.0.contains_key(&backend) {
            return;
        }

        let record = self.0.entry(backend).or_insert(Record {
            series: None,
            exclusions: 0,
            excluded_until: now,
            last_failure: now,
        });
        record.last_failure = now;
        if now < record.excluded_until {
            return;
        }

        record
            .series
            .take_if(|series| now > series.since + MAX_SPAN);
        let series = record.series.get_or_insert(Series {
            since: now,
            first_client: client,
            has_several_clients: false,
            count: 0,
        });
        series.count += 1;
        series.has_several_clients |= client != series.first_client;
        if series.has_several_clients
            && series.count >= MIN_FAILURES
            && now >= series.since + MIN_SPAN
        {
            record.excluded_until = now + EXCLUSIONS.delay(record.exclusions);
            record.exclusions = record.exclusions.saturating_add(1);
            record.series = None;
        }
    }

    /// Returns the suspected backends, and the end of the first exclusion.
    pub(crate) fn current(&mut self, now: Instant) -> (BTreeSet<BackendAddr>, Option<Instant>) {
        self.0.retain(|_, record| !record.is_clean(now));
        let excluded = self.0.iter().filter(|(_, one)| now < one.excluded_until);
        let end = excluded.clone().map(|(_, one)| one.excluded_until).min();
        (excluded.map(|(backend, _)| *backend).collect(), end)
    }
}

impl Record {
    fn is_clean(&self, now: Instant) -> bool {
        now >= self.last_failure.max(self.excluded_until) + MAX_GAP
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the milliseconds at which the backend is suspected, after failures of these clients
    /// at intervals of 100 ms.
    fn suspected(clients: &[u8]) -> Vec<u64> {
        let start = Instant::now();
        let backend = "10.32.0.1:80".parse().unwrap();
        let mut suspects = Suspects::default();
        let steps = (0..100).filter(|step| {
            let now = start + Duration::from_millis(step * 100);
            if let Some(client) = clients.get(*step as usize) {
                suspects.add(backend, [10, 32, 1, *client].into(), now);
            }
            suspects.current(now).0.contains(&backend)
        });
        steps.map(|step| step * 100).collect()
    }

    #[test]
    fn only_lasting_failures_of_several_clients_exclude_a_backend() {
        assert_eq!(suspected(&[1; 50]), []);
        assert_eq!(suspected(&[1, 2, 3, 4, 5, 6, 7]), []);
        let excluded = suspected(&[1, 2, 1, 1, 1, 1, 1, 1]);
        assert_eq!((excluded[0], excluded.len()), (700, 10));
    }
}
