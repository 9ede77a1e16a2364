//! Points in time: monotonic, wall clock and hybrid.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Monotonic time since an epoch that the caller chose. Only the daemon and the simulator create
/// new values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now(pub Duration);

impl Now {
    pub fn plus(self, after: Duration) -> Now {
        Now(self.0 + after)
    }

    /// Time since `earlier`; zero if that is in the future.
    pub fn since(self, earlier: Now) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// Wall clock time in microseconds since 1970. It may jump, so it is used only for the hybrid
/// logical clock and for expiry dates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WallMicros(pub u64);

const COUNTER_BITS: u32 = 16;

/// Timestamp of the hybrid logical clock: 48 bits of milliseconds since 1970, followed by a 16-bit
/// counter.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Stamp(pub u64);

impl Stamp {
    /// The latest possible timestamp.
    pub const MAX: Stamp = Stamp(u64::MAX);

    /// The earliest timestamp of this moment.
    pub fn at(wall: WallMicros) -> Self {
        Self((wall.0 / 1000) << COUNTER_BITS)
    }

    /// The wall clock time of this timestamp.
    pub fn wall(self) -> WallMicros {
        WallMicros((self.0 >> COUNTER_BITS) * 1000)
    }

    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// The timestamp as it would be with the clock set back by this duration.
    pub fn earlier(self, by: Duration) -> Self {
        let millis = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
        Self(
            self.0
                .saturating_sub(millis.saturating_mul(1 << COUNTER_BITS)),
        )
    }
}
