//! Parses packets to multicast groups and the broadcast address, as far as their distribution needs
//! it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_model::Proto;
use weft_model::reach::Traffic;

/// Bytes before the packet in a frame: virtio and Ethernet headers.
pub(super) const FRAME_HEAD: usize = 10 + 14;

/// Protocol numbers.
const ICMP: u8 = 1;
const IGMP: u8 = 2;
const TCP: u8 = 6;
const UDP: u8 = 17;
pub(super) const ICMPV6: u8 = 58;
/// IPv6 extension headers with a length field: hop-by-hop options, routing, destination options.
const EXTENSIONS: [u8; 3] = [0, 43, 60];
const IPV6_FRAGMENT: u8 = 44;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet<'a> {
    pub from: IpAddr,
    pub to: IpAddr,
    pub(super) protocol: u8,
    /// Bytes after the IP headers.
    pub(super) payload: &'a [u8],
    pub(super) fragment: Option<Fragment>,
}

/// Part of a larger packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fragment {
    /// Shared by all fragments of the packet.
    pub(crate) id: u32,
    pub(super) is_first: bool,
}

impl<'a> Packet<'a> {
    /// Parses the packet of a frame.
    pub(super) fn of_frame(frame: &'a [u8]) -> Option<Self> {
        let packet = frame.get(FRAME_HEAD..)?;
        match packet.first()? >> 4 {
            4 => Self::v4(packet),
            6 => Self::v6(packet),
            _ => None,
        }
    }

    fn v4(packet: &'a [u8]) -> Option<Self> {
        let header = packet.first_chunk::<20>()?;
        let length = usize::from(header[0] & 0xf) * 4;
        let address = |at: usize| {
            let bytes: [u8; 4] = header[at..at + 4].try_into().expect("four bytes");
            IpAddr::V4(Ipv4Addr::from(bytes))
        };
        let fragment = u16::from_be_bytes([header[6], header[7]]);
        let has_more = fragment & 0x2000 != 0;
        let offset = fragment & 0x1fff;

        Some(Self {
            from: address(12),
            to: address(16),
            protocol: header[9],
            payload: packet.get(length.max(20)..)?,
            fragment: (has_more || offset != 0).then(|| Fragment {
                id: u16::from_be_bytes([header[4], header[5]]).into(),
                is_first: offset == 0,
            }),
        })
    }

    fn v6(packet: &'a [u8]) -> Option<Self> {
        let (header, mut payload) = packet.split_first_chunk::<40>()?;
        let address = |at: usize| {
            let bytes: [u8; 16] = header[at..at + 16].try_into().expect("16 bytes");
            IpAddr::V6(Ipv6Addr::from(bytes))
        };

        let mut protocol = header[6];
        let mut fragment = None;
        loop {
            let next = payload.first_chunk::<8>();
            let length = if EXTENSIONS.contains(&protocol) {
                usize::from(next?[1]) * 8 + 8
            } else if protocol == IPV6_FRAGMENT {
                let [_, _, high, low, id @ ..] = *next?;
                fragment = Some(Fragment {
                    id: u32::from_be_bytes(id),
                    is_first: u16::from_be_bytes([high, low]) & !7 == 0,
                });
                8
            } else {
                break;
            };
            protocol = next?[0];
            payload = payload.get(length..)?;
        }

        Some(Self {
            from: address(8),
            to: address(24),
            protocol,
            payload,
            fragment,
        })
    }

    /// Whether this is a report of groups or another message that concerns only the container's own
    /// link.
    pub(super) fn is_for_link(&self) -> bool {
        match self.protocol {
            IGMP => true,
            // Groups, neighbour discovery, and multicast routers.
            ICMPV6 => matches!(self.payload, [] | [130..=137 | 143 | 151..=153, ..]),
            _ => false,
        }
    }

    /// Kind of traffic, as policies know it. `None` for other protocols, and for fragments after
    /// the first.
    pub(super) fn traffic(&self) -> Option<Traffic> {
        if self.fragment.is_some_and(|fragment| !fragment.is_first) {
            return None;
        }

        match (self.protocol, self.payload.first()?) {
            (UDP, _) => Some(Traffic::Port(Proto::Udp, self.destination_port()?)),
            (TCP, _) => Some(Traffic::Port(Proto::Tcp, self.destination_port()?)),
            (ICMP, 8) | (ICMPV6, 128) => Some(Traffic::Echo),
            _ => None,
        }
    }

    fn destination_port(&self) -> Option<u16> {
        let [_, _, high, low] = *self.payload.first_chunk()?;
        Some(u16::from_be_bytes([high, low]))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A frame with an IPv4 packet from 10.32.0.5.
    pub(in crate::multicast) fn frame4(to: [u8; 4], protocol: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; FRAME_HEAD];
        let length = (20 + payload.len()) as u16;
        frame.extend([0x45, 0]);
        frame.extend(length.to_be_bytes());
        frame.extend([0, 7, 0, 0, 1, protocol, 0, 0, 10, 32, 0, 5]);
        frame.extend(to);
        frame.extend(payload);
        frame
    }

    /// A frame with an IPv6 packet from fe80::1 to ff02::fb, whose first header is `next`.
    fn frame6(next: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; FRAME_HEAD];
        frame.extend([0x60, 0, 0, 0]);
        frame.extend((payload.len() as u16).to_be_bytes());
        frame.extend([next, 1]);
        for address in ["fe80::1", "ff02::fb"] {
            frame.extend(address.parse::<Ipv6Addr>().unwrap().octets());
        }
        frame.extend(payload);
        frame
    }

    #[test]
    fn ports_are_found_behind_extension_headers() {
        let udp = [0x12, 0x34, 0x14, 0xe9, 0, 8, 0, 0];
        let mdns = Some(Traffic::Port(Proto::Udp, 5353));
        let frame = frame4([224, 0, 0, 251], UDP, &udp);
        let packet = Packet::of_frame(&frame).unwrap();
        assert_eq!(
            (packet.traffic(), packet.to),
            (mdns, [224, 0, 0, 251].into())
        );
        let options = [&[UDP, 0, 1, 4, 0, 0, 0, 0][..], &udp].concat();
        let frame = frame6(60, &options);
        let packet = Packet::of_frame(&frame).unwrap();
        assert_eq!((packet.traffic(), packet.protocol), (mdns, UDP));
    }

    #[test]
    fn later_fragments_have_no_port() {
        let later = [&[UDP, 0, 0, 0x10, 0, 0, 0, 9][..], &[0; 8]].concat();
        let frame = frame6(IPV6_FRAGMENT, &later);
        let packet = Packet::of_frame(&frame).unwrap();
        let fragment = Fragment {
            id: 9,
            is_first: false,
        };
        assert_eq!((packet.fragment, packet.traffic()), (Some(fragment), None));
        let mut frame = frame4([239, 1, 1, 1], UDP, &[0; 8]);
        frame[FRAME_HEAD + 6] = 0x20;
        let packet = Packet::of_frame(&frame).unwrap();
        let fragment = Fragment {
            id: 7,
            is_first: true,
        };
        assert_eq!(packet.fragment, Some(fragment));
    }

    #[test]
    fn messages_for_the_link_stay_there() {
        for (kind, stays) in [(143, true), (134, true), (135, true), (128, false)] {
            let frame = frame6(ICMPV6, &[kind, 0, 0, 0]);
            assert_eq!(Packet::of_frame(&frame).unwrap().is_for_link(), stays);
        }
        let frame = frame4([224, 0, 0, 22], IGMP, &[0x22]);
        assert!(Packet::of_frame(&frame).unwrap().is_for_link());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_cause_no_panic(
            version in 4u8..7,
            mut bytes in proptest::collection::vec(any::<u8>(), 0..120),
        ) {
            if let Some(first) = bytes.get_mut(FRAME_HEAD) {
                *first = version << 4 | *first & 0xf;
            }
            if let Some(packet) = Packet::of_frame(&bytes) {
                let _ = (packet.traffic(), packet.is_for_link());
            }
        }
    }
}
