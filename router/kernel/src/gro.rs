//! Decides which containers' interfaces get threaded NAPI for UDP GRO, from the kernel's packet
//! counters.
//!
//! With a kernel thread that merges queued datagrams (GRO), more than twice as many pass, but each
//! lone packet costs a wake-up. So an interface gets its thread while it is busy with small
//! packets, and loses it afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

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

/// Packets and bytes that a device has received since it was created.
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
    /// Start or stop its kernel thread.
    Thread(String, bool),
}

/// State of all containers' interfaces.
#[derive(Debug, Default)]
pub(crate) struct Gro {
    veths: BTreeMap<String, Veth>,
    /// Remaining time with the short interval.
    busy_for: Duration,
}

#[derive(Debug)]
struct Veth {
    before: Received,
    has_thread: bool,
    quiet: Duration,
}

impl Gro {
    /// Compares the counters with those of the last call, `elapsed` ago, and returns the changes to
    /// make. Interfaces that are missing from `now` are forgotten.
    pub(crate) fn update(
        &mut self,
        elapsed: Duration,
        now: &BTreeMap<String, Received>,
    ) -> Vec<Change> {
        self.veths.retain(|name, _| now.contains_key(name));

        let mut changes = Vec::new();
        for (name, received) in now {
            let Some(veth) = self.veths.get_mut(name) else {
                self.veths.insert(name.clone(), Veth::new(*received));
                changes.push(Change::Prepare(name.clone()));
                continue;
            };
            let wants = veth.wants_thread(elapsed, *received);
            if wants != veth.has_thread {
                veth.has_thread = wants;
                changes.push(Change::Thread(name.clone(), wants));
            }
        }

        self.busy_for = match self.veths.values().any(|veth| veth.has_thread) {
            true => BUSY_TIME,
            false => self.busy_for.saturating_sub(elapsed),
        };
        changes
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
            has_thread: false,
            quiet: Duration::ZERO,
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
        self.has_thread && self.quiet < QUIET_TIME
    }
}

/// Parses `/proc/net/dev` and returns the devices whose names `is_veth` accepts.
pub(crate) fn read(text: &str, is_veth: impl Fn(&str) -> bool) -> BTreeMap<String, Received> {
    let devices = text.lines().filter_map(|line| {
        let (name, numbers) = line.split_once(':')?;
        let name = name.trim();
        let mut numbers = numbers.split_ascii_whitespace().map(str::parse);
        let bytes = numbers.next()?.ok()?;
        let packets = numbers.next()?.ok()?;
        is_veth(name).then(|| (name.to_owned(), Received { packets, bytes }))
    });
    devices.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(gro: &mut Gro, packets: u64, length: u64) -> Vec<Change> {
        let bytes = packets * length;
        gro.update(
            gro.interval(),
            &BTreeMap::from([("wv1".to_owned(), Received { packets, bytes })]),
        )
    }

    fn thread(on: bool) -> Vec<Change> {
        vec![Change::Thread("wv1".to_owned(), on)]
    }

    #[test]
    fn a_busy_interface_gets_a_thread_and_loses_it_when_quiet() {
        let mut gro = Gro::default();
        assert_eq!(after(&mut gro, 0, 64), [Change::Prepare("wv1".to_owned())]);
        assert_eq!(after(&mut gro, 100, 64), []);
        assert_eq!(after(&mut gro, 20_100, 64), thread(true));
        // Between the two thresholds nothing changes.
        for n in 1..20 {
            assert_eq!(after(&mut gro, 20_100 + n * 200, 64), []);
        }
        assert_eq!(after(&mut gro, 23_900, 64), []);
        assert_eq!(after(&mut gro, 23_900, 64), thread(false));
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
        assert_eq!(after(&mut gro, 20_000, 64), thread(true));
        assert_eq!(gro.update(BUSY_INTERVAL, &BTreeMap::new()), []);
        assert_eq!(after(&mut gro, 0, 0), [Change::Prepare("wv1".to_owned())]);
    }

    #[test]
    fn proc_net_dev_is_parsed() {
        let text = "Inter-|   Receive                                                |  Transmit\n face |bytes    \
                    packets errs drop fifo frame compressed multicast|bytes    packets errs\n    lo:       0       0    0\n \
                    wv12ab: 1234567  890    0    0    0     0          0         0\nwh0:12 1 0\n";
        let veths = read(text, |name| name.starts_with("wv"));
        let received = Received {
            packets: 890,
            bytes: 1_234_567,
        };
        assert_eq!(veths, BTreeMap::from([("wv12ab".to_owned(), received)]));
    }
}
