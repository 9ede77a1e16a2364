//! Decides which containers' interfaces get threaded NAPI for UDP GRO, from the kernel's packet
//! counters.
//!
//! With a kernel thread that merges queued datagrams (GRO), more than twice as many pass, but each
//! lone packet costs a wake-up. So an interface gets its thread while it is busy with small
//! packets, and loses it afterwards.
//!
//! If the scheduler runs that thread at once for each packet, it finds nothing to merge, and the TAP
//! overflows. The thread of the busiest interface then runs by a timer. That would slow down
//! requests, but clients that wait for their answers don't fill the TAP.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_model::layout::UDP_CARRIER;

/// Packets per second from which an interface counts as busy: a quarter of what one processor
/// routes one by one.
const BUSY_RATE: u64 = 20_000;
/// Packets per second below which it counts as quiet.
const QUIET_RATE: u64 = 5_000;
/// How long an interface must be quiet before it loses its thread, so that short pauses of a sender
/// change nothing.
const QUIET_TIME: Duration = Duration::from_millis(50);
/// Interval at which the counters are read while an interface has a thread, and for [`BUSY_TIME`]
/// afterwards, in case its sender continues.
const BUSY_INTERVAL: Duration = Duration::from_millis(25);
const MAX_BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// At other times, the interval is so many times as long.
const IDLE_FACTOR: u32 = 10;
const BUSY_TIME: Duration = Duration::from_secs(2);
/// Time by which each interface lengthens that interval, so that reading the counters of many stays
/// cheap.
const PER_INTERFACE: Duration = Duration::from_micros(500);
/// Mean packet length, in bytes, from which packets are taken to be merged already: TCP leaves a
/// container in super-packets.
const MERGED_LENGTH: u64 = 2_000;
/// How long a thread runs by the timer after the TAP has overflowed.
const TIMER_TIME: Duration = Duration::from_secs(2);
/// Position of the dropped outgoing packets among the numbers of `/proc/net/dev`.
const DROPS_COLUMN: usize = 11;

/// Counters of the devices since they were created.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    veths: BTreeMap<String, Received>,
    /// Packets that found the TAP's ring full.
    overflows: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) packets: u64,
    pub(crate) bytes: u64,
}

/// A change to an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Enable GRO on a new interface.
    Prepare(String),
    Poll(String, Polling),
}

/// How the kernel takes packets from an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Polling {
    /// On the sender's processor, one by one.
    Direct,
    /// By a thread that each packet wakes.
    Thread,
    /// By a thread that a timer wakes while packets arrive.
    Timer,
}

/// State of all containers' interfaces.
#[derive(Debug, Default)]
pub(crate) struct Gro {
    veths: BTreeMap<String, Veth>,
    /// Remaining time with the short interval.
    busy_for: Duration,
    overflows: u64,
}

#[derive(Debug)]
struct Veth {
    before: Received,
    polling: Polling,
    /// Remaining time with [`Polling::Timer`].
    timer_for: Duration,
    quiet: Duration,
}

impl Gro {
    /// Compares the counters with those of the last call, `elapsed` ago, and returns the changes to
    /// make. Interfaces that are missing from `now` are forgotten.
    pub(crate) fn update(&mut self, elapsed: Duration, now: &Counters) -> Vec<Change> {
        self.veths.retain(|name, _| now.veths.contains_key(name));
        if now.overflows > self.overflows
            && let Some(veth) = self.busiest(now)
        {
            veth.timer_for = TIMER_TIME + elapsed;
        }
        self.overflows = now.overflows;

        let mut changes = Vec::new();
        for (name, received) in &now.veths {
            let Some(veth) = self.veths.get_mut(name) else {
                self.veths.insert(name.clone(), Veth::new(*received));
                changes.push(Change::Prepare(name.clone()));
                continue;
            };
            let polling = veth.next_polling(elapsed, *received);
            if polling != veth.polling {
                veth.polling = polling;
                changes.push(Change::Poll(name.clone(), polling));
            }
        }

        self.busy_for = match self.veths.values().any(Veth::has_thread) {
            true => BUSY_TIME,
            false => self.busy_for.saturating_sub(elapsed),
        };
        changes
    }

    /// Returns the changes that end all threads.
    pub(crate) fn finish(self) -> impl Iterator<Item = Change> {
        let busy = self.veths.into_iter().filter(|(_, veth)| veth.has_thread());
        busy.map(|(name, _)| Change::Poll(name, Polling::Direct))
    }

    /// Returns the interface with the most packets since the last update.
    fn busiest(&mut self, now: &Counters) -> Option<&mut Veth> {
        let busiest = self.veths.iter_mut().max_by_key(|(name, veth)| {
            now.veths
                .get(*name)?
                .packets
                .checked_sub(veth.before.packets)
        });
        busiest.map(|(_, veth)| veth)
    }

    /// Time until the next update.
    pub(crate) fn interval(&self) -> Duration {
        let busy =
            (PER_INTERFACE * self.veths.len() as u32).clamp(BUSY_INTERVAL, MAX_BUSY_INTERVAL);
        if self.busy_for.is_zero() {
            busy * IDLE_FACTOR
        } else {
            busy
        }
    }
}

impl Veth {
    fn new(received: Received) -> Self {
        Self {
            before: received,
            polling: Polling::Direct,
            timer_for: Duration::ZERO,
            quiet: Duration::ZERO,
        }
    }

    fn has_thread(&self) -> bool {
        self.polling != Polling::Direct
    }

    fn next_polling(&mut self, elapsed: Duration, received: Received) -> Polling {
        if !self.wants_thread(elapsed, received) {
            self.timer_for = Duration::ZERO;
            return Polling::Direct;
        }

        self.timer_for = self.timer_for.saturating_sub(elapsed);
        if self.timer_for.is_zero() {
            Polling::Thread
        } else {
            Polling::Timer
        }
    }

    fn wants_thread(&mut self, elapsed: Duration, received: Received) -> bool {
        // The counters start over if the interface was replaced by one of the same name.
        let packets = received.packets.saturating_sub(self.before.packets);
        let bytes = received.bytes.saturating_sub(self.before.bytes);
        self.before = received;

        let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let rate = packets.saturating_mul(1000) / millis.max(1);
        let small = bytes < packets.saturating_mul(MERGED_LENGTH);
        if rate >= BUSY_RATE && small {
            self.quiet = Duration::ZERO;
            return true;
        }

        if rate >= QUIET_RATE && small {
            self.quiet = Duration::ZERO;
        } else {
            self.quiet = self.quiet.saturating_add(elapsed);
        }
        self.has_thread() && self.quiet < QUIET_TIME
    }
}

/// Parses `/proc/net/dev`. `is_veth` selects the interfaces by their names.
pub(crate) fn read(text: &str, is_veth: impl Fn(&str) -> bool) -> Counters {
    let mut counters = Counters::default();
    for (name, numbers) in text.lines().filter_map(|line| line.split_once(':')) {
        let name = name.trim();
        let column = |nth| numbers.split_ascii_whitespace().nth(nth)?.parse().ok();
        if name == UDP_CARRIER {
            counters.overflows = column(DROPS_COLUMN).unwrap_or(0);
        } else if is_veth(name)
            && let Some((bytes, packets)) = column(0).zip(column(1))
        {
            counters
                .veths
                .insert(name.to_owned(), Received { packets, bytes });
        }
    }
    counters
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(packets: &[u64], length: u64, overflows: u64) -> Counters {
        let veths = (1..).zip(packets).map(|(n, &packets)| {
            let bytes = packets * length;
            (format!("wv{n}"), Received { packets, bytes })
        });
        Counters {
            veths: veths.collect(),
            overflows,
        }
    }

    fn after(gro: &mut Gro, packets: u64, length: u64) -> Vec<Change> {
        gro.update(gro.interval(), &counters(&[packets], length, 0))
    }

    fn polls(polling: Polling) -> Vec<Change> {
        vec![Change::Poll("wv1".to_owned(), polling)]
    }

    #[test]
    fn only_the_busiest_interface_gets_a_timer_and_only_after_an_overflow() {
        let mut gro = Gro::default();
        let mut second = |n: u64, overflows| {
            let now = counters(&[n * 90_000, n * 30_000], 64, overflows);
            gro.update(Duration::from_secs(1), &now)
        };
        second(0, 7);
        assert_eq!(second(1, 7)[..1], polls(Polling::Thread));
        assert_eq!(second(2, 8), polls(Polling::Timer));
        assert_eq!(second(3, 8), []);
        assert_eq!(second(4, 8), polls(Polling::Thread));

        // Nothing remains for the traffic after a pause.
        assert_eq!(second(5, 9), polls(Polling::Timer));
        assert_eq!(second(5, 9)[..1], polls(Polling::Direct));
        assert_eq!(second(6, 9)[..1], polls(Polling::Thread));
    }

    #[test]
    fn a_busy_interface_gets_a_thread_and_loses_it_when_quiet() {
        let mut gro = Gro::default();
        assert_eq!(after(&mut gro, 0, 64), [Change::Prepare("wv1".to_owned())]);
        assert_eq!(after(&mut gro, 100, 64), []);
        assert_eq!(after(&mut gro, 20_100, 64), polls(Polling::Thread));
        // Between the two thresholds nothing changes.
        for n in 1..20 {
            assert_eq!(after(&mut gro, 20_100 + n * 200, 64), []);
        }
        assert_eq!(after(&mut gro, 23_900, 64), []);
        assert_eq!(after(&mut gro, 23_900, 64), polls(Polling::Direct));
        for _ in 0..79 {
            assert_eq!(gro.interval(), BUSY_INTERVAL);
            assert_eq!(after(&mut gro, 23_900, 64), []);
        }
        assert_eq!(gro.interval(), BUSY_INTERVAL * IDLE_FACTOR);
    }

    #[test]
    fn super_packets_never_need_a_thread() {
        let mut gro = Gro::default();
        after(&mut gro, 0, 0);
        assert_eq!(after(&mut gro, 20_000, 40_000), []);
    }

    #[test]
    fn a_recreated_interface_is_prepared_again() {
        let mut gro = Gro::default();
        after(&mut gro, 0, 0);
        assert_eq!(after(&mut gro, 20_000, 64), polls(Polling::Thread));
        assert_eq!(gro.update(BUSY_INTERVAL, &Counters::default()), []);
        assert_eq!(after(&mut gro, 0, 0), [Change::Prepare("wv1".to_owned())]);
    }

    #[test]
    fn proc_net_dev_is_parsed() {
        let text = "Inter-|   Receive                                                |  Transmit\n face |bytes    \
                    packets errs drop fifo frame compressed multicast|bytes    packets errs\n    lo:       0       0    0\n \
                    wv12ab: 1234567  890    0    0    0     0          0         0\nwh0:12 1 0\n \
                    wu0: 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16\n";
        let Counters { veths, overflows } = read(text, |name| name.starts_with("wv"));
        assert_eq!(overflows, 12);
        let received = Received {
            packets: 890,
            bytes: 1_234_567,
        };
        assert_eq!(veths, BTreeMap::from([("wv12ab".to_owned(), received)]));
    }
}
