//! Makes one end of a TCP connection notice at once that the other end is gone.
//!
//! A program that waits for data, or whose TCP retransmits ever more rarely, notices this only when
//! it sends its next segment and gets a reset. But TCP answers a segment outside its window with an
//! acknowledgement (RFC 9293 §3.10.7.4). So weft sends such a segment, and the acknowledgement gets
//! the reset. If nobody would send that reset, [weft does](super::half_open).

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use socket2::{Domain, Protocol, Socket, Type};
use weft_model::layout::{HOST_VETH_FAR, HOST_VETH_MAC, UDP_CARRIER, container_mac, peer_mac};
use weft_model::{EndpointId, PeerNumber};

use super::segment::{ACK, Offer, SYN, Segment, encode};
use crate::error::{Doing, Result};
use crate::linux::machine::host::Host;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::system::sys::behind_device;
use crate::plan::veth_name;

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
    let Some((_, packet)) = encode(&Segment::probe(from, to), &Offer::default()) else {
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
            (self.0.get(&link), encode(segment, &Offer::default()))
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
