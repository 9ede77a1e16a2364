//! The smoothed and the shortest round-trip time of a path.

use std::time::Duration;

use weft_model::Now;

/// Longest time that an answer may take before it is late.
const MAX_SLACK: Duration = Duration::from_secs(8);
/// Samples in a row that differ from the estimate by more than a factor of two, after which the
/// estimate starts again. Smoothing would remember one pause of a peer for dozens of samples.
const MAX_OUTLIERS: u32 = 3;
/// Fewest samples in a group of [`Shortest`].
const GROUP_SIZE: u32 = 3;

/// Estimator of RFC 6298 §2. Without its minimum of 1 s, because it times no retransmissions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rtt {
    /// SRTT and RTTVAR.
    smoothed: Option<(Duration, Duration)>,
    /// Samples in a row below half of the estimate.
    shorter: u32,
    /// Samples in a row above twice the estimate.
    longer: u32,
}

impl Rtt {
    pub(crate) fn sample(&mut self, rtt: Duration) {
        let estimate = self.smoothed().unwrap_or(rtt);
        self.shorter = if rtt * 2 < estimate {
            self.shorter + 1
        } else {
            0
        };
        self.longer = if rtt > estimate * 2 {
            self.longer + 1
        } else {
            0
        };
        if self.shorter.max(self.longer) >= MAX_OUTLIERS {
            *self = Self::default();
        }

        self.smoothed = Some(match self.smoothed {
            None => (rtt, rtt / 2),
            Some((srtt, var)) => ((srtt * 7 + rtt) / 8, (var * 3 + srtt.abs_diff(rtt)) / 4),
        });
    }

    pub(crate) fn smoothed(&self) -> Option<Duration> {
        self.smoothed.map(|(srtt, _)| srtt)
    }

    /// Whether the last sample was far below the estimate.
    pub(crate) fn is_falling(&self) -> bool {
        self.shorter > 0
    }

    /// Time after which an answer is late.
    pub(crate) fn slack(&self) -> Duration {
        self.smoothed
            .map_or(Duration::ZERO, |(srtt, var)| srtt + var * 4)
            .min(MAX_SLACK)
    }
}

/// The shortest round trip of the current and the previous group of samples.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shortest {
    groups: [Option<Duration>; 2],
    start: Now,
    count: u32,
}

impl Shortest {
    /// A group lasts at least for `group_time`.
    pub(super) fn sample(&mut self, now: Now, rtt: Duration, group_time: Duration) {
        if self.count >= GROUP_SIZE && now.since(self.start) >= group_time {
            *self = Self {
                groups: [None, self.groups[0]],
                start: now,
                count: 0,
            };
        }
        self.groups[0] = Some(self.groups[0].map_or(rtt, |shortest| shortest.min(rtt)));
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn rtt(&self) -> Option<Duration> {
        self.groups.into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_peer_is_forgotten_after_three_samples() {
        let mut rtt = Rtt::default();
        for millis in [1, 9000, 8000, 7000, 1, 1, 1] {
            rtt.sample(Duration::from_millis(millis));
        }
        assert_eq!(rtt.smoothed(), Some(Duration::from_millis(1)));
    }

    #[test]
    fn the_estimator_follows_rfc_6298() {
        let mut rtt = Rtt::default();
        assert_eq!(rtt.slack(), Duration::ZERO);
        rtt.sample(Duration::from_millis(80));
        assert_eq!(rtt.smoothed(), Some(Duration::from_millis(80)));
        assert_eq!(rtt.slack(), Duration::from_millis(240));
        rtt.sample(Duration::from_millis(160));
        assert_eq!(rtt.smoothed(), Some(Duration::from_millis(90)));
        assert_eq!(rtt.slack(), Duration::from_millis(90 + 4 * 50));
    }
}
