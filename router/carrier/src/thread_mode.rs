//! Decides how many threads work. Under low load, a single thread reads the TAP and the sockets. It
//! finds the reply to a packet by itself, whereas waking another thread would take longer than all
//! work on the packet. Under high load, each socket has its own thread.
//!
//! INVARIANT: only the first sender changes the mode. It wakes the other threads after each change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::load::Load;

/// Interval between decisions in single-thread mode.
const SINGLE_THREAD_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between decisions in multi-thread mode.
const MULTI_THREAD_INTERVAL: Duration = Duration::from_millis(25);
/// How long the load must be low before single-thread mode begins, so that short pauses of a sender
/// change nothing.
const CALM: Duration = Duration::from_millis(100);
/// How long single small packets may occupy the single thread. On a busy host, a shorter time may
/// only mean that another program has preempted it.
const MAX_SATURATION: Duration = Duration::from_millis(100);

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
    /// The part of it that counts as load.
    weighed: Duration,
    /// How long the load has been low.
    calm: Duration,
    /// How long the single thread has worked for more than three quarters of the time.
    saturation: Duration,
}

impl ThreadPolicy {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            since: now,
            worked: Duration::ZERO,
            weighed: Duration::ZERO,
            calm: Duration::ZERO,
            saturation: Duration::ZERO,
        }
    }

    /// Returns when to decide even without a packet. So single-thread mode is back before the
    /// first request after a stream, and an idle carrier then never wakes.
    pub(crate) fn deadline(&self, threads: &ThreadMode) -> Option<Instant> {
        (!threads.is_single()).then(|| self.since + MULTI_THREAD_INTERVAL)
    }

    /// Adds the first sender's working time up to `now`. Returns the new mode if it changes: true
    /// for single-thread mode.
    pub(crate) fn check(
        &mut self,
        threads: &ThreadMode,
        load: Load,
        worked: Duration,
        now: Instant,
    ) -> Option<bool> {
        self.worked += worked;
        self.weighed += load.weigh(worked);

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

        let worked = std::mem::take(&mut self.worked);
        let weighed = std::mem::take(&mut self.weighed) + threads.take_work();
        self.since = now;
        self.saturation = if single && worked * 4 > elapsed * 3 {
            self.saturation + elapsed
        } else {
            Duration::ZERO
        };
        if single {
            // At half of a processor's capacity, the load may double at any moment.
            let is_busy = weighed * 2 > elapsed || self.saturation >= MAX_SATURATION;
            return is_busy.then_some(false);
        }

        let is_calm = weighed * 5 < elapsed;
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
            let order = policy.check(threads, Load::Heavy, each * percent / 100, *now)?;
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
    fn single_packets_end_single_thread_mode_if_they_keep_the_thread_occupied() {
        let (mut now, threads) = (Instant::now(), ThreadMode::default());
        let mut policy = ThreadPolicy::new(now);
        let mut is_single_after = |rounds, percent| {
            for _ in 0..rounds {
                now += ROUND;
                let worked = ROUND * percent / 100;
                if let Some(single) = policy.check(&threads, Load::Light, worked, now) {
                    threads.set_single(single);
                }
            }
            threads.is_single()
        };
        assert!(is_single_after(100, 45));
        assert!(is_single_after(1000, 70));
        assert!(is_single_after(90, 100));
        assert!(is_single_after(10, 10));
        assert!(!is_single_after(100, 80));
        assert!((0..100).all(|_| !is_single_after(10, 80)));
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
