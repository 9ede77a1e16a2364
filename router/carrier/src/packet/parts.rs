//! Divides multicast and broadcast packets into parts that fit the path to a peer. Containers send
//! them with the MTU of their interfaces, because no path MTU exists for a group.
//!
//! ```text
//! | ID                    | part   | number of parts | 1: incomplete checksum | bytes ... |
//! | 32 bits little-endian | 8 bits | 8 bits          | 8 bits                 |           |
//! ```
//!
//! INVARIANT: parts only belong together if session and ID are equal, so the same host has sealed
//! all of them. A reassembled packet is checked like any other.

use std::collections::VecDeque;

use weft_model::layout::DEVICE_MTU;

use crate::packet::fragments::Invalid;

/// Bytes before each part.
pub(crate) const PART_HEAD: usize = 7;
/// Length of the longest packet.
const MAX_PACKET: usize = DEVICE_MTU as usize;
/// Maximum number of incomplete packets, for all peers. One more displaces the oldest.
const MAX_WAITING: usize = 64;

/// Flag of a packet with an incomplete transport checksum.
const PARTIAL: u8 = 1;

/// A packet to divide.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parts<'a> {
    packet: &'a [u8],
    id: u32,
    partial: bool,
    /// Bytes in each part but the last.
    size: usize,
}

impl<'a> Parts<'a> {
    /// Returns `None` if the packet is too long, or `mtu` has no room for a part.
    pub(crate) fn new(packet: &'a [u8], partial: bool, id: u32, mtu: usize) -> Option<Self> {
        let size = mtu.checked_sub(PART_HEAD).filter(|size| *size > 0)?;
        let fits =
            packet.len() <= MAX_PACKET && packet.len().div_ceil(size) <= usize::from(u8::MAX);
        fits.then_some(Self {
            packet,
            id,
            partial,
            size,
        })
    }

    /// Returns the length of the packet.
    pub(crate) fn length(&self) -> usize {
        self.packet.len()
    }

    pub(crate) fn count(&self) -> usize {
        self.packet.len().div_ceil(self.size)
    }

    /// Writes part `n` to the start of `out`, which must be large enough. Returns its length.
    pub(crate) fn write(&self, n: usize, out: &mut [u8]) -> usize {
        let start = n * self.size;
        let part = &self.packet[start..self.packet.len().min(start + self.size)];

        out[..4].copy_from_slice(&self.id.to_le_bytes());
        out[4..PART_HEAD].copy_from_slice(&[n as u8, self.count() as u8, u8::from(self.partial)]);
        out[PART_HEAD..PART_HEAD + part.len()].copy_from_slice(part);
        PART_HEAD + part.len()
    }
}

/// An incomplete packet.
struct Waiting {
    session: u32,
    id: [u8; 4],
    flags: u8,
    parts: Vec<Option<Vec<u8>>>,
}

/// Incomplete packets, oldest first.
#[derive(Default)]
pub(crate) struct Assembly {
    waiting: VecDeque<Waiting>,
}

impl Assembly {
    /// Adds a part from the session `session`. If that completes a packet, it is returned, with
    /// whether its checksum is incomplete.
    pub(crate) fn take(
        &mut self,
        session: u32,
        body: &[u8],
    ) -> Result<Option<(Vec<u8>, bool)>, Invalid> {
        let (head, part) = body.split_first_chunk::<PART_HEAD>().ok_or(Invalid)?;
        let [id @ .., number, count, flags] = *head;
        let is_valid = number < count && flags <= PARTIAL && (1..=MAX_PACKET).contains(&part.len());
        if !is_valid {
            return Err(Invalid);
        }
        if count == 1 {
            return Ok(Some((part.to_vec(), flags == PARTIAL)));
        }

        let at = self.find_or_insert(session, id, count, flags)?;
        let waiting = &mut self.waiting[at];
        waiting.parts[usize::from(number)] = Some(part.to_vec());

        let length: usize = waiting.parts.iter().flatten().map(Vec::len).sum();
        if length > MAX_PACKET {
            self.waiting.remove(at);
            return Err(Invalid);
        }
        if waiting.parts.iter().any(Option::is_none) {
            return Ok(None);
        }

        let whole = self.waiting.remove(at).into_iter();
        let parts: Vec<Vec<u8>> = whole.flat_map(|whole| whole.parts).flatten().collect();
        Ok(Some((parts.concat(), flags == PARTIAL)))
    }

    /// Finds the packet that a part belongs to, or adds a new one.
    fn find_or_insert(
        &mut self,
        session: u32,
        id: [u8; 4],
        count: u8,
        flags: u8,
    ) -> Result<usize, Invalid> {
        // The packet is usually the most recent one.
        let found = self
            .waiting
            .iter()
            .rposition(|waiting| waiting.session == session && waiting.id == id);
        if let Some(at) = found {
            let known = &self.waiting[at];
            let is_same = known.parts.len() == usize::from(count) && known.flags == flags;
            return if is_same { Ok(at) } else { Err(Invalid) };
        }

        if self.waiting.len() == MAX_WAITING {
            self.waiting.pop_front();
        }
        self.waiting.push_back(Waiting {
            session,
            id,
            flags,
            parts: vec![None; usize::from(count)],
        });
        Ok(self.waiting.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parts(packet: &[u8], partial: bool, id: u32, mtu: usize) -> Vec<Vec<u8>> {
        let parts = Parts::new(packet, partial, id, mtu).unwrap();
        let write = |n| {
            let mut out = vec![0; mtu];
            let length = parts.write(n, &mut out);
            out.truncate(length);
            out
        };
        (0..parts.count()).map(write).collect()
    }

    #[test]
    fn parts_of_different_sessions_and_packets_are_not_combined() {
        let mut assembly = Assembly::default();
        let [one, other] = [1, 2].map(|id| parts(&[id as u8; 2000], false, id, 1400));
        assert_eq!(one.len(), 2);
        assert_eq!(assembly.take(5, &one[0]), Ok(None));
        assert_eq!(assembly.take(6, &one[1]), Ok(None));
        assert_eq!(assembly.take(5, &other[1]), Ok(None));
        let differs = parts(&[1; 2000], true, 1, 1400);
        assert_eq!(assembly.take(5, &differs[1]), Err(Invalid));
        let whole = Ok(Some((vec![1; 2000], false)));
        assert_eq!(assembly.take(5, &one[1]), whole);
        assert_eq!(assembly.take(5, &one[1]), Ok(None), "once");
    }

    #[test]
    fn packets_beyond_the_limits_are_refused() {
        assert!(Parts::new(&[0; 9001], false, 1, 1400).is_none());
        assert!(Parts::new(&[0; 100], false, 1, PART_HEAD).is_none());
        assert!(Parts::new(&[0; 9000], false, 1, 40).is_none());
        let mut assembly = Assembly::default();
        let part = |number| [&[1, 0, 0, 0, number, 2, 0][..], &[0; 5000]].concat();
        assert_eq!(assembly.take(1, &part(0)), Ok(None));
        assert_eq!(assembly.take(1, &part(1)), Err(Invalid));
    }

    proptest! {
        #[test]
        fn divided_packets_survive_a_round_trip(packet in proptest::collection::vec(any::<u8>(), 1..9000), mtu in 100usize..9000, partial: bool, reversed: bool) {
            let mut parts = parts(&packet, partial, 7, mtu);
            if reversed {
                parts.reverse();
            }
            let mut assembly = Assembly::default();
            let last = parts.pop().unwrap();
            for part in parts {
                prop_assert_eq!(assembly.take(1, &part), Ok(None));
            }
            prop_assert_eq!(assembly.take(1, &last), Ok(Some((packet, partial))));
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic(bodies in proptest::collection::vec((0u32..2, [0u8..2, 0..4, 0..4, 0..3], 0usize..6000), 0..200)) {
            let mut assembly = Assembly::default();
            for (session, [id, number, count, flags], length) in bodies {
                let mut body = vec![id, 0, 0, 0, number, count, flags];
                body.resize(length, 0);
                if let Ok(Some((whole, _))) = assembly.take(session, &body) {
                    prop_assert!(whole.len() <= MAX_PACKET);
                }
                prop_assert!(assembly.waiting.len() <= MAX_WAITING);
            }
        }
    }
}
