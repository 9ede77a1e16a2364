//! Decides which connections have a record now, and computes the traffic since their last one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use weft_kernel::{CountedConnection, Volume};

use super::message::{Reason, Record};

/// Interval of records for a connection that continues.
pub(super) const ACTIVE: Duration = Duration::from_secs(60);
/// Limit for connections that are tracked. Others get a single record at their end.
const MAX: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    id: u32,
    proto: u8,
    from: SocketAddr,
    to: SocketAddr,
}

impl Key {
    fn of(counted: &CountedConnection) -> Self {
        let CountedConnection {
            id,
            proto,
            from,
            to,
            ..
        } = *counted;
        Self {
            id,
            proto,
            from,
            to,
        }
    }
}

/// Counters of a connection at its last record.
#[derive(Clone, Copy, Debug)]
struct Reported {
    sent: Volume,
    received: Volume,
    /// Time of the last packet.
    last: Duration,
    /// Time of the record.
    at: Duration,
    /// Last pass in which the connection existed.
    pass: u64,
}

/// Connections with a record.
#[derive(Debug, Default)]
pub(super) struct Meter {
    reported: BTreeMap<Key, Reported>,
    pass: u64,
}

impl Meter {
    /// Handles a connection that exists. Must be called once for each between two calls of
    /// [`Self::end_pass`].
    pub(super) fn update(&mut self, now: Duration, counted: &CountedConnection) -> Option<Record> {
        let key = Key::of(counted);
        if !self.reported.contains_key(&key) && self.reported.len() >= MAX {
            return None;
        }

        let pass = self.pass;
        let reported = self.reported.entry(key).or_insert(Reported {
            sent: Volume::default(),
            received: Volume::default(),
            last: counted.began,
            at: counted.began,
            pass,
        });
        reported.pass = pass;

        let reason = if counted.is_over {
            Reason::Ended
        } else if now.saturating_sub(reported.at) >= ACTIVE {
            Reason::Active
        } else {
            return None;
        };
        let record = record_since(reported, counted, reason)?;

        *reported = Reported {
            sent: counted.sent,
            received: counted.received,
            last: record.last,
            at: now,
            pass,
        };
        Some(record)
    }

    /// Ends a pass, and forgets old connections. Not immediately, because their end may still be
    /// reported ([`Self::forget`]).
    pub(super) fn end_pass(&mut self) {
        let pass = self.pass;
        self.reported
            .retain(|_, reported| reported.pass + 1 >= pass);
        self.pass += 1;
    }

    /// Handles a connection that the kernel has removed.
    pub(super) fn forget(&mut self, counted: &CountedConnection) -> Option<Record> {
        let reported = self.reported.remove(&Key::of(counted)).unwrap_or(Reported {
            sent: Volume::default(),
            received: Volume::default(),
            last: counted.began,
            at: counted.began,
            pass: 0,
        });

        /// Only TCP has an explicit end of connections.
        const TCP: u8 = 6;
        let reason = if counted.proto == TCP {
            Reason::Ended
        } else {
            Reason::Idle
        };
        record_since(&reported, counted, reason)
    }
}

fn difference(now: Volume, then: Volume) -> Volume {
    Volume {
        packets: now.packets.saturating_sub(then.packets),
        bytes: now.bytes.saturating_sub(then.bytes),
    }
}

/// Returns the traffic since the last record, or `None` without any.
fn record_since(
    reported: &Reported,
    counted: &CountedConnection,
    reason: Reason,
) -> Option<Record> {
    let sent = difference(counted.sent, reported.sent);
    let received = difference(counted.received, reported.received);
    if sent.packets + received.packets == 0 {
        return None;
    }

    Some(Record {
        proto: counted.proto,
        from: counted.from,
        via: counted.via,
        to: counted.to,
        translated_to: counted.translated_to,
        sent,
        received,
        began: reported.last,
        // The kernel reports this time only in seconds.
        last: counted.last.max(reported.last),
        reason,
        names: Default::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn counted(packets: u64, last: u32) -> CountedConnection {
        let sent = Volume {
            packets,
            bytes: packets * 100,
        };
        CountedConnection {
            id: 7,
            proto: 6,
            from: "10.32.0.5:4000".parse().unwrap(),
            via: weft_model::owner::Via::Host,
            to: "10.47.0.9:80".parse().unwrap(),
            translated_to: "10.32.0.6:8080".parse().unwrap(),
            sent,
            received: sent,
            began: SECOND * 1000,
            last: SECOND * last,
            is_over: false,
        }
    }

    #[test]
    fn records_of_a_connection_add_up_to_its_traffic() {
        let mut meter = Meter::default();
        assert_eq!(meter.update(SECOND * 1010, &counted(3, 1009)), None);
        meter.end_pass();
        let first = meter.update(SECOND * 1060, &counted(10, 1059)).unwrap();
        assert_eq!((first.sent.packets, first.reason), (10, Reason::Active));
        assert_eq!((first.began, first.last), (SECOND * 1000, SECOND * 1059));
        meter.end_pass();
        assert_eq!(meter.update(SECOND * 1070, &counted(12, 1069)), None);
        meter.end_pass();
        let over = CountedConnection {
            is_over: true,
            ..counted(15, 1071)
        };
        let second = meter.update(SECOND * 1080, &over).unwrap();
        assert_eq!((second.sent.bytes, second.reason), (500, Reason::Ended));
        assert_eq!((second.began, second.last), (SECOND * 1059, SECOND * 1071));
        meter.end_pass();
        // It exists for another while, and then ends.
        assert_eq!(meter.update(SECOND * 1090, &over), None);
        assert_eq!(meter.forget(&over), None);
    }

    #[test]
    fn short_connection_has_one_record_at_its_end() {
        let mut meter = Meter::default();
        let whole = meter.forget(&counted(4, 1001)).unwrap();
        assert_eq!((whole.sent.packets, whole.began), (4, SECOND * 1000));
    }

    #[test]
    fn late_end_of_a_connection_is_not_counted_twice() {
        let mut meter = Meter::default();
        let over = CountedConnection {
            is_over: true,
            ..counted(4, 1001)
        };
        meter.update(SECOND * 1002, &over).unwrap();
        meter.end_pass();
        meter.end_pass();
        assert_eq!(meter.forget(&over), None);
        // Old connections are forgotten.
        meter.update(SECOND * 1002, &over).unwrap();
        for _ in 0..3 {
            meter.end_pass();
        }
        assert!(meter.reported.is_empty());
    }

    #[test]
    fn number_of_tracked_connections_is_limited() {
        let mut meter = Meter::default();
        for id in 0..=MAX as u32 {
            meter.update(
                SECOND * 1001,
                &CountedConnection {
                    id,
                    ..counted(1, 1000)
                },
            );
        }
        assert_eq!(meter.reported.len(), MAX);
    }
}
