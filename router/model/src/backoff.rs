//! Exponential backoff, for everything that is tried again less and less often.

use std::time::Duration;

/// Delays that double from `first` up to `max`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pub first: Duration,
    pub max: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Returns the delay after this many earlier delays.
    pub fn delay(self, retries: u32) -> Duration {
        let factor = 2u32.saturating_pow(retries);
        self.first.saturating_mul(factor).min(self.max)
    }

    /// Returns the delay that follows `previous`.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let delays = [0, 1, 2, 3, u32::MAX].map(|retries| backoff.delay(retries));
        assert_eq!(delays, [1, 2, 4, 5, 5].map(Duration::from_secs));
        for pair in delays.windows(2) {
            assert_eq!(backoff.after(pair[0]), pair[1]);
        }
    }
}
