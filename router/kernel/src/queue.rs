//! Parameters of the queues that limit a container's bandwidth.

use weft_model::layout::DEVICE_MTU;
use weft_model::objects::Rate;

/// Time for which a packet can wait. Longer queues only add latency: TCP fills any queue. With this
/// one, both one and eight TCP connections reach at least 47 Mbit/s with a limit of 50, and a ping
/// beside them takes 8 to 12 ms.
const MAX_WAIT_MS: u64 = 15;
/// Time for which unused bandwidth is saved. It makes up for late timers of a busy kernel.
const BURST_MS: u64 = 5;
/// Longest frame: a packet with its Ethernet header and a VLAN tag. The kernel splits longer ones
/// (GSO).
const FRAME: u32 = DEVICE_MTU + 18;
/// Number of longest frames for which every queue has room. With the burst, that is all fragments
/// of the largest datagram.
const MIN_FRAMES: u32 = 7;

/// A token bucket filter (tc-tbf(8)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Queue {
    /// Bytes per second.
    pub(crate) rate: u64,
    /// Bytes that can be sent at once.
    pub(crate) burst: u32,
    /// Bytes that can wait. Further packets are dropped.
    pub(crate) length: u32,
}

impl From<Rate> for Queue {
    fn from(limit: Rate) -> Self {
        let rate = limit.bits() / 8;
        let frames = (bytes_within(rate, MAX_WAIT_MS) / FRAME).max(MIN_FRAMES);
        Self {
            rate,
            burst: bytes_within(rate, BURST_MS).max(FRAME),
            // A queue that is full of long packets still has room for short ones.
            length: frames * FRAME + FRAME / 2,
        }
    }
}

/// Returns how many bytes pass in this time at `rate` bytes per second.
fn bytes_within(rate: u64, millis: u64) -> u32 {
    u32::try_from(rate * millis / 1000).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_short_but_hold_the_longest_packets() {
        let queue = |text: &str| Queue::from(text.parse::<Rate>().unwrap());
        let fast = Queue {
            rate: 6_250_000,
            burst: 31_250,
            length: 94_689,
        };
        assert_eq!(queue("50mbit"), fast);
        let slow = Queue {
            rate: 12_500,
            burst: FRAME,
            length: 67_635,
        };
        assert_eq!(queue("100kbit"), slow);
        assert_eq!(queue("100gbit").rate, 12_500_000_000);
    }
}
