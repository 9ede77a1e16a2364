//! Keeps the queue behind a socket short with CoDel (RFC 8289). A slow uplink may have a long
//! queue, which one stream would fill while everything else waits behind it. The waiting time is
//! computed from the bytes that the kernel has not sent yet and the rate at which it sends them.

use std::time::{Duration, Instant};

use crate::packet::run::Fill;
use crate::socket::overflow::Overflow;

/// Acceptable delay (RFC 8289 §3.2).
const TARGET: Duration = Duration::from_millis(5);
/// How long the delay may exceed [`TARGET`] before packets are marked or dropped (RFC 8289 §3.2).
const INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time between two queries to the kernel.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Time over which the send rate is measured.
const WINDOW: Duration = Duration::from_millis(20);
/// Bytes that may always wait. This allows one run, as RFC 8289 §4.2 allows one packet.
const MIN_BACKLOG: u64 = 64 << 10;
/// Approximate overhead of the kernel per send, in bytes.
const SEND_OVERHEAD: u64 = 1 << 10;

/// The queue behind one socket.
#[derive(Debug)]
pub(crate) struct Backlog {
    next_check: Instant,
    /// Upper bound of the waiting bytes: the number at the last query, plus everything sent since.
    max_waiting: u64,
    window: Window,
    /// Bytes per second that leave the host. 0 while unknown.
    rate: u64,
    /// When the delay will have been too long for an [`INTERVAL`].
    too_long_at: Option<Instant>,
    /// When to mark or drop the next packet. Only set while the queue is too long.
    next_drop: Option<Instant>,
    /// Number of packets marked or dropped since the queue became too long.
    count: u32,
    last_drop: Option<Instant>,
    overflow: Overflow,
    /// As of the last query.
    fill: Fill,
}

/// Bytes since `start`.
#[derive(Debug)]
struct Window {
    start: Instant,
    waiting: u64,
    sent: u64,
}

impl Backlog {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            next_check: now,
            max_waiting: 0,
            window: Window {
                start: now,
                waiting: 0,
                sent: 0,
            },
            rate: 0,
            too_long_at: None,
            next_drop: None,
            count: 0,
            last_drop: None,
            overflow: Overflow::new(now),
            fill: Fill::Normal,
        }
    }

    /// Counts bytes passed to the socket. `waiting` asks the kernel how many it has not sent yet.
    /// Returns true when a packet should be marked or dropped to slow its sender down.
    pub(crate) fn on_sent(
        &mut self,
        now: Instant,
        bytes: usize,
        waiting: impl FnOnce() -> u64,
    ) -> bool {
        self.window.sent += bytes as u64;
        self.overflow.on_sent(bytes as u64);
        self.max_waiting += bytes as u64 + SEND_OVERHEAD;
        // A small backlog needs no query to the kernel.
        if now < self.next_check || self.max_waiting <= MIN_BACKLOG {
            return false;
        }

        self.next_check = now + POLL_INTERVAL;
        let waiting = waiting();
        self.max_waiting = waiting;
        self.fill = self.overflow.on_waiting(now, waiting);
        self.measure(now, waiting);

        let delay = match self.rate {
            0 => Duration::ZERO,
            rate => Duration::from_micros(waiting.saturating_mul(1_000_000) / rate),
        };
        if waiting <= MIN_BACKLOG || delay < TARGET {
            self.too_long_at = None;
            self.next_drop = None;
            return false;
        }

        let too_long_at = *self.too_long_at.get_or_insert(now + INTERVAL);
        if now < too_long_at {
            return false;
        }
        self.take_due_drop(now)
    }

    pub(crate) fn fill(&self) -> Fill {
        self.fill
    }

    fn measure(&mut self, now: Instant, waiting: u64) {
        let Window {
            start,
            waiting: before,
            sent,
        } = self.window;
        let elapsed = now.saturating_duration_since(start);
        if elapsed < WINDOW {
            return;
        }

        let drained = (before + sent).saturating_sub(waiting);
        // After a pause, the rate is unknown.
        let is_known = elapsed < WINDOW * 4 && waiting > 0;
        self.rate = if is_known {
            drained * 1_000_000 / (elapsed.as_micros() as u64).max(1)
        } else {
            0
        };

        self.window = Window {
            start: now,
            waiting,
            sent: 0,
        };
    }

    /// Applies the control law of RFC 8289 §4.3: drops become more frequent until the queue is
    /// short. If it was too long shortly before, they continue at the previous rate.
    fn take_due_drop(&mut self, now: Instant) -> bool {
        match self.next_drop {
            Some(at) if now < at => return false,
            Some(_) => self.count += 1,
            None => {
                let lately = self.last_drop.is_some_and(|at| now < at + INTERVAL * 16);
                self.count = if lately {
                    self.count.saturating_sub(2).max(1)
                } else {
                    1
                };
            }
        }

        self.last_drop = Some(now);
        self.next_drop = Some(now + INTERVAL.div_f64(f64::from(self.count).sqrt()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a link with a long queue.
    struct Link {
        now: Instant,
        rate: u64,
        waiting: u64,
        backlog: Backlog,
        drops: u32,
    }

    impl Link {
        fn new(megabits: u64) -> Self {
            let now = Instant::now();
            Self {
                now,
                rate: megabits * 125_000,
                waiting: 0,
                backlog: Backlog::new(now),
                drops: 0,
            }
        }

        /// Sends `bytes` bytes within a millisecond.
        fn tick(&mut self, bytes: u64) -> bool {
            self.now += Duration::from_millis(1);
            self.waiting = (self.waiting + bytes).saturating_sub(self.rate / 1000);
            let waiting = self.waiting;
            let dropped = self.backlog.on_sent(self.now, bytes as usize, || waiting);
            self.drops += u32::from(dropped);
            dropped
        }

        fn delay(&self) -> Duration {
            Duration::from_micros(self.waiting * 1_000_000 / self.rate)
        }
    }

    #[test]
    fn a_link_that_keeps_up_loses_nothing() {
        let mut link = Link::new(1000);
        for _ in 0..5000 {
            link.tick(120_000);
        }
        assert_eq!(link.drops, 0);
    }

    #[test]
    fn low_traffic_rarely_queries_the_kernel() {
        let (mut now, mut requests) = (Instant::now(), 0);
        let mut backlog = Backlog::new(now);
        for _ in 0..1000 {
            now += Duration::from_millis(2);
            let ask = || {
                requests += 1;
                0
            };
            assert!(!backlog.on_sent(now, 100, ask));
        }
        assert!((10..20).contains(&requests), "{requests}");
    }

    #[test]
    fn a_short_burst_loses_nothing() {
        let mut link = Link::new(100);
        for round in 0..5000 {
            // 0.9 MB take 72 ms.
            link.tick(if round % 250 == 0 { 900_000 } else { 1000 });
        }
        assert_eq!(link.drops, 0);
    }

    #[test]
    fn a_sender_that_reacts_to_losses_ends_with_a_short_queue() {
        for megabits in [100, 1000, 5000] {
            let mut link = Link::new(megabits);
            // The round-trip time is 10 ms plus the queue. The window grows by a segment per round
            // trip, and shrinks by three tenths after a loss.
            let pipe = link.rate as f64 / 100.0;
            let (mut window, mut heeded) = (pipe * 4.0, 0.0);
            let mut late = Vec::new();
            for millis in 0..30_000 {
                let trip = 10.0 + link.delay().as_secs_f64() * 1000.0;
                window += 1448.0 / trip;
                if link.tick((window / trip) as u64) && f64::from(millis) > heeded + trip {
                    window *= 0.7;
                    heeded = f64::from(millis);
                }
                if millis > 10_000 {
                    late.push(link.delay());
                }
            }
            late.sort();
            let median = late[late.len() / 2];
            assert!(link.drops > 0);
            assert!(median < Duration::from_millis(25), "{megabits}: {median:?}");
        }
    }

    #[test]
    fn a_sender_that_ignores_losses_loses_more_and_more() {
        let mut link = Link::new(100);
        let mut lost = |millis: u32| {
            let before = link.drops;
            for _ in 0..millis {
                link.tick(25_000);
            }
            link.drops - before
        };
        let (first, second, later) = (lost(1000), lost(1000), lost(1000));
        assert!(first < second && second < later, "{first} {second} {later}");
    }
}
