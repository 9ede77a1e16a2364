//! ECN and traffic class of the outer header. Congestion marks pass the tunnel in both directions
//! (RFC 6040, normal mode). The traffic class is only copied to the outer header on request (RFC
//! 2983 §3).

use weft_model::underlay::Dscp;

use crate::counters::Dropped;
use crate::packet::inner::Inner;
use weft_model::checksum::Sum;

/// The ECN field within the traffic class byte (RFC 3168 §5).
pub(crate) const MASK: u8 = 0b11;
/// The sender does not support congestion marks.
pub(crate) const NOT_ECT: u8 = 0b00;
/// The sender supports marks. (RFC 9331 gives this value a second meaning.)
pub(crate) const ECT_1: u8 = 0b01;
/// A congested router has marked the packet.
pub(crate) const CE: u8 = 0b11;

/// Returns the outer traffic class byte for an inner one. The ECN field is always copied (RFC 6040
/// §4.1).
pub(crate) fn outer(dscp: Dscp, inner: u8) -> u8 {
    match dscp {
        Dscp::Clear => inner & MASK,
        Dscp::Copy => inner,
    }
}

/// Returns the ECN field of a packet that leaves the tunnel (RFC 6040, figure 4). `None` if the
/// packet must be dropped, because its sender does not support marks.
fn combined(inner: u8, outer: u8) -> Option<u8> {
    match (inner, outer) {
        (NOT_ECT, CE) => None,
        (NOT_ECT, _) => Some(NOT_ECT),
        (CE, _) | (_, CE) => Some(CE),
        (_, ECT_1) => Some(ECT_1),
        (inner, _) => Some(inner),
    }
}

/// Copies the outer ECN field (`outer`, 2 bits) to `packet`, whose header is `inner`.
pub(crate) fn decapsulate(outer: u8, packet: &mut [u8], inner: &Inner) -> Result<(), Dropped> {
    let before = inner.tos & MASK;
    let after = combined(before, outer).ok_or(Dropped::CeOnNotEct)?;
    if after != before {
        set(packet, after);
    }
    Ok(())
}

/// Sets a congestion mark in `packet`, whose header is `inner`, and returns its new traffic class
/// byte. `None` if the sender does not support marks.
pub(crate) fn mark(packet: &mut [u8], inner: &Inner) -> Option<u8> {
    if inner.tos & MASK == NOT_ECT {
        return None;
    }

    set(packet, CE);
    Some(inner.tos | CE)
}

fn set(packet: &mut [u8], ecn: u8) {
    if packet[0] >> 4 == 6 {
        packet[1] = packet[1] & !(MASK << 4) | ecn << 4;
        return;
    }

    let old = [packet[0], packet[1]];
    packet[1] = packet[1] & !MASK | ecn;

    // RFC 1624, equation 3. The checksum of a damaged header remains wrong.
    let sum = Sum::default()
        .add(&[!packet[10], !packet[11]])
        .add(&[!old[0], !old[1]])
        .add(&[packet[0], packet[1]])
        .finish();
    packet[10..12].copy_from_slice(&sum);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::inner::{self, tests::ip};
    use crate::packet::segment::fill_v4_checksum;
    use proptest::prelude::*;

    const ECT_0: u8 = 0b10;

    #[test]
    fn ecn_fields_combine_as_in_rfc_6040_figure_4() {
        let columns = [NOT_ECT, ECT_0, ECT_1, CE];
        let rows = [
            (NOT_ECT, [Some(NOT_ECT), Some(NOT_ECT), Some(NOT_ECT), None]),
            (ECT_0, [Some(ECT_0), Some(ECT_0), Some(ECT_1), Some(CE)]),
            (ECT_1, [Some(ECT_1), Some(ECT_1), Some(ECT_1), Some(CE)]),
            (CE, [Some(CE); 4]),
        ];
        for (inner, expected) in rows {
            assert_eq!(columns.map(|outer| combined(inner, outer)), expected);
        }
    }

    #[test]
    fn the_traffic_class_is_only_revealed_on_request() {
        assert_eq!(outer(Dscp::Clear, 0xba), ECT_0);
        assert_eq!(outer(Dscp::Copy, 0xba), 0xba);
    }

    fn packet(is_v6: bool, tos: u8, payload: &[u8]) -> Vec<u8> {
        let (src, dst) = if is_v6 {
            ("fd00::1", "fd00::2")
        } else {
            ("10.32.0.1", "10.33.0.1")
        };
        let mut packet = ip(src.parse().unwrap(), dst.parse().unwrap(), 17, payload);
        if is_v6 {
            packet[0] |= tos >> 4;
            packet[1] |= tos << 4;
        } else {
            packet[1] = tos;
            fill_v4_checksum(&mut packet[..20]);
        }
        packet
    }

    proptest! {
        #[test]
        fn a_mark_changes_two_bits_and_keeps_the_checksum_valid(
            is_v6: bool, tos: u8, outer in 0u8..4, payload in proptest::collection::vec(any::<u8>(), 8..40)
        ) {
            let before = packet(is_v6, tos, &payload);
            let mut after = before.clone();
            let inner = inner::parse(&before).unwrap();
            prop_assert_eq!(inner.tos, tos);
            let Some(ecn) = combined(tos & MASK, outer) else {
                prop_assert_eq!(decapsulate(outer, &mut after, &inner), Err(Dropped::CeOnNotEct));
                return Ok(());
            };
            decapsulate(outer, &mut after, &inner).unwrap();
            prop_assert_eq!(&after, &packet(is_v6, tos & !MASK | ecn, &payload));
        }

        #[test]
        fn a_mark_does_not_repair_a_damaged_header(tos in 1u8.., bit in 0usize..160) {
            let mut packet = packet(false, tos | ECT_0, &[0; 8]);
            let inner = inner::parse(&packet).unwrap();
            packet[bit / 8] ^= 1 << (bit % 8);
            let valid = |p: &[u8]| Sum::default().add(&p[..20]).is_valid();
            prop_assert!(!valid(&packet));
            if packet[0] == 0x45 {
                set(&mut packet, CE);
                prop_assert!(!valid(&packet));
            }
            let _ = inner;
        }
    }
}
