//! Decides how many threads work. Under low load, a single thread reads the TAP and the sockets. It
//! finds the reply to a packet by itself, whereas waking another thread would take longer than all
//! work on the packet. Under high load, each socket has its own thread.
//!
//! INVARIANT: only the first sender changes the mode. It wakes the other threads after each change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Interval between decisions in single-thread mode.
const SINGLE_THREAD_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between decisions in multi-thread mode.
const MULTI_THREAD_INTERVAL: Duration = Duration::from_millis(25);
/// How long the load must be low before single-thread mode begins, so that short pauses of a sender
/// change nothing.
const CALM: Duration = Duration::from_millis(100);

/// The current mode, and the receivers' load.
#[derive(Debug, Default)]
pub(crate) struct ThreadMode {
    single: AtomicBool,
    /// Nanoseconds that the receivers have worked.
    work: AtomicU64,
}

impl ThreadMode {
    /// Whether the first sender does all the work.
    pub(crate) fn is_single(&self) -> bool {
        self.single.load(Ordering::Acquire)
    }

    pub(crate) fn set_single(&self, single: bool) {
        self.single.store(single, Ordering::Release);
    }

    /// Adds a receiver's working time.
    pub(crate) fn add_work(&self, worked: Duration) {
        let nanos = u64::try_from(worked.as_nanos()).unwrap_or(u64::MAX);
        self.work.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns the working time of all receivers since the last call.
    pub(crate) fn take_work(&self) -> Duration {
        Duration::from_nanos(self.work.swap(0, Ordering::Relaxed))
    }
}

/// Chooses the mode by the load.
#[derive(Debug)]
pub(crate) struct ThreadPolicy {
    /// Time of the last decision.
    since: Instant,
    /// Working time of the first sender since the last decision.
    worked: Duration,
    /// How long the load has been low.
    calm: Duration,
}

impl ThreadPolicy {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            since: now,
            worked: Duration::ZERO,
            calm: Duration::ZERO,
        }
    }

    /// Adds the first sender's working time up to `now`. Returns the new mode if it changes: true
    /// for single-thread mode.
    pub(crate) fn check(
        &mut self,
        threads: &ThreadMode,
        worked: Duration,
        now: Instant,
    ) -> Option<bool> {
        self.worked += worked;
        let single = threads.is_single();
        let elapsed = now.saturating_duration_since(self.since);
        let interval = if single {
            SINGLE_THREAD_INTERVAL
        } else {
            MULTI_THREAD_INTERVAL
        };
        if elapsed < interval {
            return None;
        }

        let worked = std::mem::take(&mut self.worked) + threads.take_work();
        self.since = now;
        if single {
            // At half of a processor's capacity, the load may double at any moment.
            return (worked * 2 > elapsed).then_some(false);
        }

        let is_calm = worked * 5 < elapsed;
        self.calm = if is_calm {
            self.calm + elapsed
        } else {
            Duration::ZERO
        };
        if self.calm < CALM {
            return None;
        }

        self.calm = Duration::ZERO;
        Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes `times` decisions at intervals of `each`, in which the sender works `percent` of the
    /// time. Returns the mode changes.
    fn looks(
        policy: &mut ThreadPolicy,
        threads: &ThreadMode,
        now: &mut Instant,
        (times, each, percent): (u32, Duration, u32),
    ) -> Vec<bool> {
        let one = |_| {
            *now += each;
            let order = policy.check(threads, each * percent / 100, *now)?;
            threads.set_single(order);
            Some(order)
        };
        (0..times).filter_map(one).collect()
    }

    const ROUND: Duration = Duration::from_millis(1);

    #[test]
    fn a_calm_moment_starts_single_thread_mode_and_ten_busy_milliseconds_end_it() {
        let (mut now, threads) = (Instant::now(), ThreadMode::default());
        let mut policy = ThreadPolicy::new(now);
        let mut looks = |what| looks(&mut policy, &threads, &mut now, what);
        assert_eq!(looks((99, ROUND, 10)), []);
        assert_eq!(looks((1, ROUND, 10)), [true]);
        assert_eq!(looks((1000, ROUND, 45)), []);
        assert_eq!(looks((10, ROUND, 90)), [false]);
        assert_eq!(looks((2000, ROUND, 30)), []);
    }

    #[test]
    fn the_load_of_all_receivers_counts() {
        let (mut now, threads) = (Instant::now(), ThreadMode::default());
        let mut policy = ThreadPolicy::new(now);
        for _ in 0..20 {
            threads.add_work(MULTI_THREAD_INTERVAL / 4);
            assert_eq!(
                looks(
                    &mut policy,
                    &threads,
                    &mut now,
                    (1, MULTI_THREAD_INTERVAL, 1)
                ),
                []
            );
        }
        assert_eq!(
            looks(
                &mut policy,
                &threads,
                &mut now,
                (4, MULTI_THREAD_INTERVAL, 1)
            ),
            [true]
        );
    }

    #[test]
    fn short_pauses_do_not_start_single_thread_mode() {
        let (mut now, threads) = (Instant::now(), ThreadMode::default());
        let mut policy = ThreadPolicy::new(now);
        for _ in 0..10 {
            assert_eq!(
                looks(
                    &mut policy,
                    &threads,
                    &mut now,
                    (3, MULTI_THREAD_INTERVAL, 0)
                ),
                []
            );
            assert_eq!(
                looks(
                    &mut policy,
                    &threads,
                    &mut now,
                    (1, MULTI_THREAD_INTERVAL, 80)
                ),
                []
            );
        }
    }
}
