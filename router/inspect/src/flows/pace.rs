//! Limits the time that `weft top` and the map spend on reading connections. No I/O.

use std::time::Duration;

/// Each second of reading takes this many seconds of pause, which limits CPU usage to 2 %.
const PAUSE_FACTOR: u32 = 50;
/// Reading time that is free. A reading also waits for the processor and for the kernel's locks, so
/// single ones take long on a busy machine. Only a lasting load extends the interval.
const BURST: Duration = Duration::from_secs(1);
/// Longest pause, so that the client doesn't run into its timeout.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// A leaky bucket of reading time.
#[derive(Default)]
pub(super) struct Pace {
    used: Duration,
}

impl Pace {
    /// Returns the pause after a reading of this duration.
    pub(super) fn pause(&mut self, took: Duration, interval: Duration) -> Duration {
        self.used += took;
        let needed = self.used.saturating_sub(BURST) * PAUSE_FACTOR;
        let pause = interval.max(needed.min(MAX_PAUSE));
        self.used = self.used.saturating_sub(pause / PAUSE_FACTOR).min(BURST);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_load_extends_the_interval() {
        let interval = Duration::from_millis(500);
        let slow = Duration::from_millis(60);
        let mut pace = Pace::default();
        let pauses: Vec<Duration> = (0..100).map(|_| pace.pause(slow, interval)).collect();

        assert_eq!(pauses[..10], [interval; 10]);
        assert_eq!(pauses[99], slow * PAUSE_FACTOR);
        assert_eq!(pace.pause(Duration::from_millis(1), interval), interval);
    }
}
