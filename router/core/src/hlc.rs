//! Hybrid logical clock (Kulkarni et al., 2014). Its timestamps follow the wall clock, never
//! repeat, and are later than all that were seen. A timestamp far ahead of the wall clock does not
//! advance it, so that one host with a wrong clock can't affect the others.

use std::time::Duration;

use weft_model::{Stamp, WallMicros};

use crate::mutation;
use crate::mutation::Mutation;

/// How far ahead of the wall clock a timestamp may be to be accepted.
pub const MAX_AHEAD: Duration = Duration::from_secs(60);

/// Whether a clock with the reading `wall` can have produced `stamp`.
pub fn is_credible(stamp: Stamp, wall: WallMicros) -> bool {
    mutation::is_on(Mutation::BelieveTheFuture)
        || stamp.wall().0 <= wall.0.saturating_add(MAX_AHEAD.as_micros() as u64)
}

/// One node's hybrid clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    last: Stamp,
}

impl Clock {
    /// Returns a timestamp later than all earlier ones. If this host's wall clock was far ahead and
    /// has been corrected, the hybrid clock continues from the wall clock: other nodes did not
    /// accept the timestamps from the future.
    pub fn tick(&mut self, wall: WallMicros) -> Stamp {
        let floor = if is_credible(self.last, wall) {
            self.last.next()
        } else {
            Stamp::default()
        };
        self.last = floor.max(Stamp::at(wall));
        self.last
    }

    /// Takes note of another node's timestamp. Later own ones will be above it, unless it is far
    /// ahead.
    pub fn observe(&mut self, stamp: Stamp, wall: WallMicros) {
        if is_credible(stamp, wall) {
            self.last = self.last.max(stamp);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: WallMicros = WallMicros(1_800_000_000_000_000);
    const YEAR: u64 = 365 * 86_400 * 1_000_000;

    #[test]
    fn timestamps_never_repeat_even_if_the_wall_clock_stops_or_goes_back() {
        let mut clock = Clock::default();
        let a = clock.tick(NOON);
        let b = clock.tick(NOON);
        let c = clock.tick(WallMicros(NOON.0 - 5_000_000));
        assert!(a < b && b < c);
    }

    #[test]
    fn the_clock_follows_timestamps_except_those_far_ahead() {
        let mut clock = Clock::default();
        let soon = Stamp::at(WallMicros(NOON.0 + 30_000_000));
        clock.observe(soon, NOON);
        assert!(clock.tick(NOON) > soon);
        let far = Stamp::at(WallMicros(NOON.0 + YEAR));
        clock.observe(far, NOON);
        assert!(clock.tick(NOON) < far);
        assert!(!is_credible(far, NOON));
    }

    #[test]
    fn after_the_correction_of_a_year_the_clock_continues_from_the_present() {
        let mut clock = Clock::default();
        clock.tick(WallMicros(NOON.0 + YEAR));
        assert!(is_credible(clock.tick(NOON), NOON));
    }
}
