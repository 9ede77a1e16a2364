//! Finds the addresses of refused connections. When connect(2) returns an error, the kernel clears
//! the socket's remote port and local address (`tcp_disconnect` in `net/ipv4/tcp.c`). The server's
//! reset still has both, so raw sockets receive a copy of it. While they are open, the kernel
//! clones the descriptor of each incoming TCP packet for their filter.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use libc::{BPF_B, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET, BPF_W};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use super::TcpFlow;
use crate::linux::netlink::raw::bytes_at;

/// The longest IPv4 header, and the ports.
const CAPTURED: usize = 60 + 4;
/// Most resets that one reading takes from a socket.
const MAX_RESETS: usize = 1024;

/// Local and remote address, by what the socket keeps: its own port and the server's IP address.
type Ends = BTreeMap<(u16, IpAddr), (SocketAddr, SocketAddr)>;

#[derive(Debug)]
pub(super) struct Refusals {
    sockets: Vec<Socket>,
    /// Resets of the previous reading, whose sockets may have ended after it.
    previous: Ends,
}

impl Refusals {
    /// Watches the calling thread's namespace. Finds nothing without the right to raw sockets.
    pub(super) fn here() -> Self {
        let sockets = [Domain::IPV4, Domain::IPV6]
            .into_iter()
            .flat_map(open)
            .collect();
        Self {
            sockets,
            previous: Ends::new(),
        }
    }

    /// Completes the ended sockets that were refused.
    pub(super) fn restore(&mut self, ended: &mut [TcpFlow]) {
        let resets = self
            .sockets
            .iter()
            .flat_map(|socket| std::iter::from_fn(|| receive(socket)).take(MAX_RESETS));
        let latest: Ends = resets
            .map(|(here, there)| ((here.port(), there.ip()), (here, there)))
            .collect();

        for flow in ended.iter_mut().filter(|flow| flow.there.port() == 0) {
            let key = (flow.here.port(), flow.there.ip());
            if let Some(ends) = latest.get(&key).or(self.previous.get(&key)) {
                (flow.here, flow.there) = *ends;
            }
        }
        self.previous = latest;
    }
}

fn open(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::RAW, Some(Protocol::TCP))?;
    socket.attach_filter(&filter(domain))?;
    if domain == Domain::IPV6 {
        setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    }
    Ok(socket)
}

/// Accepts the answer to a SYN at a closed port (RFC 9293 §3.10.7.1).
fn filter(domain: Domain) -> [SockFilter; 7] {
    const SEQUENCE: u32 = 4;
    const FLAGS: u32 = 13;
    const RST_ACK: u32 = 0x14;
    let instruction = |code: u32, if_false, value| SockFilter::new(code as u16, 0, if_false, value);

    // Only IPv4 sockets get the IP header.
    let header_length = if domain == Domain::IPV4 {
        BPF_B | BPF_MSH
    } else {
        BPF_IMM
    };
    [
        instruction(BPF_LDX | header_length, 0, 0),
        instruction(BPF_LD | BPF_B | BPF_IND, 0, FLAGS),
        instruction(BPF_JMP | BPF_JEQ, 3, RST_ACK),
        instruction(BPF_LD | BPF_W | BPF_IND, 0, SEQUENCE),
        instruction(BPF_JMP | BPF_JEQ, 1, 0),
        instruction(BPF_RET, 0, u32::MAX),
        instruction(BPF_RET, 0, 0),
    ]
}

/// Returns the local and the remote address of the next reset.
fn receive(socket: &Socket) -> Option<(SocketAddr, SocketAddr)> {
    let mut packet = [0; CAPTURED];
    let mut control = nix::cmsg_space!(libc::in6_pktinfo);
    let mut buffers = [IoSliceMut::new(&mut packet)];
    let message = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut buffers,
        Some(&mut control),
        MsgFlags::MSG_DONTWAIT,
    )
    .ok()?;
    let sender = message.address?;

    let (here, there, tcp): (IpAddr, IpAddr, usize) = match message.cmsgs().ok()?.next() {
        Some(ControlMessageOwned::Ipv6PacketInfo(info)) => (
            info.ipi6_addr.s6_addr.into(),
            sender.as_sockaddr_in6()?.ip().into(),
            0,
        ),
        _ => {
            const DESTINATION: usize = 16;
            let here = bytes_at::<4>(&packet, DESTINATION)?;
            (
                here.into(),
                sender.as_sockaddr_in()?.ip().into(),
                4 * usize::from(packet[0] & 0xf),
            )
        }
    };
    let port = |offset| bytes_at(&packet, tcp + offset).map(u16::from_be_bytes);
    Some(((here, port(2)?).into(), (there, port(0)?).into()))
}
