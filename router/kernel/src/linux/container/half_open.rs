//! Resets the remaining end of connections whose other end is gone.
//!
//! TCP accepts a reset only with the exact sequence number (RFC 5961 §3.2). The end reveals it in
//! its answer to a [probe](super::stale_tcp). weft reads the answer on the end's link and sends the
//! reset there, so it depends on no route and no policy of this host. If the end is on another
//! host, that host only forwards packets, so it can run any version of weft.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

use nix::net::if_::if_nametoindex;
use nix::sys::socket::SockProtocol;
use socket2::{Domain, SockFilter, Socket, Type};
use weft_model::Proto;
use weft_model::layout::VXLAN_CARRIERS;

use super::segment::{ACK, RST, SYN, Segment};
use super::stale_tcp::{Links, TcpEnd, TcpLink};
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

impl TcpEnd {
    /// Most ends per attempt. Their filter and their answers must fit a socket's memory.
    pub const BATCH: usize = 100;
}

impl WeftNetns {
    /// Makes one attempt to reset up to [`TcpEnd::BATCH`] ends, which can take more than half a
    /// second. Returns the ends that have not confirmed it.
    pub fn reset_half_open(&self, ends: &[TcpEnd]) -> Result<Vec<TcpEnd>> {
        self.run(|| reset(ends))?
            .doing(|| "reset half-open connections".to_owned())
    }
}

fn reset(ends: &[TcpEnd]) -> io::Result<Vec<TcpEnd>> {
    let links = Links::of(ends)?;
    let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
    socket.attach_filter(&filter(ends, &links))?;
    // Only a socket for all protocols sees packets before the fast path takes them.
    socket.bind(&behind_device(libc::ETH_P_ALL as u16, 0, [0; 6])?)?;

    // A new connection may have the same ports. From here on, the socket would see its SYN-ACK.
    let conntrack = RawSocket::open(SockProtocol::NetlinkNetFilter)?;
    let mut open = Vec::new();
    for end in ends {
        if links.contains(end.link) && !is_reused(&conntrack, end)? {
            links.send(&socket, end.link, &end.probe())?;
            open.push(*end);
        }
    }

    let deadline = Instant::now() + ANSWER_TIMEOUT;
    while !open.is_empty()
        && let Some(answer) = receive(&socket, deadline)?
    {
        let found = open
            .iter()
            .position(|end| end.here == answer.from && end.there == answer.to);
        let Some(index) = found else {
            continue;
        };

        for &flags in replies(&open[index].probe(), &answer) {
            let segment = Segment {
                from: answer.to,
                to: answer.from,
                sequence: answer.acknowledged,
                acknowledged: answer.sequence,
                flags,
            };
            links.send(&socket, open[index].link, &segment)?;
        }
        if answer.flags & (RST | SYN) != 0 {
            open.swap_remove(index);
        }
    }
    Ok(open)
}

/// Returns the flags of the segments to send after an end's answer.
fn replies(probe: &Segment, answer: &Segment) -> &'static [u8] {
    match answer.flags & (RST | SYN) {
        // If the reset arrives, the end answers the acknowledgement with a reset of its own.
        0 => &[RST, ACK],
        // The end was gone already, and its server takes the probe for a new connection.
        SYN if probe.flags == SYN && answer.acknowledged == probe.sequence + 1 => &[RST],
        _ => &[],
    }
}

/// Whether a client has a new connection with these addresses to a server on another host. This
/// host has deleted the old entry. A segment of the server can create one too, but in the other
/// direction.
fn is_reused(conntrack: &RawSocket, end: &TcpEnd) -> io::Result<bool> {
    if !matches!(end.link, TcpLink::Peer(_) | TcpLink::Gateway(_)) {
        return Ok(false);
    }

    match translated_from(conntrack, Proto::Tcp, end.here, end.there) {
        Ok(destination) => Ok(destination != end.there),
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

/// Accepts the packets on these links that have the ports of an end's answer.
fn filter(ends: &[TcpEnd], links: &Links) -> Vec<SockFilter> {
    // A peer may answer by any carrier.
    let carriers = VXLAN_CARRIERS
        .into_iter()
        .filter_map(|name| if_nametoindex(name).ok());
    let devices: BTreeSet<u32> = links.devices().chain(carriers).collect();

    let mut filter = vec![SockFilter::new(LOAD_WORD, 0, 0, DEVICE)];
    for (index, device) in devices.iter().enumerate() {
        let to_ports = (devices.len() - index) as u8;
        filter.push(SockFilter::new(JUMP_IF_EQUAL, to_ports, 0, *device));
    }
    filter.push(SockFilter::new(RETURN, 0, 0, 0));

    // IPv4 comes first, because a load beyond the end of a packet rejects the packet.
    for (is_ipv4, ip_header) in [(true, 20), (false, 40)] {
        filter.push(SockFilter::new(LOAD_WORD, 0, 0, ip_header));
        for end in ends.iter().filter(|end| end.here.is_ipv4() == is_ipv4) {
            let ports = u32::from(end.here.port()) << 16 | u32::from(end.there.port());
            filter.push(SockFilter::new(JUMP_IF_EQUAL, 0, 1, ports));
            filter.push(SockFilter::new(RETURN, 0, 0, HEADERS as u32));
        }
    }
    filter.push(SockFilter::new(RETURN, 0, 0, 0));
    filter
}
