//! Reads and builds IP packets with a TCP header and no data.

use std::net::{IpAddr, SocketAddr};

use weft_model::checksum;

const TCP: u8 = 6;
pub(super) const SYN: u8 = 0x02;
pub(super) const RST: u8 = 0x04;
pub(super) const ACK: u8 = 0x10;
/// A TCP header without options.
const TCP_HEADER: usize = 20;

/// The window and the options of a segment. A SYN offers them to the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    window: [u8; 2],
    /// A multiple of four bytes, at most 40.
    options: Vec<u8>,
}

impl Offer {
    pub(super) fn parse(packet: &[u8]) -> Option<Self> {
        let (_, _, tcp) = split(packet)?;
        let length = usize::from(tcp.get(12)? >> 4) * 4;
        Some(Self {
            window: field(tcp, 14)?,
            options: tcp.get(TCP_HEADER..length)?.to_vec(),
        })
    }
}

/// The addresses, numbers and flags of a TCP segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    pub(super) sequence: u32,
    pub(super) acknowledged: u32,
    pub(super) flags: u8,
}

impl Segment {
    /// Returns an acknowledgement whose numbers are almost certainly outside the window.
    pub(super) fn probe(from: SocketAddr, to: SocketAddr) -> Self {
        Self {
            from,
            to,
            sequence: 0,
            acknowledged: 0,
            flags: ACK,
        }
    }

    /// Reads the headers of an IP packet. Returns `None` unless TCP follows the fixed IP header.
    pub(super) fn parse(packet: &[u8]) -> Option<Self> {
        let (from, to, tcp) = split(packet)?;
        Some(Self {
            from: SocketAddr::new(from, u16::from_be_bytes(field(tcp, 0)?)),
            to: SocketAddr::new(to, u16::from_be_bytes(field(tcp, 2)?)),
            sequence: u32::from_be_bytes(field(tcp, 4)?),
            acknowledged: u32::from_be_bytes(field(tcp, 8)?),
            flags: *tcp.get(13)?,
        })
    }
}

/// Returns the source, the destination and the TCP segment.
fn split(packet: &[u8]) -> Option<(IpAddr, IpAddr, &[u8])> {
    Some(match packet.first()? {
        0x45 if packet.get(9) == Some(&TCP) => (
            field::<4>(packet, 12)?.into(),
            field::<4>(packet, 16)?.into(),
            packet.get(20..)?,
        ),
        0x60..=0x6f if packet.get(6) == Some(&TCP) => (
            field::<16>(packet, 8)?.into(),
            field::<16>(packet, 24)?.into(),
            packet.get(40..)?,
        ),
        _ => return None,
    })
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Builds the IP packet. Returns it with its EtherType.
pub(super) fn encode(header: &Segment, offer: &Offer) -> Option<(u16, Vec<u8>)> {
    let Segment { from, to, .. } = header;
    let size = u8::try_from(TCP_HEADER + offer.options.len()).ok()?;
    let (mut packet, pseudo, ether_type) = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let length = (20 + u16::from(size)).to_be_bytes();
            let mut head = vec![0x45, 0, length[0], length[1], 0, 0, 0x40, 0, 64, TCP, 0, 0];
            let pseudo = [from.octets(), to.octets()].concat();
            head.extend(&pseudo);
            let sum = checksum::of(&head);
            head[10..12].copy_from_slice(&sum);
            (head, pseudo, libc::ETH_P_IP)
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let mut head = vec![0x60, 0, 0, 0, 0, size, TCP, 64];
            let pseudo = [from.octets(), to.octets()].concat();
            head.extend(&pseudo);
            (head, pseudo, libc::ETH_P_IPV6)
        }
        _ => return None,
    };

    let mut segment = Vec::with_capacity(TCP_HEADER);
    segment.extend(from.port().to_be_bytes());
    segment.extend(to.port().to_be_bytes());
    segment.extend(header.sequence.to_be_bytes());
    segment.extend(header.acknowledged.to_be_bytes());
    segment.extend([(size / 4) << 4, header.flags]);
    segment.extend(offer.window);
    segment.resize(TCP_HEADER, 0);
    segment.extend(&offer.options);

    let covered = [&pseudo[..], &[0, TCP, 0, size], &segment].concat();
    segment[16..18].copy_from_slice(&checksum::of(&covered));
    packet.append(&mut segment);
    Some((u16::try_from(ether_type).ok()?, packet))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_parsed_as_encoded_unless_they_are_cut_short() {
        let offer = Offer {
            window: [250, 240],
            options: vec![2, 4, 5, 180],
        };
        for [from, to] in [
            ["10.32.0.1:1", "10.32.0.2:2"],
            ["[fd00::1]:1", "[fd00::2]:2"],
        ] {
            let segment = Segment {
                sequence: 3,
                acknowledged: 4,
                ..Segment::probe(from.parse().unwrap(), to.parse().unwrap())
            };
            let (_, packet) = encode(&segment, &offer).unwrap();
            assert_eq!(Offer::parse(&packet), Some(offer.clone()));
            assert_eq!(Segment::parse(&packet), Some(segment));

            let flags = packet.len() - offer.options.len() - TCP_HEADER + 13;
            assert!((0..=flags).all(|length| Segment::parse(&packet[..length]).is_none()));
        }
    }
}
