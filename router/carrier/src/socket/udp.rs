//! A UDP socket of the underlay.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use quinn_udp::{RecvMeta, UdpSocketState};
use socket2::{Domain, MsgHdr, Protocol, SockAddr, Socket, Type};
use weft_model::underlay::{UdpEnds, UnderlayAddr};

use crate::packet::run::{Fill, Run, Sent};
use crate::socket::backlog::Backlog;
use crate::socket::control::Control;
use crate::system::descriptors::lives_in;
use crate::system::sys::{self, NamespaceOf};

/// A port from which no datagram is ever sent (RFC 863).
const DISCARD_PORT: u16 = 9;
/// Buffer size in bytes, for datagrams that arrive while the threads are busy: about 6 ms at 10
/// Gbit/s.
const SOCKET_BUFFER: libc::c_int = 8 << 20;
/// Milliseconds to wait for a full socket: longer than any queue should be.
const SEND_TIMEOUT_MS: i32 = 100;

/// Maximum number of datagrams that Linux accepts in one send (`UDP_MAX_SEGMENTS` before 6.9).
pub(crate) const MAX_RUN: usize = 64;

/// A UDP socket with its state.
#[derive(Debug)]
pub(crate) struct UdpPort {
    socket: Socket,
    /// The addresses of a connected socket.
    peer: Option<UdpEnds>,
    state: UdpSocketState,
    backlog: Mutex<Backlog>,
    /// Whether a packet should be marked or dropped because the queue is too long.
    congested: AtomicBool,
    /// Whether the queue exceeded its hard limit at the last query.
    overflows: AtomicBool,
}

impl UdpPort {
    /// Opens a socket, or adopts `given` if it is bound to `addr`.
    pub(crate) fn bind(addr: SocketAddr, given: Option<OwnedFd>) -> io::Result<Self> {
        let given = given.map(Socket::from).filter(|s| is_bound_to(s, addr));
        let socket = given.map_or_else(|| bound_to(addr), Ok)?;

        // Only after binding. Otherwise the bind would succeed even if another program uses the
        // port.
        socket.set_reuse_port(true)?;
        Self::set_up(socket, None)
    }

    /// Opens a connected socket for one peer address on the same port. Must be called in the
    /// namespace where this socket was bound.
    pub(crate) fn connected_to(&self, peer: UdpEnds) -> io::Result<Self> {
        let mut bound = self.local_addr()?;
        if let Some(from) = peer.from {
            bound.set_ip(from);
        }

        let socket = unbound(bound)?;
        if !share_namespace(&socket, &self.socket) {
            return Err(io::Error::from(io::ErrorKind::AddrNotAvailable));
        }

        // Linux only allows this for sockets of the same user.
        socket.set_reuse_port(true)?;
        socket.bind(&SockAddr::from(bound))?;
        let port = Self::set_up(socket, Some(peer))?;
        port.socket.connect(&SockAddr::from(peer.to))?;
        Ok(port)
    }

    /// Makes a connected socket refuse to send, and leaves its peer's next datagrams to the other
    /// sockets of the port. Datagrams that it has received remain readable.
    pub(crate) fn retire(&self) {
        let shutdown = self.socket.shutdown(Shutdown::Write);
        if shutdown.is_ok()
            && let Some(peer) = self.peer
        {
            // This fails without a route to the peer, but few datagrams arrive in that case.
            let discard = SocketAddr::new(peer.to.ip(), DISCARD_PORT);
            let _ = self.socket.connect(&SockAddr::from(discard));
        }
    }

    /// Whether datagrams wait to be read.
    pub(crate) fn has_input(&self) -> bool {
        sys::wait_readable([self.as_fd()], 0).is_ok_and(|[readable]| readable)
    }

    fn set_up(socket: Socket, peer: Option<UdpEnds>) -> io::Result<Self> {
        grow(&socket, libc::SO_RCVBUFFORCE, Socket::set_recv_buffer_size);
        grow(&socket, libc::SO_SNDBUFFORCE, Socket::set_send_buffer_size);

        // Forbids fragmentation, and requests ECN fields, GRO and destination addresses.
        let state = UdpSocketState::new((&socket).into())?;
        // weft searches for lost members through the broadcast addresses of the host's links.
        socket.set_broadcast(true)?;

        // Timestamps are not used, and a connected socket knows its address. Errors don't matter:
        // each option was just set, or the kernel lacks it.
        let _ = sys::set_option(socket.as_fd(), libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, 0);
        if let Some(peer) = peer {
            let (level, option) = match peer.to {
                SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_PKTINFO),
                SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
            };
            let _ = sys::set_option(socket.as_fd(), level, option, 0);
        }

        Ok(Self {
            socket,
            peer,
            state,
            backlog: Mutex::new(Backlog::new(Instant::now())),
            overflows: AtomicBool::new(false),
            congested: AtomicBool::new(false),
        })
    }

    /// Lets this host and routers fragment datagrams, for peers that don't measure the path's MTU.
    pub(crate) fn allow_fragments(&self) -> io::Result<()> {
        let set = |level, option, value| sys::set_option(self.as_fd(), level, option, value);
        if self.local_addr()?.is_ipv4() {
            return set(
                libc::IPPROTO_IP,
                libc::IP_MTU_DISCOVER,
                libc::IP_PMTUDISC_DONT,
            );
        }

        set(
            libc::IPPROTO_IPV6,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_PMTUDISC_WANT,
        )?;
        set(libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, 0)
    }

    /// Returns the local address.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        let address = self.socket.local_addr()?.as_socket();
        address.ok_or_else(|| io::Error::from(io::ErrorKind::Unsupported))
    }

    /// Whether the kernel supports UDP_SEGMENT (GSO).
    pub(crate) fn supports_gso(&self) -> bool {
        sys::set_option(self.as_fd(), libc::SOL_UDP, libc::UDP_SEGMENT, 0).is_ok()
    }

    pub(crate) fn set_gro(&self, enabled: bool) -> io::Result<()> {
        sys::set_option(self.as_fd(), libc::SOL_UDP, libc::UDP_GRO, enabled.into())
    }

    /// Sends a run. Waits if the socket's buffer is full.
    pub(crate) fn send(&self, to: impl Into<UdpEnds>, run: Run<'_>) -> io::Result<Sent> {
        let to = to.into();
        let address = SockAddr::from(to.to);
        let result = match self.send_part(&address, to, run) {
            Err(refused) if run.is_many() && is_refusal(&refused) => {
                self.send_singly(to, run)?;
                Ok(Sent::OneByOne)
            }
            result => result.map(|()| Sent::Whole),
        };

        self.watch_backlog(run.bytes.len());
        result
    }

    /// Sends the datagrams of a run one by one. Only these can be fragmented.
    pub(crate) fn send_singly(&self, to: UdpEnds, run: Run<'_>) -> io::Result<()> {
        let address = SockAddr::from(to.to);
        let mut datagrams = run.bytes.chunks(run.stride);
        datagrams.try_for_each(|bytes| self.send_part(&address, to, Run { bytes, ..run }))
    }

    fn watch_backlog(&self, bytes: usize) -> Fill {
        let mut backlog = self.backlog.lock().unwrap_or_else(PoisonError::into_inner);
        let is_congested = backlog.on_sent(Instant::now(), bytes, || {
            sys::unsent(self.as_fd()).unwrap_or(0)
        });
        if is_congested {
            self.congested.store(true, Ordering::Relaxed);
        }

        let fill = backlog.fill();
        self.overflows.store(fill > Fill::Normal, Ordering::Relaxed);
        fill
    }

    pub(crate) fn fill(&self) -> Fill {
        if self.overflows.load(Ordering::Relaxed) {
            // No send updates the backlog while all packets are dropped.
            self.watch_backlog(0)
        } else {
            Fill::Normal
        }
    }

    /// Whether a packet should be marked or dropped. Returns true once.
    pub(crate) fn take_congestion(&self) -> bool {
        self.congested.load(Ordering::Relaxed) && self.congested.swap(false, Ordering::Relaxed)
    }

    fn send_part(&self, address: &SockAddr, to: UdpEnds, run: Run<'_>) -> io::Result<()> {
        loop {
            match self.try_send(address, to, run) {
                Err(err) if err.kind() == io::ErrorKind::WouldBlock => {
                    if !sys::wait_writable(self.socket.as_fd(), SEND_TIMEOUT_MS)? {
                        return Err(err);
                    }
                }
                Err(err) if err.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }

    fn try_send(&self, address: &SockAddr, to: UdpEnds, run: Run<'_>) -> io::Result<()> {
        let segment = run.is_many().then_some(run.stride as u16);
        let bytes = [IoSlice::new(run.bytes)];
        let message = MsgHdr::new().with_buffers(&bytes);

        // With an address, the kernel would look up the route that a connected socket has cached.
        let (message, to) = match self.peer {
            Some(_) => (message, to.to.into()),
            None => (message.with_addr(address), to),
        };

        let control = Control::new(to, run.tos, segment);
        let message = match control.bytes() {
            [] => message,
            bytes => message.with_control(bytes),
        };

        self.socket.sendmsg(&message, 0).map(drop)
    }

    /// Sends one datagram or fails immediately, because the core must not wait.
    pub(crate) fn send_now(&self, to: impl Into<UdpEnds>, datagram: &[u8]) -> io::Result<()> {
        let to = to.into();
        self.try_send(&SockAddr::from(to.to), to, Run::of_one(datagram))
    }

    /// Reads received datagrams.
    pub(crate) fn receive(
        &self,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> io::Result<usize> {
        self.state.recv((&self.socket).into(), buffers, meta)
    }

    /// Returns the sender's address, with the local address that the datagram was sent to.
    pub(crate) fn came_by(&self, meta: &RecvMeta) -> UnderlayAddr {
        match self.peer {
            Some(peer) if peer.to == meta.addr => peer.into(),
            _ => UnderlayAddr::from(UdpEnds {
                to: meta.addr,
                from: meta.dst_ip,
            }),
        }
    }
}

/// Whether the kernel or the device refuses to segment. Linux before 6.13 also returns `EINVAL` for
/// a run whose datagrams are too large. Each of them is then refused on its own, too.
fn is_refusal(err: &io::Error) -> bool {
    let codes = [libc::EIO, libc::EINVAL, libc::EOPNOTSUPP, libc::ENOPROTOOPT];
    err.raw_os_error().is_some_and(|code| codes.contains(&code))
}

impl AsFd for UdpPort {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn bound_to(addr: SocketAddr) -> io::Result<Socket> {
    let socket = unbound(addr)?;
    socket.bind(&SockAddr::from(addr))?;
    Ok(socket)
}

fn unbound(addr: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    Ok(socket)
}

/// Whether both sockets are in the same network namespace.
fn share_namespace(one: &Socket, other: &Socket) -> bool {
    let home = sys::namespace_of(other.as_fd(), NamespaceOf::Socket);
    home.is_ok_and(|home| lives_in(one.as_fd(), NamespaceOf::Socket, home.as_fd()))
}

/// Whether this is a UDP socket on exactly this address and port, in the calling thread's
/// namespace. A previous daemon may have used another port.
fn is_bound_to(socket: &Socket, addr: SocketAddr) -> bool {
    let here = std::fs::File::open("/proc/thread-self/ns/net");
    socket.r#type().is_ok_and(|kind| kind == Type::DGRAM)
        && socket
            .protocol()
            .is_ok_and(|protocol| protocol == Some(Protocol::UDP))
        && socket
            .local_addr()
            .is_ok_and(|bound| bound.as_socket() == Some(addr))
        && here.is_ok_and(|here| lives_in(socket.as_fd(), NamespaceOf::Socket, here.as_fd()))
}

/// Sets the buffer size, beyond the system's limit if that is allowed (CAP_NET_ADMIN).
fn grow(socket: &Socket, force: libc::c_int, fallback: fn(&Socket, usize) -> io::Result<()>) {
    if sys::set_option(socket.as_fd(), libc::SOL_SOCKET, force, SOCKET_BUFFER).is_err() {
        // With a smaller buffer, only bursts lose more datagrams.
        let _ = fallback(socket, SOCKET_BUFFER as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{IpAddr, Ipv4Addr};
    use weft_model::underlay::Offload;

    use crate::packet::offload::Offloads;
    use crate::socket::underlay::tests::{any, received, run_of};

    #[test]
    fn a_run_arrives_as_single_datagrams() {
        let (a, b) = (any().unwrap(), any().unwrap());
        let to = SocketAddr::from((Ipv4Addr::LOCALHOST, b.port()));
        let run: Vec<u8> = (0..5).flat_map(|n| [n; 1000]).chain([9; 10]).collect();
        let sent = a.v4.send(to, run_of(&run, 1000)).unwrap();
        assert!(matches!(sent, Sent::Whole));
        let mut got = Vec::new();
        while got.len() < run.len() {
            let (bytes, stride, _) = received(&b.v4);
            assert!(stride == 1000 || bytes.len() == 10);
            got.extend_from_slice(&bytes);
        }
        assert_eq!(got, run);
    }

    #[test]
    fn ecn_fields_arrive_with_both_ip_versions() {
        let (a, b) = (any().unwrap(), any().unwrap());
        let v6 = |underlay: &'static str| underlay.parse::<IpAddr>().unwrap();
        for (from, to) in [
            (&a.v4, (&b.v4, v6("127.0.0.1"))),
            (a.v6.as_ref().unwrap(), (b.v6.as_ref().unwrap(), v6("::1"))),
        ] {
            let (port, ip) = to;
            let to = SocketAddr::from((ip, b.port()));
            for tos in [0, 1, 2, 3, 0xb8 | 2] {
                let run = Run {
                    bytes: &[tos; 3000],
                    stride: 1000,
                    tos,
                };
                from.send(to, run).unwrap();
            }
            for tos in [0, 1, 2, 3, 2] {
                let (bytes, _, ecn) = received(port);
                assert_eq!((bytes.len(), ecn), (3000, tos));
            }
        }
    }

    #[test]
    fn a_run_that_the_kernel_refuses_is_sent_one_by_one() {
        let (a, b) = (any().unwrap(), any().unwrap());
        // The kernel does not segment without checksums.
        sys::set_option(a.v4.as_fd(), libc::SOL_SOCKET, libc::SO_NO_CHECK, 1).unwrap();
        let to = SocketAddr::from((Ipv4Addr::LOCALHOST, b.port()));
        let run: Vec<u8> = (0..5).flat_map(|n| [n; 1000]).collect();
        let sent = a.v4.send(to, run_of(&run, 1000)).unwrap();
        assert!(matches!(sent, Sent::OneByOne));
        let got: Vec<u8> = (0..5).flat_map(|_| received(&b.v4).0).collect();
        assert_eq!(got, run);
    }

    #[test]
    fn without_gro_datagrams_are_received_one_by_one() {
        let (a, b) = (any().unwrap(), any().unwrap());
        b.use_offloads(&Offloads::new(&[Offload::Gro]));
        let to = SocketAddr::from((Ipv4Addr::LOCALHOST, b.port()));
        a.v4.send(to, run_of(&[7; 3000], 1000)).unwrap();
        for _ in 0..3 {
            assert_eq!(received(&b.v4).0, [7; 1000]);
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn too_large_datagrams_do_not_count_as_a_refusal_to_segment() {
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("needs root");
            let narrow = ["link", "set", "lo", "up", "mtu", "1300"];
            let status = std::process::Command::new("ip").args(narrow).status();
            assert!(status.unwrap().success());
            let underlay = any().unwrap();
            let to = SocketAddr::from((Ipv4Addr::LOCALHOST, underlay.port()));
            let refused = underlay.v4.send(to, run_of(&[7; 14_000], 1400));
            assert_eq!(refused.unwrap_err().raw_os_error(), Some(libc::EMSGSIZE));
            let sent = underlay.v4.send(to, run_of(&[7; 10_000], 1000)).unwrap();
            assert!(matches!(sent, Sent::Whole));
        })
        .join()
        .unwrap();
    }
}
