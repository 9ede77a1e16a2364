//! Makes containers notice at once that the other end of a TCP connection is gone.
//!
//! A program that waits for data, or whose TCP retransmits ever more rarely, notices this only when
//! it sends its next segment and gets a reset. But TCP answers a segment outside its window with an
//! acknowledgement (RFC 9293 §3.10.7.4). So weft sends such a segment, and the acknowledgement gets
//! the reset.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use nix::net::if_::if_nametoindex;
use socket2::{Socket, Type};
use weft_model::Proto;
use weft_model::host::{LocalVeth, Tracked};
use weft_model::layout::{HOST_VETH_FAR, HOST_VETH_MAC, container_mac};

use crate::error::{Doing, Result};
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::system::sys::behind_device;
use crate::plan::veth_name;

const TCP: u8 = 6;
pub(super) const SYN: u8 = 0x02;
pub(super) const RST: u8 = 0x04;
pub(super) const ACK: u8 = 0x10;
/// A TCP header without options.
const TCP_HEADER: usize = 20;

impl WeftNetns {
    /// Sends a segment outside the window to each container connection among `flows`.
    /// A connection that both ends still have is not affected.
    ///
    /// # Errors
    /// The kernel refuses to send. The containers then notice the broken connections when they next
    /// send data.
    pub fn probe_stale_tcp(&self, veths: &[LocalVeth], flows: &[Tracked]) -> Result<()> {
        let mut by_container: BTreeMap<Ipv4Addr, Vec<(SocketAddr, SocketAddr)>> = BTreeMap::new();
        let tcp = flows.iter().filter(|flow| flow.proto == Proto::Tcp);
        // Both ends, because either may wait for the other. Each sees the other one at this
        // address.
        let ends = tcp.flat_map(|flow| {
            [
                (flow.to, flow.client),
                (flow.translated_from, flow.translated_to),
            ]
        });
        for (from, to) in ends {
            let ip = match to.ip() {
                IpAddr::V4(ip) => ip,
                // The last four bytes of the IPv6 address are the IPv4 address.
                IpAddr::V6(ip) => Ipv4Addr::from(u128::from(ip) as u32),
            };
            by_container.entry(ip).or_default().push((from, to));
        }
        if by_container.is_empty() {
            return Ok(());
        }

        self.with(|namespace| {
            let doing = || "probe containers' broken connections".to_owned();
            let socket = Socket::new(socket2::Domain::PACKET, Type::DGRAM, None).doing(doing)?;
            for veth in veths {
                let Some(ends) = by_container.get(&veth.ip) else {
                    continue;
                };
                // The interface may be gone because the container is ending.
                let Some(link) = namespace.rtnl.link(&veth_name(&veth.id)).doing(doing)? else {
                    continue;
                };

                for (from, to) in ends {
                    let probe = Segment::probe(*from, *to);
                    probe
                        .send(&socket, link.index, container_mac(veth.ip))
                        .doing(doing)?;
                }
            }
            Ok(())
        })
    }

    /// Does the same for clients that connected through the host: its own programs, and the
    /// clients of published ports.
    pub fn probe_clients_of_host(&self, flows: &[Tracked]) -> Result<()> {
        if flows.is_empty() {
            return Ok(());
        }

        self.run(|| {
            let socket = Socket::new(socket2::Domain::PACKET, Type::DGRAM, None)?;
            let device = if_nametoindex(HOST_VETH_FAR)?;
            flows.iter().try_for_each(|flow| {
                // Connection tracking on the host does not translate an acknowledgement outside
                // the window. It does translate a SYN-ACK, which gets the same answer (RFC 5961).
                let probe = Segment {
                    flags: SYN | ACK,
                    ..Segment::probe(flow.to, flow.client)
                };
                probe.send(&socket, device, HOST_VETH_MAC)
            })
        })?
        .doing(|| "probe broken connections through the host".to_owned())
    }
}

/// A TCP segment without options and data.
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
        let (from, to, tcp): (IpAddr, IpAddr, _) = match packet.first()? {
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
        };

        Some(Self {
            from: SocketAddr::new(from, u16::from_be_bytes(field(tcp, 0)?)),
            to: SocketAddr::new(to, u16::from_be_bytes(field(tcp, 2)?)),
            sequence: u32::from_be_bytes(field(tcp, 4)?),
            acknowledged: u32::from_be_bytes(field(tcp, 8)?),
            flags: *tcp.get(13)?,
        })
    }

    /// Sends the segment through a packet socket, to a neighbour on a device.
    pub(super) fn send(&self, socket: &Socket, device: u32, mac: [u8; 6]) -> io::Result<()> {
        let Some((ether_type, packet)) = encode(self) else {
            return Ok(());
        };
        let to = behind_device(ether_type, device, mac)?;
        socket.send_to(&packet, &to).map(drop)
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Builds the IP packet. Returns it with its EtherType.
fn encode(header: &Segment) -> Option<(u16, Vec<u8>)> {
    let Segment { from, to, .. } = header;
    let (mut packet, pseudo, ether_type) = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let length = (20 + TCP_HEADER as u16).to_be_bytes();
            let mut head = vec![0x45, 0, length[0], length[1], 0, 0, 0x40, 0, 64, TCP, 0, 0];
            let pseudo = [from.octets(), to.octets()].concat();
            head.extend(&pseudo);
            let sum = checksum(&head).to_be_bytes();
            head[10..12].copy_from_slice(&sum);
            (head, pseudo, libc::ETH_P_IP)
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let mut head = vec![0x60, 0, 0, 0, 0, TCP_HEADER as u8, TCP, 64];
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
    segment.extend([(TCP_HEADER as u8 / 4) << 4, header.flags]);
    segment.resize(TCP_HEADER, 0);

    let covered = [&pseudo[..], &[0, TCP, 0, TCP_HEADER as u8], &segment].concat();
    segment[16..18].copy_from_slice(&checksum(&covered).to_be_bytes());
    packet.append(&mut segment);
    Some((u16::try_from(ether_type).ok()?, packet))
}

/// Internet checksum (RFC 1071) of an even number of bytes.
pub(crate) fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks::<2>().0.iter();
    let mut sum: u32 = words.map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_parsed_as_encoded_unless_they_are_cut_short() {
        for [from, to] in [
            ["10.32.0.1:1", "10.32.0.2:2"],
            ["[fd00::1]:1", "[fd00::2]:2"],
        ] {
            let segment = Segment {
                sequence: 3,
                acknowledged: 4,
                ..Segment::probe(from.parse().unwrap(), to.parse().unwrap())
            };
            let (_, packet) = encode(&segment).unwrap();
            assert_eq!(Segment::parse(&packet), Some(segment));

            let flags = packet.len() - TCP_HEADER + 13;
            assert!((0..=flags).all(|length| Segment::parse(&packet[..length]).is_none()));
        }
    }
}
