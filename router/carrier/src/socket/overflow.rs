//! A hard limit for the queue behind a socket. CoDel relies on senders that slow down. Others would
//! fill the socket's large buffer, and all traffic of the host would wait for seconds behind it.

use std::time::{Duration, Instant};

use crate::packet::run::Fill;

/// How long a queue must last to show the rate of the uplink.
const WINDOW: Duration = Duration::from_millis(100);
/// Bytes of the kernel's memory that may always wait: less than half of a socket's default buffer.
const MIN_LIMIT: u64 = 96 << 10;
/// The limit is what leaves in this part of a [`WINDOW`].
const PARTS: u64 = 5;

#[derive(Debug)]
pub(crate) struct Overflow {
    limit: u64,
    /// Start of the current window.
    start: Instant,
    /// Bytes that waited at `start`, or were sent since.
    entered: u64,
    /// Minimum of the waiting bytes since `start`.
    min_waiting: u64,
}

impl Overflow {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            limit: u64::MAX,
            start: now,
            entered: 0,
            min_waiting: 0,
        }
    }

    pub(crate) fn on_sent(&mut self, bytes: u64) {
        self.entered += bytes;
    }

    /// Handles the kernel's count of waiting bytes.
    pub(crate) fn on_waiting(&mut self, now: Instant, waiting: u64) -> Fill {
        self.min_waiting = self.min_waiting.min(waiting);

        let elapsed = now.saturating_duration_since(self.start);
        if elapsed >= WINDOW {
            // After a pause, the queue may have been empty in between.
            self.limit = if self.min_waiting > MIN_LIMIT / 2 && elapsed < WINDOW * 2 {
                MIN_LIMIT.max(self.entered.saturating_sub(waiting) / PARTS)
            } else {
                self.limit.saturating_mul(2)
            };
            self.start = now;
            self.entered = waiting;
            self.min_waiting = waiting;
        }

        match waiting / self.limit {
            0 => Fill::Normal,
            1 => Fill::High,
            _ => Fill::Full,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers bytes each millisecond for ten seconds. Returns the waiting and the dropped bytes.
    fn offer(rate: u64, offered: impl Fn(u64) -> u64) -> (u64, u64) {
        let start = Instant::now();
        let mut overflow = Overflow::new(start);
        let mut waiting = 0;
        let mut dropped = 0;
        for millis in 0..10_000 {
            let bytes = offered(millis);
            if overflow.on_waiting(start + Duration::from_millis(millis), waiting) == Fill::Normal {
                overflow.on_sent(bytes);
                waiting += bytes;
            } else {
                dropped += bytes;
            }
            waiting = waiting.saturating_sub(rate);
        }
        (waiting, dropped)
    }

    #[test]
    fn a_flood_leaves_a_short_queue_and_a_busy_link() {
        for rate in [250, 12_500, 125_000] {
            let (waiting, dropped) = offer(rate, |_| rate * 2);
            assert!(waiting <= MIN_LIMIT.max(rate * 20) + rate * 2, "{waiting}");
            assert!(dropped <= rate * 10_000, "{dropped}");
        }
    }

    #[test]
    fn short_bursts_lose_nothing() {
        let bursts = |millis: u64| if millis % 250 < 9 { 100_000 } else { 1000 };
        assert_eq!(offer(12_500, bursts).1, 0);
    }
}
