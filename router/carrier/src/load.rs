//! Tells requests from streams and floods, by the packets that wait when a thread wakes.

use std::time::Duration;

/// Number of shallow rounds after each full one that was light.
const SHALLOW_ROUNDS: u8 = 7;
/// Longest packet of a light round, in bytes.
const MAX_LIGHT: usize = 2048;

/// The traffic that one round of a thread found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Load {
    /// At most one small packet.
    Light,
    Heavy,
}

impl Load {
    pub(crate) fn of(packets: usize, bytes: usize) -> Self {
        if packets <= 1 && bytes <= MAX_LIGHT {
            Self::Light
        } else {
            Self::Heavy
        }
    }

    /// Returns the part of a round's time that counts. Requests that follow each other without a
    /// pause use nearly half of a processor, but no packet waits that another thread could take.
    pub(crate) fn weigh(self, worked: Duration) -> Duration {
        match self {
            Self::Light => worked * 2 / 5,
            Self::Heavy => worked,
        }
    }
}

/// How much a round reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// One packet from each readable descriptor. This saves the call that finds no second one.
    Shallow,
    /// A whole batch.
    Full,
}

/// Chooses the depth of the first sender's rounds. Only full rounds notice that small packets wait.
#[derive(Debug, Default)]
pub(crate) struct DepthPolicy {
    shallow_left: u8,
}

impl DepthPolicy {
    pub(crate) fn next(&self) -> Depth {
        match self.shallow_left {
            0 => Depth::Full,
            _ => Depth::Shallow,
        }
    }

    pub(crate) fn record(&mut self, load: Load) {
        self.shallow_left = match load {
            Load::Light => self.shallow_left.checked_sub(1).unwrap_or(SHALLOW_ROUNDS),
            Load::Heavy => 0,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the depths of rounds at each of which this many packets wait.
    fn depths(policy: &mut DepthPolicy, rounds: usize, waiting: usize, bytes: usize) -> Vec<Depth> {
        let round = |_| {
            let depth = policy.next();
            let packets = if depth == Depth::Full { waiting } else { 1 };
            policy.record(Load::of(packets, packets * bytes));
            depth
        };
        (0..rounds).map(round).collect()
    }

    #[test]
    fn most_rounds_of_requests_are_shallow() {
        let depths = depths(&mut DepthPolicy::default(), 80, 1, 100);
        assert_eq!(depths.iter().filter(|d| **d == Depth::Full).count(), 10);
    }

    #[test]
    fn a_flood_is_soon_read_in_batches_and_a_stream_at_once() {
        for (bytes, shallow) in [(64, usize::from(SHALLOW_ROUNDS)), (9000, 1)] {
            let mut policy = DepthPolicy::default();
            policy.record(Load::Light);
            let depths = depths(&mut policy, 100, 5, bytes);
            assert_eq!(depths[shallow - 1], Depth::Shallow);
            assert!(depths[shallow..].iter().all(|d| *d == Depth::Full));
        }
    }
}
