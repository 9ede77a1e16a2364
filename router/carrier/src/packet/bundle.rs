//! The body of a bundle frame: several small packets, each after a 16-bit little-endian number. Its
//! highest bit is set if the packet's transport checksum is incomplete; the other bits are the
//! packet's length.

use std::ops::Range;

/// Bytes before each packet.
pub(crate) const ITEM_HEAD: usize = 2;

/// Marks a packet with an incomplete transport checksum. No path carries bundles with packets so
/// long that they would need this bit.
const PARTIAL: u16 = 1 << 15;
/// Length of the longest packet that fits in a bundle.
pub(crate) const MAX_ITEM: usize = PARTIAL as usize - 1;

/// Position of a packet in a bundle's body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) range: Range<usize>,
    /// Whether the transport checksum is incomplete.
    pub(crate) partial: bool,
}

/// Writes the header of a packet of `len` bytes. The packet itself must follow [`ITEM_HEAD`] bytes
/// after the start of `out`.
pub(crate) fn write_head(out: &mut [u8], len: usize, partial: bool) {
    let flag = if partial { PARTIAL } else { 0 };
    out[..ITEM_HEAD].copy_from_slice(&(len as u16 | flag).to_le_bytes());
}

/// Iterates over the packets of a bundle. Ends with an error if the body ends in the middle of an
/// item. The packets before that are valid.
#[derive(Debug, Default)]
pub(crate) struct Items {
    at: usize,
}

/// The bundle ends in the middle of an item, or contains an empty one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Invalid;

impl Items {
    /// Returns the next packet of `body`, which must be the same at each call.
    pub(crate) fn next_in(&mut self, body: &[u8]) -> Option<Result<Item, Invalid>> {
        if self.at >= body.len() {
            return None;
        }

        let item = self.take(body);
        if item.is_none() {
            self.at = body.len();
        }
        Some(item.ok_or(Invalid))
    }

    fn take(&mut self, body: &[u8]) -> Option<Item> {
        let head = body.get(self.at..)?.first_chunk::<ITEM_HEAD>()?;
        let head = u16::from_le_bytes(*head);
        let start = self.at + ITEM_HEAD;
        let end = start + usize::from(head & !PARTIAL);
        if end == start || end > body.len() {
            return None;
        }

        self.at = end;
        Some(Item {
            range: start..end,
            partial: head & PARTIAL != 0,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns all packets of a bundle.
    pub(crate) fn items(body: &[u8]) -> Vec<Result<Item, Invalid>> {
        let mut items = Items::default();
        std::iter::from_fn(|| items.next_in(body)).collect()
    }

    #[test]
    fn a_truncated_bundle_yields_the_packets_before_the_end() {
        let body = [1, 0, 7, 9, 0, 1, 2];
        let items = items(&body);
        let first = Item {
            range: 2..3,
            partial: false,
        };
        assert_eq!(items, [Ok(first), Err(Invalid)]);
        assert_eq!(super::tests::items(&[0, 0, 1, 0, 5]), [Err(Invalid)]);
        assert_eq!(super::tests::items(&[5]), [Err(Invalid)]);
        assert_eq!(super::tests::items(&[]), []);
    }

    proptest! {
        #[test]
        fn bundled_packets_survive_a_round_trip(packets in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..300), 0..20)) {
            let mut body = Vec::new();
            for packet in &packets {
                let mut head = [0; ITEM_HEAD];
                write_head(&mut head, packet.len(), packet[0] & 1 == 0);
                body.extend_from_slice(&head);
                body.extend_from_slice(packet);
            }
            let items: Vec<_> = items(&body).into_iter().map(Result::unwrap).collect();
            let out: Vec<_> = items.iter().map(|item| body[item.range.clone()].to_vec()).collect();
            prop_assert!(items.iter().zip(&packets).all(|(item, packet)| item.partial == (packet[0] & 1 == 0)));
            prop_assert_eq!(out, packets);
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic_and_no_overlap(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut last = 0;
            for Item { range, .. } in items(&body).into_iter().flatten() {
                prop_assert!(range.start >= last + ITEM_HEAD && range.end <= body.len());
                last = range.end;
            }
        }
    }
}
