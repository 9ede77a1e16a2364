//! The Internet checksum (RFC 1071), optimised because every byte of a tunnel passes it.
//!
//! All functions are `#[inline]`: the packet path is compiled for speed, and this crate for size.

/// A one's complement sum in progress. It is kept in the host's byte order, which RFC 1071 §2(B)
/// allows if the two bytes of the result are stored in the same order.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sum(u64);

impl Sum {
    /// Adds `bytes`. Only the last piece of a sum may have an odd length.
    #[inline]
    #[expect(
        clippy::should_implement_trait,
        reason = "bytes are no summand for `+`"
    )]
    pub fn add(mut self, bytes: &[u8]) -> Self {
        // Two 32-bit lanes per word can't overflow 64 bits within a packet, and the compiler
        // vectorises them.
        let mut lanes = [0u64; 4];
        let mut blocks = bytes.chunks_exact(32);
        for block in &mut blocks {
            for (lane, word) in lanes.iter_mut().zip(block.as_chunks::<8>().0) {
                let word = u64::from_ne_bytes(*word);
                *lane += (word & 0xffff_ffff) + (word >> 32);
            }
        }

        let mut pairs = blocks.remainder().chunks_exact(2);
        for pair in &mut pairs {
            self.0 += u64::from(u16::from_ne_bytes([pair[0], pair[1]]));
        }
        if let [last] = pairs.remainder() {
            self.0 += u64::from(u16::from_ne_bytes([*last, 0]));
        }

        for lane in lanes {
            self.0 += (lane & 0xffff_ffff) + (lane >> 32);
        }
        self
    }

    /// Adds a 16-bit number.
    #[inline]
    pub fn add_u16(mut self, number: u16) -> Self {
        self.0 += u64::from(number.to_be());
        self
    }

    /// Returns the sum itself, as stored in a checksum field that a device completes.
    #[inline]
    pub fn partial(self) -> [u8; 2] {
        self.fold().to_ne_bytes()
    }

    /// Returns the checksum: the complement of the sum.
    #[inline]
    pub fn finish(self) -> [u8; 2] {
        (!self.fold()).to_ne_bytes()
    }

    /// Whether this is the sum of data with a correct checksum.
    #[inline]
    pub fn is_valid(self) -> bool {
        self.fold() == 0xffff
    }

    #[inline]
    fn fold(self) -> u16 {
        let mut sum = self.0;
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        sum as u16
    }
}

/// Returns the checksum of bytes whose checksum field is zero.
#[inline]
pub fn of(bytes: &[u8]) -> [u8; 2] {
    Sum::default().add(bytes).finish()
}

/// Sums the pseudo-header of TCP and UDP (RFC 9293 §3.1, RFC 8200 §8.1). `addresses` are source and
/// destination; `length` is the length of transport header and payload.
#[inline]
pub fn pseudo_header(addresses: &[u8], protocol: u8, length: usize) -> Sum {
    Sum::default()
        .add(addresses)
        .add_u16(u16::from(protocol))
        .add_u16((length >> 16) as u16)
        .add_u16(length as u16)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Computes RFC 1071 §4.1 word by word.
    fn naive(bytes: &[u8]) -> u16 {
        let mut sum = 0u32;
        for pair in bytes.chunks(2) {
            let low = pair.get(1).copied().unwrap_or(0);
            sum += u32::from(u16::from_be_bytes([pair[0], low]));
            sum = (sum & 0xffff) + (sum >> 16);
        }
        sum as u16
    }

    #[test]
    fn the_example_of_rfc_1071_is_reproduced() {
        let sum = Sum::default().add(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]);
        assert_eq!(sum.partial(), [0xdd, 0xf2]);
        assert_eq!(sum.finish(), [!0xdd, !0xf2]);
    }

    #[test]
    fn a_whole_super_packet_of_ones_does_not_overflow() {
        let bytes = vec![0xff; 65536];
        assert_eq!(Sum::default().add(&bytes).partial(), [0xff, 0xff]);
    }

    proptest! {
        #[test]
        fn the_optimised_sum_equals_the_simple_one(bytes in proptest::collection::vec(any::<u8>(), 0..3000), cut in 0usize..3000) {
            let cut = cut.min(bytes.len()) & !1;
            let sum = Sum::default().add(&bytes[..cut]).add(&bytes[cut..]);
            prop_assert_eq!(sum.partial(), naive(&bytes).to_be_bytes());
        }
    }
}
