//! Learns which groups a container has joined, from its kernel's reports: IGMP (RFC 3376 §4.2) and
//! MLD (RFC 3810 §5.2), each in all versions. weft plays the router that asks for them.
//!
//! A group counts from a report until the container leaves it or stops answering queries. The
//! number of groups is limited, and the caller provides the time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_model::objects::{Groups, is_for_all, is_group};

use super::packet::Packet;

/// Interval between two queries (RFC 3376 §8.2).
pub(super) const QUERY_INTERVAL: Duration = Duration::from_secs(125);
/// How long a group is kept without a report: two queries may be lost (RFC 3376 §8.4).
const LIFETIME: Duration = Duration::from_secs(260);
/// How long a group is kept after a query that only its members answer. They take at most 100 ms.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Most groups of a container. Linux permits 20 per socket.
const MAX_GROUPS: usize = 1024;

/// General query of IGMPv3 from 0.0.0.0, which all versions of Linux answer within 100 ms.
pub(super) const QUERY4: [u8; 36] = [
    0x46, 0xc0, 0, 36, 0, 0, 0, 0, 1, 2, 0x44, 0x13, 0, 0, 0, 0, 224, 0, 0, 1, 0x94, 4, 0, 0, 0x11,
    1, 0xec, 0x81, 0, 0, 0, 0, 2, 125, 0, 0,
];
/// The same for MLDv2, from fe80::1.
pub(super) const QUERY6: [u8; 76] = [
    0x60, 0, 0, 0, 0, 36, 0, 1, 0xfe, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, 2, 0,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 58, 0, 5, 2, 0, 0, 1, 0, 130, 0, 0x7d, 0x42, 0, 100, 0,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 125, 0, 0,
];

/// A message about one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Report {
    Joined(IpAddr),
    Left(IpAddr),
    /// Some sources were excluded, perhaps the last ones.
    Unsure(IpAddr),
}

/// Groups of a container.
#[derive(Debug)]
pub(super) struct Joined {
    /// Each with the time until which it counts.
    groups: BTreeMap<IpAddr, Instant>,
    /// Until then, it may have more groups.
    incomplete_until: Option<Instant>,
}

impl Joined {
    /// Groups that an earlier daemon has reported. They count until the container has answered a
    /// query.
    pub(super) fn known(groups: &Groups, now: Instant) -> Self {
        let until = now + ANSWER_TIMEOUT;
        match groups {
            Groups::Listed(groups) => Self {
                groups: groups.iter().map(|group| (*group, until)).collect(),
                incomplete_until: None,
            },
            Groups::Every => Self {
                groups: BTreeMap::new(),
                incomplete_until: Some(until),
            },
        }
    }

    /// Handles a packet if it is a report. Returns whether a query must show which groups remain.
    pub(super) fn handle(&mut self, now: Instant, packet: &Packet<'_>) -> bool {
        let mut must_ask = false;
        for report in read(packet) {
            match report {
                Report::Joined(group)
                    if self.groups.len() < MAX_GROUPS || self.groups.contains_key(&group) =>
                {
                    self.groups.insert(group, now + LIFETIME);
                }
                Report::Joined(_) => {}
                Report::Left(group) => {
                    self.groups.remove(&group);
                }
                Report::Unsure(group) => {
                    if let Some(until) = self.groups.get_mut(&group) {
                        *until = now + ANSWER_TIMEOUT;
                        must_ask = true;
                    }
                }
            }
        }
        must_ask
    }

    /// Removes groups without recent reports.
    pub(super) fn expire(&mut self, now: Instant) {
        self.groups.retain(|_, until| *until > now);
        self.incomplete_until = self.incomplete_until.filter(|until| *until > now);
    }

    /// Time of the next call of [`Self::expire`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        let groups = self.groups.values().copied();
        groups.chain(self.incomplete_until).min()
    }

    pub(super) fn groups(&self) -> Groups {
        match self.incomplete_until {
            Some(_) => Groups::Every,
            None => Groups::Listed(self.groups.keys().copied().collect()),
        }
    }
}

/// Returns the reports in a packet about groups that containers of other hosts may send to.
fn read(packet: &Packet<'_>) -> Vec<Report> {
    let reports = match packet.to {
        IpAddr::V4(_) if packet.protocol == 2 => igmp(packet.payload),
        IpAddr::V6(_) if packet.protocol == 58 => mld(packet.payload),
        _ => None,
    };

    reports
        .into_iter()
        .flatten()
        .filter(|report| {
            let (Report::Joined(group) | Report::Left(group) | Report::Unsure(group)) = *report;
            is_group(group) && !is_for_all(group)
        })
        .collect()
}

fn igmp(message: &[u8]) -> Option<Vec<Report>> {
    let group = || address::<4>(message.get(4..)?);
    match message.first()? {
        0x12 | 0x16 => Some(vec![Report::Joined(group()?)]),
        0x17 => Some(vec![Report::Left(group()?)]),
        0x22 => Some(records::<4>(message)),
        _ => None,
    }
}

fn mld(message: &[u8]) -> Option<Vec<Report>> {
    let group = || address::<16>(message.get(8..)?);
    match message.first()? {
        131 => Some(vec![Report::Joined(group()?)]),
        132 => Some(vec![Report::Left(group()?)]),
        143 => Some(records::<16>(message)),
        _ => None,
    }
}

/// Reads the records of a report with source lists. Both protocols have the same layout, with
/// addresses of N bytes.
fn records<const N: usize>(message: &[u8]) -> Vec<Report> {
    let mut found = Vec::new();
    let mut rest = message.get(8..).unwrap_or_default();
    while let Some(([kind, aux_words, high, low], body)) = rest.split_first_chunk::<4>() {
        let sources = usize::from(u16::from_be_bytes([*high, *low]));
        let Some(group) = address::<N>(body) else {
            break;
        };
        found.extend(match (kind, sources) {
            // Include mode without sources means that nothing is wanted.
            (1 | 3, 0) => Some(Report::Left(group)),
            (1..=5, _) => Some(Report::Joined(group)),
            (6, _) => Some(Report::Unsure(group)),
            _ => None,
        });

        let length = N + sources * N + usize::from(*aux_words) * 4;
        rest = body.get(length..).unwrap_or_default();
    }
    found
}

fn address<const N: usize>(bytes: &[u8]) -> Option<IpAddr> {
    let bytes = bytes.get(..N)?;
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::multicast::packet::tests::frame4;

    const GROUP: [u8; 4] = [239, 1, 2, 3];

    fn record(kind: u8, sources: u8) -> Vec<u8> {
        let mut message = vec![0x22, 0, 0, 0, 0, 0, 0, 1, kind, 0, 0, sources];
        message.extend(GROUP);
        message.extend(vec![9; usize::from(sources) * 4]);
        message
    }

    /// Lets `joined` handle an IGMP message. Returns its groups, and whether a query is needed.
    fn after(joined: &mut Joined, now: Instant, message: &[u8]) -> (usize, bool) {
        let frame = frame4([224, 0, 0, 22], 2, message);
        let must_ask = joined.handle(now, &Packet::of_frame(&frame).unwrap());
        (joined.groups.len(), must_ask)
    }

    #[test]
    fn all_versions_of_igmp_report_joining_and_leaving() {
        let now = Instant::now();
        let mut joined = Joined::known(&Groups::Listed(BTreeSet::new()), now);
        let v2 = |kind| [&[kind, 0, 0, 0][..], &GROUP].concat();
        for (message, groups) in [
            (v2(0x16), 1),
            (v2(0x17), 0),
            (v2(0x12), 1),
            (record(3, 0), 0),
            (record(4, 0), 1),
            (record(2, 0), 1),
            (record(1, 0), 0),
            (record(5, 1), 1),
        ] {
            assert_eq!(
                after(&mut joined, now, &message),
                (groups, false),
                "{message:?}"
            );
        }
        assert_eq!(after(&mut joined, now, &record(6, 1)), (1, true));
        joined.expire(joined.deadline().unwrap());
        assert!(joined.groups.is_empty(), "no member has answered");
    }

    #[test]
    fn groups_of_an_earlier_daemon_must_be_confirmed() {
        let now = Instant::now();
        let known = BTreeSet::from([GROUP.into(), [239, 9, 9, 9].into()]);
        let mut joined = Joined::known(&Groups::Listed(known), now);
        after(&mut joined, now, &record(2, 0));
        joined.expire(now + ANSWER_TIMEOUT);
        assert_eq!(joined.groups(), Groups::Listed([GROUP.into()].into()));
    }

    #[test]
    fn mld_reports_have_the_same_records() {
        let group: IpAddr = "ff05::1:3".parse().unwrap();
        let IpAddr::V6(ip) = group else {
            unreachable!()
        };
        let record = [&[143, 0, 0, 0, 0, 0, 0, 1, 4, 0, 0, 0][..], &ip.octets()].concat();
        assert_eq!(mld(&record), Some(vec![Report::Joined(group)]));
        let done = [&[132, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets()].concat();
        assert_eq!(mld(&done), Some(vec![Report::Left(group)]));
    }

    #[test]
    fn checksums_of_the_queries_are_valid() {
        // Pseudo-header: both addresses, length and protocol.
        let ipv6 = [&QUERY6[8..40], &[0, 28, 0, 58], &QUERY6[48..]].concat();
        for covered in [&QUERY4[..24], &QUERY4[24..], &ipv6] {
            assert_eq!(weft_model::checksum::of(covered), [0, 0]);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_messages_cause_no_panic(
            v4: bool,
            kind in 0usize..6,
            mut message in proptest::collection::vec(any::<u8>(), 0..100),
        ) {
            let kinds = if v4 {
                [0x12, 0x16, 0x17, 0x22, 0x22, 0]
            } else {
                [131, 132, 143, 143, 143, 0]
            };
            if let Some(first) = message.first_mut() {
                *first = kinds[kind];
            }
            let _ = if v4 { igmp(&message) } else { mld(&message) };
        }
    }
}
