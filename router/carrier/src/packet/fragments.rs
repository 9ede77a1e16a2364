//! Fragments packets that IPv6 may send without path MTU discovery (up to 1,280 bytes) but that the
//! path does not carry. RFC 8200 §5 requires this of the layer below IPv6. A packet is sent in two
//! frames, and the receiver reassembles it.
//!
//! ```text
//! | ID, 32 bits little-endian | flags: second fragment, incomplete checksum; 8 bits | bytes ... |
//! ```
//!
//! INVARIANT: two fragments only belong together if session and ID are equal, so the same host has
//! sealed both. A reassembled packet is checked like any other.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};

use weft_model::layout::IPV6_MIN_MTU;

/// Bytes before each fragment.
pub(crate) const FRAGMENT_HEAD: usize = 5;
/// Length of the longest packet that is fragmented.
pub(crate) const MAX_WHOLE: usize = IPV6_MIN_MTU as usize;
/// Length of the longest fragment.
const MAX_FRAGMENT: usize = MAX_WHOLE.div_ceil(2);
/// Maximum number of fragments that wait for their other half, for all peers. One more displaces
/// the oldest.
const MAX_WAITING: usize = 64;

/// Marks the second fragment.
const SECOND: u8 = 1;
/// Marks both fragments of a packet with an incomplete transport checksum.
const PARTIAL: u8 = 2;

/// Whether a packet of this length must be fragmented for a path of `mtu` bytes, and fits then.
pub(crate) fn must_fragment(len: usize, mtu: usize) -> bool {
    len > mtu && len <= MAX_WHOLE && len.div_ceil(2) + FRAGMENT_HEAD <= mtu
}

/// IDs of fragmented packets to one peer. They repeat after 2^32 packets, long after the session
/// has ended.
#[derive(Debug, Default)]
pub(crate) struct FragmentIds(AtomicU32);

impl FragmentIds {
    pub(crate) fn next(&self) -> u32 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// A packet to fragment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fragmented<'a> {
    pub(crate) packet: &'a [u8],
    pub(crate) number: u32,
    pub(crate) partial: bool,
}

impl Fragmented<'_> {
    /// Writes one of the fragments to the start of `out`, which must be large enough. Returns its
    /// length.
    pub(crate) fn write(&self, second: bool, out: &mut [u8]) -> usize {
        let (first, rest) = self.packet.split_at(self.packet.len().div_ceil(2));
        let fragment = if second { rest } else { first };
        let flags = if second { SECOND } else { 0 } | if self.partial { PARTIAL } else { 0 };

        out[..4].copy_from_slice(&self.number.to_le_bytes());
        out[4] = flags;
        out[FRAGMENT_HEAD..FRAGMENT_HEAD + fragment.len()].copy_from_slice(fragment);
        FRAGMENT_HEAD + fragment.len()
    }
}

/// A malformed fragment or part: too short, too long, or with unknown flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Invalid;

/// Identifies the packet that a fragment belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PacketId {
    session: u32,
    number: u32,
}

struct Waiting {
    id: PacketId,
    flags: u8,
    len: usize,
    bytes: [u8; MAX_FRAGMENT],
}

/// Fragments that wait for their other half, oldest first.
#[derive(Default)]
pub(crate) struct Reassembly {
    waiting: VecDeque<Waiting>,
}

/// A reassembled packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Whole {
    pub(crate) len: usize,
    /// Whether the transport checksum is incomplete.
    pub(crate) partial: bool,
}

impl Reassembly {
    /// Adds a fragment from the session `session`. If that completes a packet, it is written to the
    /// start of `out`, which must have room for [`MAX_WHOLE`] bytes.
    pub(crate) fn take(
        &mut self,
        session: u32,
        body: &[u8],
        out: &mut [u8],
    ) -> Result<Option<Whole>, Invalid> {
        let (head, fragment) = body.split_first_chunk::<FRAGMENT_HEAD>().ok_or(Invalid)?;
        let [number @ .., flags] = *head;
        if fragment.is_empty() || fragment.len() > MAX_FRAGMENT || flags & !(SECOND | PARTIAL) != 0
        {
            return Err(Invalid);
        }

        let id = PacketId {
            session,
            number: u32::from_le_bytes(number),
        };
        // The other half is usually the most recent fragment.
        let Some(at) = self.waiting.iter().rposition(|w| w.id == id) else {
            self.store(id, flags, fragment);
            return Ok(None);
        };
        let other = &self.waiting[at];
        if other.flags ^ flags != SECOND {
            return Err(Invalid);
        }

        let other_half = &other.bytes[..other.len];
        let (first, second) = match flags & SECOND {
            0 => (fragment, other_half),
            _ => (other_half, fragment),
        };
        let len = first.len() + second.len();
        out[..first.len()].copy_from_slice(first);
        out[first.len()..len].copy_from_slice(second);

        self.waiting.remove(at);
        let partial = flags & PARTIAL != 0;
        Ok(Some(Whole { len, partial }))
    }

    fn store(&mut self, id: PacketId, flags: u8, fragment: &[u8]) {
        let mut bytes = [0; MAX_FRAGMENT];
        bytes[..fragment.len()].copy_from_slice(fragment);

        if self.waiting.len() == MAX_WAITING {
            self.waiting.pop_front();
        }
        self.waiting.push_back(Waiting {
            id,
            flags,
            len: fragment.len(),
            bytes,
        });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the bodies of both frames of a fragmented packet.
    pub(crate) fn fragments(packet: &[u8], number: u32, partial: bool) -> [Vec<u8>; 2] {
        let fragmented = Fragmented {
            packet,
            number,
            partial,
        };
        [false, true].map(|second| {
            let mut out = [0; FRAGMENT_HEAD + MAX_FRAGMENT];
            let len = fragmented.write(second, &mut out);
            out[..len].to_vec()
        })
    }

    fn take(
        fragments: &mut Reassembly,
        session: u32,
        body: &[u8],
    ) -> Result<Option<(Vec<u8>, bool)>, Invalid> {
        let mut out = [0; MAX_WHOLE];
        let whole = fragments.take(session, body, &mut out)?;
        Ok(whole.map(|whole| (out[..whole.len].to_vec(), whole.partial)))
    }

    #[test]
    fn only_packets_that_ipv6_may_send_are_fragmented_and_only_if_necessary() {
        assert!(!must_fragment(1280, 1280));
        assert!(must_fragment(1280, 1279));
        assert!(must_fragment(1200, 1199));
        assert!(!must_fragment(1281, 1199));
        assert!(!must_fragment(1280, 644));
        assert!(must_fragment(1280, 645));
    }

    #[test]
    fn fragments_with_another_session_id_or_flag_are_not_combined() {
        let mut retained = Reassembly::default();
        let [first, second] = fragments(&[1; 1280], 7, false);
        let [_, partial] = fragments(&[1; 1280], 7, true);
        let [_, other] = fragments(&[2; 1280], 8, false);
        assert_eq!(take(&mut retained, 5, &first), Ok(None));
        assert_eq!(take(&mut retained, 6, &second), Ok(None));
        assert_eq!(take(&mut retained, 5, &other), Ok(None));
        assert_eq!(take(&mut retained, 5, &partial), Err(Invalid));
        assert_eq!(take(&mut retained, 5, &first), Err(Invalid));
        let whole = Ok(Some((vec![1; 1280], false)));
        assert_eq!(take(&mut retained, 5, &second), whole);
        assert_eq!(take(&mut retained, 6, &first), whole);
        assert_eq!(take(&mut retained, 5, &second), Ok(None), "once");
    }

    #[test]
    fn the_number_of_waiting_fragments_is_bounded() {
        let mut retained = Reassembly::default();
        let all: Vec<_> = (0..=MAX_WAITING as u32)
            .map(|n| fragments(&[3; 1280], n, true))
            .collect();
        for [first, _] in &all {
            assert_eq!(take(&mut retained, 1, first), Ok(None));
        }
        assert_eq!(retained.waiting.len(), MAX_WAITING);
        for [_, second] in &all[1..] {
            assert_eq!(
                take(&mut retained, 1, second),
                Ok(Some((vec![3; 1280], true)))
            );
        }
        assert_eq!(take(&mut retained, 1, &all[0][1]), Ok(None), "given up");
    }

    proptest! {
        #[test]
        fn fragmented_packets_survive_a_round_trip(packet in proptest::collection::vec(any::<u8>(), 2..=MAX_WHOLE), number: u32, partial: bool, reversed: bool) {
            let mut retained = Reassembly::default();
            let mut parts = fragments(&packet, number, partial);
            if reversed {
                parts.reverse();
            }
            prop_assert_eq!(take(&mut retained, 1, &parts[0]), Ok(None));
            prop_assert_eq!(take(&mut retained, 1, &parts[1]), Ok(Some((packet, partial))));
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic(bodies in proptest::collection::vec((0u32..2, 0u8..2, 0u8..5, 0usize..700), 0..200)) {
            let mut retained = Reassembly::default();
            for (session, number, flags, len) in bodies {
                let mut body = vec![number, 0, 0, 0, flags];
                body.resize(len, 0);
                if let Ok(Some((whole, _))) = take(&mut retained, session, &body) {
                    prop_assert!(whole.len() <= MAX_WHOLE);
                }
                prop_assert!(retained.waiting.len() <= MAX_WAITING);
            }
        }
    }
}
