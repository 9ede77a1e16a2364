//! Answers neighbour solicitations for link-local addresses (RFC 4861), because programs that find
//! each other by multicast may also choose these addresses for their connections. All other
//! addresses are reached through the gateway.

use std::net::{IpAddr, Ipv6Addr};

use weft_model::checksum::pseudo_header;

use super::packet::{ICMPV6, Packet};

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The answer was requested, and replaces what is known (RFC 4861 §4.4).
const FLAGS: u8 = 0x60;
/// Option with the target's MAC address, in units of eight bytes (RFC 4861 §4.6.1).
const TARGET_MAC: [u8; 2] = [2, 1];

/// Returns the address that a solicitation asks for. Those that check whether an address is unique
/// have no source address.
pub(super) fn solicited(packet: &Packet<'_>) -> Option<Ipv6Addr> {
    let is_asked = packet.protocol == ICMPV6 && packet.payload.first() == Some(&SOLICITATION);
    let target: [u8; 16] = packet.payload.get(8..24)?.try_into().ok()?;
    (is_asked && !packet.from.is_unspecified()).then(|| target.into())
}

/// Returns a packet that tells `to` the MAC address of `target`.
pub(super) fn advertisement(target: Ipv6Addr, mac: [u8; 6], to: IpAddr) -> Option<Vec<u8>> {
    let IpAddr::V6(to) = to else {
        return None;
    };

    let mut message = vec![ADVERTISEMENT, 0, 0, 0, FLAGS, 0, 0, 0];
    message.extend(target.octets());
    message.extend(TARGET_MAC);
    message.extend(mac);

    let addresses = [target.octets(), to.octets()].concat();
    let length = message.len() as u16;
    let sum = pseudo_header(&addresses, ICMPV6, message.len()).add(&message);
    message[2..4].copy_from_slice(&sum.finish());

    let mut packet = vec![0x60, 0, 0, 0];
    packet.extend(length.to_be_bytes());
    packet.extend([ICMPV6, 255]);
    packet.extend(addresses);
    packet.extend(message);
    Some(packet)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::multicast::packet::FRAME_HEAD;

    #[test]
    fn advertisement_is_a_valid_answer() {
        let (target, to): (Ipv6Addr, IpAddr) = (
            "fe80::78:aff:fe20:5".parse().unwrap(),
            "fe80::2".parse().unwrap(),
        );
        let packet = advertisement(target, [2, 0x78, 10, 32, 0, 5], to).unwrap();
        let frame = [&[0; FRAME_HEAD][..], &packet].concat();
        let parsed = Packet::of_frame(&frame).unwrap();
        assert_eq!((parsed.from, parsed.to), (target.into(), to));
        assert_eq!(parsed.payload[..2], [136, 0]);
        let pseudo = [&packet[8..40], &[0, 32, 0, 58]].concat();
        assert_eq!(
            weft_model::checksum::of(&[&pseudo, parsed.payload].concat()),
            [0, 0]
        );
    }

    #[test]
    fn only_solicitations_with_a_source_are_answered() {
        let requested = |kind: u8, from: &str| {
            let mut payload = vec![kind, 0, 0, 0, 0, 0, 0, 0];
            payload.extend("fe80::5".parse::<Ipv6Addr>().unwrap().octets());
            let packet = Packet {
                from: from.parse().unwrap(),
                to: "ff02::1:ff00:5".parse().unwrap(),
                protocol: ICMPV6,
                payload: &payload,
                fragment: None,
            };
            solicited(&packet)
        };
        assert_eq!(requested(135, "fe80::2"), Some("fe80::5".parse().unwrap()));
        assert_eq!(requested(135, "::"), None);
        assert_eq!(requested(136, "fe80::2"), None);
    }
}
