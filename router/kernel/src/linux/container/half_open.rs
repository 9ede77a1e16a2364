//! Resets the server's end of connections that this host ended while the server was unreachable.
//!
//! TCP accepts a reset only with the exact sequence number (RFC 5961 §3.2). The server reveals it
//! in its answer to a [probe](super::stale_tcp). weft reads the answer and sends the reset itself,
//! because the client may be gone or outside the cluster. The server's host only forwards packets,
//! so it can run any version of weft.

use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use nix::net::if_::if_nametoindex;
use nix::sys::socket::SockProtocol;
use socket2::{Domain, SockFilter, Socket, Type};
use weft_model::layout::{UDP_CARRIER, VXLAN_CARRIERS, peer_mac};
use weft_model::{PeerNumber, Proto};

use super::stale_tcp::{ACK, RST, SYN, Segment};
use crate::error::{Doing, Result};
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::conntrack::translated_from;
use crate::linux::netlink::raw::RawSocket;
use crate::linux::system::sys::behind_device;

/// Linux answers one probe per connection in half a second (`tcp_invalid_ratelimit`).
const ANSWER_TIMEOUT: Duration = Duration::from_millis(600);
/// Bytes of the IPv6 and TCP headers.
const HEADERS: usize = 60;

/// Instructions of classic BPF (linux/bpf_common.h).
const LOAD_WORD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
const JUMP_IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
/// Pseudo offset of the index of a packet's device (linux/filter.h).
const DEVICE: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_IFINDEX) as u32;

/// A TCP connection that only its server may still have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HalfOpen {
    /// The client's address as the server sees it.
    pub client: SocketAddr,
    pub server: SocketAddr,
    /// The server's host.
    pub peer: PeerNumber,
}

impl HalfOpen {
    /// Most connections per attempt. Their filter and their answers must fit a socket's memory.
    pub const BATCH: usize = 100;
}

impl WeftNetns {
    /// Makes one attempt to reset up to [`HalfOpen::BATCH`] connections, which can take more than
    /// half a second. Returns the connections whose end the server has not confirmed.
    pub fn reset_half_open(&self, connections: &[HalfOpen]) -> Result<Vec<HalfOpen>> {
        self.run(|| reset(connections))?
            .doing(|| "reset half-open connections on other hosts".to_owned())
    }
}

fn reset(connections: &[HalfOpen]) -> io::Result<Vec<HalfOpen>> {
    // Every peer is a neighbour on this carrier, also while its packets use another one.
    let carrier = if_nametoindex(UDP_CARRIER)?;
    let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
    socket.attach_filter(&filter(connections))?;
    // Only a socket for all protocols sees packets before the fast path takes them.
    socket.bind(&behind_device(libc::ETH_P_ALL as u16, 0, [0; 6])?)?;

    // A new connection may have the same ports. From here on, the socket would see its SYN-ACK.
    let conntrack = RawSocket::open(SockProtocol::NetlinkNetFilter)?;
    let mut open = Vec::new();
    for connection in connections {
        if !is_reused(&conntrack, connection)? {
            let probe = Segment::probe(connection.client, connection.server);
            probe.send(&socket, carrier, peer_mac(connection.peer))?;
            open.push(*connection);
        }
    }

    let deadline = Instant::now() + ANSWER_TIMEOUT;
    while !open.is_empty()
        && let Some(answer) = receive(&socket, deadline)?
    {
        let found = open
            .iter()
            .position(|c| c.server == answer.from && c.client == answer.to);
        let Some(index) = found else {
            continue;
        };
        if answer.flags & (RST | SYN) != 0 {
            open.swap_remove(index);
            continue;
        }

        // If the reset arrives, the server answers the acknowledgement with a reset of its own.
        for flags in [RST, ACK] {
            let segment = Segment {
                from: answer.to,
                to: answer.from,
                sequence: answer.acknowledged,
                acknowledged: answer.sequence,
                flags,
            };
            segment.send(&socket, carrier, peer_mac(open[index].peer))?;
        }
    }
    Ok(open)
}

/// Whether a client has a tracked connection with these addresses. A segment of the server can
/// create an entry too, but in the other direction.
fn is_reused(conntrack: &RawSocket, connection: &HalfOpen) -> io::Result<bool> {
    match translated_from(conntrack, Proto::Tcp, connection.server, connection.client) {
        Ok(destination) => Ok(destination != connection.client),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the next TCP segment, or `None` at the deadline.
fn receive(mut socket: &Socket, deadline: Instant) -> io::Result<Option<Segment>> {
    let mut packet = [0; HEADERS];
    while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
        // A timeout of zero would never end.
        socket.set_read_timeout(Some(remaining.max(Duration::from_millis(1))))?;
        match socket
            .read(&mut packet)
            .map(|length| Segment::parse(&packet[..length]))
        {
            Ok(None) => {}
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            result => return result,
        }
    }
    Ok(None)
}

/// Accepts the packets on the carriers that have the ports of a server's answer.
fn filter(connections: &[HalfOpen]) -> Vec<SockFilter> {
    let carriers: Vec<u32> = [UDP_CARRIER]
        .into_iter()
        .chain(VXLAN_CARRIERS)
        .filter_map(|name| if_nametoindex(name).ok())
        .collect();
    let mut filter = vec![SockFilter::new(LOAD_WORD, 0, 0, DEVICE)];
    for (index, carrier) in carriers.iter().enumerate() {
        let to_ports = (carriers.len() - index) as u8;
        filter.push(SockFilter::new(JUMP_IF_EQUAL, to_ports, 0, *carrier));
    }
    filter.push(SockFilter::new(RETURN, 0, 0, 0));

    // IPv4 comes first, because a load beyond the end of a packet rejects the packet.
    for (is_ipv4, ip_header) in [(true, 20), (false, 40)] {
        filter.push(SockFilter::new(LOAD_WORD, 0, 0, ip_header));
        for c in connections.iter().filter(|c| c.server.is_ipv4() == is_ipv4) {
            let ports = u32::from(c.server.port()) << 16 | u32::from(c.client.port());
            filter.push(SockFilter::new(JUMP_IF_EQUAL, 0, 1, ports));
            filter.push(SockFilter::new(RETURN, 0, 0, HEADERS as u32));
        }
    }
    filter.push(SockFilter::new(RETURN, 0, 0, 0));
    filter
}
