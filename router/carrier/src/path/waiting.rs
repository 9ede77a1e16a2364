//! Holds packets for a peer without a session for a moment, so that the first ping is not lost.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use weft_model::PeerNumber;

/// Maximum time that a frame waits.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of frames for one peer.
const MAX_FRAMES: usize = 64;
/// Maximum number of bytes for all peers.
const MAX_BYTES: usize = 4 << 20;

/// Frames from the TAP by peer, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    queues: BTreeMap<PeerNumber, VecDeque<(Instant, Vec<u8>)>>,
    bytes: usize,
}

impl Waiting {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Stores a copy of `frame`. Returns false if there is no room.
    pub(crate) fn store(&mut self, peer: PeerNumber, frame: &[u8], now: Instant) -> bool {
        if self.bytes + frame.len() > MAX_BYTES {
            return false;
        }
        let queue = self.queues.entry(peer).or_default();
        if queue.len() >= MAX_FRAMES {
            return false;
        }

        queue.push_back((now, frame.to_vec()));
        self.bytes += frame.len();
        true
    }

    /// Returns the peers with waiting frames.
    pub(crate) fn peers(&self) -> impl Iterator<Item = PeerNumber> + '_ {
        self.queues.keys().copied()
    }

    /// Removes all frames for `peer` and returns them, oldest first.
    pub(crate) fn take(&mut self, peer: PeerNumber) -> impl Iterator<Item = Vec<u8>> + use<> {
        let queue = self.queues.remove(&peer).unwrap_or_default();
        self.bytes -= queue.iter().map(|(_, frame)| frame.len()).sum::<usize>();
        queue.into_iter().map(|(_, frame)| frame)
    }

    /// Drops frames that have waited too long. Returns their number for each peer.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<(PeerNumber, u64)> {
        let mut dropped = Vec::new();
        for (peer, queue) in &mut self.queues {
            let expired = queue
                .iter()
                .take_while(|(since, _)| now.saturating_duration_since(*since) >= TIMEOUT)
                .count();
            for (_, frame) in queue.drain(..expired) {
                self.bytes -= frame.len();
            }
            if expired > 0 {
                dropped.push((*peer, expired as u64));
            }
        }

        self.queues.retain(|_, queue| !queue.is_empty());
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerNumber = PeerNumber(3);

    #[test]
    fn frames_wait_for_at_most_a_second() {
        let start = Instant::now();
        let mut waiting = Waiting::default();
        assert!(waiting.store(PEER, &[1], start));
        assert!(waiting.store(PEER, &[2], start + TIMEOUT / 2));
        assert_eq!(waiting.expire(start + TIMEOUT), [(PEER, 1)]);
        assert_eq!(waiting.take(PEER).collect::<Vec<_>>(), [[2]]);
        assert!(waiting.is_empty() && waiting.bytes == 0);
    }

    #[test]
    fn waiting_frames_are_limited_per_peer_and_in_total() {
        let start = Instant::now();
        let mut waiting = Waiting::default();
        let retained = (0..100)
            .filter(|_| waiting.store(PEER, &[0; 9], start))
            .count();
        assert_eq!(retained, MAX_FRAMES);
        let big = vec![0; 65_000];
        for number in 10..4000 {
            waiting.store(PeerNumber(number), &big, start);
        }
        assert!(waiting.bytes <= MAX_BYTES);
        let expired = waiting.expire(start + TIMEOUT);
        let expired: u64 = expired.iter().map(|(_, frames)| frames).sum();
        assert_eq!(expired, 64 + (MAX_BYTES / 65_000) as u64);
        assert_eq!(waiting.bytes, 0);
    }
}
