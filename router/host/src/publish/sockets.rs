//! Binds published ports, and asks the kernel for the host's addresses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use weft_model::Proto;
use weft_model::objects::{ClosedPorts, Obstacle, Published};

use crate::system::port_owner::owner;

/// Binds a single port.
pub(super) fn bind(published: Published) -> io::Result<Socket> {
    let Published {
        proto, addr, port, ..
    } = published;
    let any6 = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    match addr {
        Some(addr) => bind_one(proto, addr, port),
        // One socket for both IP versions, or IPv4 only if the kernel has no IPv6.
        None => match bind_one(proto, any6, port) {
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                bind_one(proto, IpAddr::V4(Ipv4Addr::UNSPECIFIED), port)
            }
            other => other,
        },
    }
}

fn bind_one(proto: Proto, addr: IpAddr, port: u16) -> io::Result<Socket> {
    let (kind, protocol) = match proto {
        Proto::Tcp => (Type::STREAM, Protocol::TCP),
        Proto::Udp => (Type::DGRAM, Protocol::UDP),
    };
    let socket = Socket::new(
        Domain::for_address(SocketAddr::new(addr, port)),
        kind,
        Some(protocol),
    )?;

    if addr == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        socket.set_only_v6(false)?;
    } else if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    match proto {
        // Allows binding while earlier connections are in TIME_WAIT. An active listener still
        // causes an error.
        Proto::Tcp => socket.set_reuse_address(true)?,
        Proto::Udp => {}
    }

    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::from(SocketAddr::new(addr, port)))?;
    Ok(socket)
}

pub(super) fn port_of(socket: &Socket) -> Option<u16> {
    socket.local_addr().ok()?.as_socket().map(|at| at.port())
}

/// Returns the program or the error that prevents binding this port. It blocks.
pub fn port_holder(port: Published) -> Option<ClosedPorts> {
    let error = bind(port).err()?;
    let obstacle = refused_by_kernel(&error).unwrap_or_else(|| program_at(port));
    Some(ClosedPorts::new(port.span(), port.addr, obstacle))
}

/// Searches all processes for the one that uses this port.
pub(super) fn program_at(port: Published) -> Obstacle {
    owner(port.proto, port.port).map_or(Obstacle::UnknownProgram, Obstacle::Program)
}

/// Returns `None` if the error of [`bind`] means that a program has the port.
pub(super) fn refused_by_kernel(error: &io::Error) -> Option<Obstacle> {
    let is_in_use = error.kind() == io::ErrorKind::AddrInUse;
    (!is_in_use).then(|| Obstacle::Other(format!("the kernel refuses it ({error})")))
}

/// Whether the address belongs to this host. Ports published at other hosts' addresses are served
/// there.
pub fn is_here(addr: IpAddr) -> bool {
    let switch = match addr {
        IpAddr::V4(_) => "/proc/sys/net/ipv4/ip_nonlocal_bind",
        IpAddr::V6(_) => "/proc/sys/net/ipv6/ip_nonlocal_bind",
    };
    let bound = UdpSocket::bind((addr, 0));
    if bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable) {
        return false;
    }

    // With this switch, which is common beside keepalived, the kernel binds any address.
    let binds_any = std::fs::read(switch).is_ok_and(|value| !value.starts_with(b"0"));
    !binds_any || addr.is_loopback() || is_on_interface(addr)
}

fn is_on_interface(addr: IpAddr) -> bool {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    all.filter_map(|interface| interface.address)
        .any(|own| match addr {
            IpAddr::V4(ip) => own.as_sockaddr_in().is_some_and(|own| own.ip() == ip),
            IpAddr::V6(ip) => own.as_sockaddr_in6().is_some_and(|own| own.ip() == ip),
        })
}
