//! Timing of failure detection. The constants were found by simulation with round trips below 150
//! ms: all nodes know of a death within some four seconds, and no live node is declared dead while
//! a fifth of all datagrams is lost.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{Config, PeriodicParams};

use super::health;

/// Largest round-trip time for which the times hold unchanged. Beyond it all times are stretched.
const NEAR: Duration = Duration::from_millis(150);
/// Most that the times are stretched by. Even unstretched times declare no live node dead with
/// round trips of 900 ms and a fifth of all datagrams lost; they only cause more traffic than
/// necessary. And a peer that was suspended shows round trips of seconds for minutes, which must
/// not delay the detection of other deaths to a quarter of a minute.
const MAX_STRETCH: u32 = 2;

/// All times, stretched by a small factor that follows the round-trip time and this node's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pace {
    stretch: u32,
    /// Stretch that this node's own slowness needs.
    pub(super) local: u32,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            stretch: 1,
            local: 1,
        }
    }
}

fn stretch_for(rtt: Duration) -> u32 {
    let mut stretch = 1;
    while stretch < MAX_STRETCH && rtt > NEAR * stretch {
        stretch *= 2;
    }
    stretch
}

impl Pace {
    /// Returns the pace for `rtt`, if it is another one. It slows down at once, but speeds up only
    /// well below the limit, so that it doesn't oscillate.
    pub(super) fn for_rtt(self, rtt: Duration) -> Option<Self> {
        let needed = stretch_for(rtt);
        let relaxed = stretch_for(rtt + rtt / 2);

        if needed > self.stretch {
            Some(Self {
                stretch: needed,
                ..self
            })
        } else if relaxed < self.stretch {
            Some(Self {
                stretch: relaxed,
                ..self
            })
        } else {
            None
        }
    }

    /// Returns the pace of the slowest node.
    pub(super) fn for_slow_peer(self) -> Self {
        Self {
            stretch: health::MAX_STRETCH,
            ..self
        }
    }

    fn millis(self, millis: u64) -> Duration {
        self.stretched(Duration::from_millis(millis))
    }

    pub(super) fn stretched(self, time: Duration) -> Duration {
        time * self.stretch.max(self.local)
    }

    /// Period in which one member is probed.
    pub(super) fn probe_period(self) -> Duration {
        self.millis(500)
    }

    /// Period in which news is repeated.
    pub(super) fn gossip_period(self) -> Duration {
        self.millis(200)
    }

    /// Time after which an unanswered probe or check is repeated.
    pub(super) fn repeat_probe(self) -> Duration {
        self.millis(200)
    }

    /// The same for a watch in a large cluster.
    pub(super) fn watch_interval(self) -> Duration {
        self.millis(500)
    }

    /// Time that a suspect in a large cluster gets to answer its neighbour, and again to refute the
    /// neighbour's report. The rest of [`Self::silence`] is enough for all others to ask it.
    pub(super) fn refutation(self) -> Duration {
        self.millis(1_100)
    }

    /// How long a suspect must stay silent before it is declared dead. It is longer in larger
    /// clusters, where rare losses are more likely.
    pub(super) fn silence(self, nodes: usize) -> Duration {
        self.millis(match nodes {
            0..=5 => 1_900,
            6..75 => 2_600,
            _ => 3_400,
        })
    }

    /// How long a node that another one declared dead must stay silent here before this node
    /// believes it.
    pub(super) fn charge(self) -> Duration {
        self.millis(1_000)
    }

    /// Configuration of foca. Its periodic announcements are off: they stop just when two nodes
    /// lose each other (foca 2.0 lib.rs:1336), and `super::hello` replaces them. It doesn't notify
    /// dead members either: a hello does, and contains their identity.
    ///
    /// Its times are not stretched, because foca can't change them. Its timers are.
    pub(super) fn config() -> Config {
        let pace = Self::default();
        let four = NonZeroUsize::new(4).expect("not zero");
        let three = NonZeroUsize::new(3).expect("not zero");
        Config {
            probe_period: pace.probe_period(),
            probe_rtt: pace.millis(250),
            num_indirect_probes: four,
            // With foca's own value, 2 for three nodes, news is lost on the way (p99 of a known
            // death 45 s instead of 12).
            max_transmissions: NonZeroU8::new(15).expect("not zero"),
            // Never reached: `super::checks` decides, with its own times.
            suspect_to_down_after: pace.millis(1),
            // Never: a dead node stays known until a later life of it appears, and the roster
            // limits their number.
            remove_down_after: None,
            max_packet_size: NonZeroUsize::new(super::MAX_DATAGRAM).expect("not zero"),
            notify_down_members: false,
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(PeriodicParams {
                frequency: pace.gossip_period(),
                num_members: three,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_follows_the_round_trip_time_without_oscillating() {
        let near = Pace::default();
        assert_eq!(near.for_rtt(Duration::from_millis(140)), None);
        let far = near.for_rtt(Duration::from_millis(200)).unwrap();
        assert_eq!(far.probe_period(), Duration::from_secs(1));
        assert_eq!(far.for_rtt(Duration::from_millis(140)), None);
        assert_eq!(far.for_rtt(Duration::from_millis(90)), Some(near));
        let farthest = near.for_rtt(Duration::from_secs(60)).unwrap();
        assert_eq!(farthest.stretch, MAX_STRETCH);
        assert_eq!(farthest.for_rtt(Duration::from_secs(60)), None);
    }
}
