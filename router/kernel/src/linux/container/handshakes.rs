//! Reads the TCP handshakes that the balancer's rules have caught, and continues them
//! (`lb/src/retry.rs`).

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{SockProtocol, setsockopt, sockopt};
use rustix::net::netdevice::name_to_index;
use socket2::{Domain, Protocol, Socket, Type};
use weft_model::handshake::{Failure, Handshake, Outcome, PROMPT_SEQUENCE};
use weft_model::host::BackendAddr;
use weft_model::layout::{
    DEVICE_MTU, GATEWAY_MAC, HOST_VETH, HOST_VETH_FAR, HOST_VETH_MAC, RETRY_LOG, RETRY_VETH,
    RETRY_VETH_FAR, UNANSWERED, UNTRACKED, choice_mac,
};

use super::segment::{ACK, Offer, RST, SYN, Segment, encode};
use crate::error::{Doing, Result};
use crate::linux::machine::host::Host;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::conntrack::handshake::{abandon, translate};
use crate::linux::netlink::nflog::{Log, Logged};
use crate::linux::netlink::raw::RawSocket;
use crate::linux::netlink::rtnl::VethEnd;
use crate::linux::system::{sys, sysctl};

/// The way of a connection to its backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// From a container, translated in weft's namespace.
    FromContainer,
    /// Through `weft0`, translated in weft's namespace.
    FromHost,
    /// The host has translated it to one of its containers.
    Direct,
}

/// A packet that the rules have logged.
#[derive(Debug)]
pub enum Caught {
    /// A client has repeated its SYN after a refusal. The SYN has gone on.
    Syn(Handshake, Offer),
    /// The packet was dropped. It has an offer if it is a SYN.
    Failure(Failure, Way, Option<Offer>),
}

/// The sockets of one namespace.
struct Sockets {
    log: Log,
    conntrack: RawSocket,
    frames: Socket,
    /// Raw sockets for IPv4 and, if the kernel has it, IPv6.
    routed: Vec<Socket>,
}

pub struct Handshakes {
    netns: Arc<WeftNetns>,
    inside: Sockets,
    on_host: Sockets,
}

impl Handshakes {
    /// Fails while another daemon reads the handshakes.
    pub fn open(netns: Arc<WeftNetns>, host: &Host) -> Result<Self> {
        let doing = || "open the sockets for retries".to_owned();
        Ok(Self {
            inside: netns.run(Sockets::open)?.doing(doing)?,
            on_host: host.run(Sockets::open)?.doing(doing)?,
            netns,
        })
    }

    /// Waits for packets. Returns `None` once `stop` is readable.
    pub fn wait(
        &self,
        stop: BorrowedFd<'_>,
        timeout: Option<Duration>,
    ) -> io::Result<Option<Vec<Caught>>> {
        let fds = [stop, self.on_host.log.as_fd(), self.inside.log.as_fd()];
        if sys::readable(&fds, timeout)?[0] {
            return Ok(None);
        }

        // A SYN passes the host first, so its copy must be known before its refusal inside.
        let inside = self.inside.log.take()?;
        let on_host = self.on_host.log.take()?;
        let host_veth = name_to_index(&self.inside.frames, HOST_VETH_FAR).ok();
        let on_host = on_host.iter().map(|one| read(one, Way::Direct));
        let inside = inside
            .iter()
            .map(|one| match Some(one.device) == host_veth {
                true => read(one, Way::FromHost),
                false => read(one, Way::FromContainer),
            });
        Ok(Some(on_host.chain(inside).flatten().collect()))
    }

    /// Sends the client an acknowledgement of something that it never sent. Linux then repeats its
    /// SYN at once, the first time (`tcp_rcv_synsent_state_process`). Other systems keep their timer.
    pub fn prompt(&self, failure: &Failure, way: Way) -> io::Result<()> {
        // The client answers with a reset at this number, which is far outside of the window.
        let acknowledged = failure.handshake.sequence.wrapping_add(1 << 30);
        self.sockets(way)
            .answer(failure, PROMPT_SEQUENCE, acknowledged, ACK)
    }

    /// Sends the client the refusal that the rules have dropped.
    pub fn refuse(&self, failure: &Failure, way: Way) -> io::Result<()> {
        let acknowledged = failure.handshake.sequence.wrapping_add(1);
        self.sockets(way)
            .answer(failure, 0, acknowledged, RST | ACK)
    }

    /// Sends the client's SYN to `backend`, which stands behind the port `vip`. Does nothing if the
    /// last backend has answered after all.
    pub fn repeat(
        &self,
        failure: &Failure,
        way: Way,
        offer: &Offer,
        vip: SocketAddr,
        backend: BackendAddr,
    ) -> io::Result<()> {
        let Handshake { client, sequence } = failure.handshake;
        let conntrack = &self.sockets(way).conntrack;
        // Connection tracking forgets a refused connection by itself.
        if failure.outcome == Outcome::Unanswered && !abandon(conntrack, client, failure.to)? {
            return Ok(());
        }
        if way == Way::Direct {
            translate(conntrack, client, failure.to, vip)?;
        }

        let syn = Segment {
            from: client,
            to: if way == Way::Direct { vip } else { failure.to },
            sequence,
            acknowledged: 0,
            flags: SYN,
        };
        let (ether_type, packet) = encode(&syn, offer).ok_or(io::ErrorKind::InvalidInput)?;
        let (socket, device) = match way {
            Way::FromContainer => (&self.inside.frames, self.retry_veth()?),
            Way::FromHost | Way::Direct => {
                let socket = &self.on_host.frames;
                (socket, name_to_index(socket, HOST_VETH)?)
            }
        };
        let kind = ether_type.to_be_bytes();
        let frame = [&GATEWAY_MAC[..], &choice_mac(backend), &kind, &packet].concat();
        let to = sys::behind_device(ether_type, device, GATEWAY_MAC)?;
        socket.send_to(&frame, &to).map(drop)
    }

    fn sockets(&self, way: Way) -> &Sockets {
        match way {
            Way::FromContainer | Way::FromHost => &self.inside,
            Way::Direct => &self.on_host,
        }
    }

    /// Returns the index of [`RETRY_VETH_FAR`].
    fn retry_veth(&self) -> io::Result<u32> {
        let index = || name_to_index(&self.inside.frames, RETRY_VETH_FAR);
        if index().is_err() {
            self.netns.ensure_retry_veth().map_err(io::Error::other)?;
        }
        Ok(index()?)
    }
}

impl WeftNetns {
    fn ensure_retry_veth(&self) -> Result<()> {
        let end = |name, mac| VethEnd {
            name,
            mac,
            namespace: None,
        };
        let ends = [
            end(RETRY_VETH, GATEWAY_MAC),
            end(RETRY_VETH_FAR, HOST_VETH_MAC),
        ];
        let doing = || format!("make {RETRY_VETH}");
        self.with(|ns| {
            ns.rtnl
                .add_veth(&ends[0], &ends[1], DEVICE_MTU)
                .doing(doing)?;
            // Only the end that comes up last can send at once.
            for VethEnd { name, .. } in &ends {
                let index = nix::net::if_::if_nametoindex(*name).doing(doing)?;
                ns.rtnl.set_up(index).doing(doing)?;
            }
            Ok(())
        })
    }
}

impl Sockets {
    fn open() -> io::Result<Self> {
        let log = Log::open(RETRY_LOG)?;
        let ipv6 = sysctl::ipv6_available().then_some(Domain::IPV6);
        let mut routed = Vec::new();
        for domain in [Domain::IPV4].into_iter().chain(ipv6) {
            let socket = Socket::new(domain, Type::RAW, Some(Protocol::from(libc::IPPROTO_RAW)))?;
            setsockopt(&socket, sockopt::Priority, &UNTRACKED.cast_signed())?;
            socket.set_nonblocking(true)?;
            routed.push(socket);
        }

        // With protocol 0, it receives nothing.
        let frames = Socket::new(Domain::PACKET, Type::RAW, None)?;
        frames.set_nonblocking(true)?;
        Ok(Self {
            log,
            conntrack: RawSocket::open(SockProtocol::NetlinkNetFilter)?,
            frames,
            routed,
        })
    }

    /// Sends the client a segment from the address that it connected to.
    fn answer(
        &self,
        failure: &Failure,
        sequence: u32,
        acknowledged: u32,
        flags: u8,
    ) -> io::Result<()> {
        let client = failure.handshake.client;
        let segment = Segment {
            from: failure.to,
            to: client,
            sequence,
            acknowledged,
            flags,
        };
        let encoded = encode(&segment, &Offer::default());
        let socket = self.routed.get(usize::from(client.is_ipv6()));
        let ((_, packet), socket) = encoded.zip(socket).ok_or(io::ErrorKind::InvalidInput)?;
        let to = SocketAddr::new(client.ip(), 0);
        socket.send_to(&packet, &to.into()).map(drop)
    }
}

fn read(logged: &Logged, way: Way) -> Option<Caught> {
    let segment = Segment::parse(&logged.packet)?;
    let failure = |handshake, to, outcome| Failure {
        handshake,
        to,
        backend: Ipv4Addr::from_bits(logged.mark),
        outcome,
    };
    if segment.flags & RST != 0 {
        let handshake = Handshake {
            client: segment.to,
            sequence: segment.acknowledged.wrapping_sub(1),
        };
        let failure = failure(handshake, segment.from, Outcome::Refused);
        return Some(Caught::Failure(failure, way, None));
    }

    let handshake = Handshake {
        client: segment.from,
        sequence: segment.sequence,
    };
    let offer = Offer::parse(&logged.packet)?;
    Some(match logged.prefix == UNANSWERED {
        true => Caught::Failure(
            failure(handshake, segment.to, Outcome::Unanswered),
            way,
            Some(offer),
        ),
        false => Caught::Syn(handshake, offer),
    })
}
