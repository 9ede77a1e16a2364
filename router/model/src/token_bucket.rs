//! The token bucket of all rate limits. It counts in integers, so that the simulator gets the same
//! results on every machine.
//!
//! A bucket does not store its [`Quota`], because thousands of buckets may share one. The quota may
//! change between calls.

use std::time::Duration;

use crate::Now;

const NANOS_PER_SECOND: i64 = 1_000_000_000;
const NANOS_PER_MILLI: i64 = 1_000_000;

/// Rate and size of a bucket, in units of which it earns a whole number per nanosecond.
#[derive(Clone, Copy, Debug)]
pub struct Quota {
    units_per_token: i64,
    units_per_nano: i64,
    /// Tokens in a full bucket.
    burst: u64,
    rounds_down: bool,
}

impl Quota {
    pub const fn per_second(tokens: u64, burst: u64) -> Self {
        Self {
            units_per_token: NANOS_PER_SECOND,
            units_per_nano: saturated(tokens as u128),
            burst,
            rounds_down: false,
        }
    }

    pub const fn one_per(interval: Duration, burst: u64) -> Self {
        Self {
            units_per_token: saturated(interval.as_nanos()),
            units_per_nano: 1,
            burst,
            rounds_down: false,
        }
    }

    /// Makes each refill count only whole milliseconds and whole tokens. The remainders are lost.
    pub const fn rounded_down(mut self) -> Self {
        self.rounds_down = true;
        self
    }

    #[inline]
    fn units(self, tokens: u64) -> i64 {
        saturated(tokens.into()).saturating_mul(self.units_per_token)
    }

    #[inline]
    fn units_earned(self, nanos: i64) -> i64 {
        if !self.rounds_down {
            return nanos.saturating_mul(self.units_per_nano);
        }

        let units = (nanos - nanos % NANOS_PER_MILLI).saturating_mul(self.units_per_nano);
        units - units % self.units_per_token
    }
}

#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    /// In the units of the quota. Negative while the bucket is in debt.
    level: i64,
    refilled_at_nanos: i64,
}

impl Default for TokenBucket {
    /// Returns a bucket that is full from the beginning of time.
    fn default() -> Self {
        Self::full(Now::default())
    }
}

impl TokenBucket {
    pub fn full(now: Now) -> Self {
        Self {
            // The first refill lowers it to the quota's burst.
            level: i64::MAX,
            refilled_at_nanos: saturated(now.0.as_nanos()),
        }
    }

    /// Refills the bucket, and returns whether it has this many tokens.
    #[inline]
    pub fn has(&mut self, quota: Quota, now: Now, tokens: u64) -> bool {
        *self = self.refilled(quota, now);
        self.level >= quota.units(tokens)
    }

    /// Whether the bucket has more than `reserve` tokens, if only by a fraction of one.
    pub fn exceeds(&self, quota: Quota, now: Now, reserve: u64) -> bool {
        self.refilled(quota, now).level > quota.units(reserve)
    }

    /// Takes the tokens if the bucket has all of them, and returns whether it did.
    #[inline]
    pub fn take(&mut self, quota: Quota, now: Now, tokens: u64) -> bool {
        let has_enough = self.has(quota, now, tokens);
        if has_enough {
            self.level -= quota.units(tokens);
        }
        has_enough
    }

    /// Takes the tokens even if that leaves the bucket in debt.
    pub fn spend(&mut self, quota: Quota, now: Now, tokens: u64) {
        *self = self.refilled(quota, now);
        self.level = self.level.saturating_sub(quota.units(tokens));
    }

    /// Returns the time until the bucket's debt is paid, or `None` if it has no debt.
    pub fn pause(&self, quota: Quota, now: Now) -> Option<Duration> {
        let level = self.refilled(quota, now).level;
        if level >= 0 {
            return None;
        }

        let rate = quota.units_per_nano.unsigned_abs().max(1);
        Some(Duration::from_nanos(level.unsigned_abs().div_ceil(rate)))
    }

    /// Time of the last use in which the bucket earned something.
    pub fn refilled_at(&self) -> Now {
        Now(Duration::from_nanos(self.refilled_at_nanos.unsigned_abs()))
    }

    #[inline]
    fn refilled(mut self, quota: Quota, now: Now) -> Self {
        let now_nanos = saturated(now.0.as_nanos());
        let earned = quota.units_earned(now_nanos - self.refilled_at_nanos);
        if earned > 0 {
            self.level = self.level.saturating_add(earned);
            self.refilled_at_nanos = now_nanos;
        }

        self.level = self.level.min(quota.units(quota.burst));
        self
    }
}

#[inline]
const fn saturated(value: u128) -> i64 {
    if value > i64::MAX as u128 {
        i64::MAX
    } else {
        value as i64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn micros(micros: u64) -> Now {
        Now(Duration::from_micros(micros))
    }

    #[test]
    fn long_term_rate_is_never_exceeded() {
        let quota = Quota::per_second(100_000, 20_000);
        let mut bucket = TokenBucket::default();
        let mut now = Now::default();
        let mut sent = 0;
        while now.0 < Duration::from_secs(10) {
            bucket.spend(quota, now, 1500);
            sent += 1500;
            now = now.plus(bucket.pause(quota, now).unwrap_or_default());
        }
        assert!((1_000_000..=1_025_000).contains(&sent), "{sent}");

        let later = now.plus(Duration::from_secs(60));
        bucket.spend(quota, later, 1500);
        assert_eq!(bucket.pause(quota, later), None);
    }

    #[test]
    fn a_token_is_earned_exactly_after_its_interval() {
        let quota = Quota::one_per(Duration::from_secs(2), 4);
        let mut bucket = TokenBucket::default();
        assert!(bucket.take(quota, micros(0), 4));
        assert!(!bucket.exceeds(quota, micros(0), 0));
        assert!(bucket.exceeds(quota, micros(1), 0));
        assert!(!bucket.take(quota, micros(1_999_999), 1));
        assert!(bucket.take(quota, micros(2_000_000), 1));
    }

    #[test]
    fn rounding_down_loses_the_remainders_of_a_refill() {
        let quota = Quota::per_second(1800, 10).rounded_down();
        let mut bucket = TokenBucket::default();
        assert!(bucket.take(quota, micros(0), 10));
        assert!(!bucket.has(quota, micros(999), 1));
        assert!(bucket.take(quota, micros(1900), 1));
        assert!(!bucket.has(quota, micros(2899), 1));
    }

    #[test]
    fn a_bucket_that_was_idle_for_years_has_only_its_burst() {
        let quota = Quota::per_second(1 << 30, 10);
        let mut bucket = TokenBucket::default();
        assert!(bucket.take(quota, micros(1 << 48), 10));
        assert!(!bucket.take(quota, micros(1 << 48), 1));
    }
}
