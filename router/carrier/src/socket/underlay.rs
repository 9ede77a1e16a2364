//! The underlay's sockets in the host's namespace: a main UDP socket for each IP version on one
//! port, connected ones for peers, and additional source ports.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use weft_model::underlay::{Offload, OffloadState, UdpEnds};

use crate::error::CarrierError;
use crate::packet::offload::Offloads;
use crate::packet::run::{Fill, Run, Sent};
use crate::socket::id::{Family, SocketId};
use crate::socket::peer_sockets::{PeerSocket, PeerSockets};
use crate::socket::route_sources::RouteSources;
use crate::socket::source_ports::SourcePort;
use crate::socket::tcp::Streams;
use crate::socket::udp::UdpPort;
use crate::socket::{BindAddresses, has_no_ipv6};
use crate::system::sys;

/// A socket that is in use.
#[derive(Debug)]
pub(crate) enum SocketGuard<'a> {
    Main(&'a UdpPort),
    Peer(Arc<PeerSocket>),
}

impl Deref for SocketGuard<'_> {
    type Target = UdpPort;

    fn deref(&self) -> &UdpPort {
        match self {
            SocketGuard::Main(port) => port,
            SocketGuard::Peer(socket) => socket,
        }
    }
}

/// Sockets that only look up routes.
#[derive(Debug)]
struct RouteProbes {
    v4: Socket,
    v6: Option<Socket>,
}

/// Properties of the kernel's route to an address.
struct KernelRoute {
    mtu: u16,
    source: Option<IpAddr>,
}

/// All sockets of the underlay.
#[derive(Debug)]
pub(crate) struct Underlay {
    pub(crate) v4: UdpPort,
    /// `None` if the host has no IPv6.
    pub(crate) v6: Option<UdpPort>,
    /// Connected sockets on the main port.
    pub(crate) peers: PeerSockets,
    port: u16,
    /// Additional source ports.
    further: Vec<SourcePort>,
    pub(crate) streams: Streams,
    probes: Mutex<RouteProbes>,
    pub(crate) route_sources: RouteSources,
}

impl Underlay {
    /// Opens `port` for both IP versions in the calling thread's namespace, or adopts the given
    /// sockets if they match.
    pub(crate) fn bind(
        port: u16,
        addresses: BindAddresses,
        given_v4: Option<OwnedFd>,
        given_v6: Option<OwnedFd>,
        streams: Streams,
    ) -> Result<Self, CarrierError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => CarrierError::PortTaken { port },
            _ => CarrierError::Bind { port, source },
        };

        let v4 = UdpPort::bind((addresses.v4, port).into(), given_v4).map_err(failed)?;
        // Port 0 means any free port, but the same one for both IP versions.
        let port = v4.local_addr().map(|addr| addr.port()).map_err(failed)?;
        let v6 = match UdpPort::bind((addresses.v6, port).into(), given_v6) {
            Ok(v6) => Some(v6),
            Err(err) if has_no_ipv6(&err) => None,
            Err(err) => return Err(failed(err)),
        };

        let probes = RouteProbes {
            v4: probe(Domain::IPV4).map_err(failed)?,
            v6: if v6.is_some() {
                probe(Domain::IPV6).ok()
            } else {
                None
            },
        };

        Ok(Self {
            v4,
            v6,
            peers: PeerSockets::default(),
            port,
            further: Vec::new(),
            streams,
            probes: Mutex::new(probes),
            route_sources: RouteSources::default(),
        })
    }

    /// Opens additional source ports until there are `count`, including the main port.
    pub(crate) fn open_source_ports(
        &mut self,
        count: u8,
        addresses: BindAddresses,
    ) -> Result<(), CarrierError> {
        let v6 = self.v6.is_some().then_some(addresses.v6);
        let further: io::Result<Vec<_>> = (1..count)
            .map(|_| SourcePort::open(addresses.v4, v6))
            .collect();
        self.further = further.map_err(|source| CarrierError::Bind { port: 0, source })?;
        Ok(())
    }

    /// Returns the number of source ports besides the main port.
    pub(crate) fn further_source_ports(&self) -> u8 {
        self.further.len() as u8
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Returns the sockets of the main port and of the additional source ports.
    fn ports(&self) -> impl Iterator<Item = &UdpPort> {
        (0..=self.further_source_ports()).flat_map(move |source| {
            Family::ALL
                .into_iter()
                .filter_map(move |family| self.socket(family, source))
        })
    }

    /// Applies the offload settings, and switches off offloads that the kernel does not support.
    pub(crate) fn use_offloads(&self, offloads: &Offloads) {
        if !self.ports().all(UdpPort::supports_gso) {
            offloads.step_down(Offload::Gso, OffloadState::Absent);
        }
        self.set_gro(offloads);
    }

    pub(crate) fn set_gro(&self, offloads: &Offloads) {
        let enabled = offloads.is_on(Offload::Gro);
        let result = self.try_set_gro(enabled);
        if enabled && result.is_err() {
            offloads.step_down(Offload::Gro, OffloadState::Absent);
        }
    }

    fn try_set_gro(&self, enabled: bool) -> io::Result<()> {
        for port in self.ports() {
            port.set_gro(enabled)?;
        }
        self.peers.set_gro(enabled)
    }

    /// Duplicates the descriptors of both main sockets.
    pub(crate) fn sockets(&self) -> io::Result<(OwnedFd, Option<OwnedFd>)> {
        let v4 = self.v4.as_fd().try_clone_to_owned()?;
        let v6 = self.v6.as_ref().map(|v6| v6.as_fd().try_clone_to_owned());
        Ok((v4, v6.transpose()?))
    }

    /// Sends a run from this source port. Waits if the socket's buffer is full.
    pub(crate) fn send_run(
        &self,
        to: impl Into<UdpEnds>,
        source: u8,
        run: Run<'_>,
    ) -> io::Result<Sent> {
        let to = to.into();
        if let Some(socket) = self.connected_socket(to, source) {
            match socket.send(to, run) {
                Ok(sent) => return Ok(sent),
                // The call has already waited long enough.
                Err(full) if full.kind() == io::ErrorKind::WouldBlock => return Err(full),
                // Other errors may only concern the connected socket, such as an old ICMP message
                // or a source address that no longer exists.
                Err(_) => {}
            }
        }

        self.leaving(to.to, source)?.send(to, run)
    }

    /// Whether the queue to `to` was too long. Returns true once for each packet that should be
    /// marked or dropped.
    pub(crate) fn was_congested(&self, to: UdpEnds, source: u8) -> bool {
        let connected = self.connected_socket(to, source);
        connected.is_some_and(|socket| socket.take_congestion())
            || self
                .leaving(to.to, source)
                .is_ok_and(UdpPort::take_congestion)
    }

    /// How far the queue to `to` exceeds its limit.
    pub(crate) fn fill_towards(&self, to: UdpEnds, source: u8) -> Fill {
        match self.connected_socket(to, source) {
            Some(socket) => socket.fill(),
            None => self
                .leaving(to.to, source)
                .map_or(Fill::Normal, UdpPort::fill),
        }
    }

    /// Returns the peer's connected socket. These only exist for the main port.
    fn connected_socket(&self, to: UdpEnds, source: u8) -> Option<Arc<PeerSocket>> {
        if source == 0 {
            self.peers.towards(to)
        } else {
            None
        }
    }

    /// Keeps connected sockets for exactly these addresses. With `ask_routes`, sockets with an
    /// outdated source address are replaced.
    pub(crate) fn reconcile_peer_sockets(&self, wanted: &[UdpEnds], ask_routes: bool) {
        if ask_routes {
            self.route_sources.forget();
        }

        self.peers.reconcile(
            wanted,
            |to| self.socket(Family::of(to), 0),
            |to| self.path_source(to),
            ask_routes,
        );
    }

    /// Returns the socket with this ID, if it still exists.
    pub(crate) fn socket_by_id(&self, id: SocketId) -> Option<SocketGuard<'_>> {
        match id.number {
            0 => self.socket(id.family, 0).map(SocketGuard::Main),
            _ => self.peers.get(id).map(SocketGuard::Peer),
        }
    }

    /// Returns the main socket for `to`.
    pub(crate) fn towards(&self, to: SocketAddr) -> io::Result<&UdpPort> {
        self.leaving(to, 0)
    }

    /// Returns the socket for `to` with this source port.
    pub(crate) fn leaving(&self, to: SocketAddr, source: u8) -> io::Result<&UdpPort> {
        self.socket(Family::of(to), source)
            .ok_or_else(|| io::Error::from(io::ErrorKind::AddrNotAvailable))
    }

    /// Returns the socket of an IP version and source port, if it exists.
    pub(crate) fn socket(&self, family: Family, source: u8) -> Option<&UdpPort> {
        let (v4, v6) = match usize::from(source).checked_sub(1) {
            None => (&self.v4, &self.v6),
            Some(number) => {
                let further = self.further.get(number)?;
                (&further.v4, &further.v6)
            }
        };
        match family {
            Family::V4 => Some(v4),
            Family::V6 => v6.as_ref(),
        }
    }

    /// Returns the MTU of the kernel's route between these ends. The kernel lowers it after "packet
    /// too big" messages.
    pub(crate) fn path_mtu(&self, to: impl Into<UdpEnds>) -> Option<u16> {
        let UdpEnds { to, from } = to.into();
        let Some(from) = from else {
            return self.look_up(to).map(|route| route.mtu);
        };

        let socket = probe(Domain::for_address(to)).ok()?;
        socket.bind(&SocketAddr::new(from, 0).into()).ok()?;
        ask_route(&socket, to).map(|route| route.mtu)
    }

    /// Returns the local address from which datagrams between these ends are sent.
    pub(crate) fn path_source(&self, to: impl Into<UdpEnds>) -> Option<IpAddr> {
        let UdpEnds { to, from } = to.into();
        from.or_else(|| self.look_up(to)?.source)
    }

    fn look_up(&self, to: SocketAddr) -> Option<KernelRoute> {
        let probes = self.probes.lock().unwrap_or_else(PoisonError::into_inner);
        let socket = match to.ip() {
            IpAddr::V4(_) => &probes.v4,
            IpAddr::V6(_) => probes.v6.as_ref()?,
        };

        // Otherwise the socket would keep its first source address.
        sys::disconnect(socket.as_fd()).ok()?;
        ask_route(socket, to)
    }
}

/// Returns MTU and source address of the route from `socket` to `to`. Connecting a datagram socket
/// sends nothing but looks up the route.
fn ask_route(socket: &Socket, to: SocketAddr) -> Option<KernelRoute> {
    let (level, option) = match to.ip() {
        IpAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_MTU),
        IpAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_MTU),
    };
    socket.connect(&SockAddr::from(to)).ok()?;

    let mtu = sys::option(socket.as_fd(), level, option).ok()?;
    let source = socket.local_addr().ok().and_then(|addr| addr.as_socket());
    Some(KernelRoute {
        mtu: u16::try_from(mtu).unwrap_or(u16::MAX),
        source: source.map(|addr| addr.ip()),
    })
}

fn probe(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::io::IoSliceMut;
    use std::net::{Ipv4Addr, Ipv6Addr};

    use quinn_udp::RecvMeta;

    use crate::socket::unused_port::{unused_port, wait_until_unused};

    const LOOPBACK: BindAddresses = BindAddresses {
        v4: Ipv4Addr::LOCALHOST,
        v6: Ipv6Addr::LOCALHOST,
    };

    fn streams() -> Streams {
        Streams::open(None, LOOPBACK, Vec::new()).unwrap().0
    }

    pub(crate) fn any() -> Result<Underlay, CarrierError> {
        any_on(LOOPBACK)
    }

    pub(crate) fn any_on(addresses: BindAddresses) -> Result<Underlay, CarrierError> {
        Underlay::bind(unused_port(), addresses, None, None, streams())
    }

    pub(crate) fn run_of(bytes: &[u8], stride: usize) -> Run<'_> {
        Run {
            bytes,
            stride,
            tos: 0,
        }
    }

    /// Receives once, as the kernel delivers it. Returns the data, the length of each datagram, and
    /// the ECN field.
    pub(crate) fn received(port: &UdpPort) -> (Vec<u8>, usize, u8) {
        let mut buffer = vec![0; 65536];
        let mut meta = [RecvMeta::default()];
        assert_eq!(sys::wait_readable([port.as_fd()], 2000).unwrap(), [true]);
        let mut buffers = [IoSliceMut::new(&mut buffer)];
        assert_eq!(port.receive(&mut buffers, &mut meta).unwrap(), 1);
        buffer.truncate(meta[0].len);
        (buffer, meta[0].stride, meta[0].ecn.map_or(0, |e| e as u8))
    }

    #[test]
    fn gro_is_switched_on_all_source_ports() {
        let mut underlay = any().unwrap();
        underlay.open_source_ports(3, LOOPBACK).unwrap();

        for (disabled, expected) in [(vec![Offload::Gro], 0), (Vec::new(), 1)] {
            underlay.set_gro(&Offloads::new(&disabled));
            for source in 0..3 {
                let socket = underlay.socket(Family::V4, source).unwrap();
                let gro = sys::option(socket.as_fd(), libc::SOL_UDP, libc::UDP_GRO).unwrap();
                assert_eq!(gro, expected, "source port {source}");
            }
        }
    }
    #[test]
    fn a_port_in_use_is_reported() {
        let first = any().unwrap();
        let again = Underlay::bind(first.port(), LOOPBACK, None, None, streams());
        assert!(matches!(again, Err(CarrierError::PortTaken { port }) if port == first.port()));
    }

    #[test]
    #[ignore = "needs root"]
    fn sockets_of_a_previous_carrier_are_adopted_with_their_datagrams() {
        let (first, sender) = (any().unwrap(), any().unwrap());
        let port = first.port();
        let to = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        sender.v4.send_now(to, b"waits").unwrap();
        let (v4, v6) = first.sockets().unwrap();
        drop(first);
        let next = Underlay::bind(port, LOOPBACK, Some(v4), v6, streams()).unwrap();
        assert_eq!(next.port(), port);
        let (mut buffer, mut meta) = (vec![0; 100], [RecvMeta::default()]);
        let mut buffers = [IoSliceMut::new(&mut buffer)];
        assert_eq!(next.v4.receive(&mut buffers, &mut meta).unwrap(), 1);
        assert_eq!(&buffer[..meta[0].len], b"waits");
    }

    #[test]
    fn a_socket_on_another_port_is_not_adopted() {
        let first = any().unwrap();
        let (v4, v6) = first.sockets().unwrap();
        let port = first.port();
        drop(first);
        let other = any().unwrap();
        assert_ne!(other.port(), port);
        let (own4, _) = other.sockets().unwrap();
        drop(other);
        // Two unusable descriptors: a socket on another port, and a file that is not a socket.
        let null = std::fs::File::open("/dev/null").unwrap();
        drop((v4, v6));
        wait_until_unused(port);
        let next =
            Underlay::bind(port, LOOPBACK, Some(own4), Some(null.into()), streams()).unwrap();
        assert_eq!(next.port(), port);
        let bound = next.v4.local_addr().unwrap();
        assert_eq!(bound, (Ipv4Addr::LOCALHOST, port).into());
    }

    #[test]
    fn the_route_s_mtu_and_source_address_are_found() {
        let underlay = any().unwrap();
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 9));
        // 65,536 does not fit in 16 bits, so the largest number is returned.
        assert_eq!(underlay.path_mtu(local), Some(u16::MAX));
        assert_eq!(underlay.path_source(local), Some(local.ip()));
    }
}
