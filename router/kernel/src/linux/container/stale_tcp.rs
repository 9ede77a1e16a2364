//! Makes one end of a TCP connection notice at once that the other end is gone.
//!
//! A program that waits for data, or whose TCP retransmits ever more rarely, notices this only when
//! it sends its next segment and gets a reset. But TCP answers a segment outside its window with an
//! acknowledgement (RFC 9293 §3.10.7.4). So weft sends such a segment, and the acknowledgement gets
//! the reset. If nobody would send that reset, [weft does](super::half_open).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use socket2::{Domain, Protocol, Socket, Type};
use weft_model::layout::{HOST_VETH_FAR, HOST_VETH_MAC, UDP_CARRIER, container_mac, peer_mac};
use weft_model::{EndpointId, PeerNumber, checksum};

use crate::error::{Doing, Result};
use crate::linux::machine::host::Host;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::system::sys::behind_device;
use crate::plan::veth_name;

const TCP: u8 = 6;
pub(super) const SYN: u8 = 0x02;
pub(super) const RST: u8 = 0x04;
pub(super) const ACK: u8 = 0x10;
/// A TCP header without options.
const TCP_HEADER: usize = 20;

/// One end of a TCP connection, with the addresses that its packets have on its link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TcpEnd {
    /// Address of this end.
    pub here: SocketAddr,
    /// Address at which this end sees the other one.
    pub there: SocketAddr,
    pub link: TcpLink,
}

/// The link by which weft's namespace reaches an end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TcpLink {
    /// The interface of a container or device of this host.
    Veth(EndpointId, Ipv4Addr),
    /// The carrier to the end's host.
    Peer(PeerNumber),
    /// The carrier to the gateway of an outside target.
    Gateway(PeerNumber),
    /// `weft0`, to a client that is a program of the host or a machine outside.
    HostClient,
    /// `weft0`, to such a server.
    HostServer,
}

impl TcpEnd {
    /// Returns a segment that this end answers with an acknowledgement.
    pub(super) fn probe(&self) -> Segment {
        // Connection tracking on the host does not translate an acknowledgement outside the window.
        // It does translate a repeated handshake, which gets the same answer (RFC 5961 §4.2).
        let flags = match self.link {
            TcpLink::Veth(..) | TcpLink::Peer(_) => ACK,
            TcpLink::HostClient => SYN | ACK,
            TcpLink::HostServer | TcpLink::Gateway(_) => SYN,
        };
        Segment {
            flags,
            ..Segment::probe(self.there, self.here)
        }
    }
}

impl WeftNetns {
    /// Sends a segment outside the window to each of these ends. A connection that both ends still
    /// have is not affected.
    ///
    /// # Errors
    /// The kernel refuses to send. The ends then notice broken connections when they next send.
    pub fn probe_tcp(&self, ends: &[TcpEnd]) -> Result<()> {
        if ends.is_empty() {
            return Ok(());
        }

        self.run(|| {
            let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
            let links = Links::of(ends)?;
            ends.iter()
                .try_for_each(|end| links.send(&socket, end.link, &end.probe()))
        })?
        .doing(|| "probe broken connections".to_owned())
    }
}

impl Host {
    /// Probes machines outside whose connections this host no longer translates. Each pair is the
    /// host's address and the machine's. The host's own TCP resets the answer.
    pub fn probe_tcp(&self, connections: &[(SocketAddr, SocketAddr)]) -> Result<()> {
        if connections.is_empty() {
            return Ok(());
        }

        self.run(|| {
            // Tries all machines before it returns the first error.
            let sent = connections.iter().map(|(from, to)| route(*from, *to));
            sent.collect::<Vec<_>>()
                .into_iter()
                .collect::<io::Result<()>>()
        })?
        .doing(|| "probe the host's broken connections".to_owned())
    }
}

/// Sends a probe by the routes of the calling thread's namespace.
fn route(from: SocketAddr, to: SocketAddr) -> io::Result<()> {
    let Some((_, packet)) = encode(&Segment::probe(from, to)) else {
        return Ok(());
    };

    let with_header = Protocol::from(libc::IPPROTO_RAW);
    let socket = Socket::new(Domain::for_address(to), Type::RAW, Some(with_header))?;
    // The source address may select the uplink.
    socket.bind(&SocketAddr::new(from.ip(), 0).into())?;
    let to = SocketAddr::new(to.ip(), 0);
    socket.send_to(&packet, &to.into()).map(drop)
}

/// The device and the neighbour's MAC of each link that exists.
pub(super) struct Links(BTreeMap<TcpLink, (u32, [u8; 6])>);

impl Links {
    /// Looks up the links of these ends in the calling thread's namespace.
    pub(super) fn of(ends: &[TcpEnd]) -> io::Result<Self> {
        let mut links = BTreeMap::new();
        for TcpEnd { link, .. } in ends {
            if links.contains_key(link) {
                continue;
            }

            let (name, mac) = match *link {
                TcpLink::Veth(id, ip) => (veth_name(&id), container_mac(ip)),
                // Every peer is a neighbour on this carrier, also while it uses another one.
                TcpLink::Peer(peer) | TcpLink::Gateway(peer) => {
                    (UDP_CARRIER.to_owned(), peer_mac(peer))
                }
                TcpLink::HostClient | TcpLink::HostServer => {
                    (HOST_VETH_FAR.to_owned(), HOST_VETH_MAC)
                }
            };
            match if_nametoindex(name.as_str()) {
                Ok(device) => {
                    links.insert(*link, (device, mac));
                }
                // The container has ended, too.
                Err(Errno::ENODEV) if matches!(link, TcpLink::Veth(..)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Self(links))
    }

    pub(super) fn contains(&self, link: TcpLink) -> bool {
        self.0.contains_key(&link)
    }

    pub(super) fn devices(&self) -> impl Iterator<Item = u32> {
        self.0.values().map(|(device, _)| *device)
    }

    /// Sends a segment through a packet socket. A link that is gone, down or full loses it, so one
    /// container can't keep the segments from the others.
    pub(super) fn send(&self, socket: &Socket, link: TcpLink, segment: &Segment) -> io::Result<()> {
        let (Some((device, mac)), Some((ether_type, packet))) =
            (self.0.get(&link), encode(segment))
        else {
            return Ok(());
        };

        let to = behind_device(ether_type, *device, *mac)?;
        match socket.send_to(&packet, &to).map(drop) {
            Err(error) if is_loss(&error) => Ok(()),
            result => result,
        }
    }
}

fn is_loss(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENXIO | libc::ENETDOWN | libc::ENOBUFS)
    )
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
    fn probe(from: SocketAddr, to: SocketAddr) -> Self {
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
            let sum = checksum::of(&head);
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
    segment[16..18].copy_from_slice(&checksum::of(&covered));
    packet.append(&mut segment);
    Some((u16::try_from(ether_type).ok()?, packet))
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
