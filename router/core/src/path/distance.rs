//! The round trip to a peer as balancers see it. It ignores small and short changes, because each
//! change can move clients to other backends.

use std::time::Duration;

use weft_model::Now;

/// Smallest decrease that counts, unless an eighth is more.
const NEARER: Duration = Duration::from_micros(500);
/// Smallest increase that counts, besides a half, and how long it must last.
const FARTHER: Duration = Duration::from_millis(3);
const FARTHER_FOR: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Distance {
    rtt: Option<Duration>,
    farther_since: Option<Now>,
}

impl Distance {
    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    pub(crate) fn update(&mut self, now: Now, shortest: Duration) {
        let rtt = *self.rtt.get_or_insert(shortest);
        let is_farther = shortest > rtt + rtt / 2 + FARTHER;
        self.farther_since = is_farther.then(|| self.farther_since.unwrap_or(now));

        let has_lasted = self
            .farther_since
            .is_some_and(|at| now.since(at) >= FARTHER_FOR);
        if has_lasted || shortest + NEARER.max(rtt / 8) < rtt {
            self.rtt = Some(shortest);
            self.farther_since = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_and_lasting_increase_counts() {
        let mut distance = Distance::default();
        for (second, measured, shown) in [
            (0, 30, 30),
            (1, 10, 10),
            (2, 17, 10),
            (100, 9, 10),
            (101, 80, 10),
            (150, 17, 10),
            (170, 80, 10),
            (230, 80, 80),
        ] {
            distance.update(
                Now(Duration::from_secs(second)),
                Duration::from_millis(measured),
            );
            assert_eq!(
                distance.rtt(),
                Some(Duration::from_millis(shown)),
                "{second}"
            );
        }
    }
}
