//! TCP sockets with suitable options for datagrams: non-blocking, without delay, and with a short
//! timeout.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, TcpKeepalive, Type};

use crate::error::CarrierError;
use crate::socket::{BindAddresses, has_no_ipv6};
use crate::system::descriptors::lives_in;
use crate::system::sys::{self, NamespaceOf};

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 128;
/// A connection breaks after this time without an acknowledgement (RFC 5482). weft should have
/// found another path by then.
const USER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of keepalives. NATs and firewalls forget idle connections; 25 seconds are short enough
/// for all of them.
const KEEPALIVE: Duration = Duration::from_secs(25);
/// Maximum unsent bytes in the kernel. The rest waits in weft's queue, where it can be counted and
/// dropped.
const NOT_SENT: i32 = 128 << 10;

/// Starts connecting.
pub(super) fn dial(to: SocketAddr) -> io::Result<mio::net::TcpStream> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    match socket.connect(&SockAddr::from(to)) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
        _ => {}
    }

    let stream = mio::net::TcpStream::from_std(socket.into());
    tune(&stream)?;
    Ok(stream)
}

/// Sets the socket options.
pub(super) fn tune(stream: &mio::net::TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;

    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(Duration::from_secs(5))
        .with_retries(2);
    socket.set_tcp_keepalive(&keepalive)?;

    sys::set_option(
        stream.as_fd(),
        libc::IPPROTO_TCP,
        libc::TCP_NOTSENT_LOWAT,
        NOT_SENT,
    )
}

/// Returns listeners on these addresses: matching ones from `given`, or new ones. Without IPv6 on
/// the host, there is only one.
pub(super) fn listen(
    port: u16,
    addresses: BindAddresses,
    given: Vec<OwnedFd>,
) -> Result<Vec<Socket>, CarrierError> {
    let mut given: Vec<Socket> = given.into_iter().map(Socket::from).collect();
    let mut listeners = Vec::new();
    for ip in [IpAddr::V4(addresses.v4), IpAddr::V6(addresses.v6)] {
        let addr = SocketAddr::new(ip, port);
        let position = given.iter().position(|socket| listens_at(socket, addr));
        let listener = match position {
            Some(position) => Ok(given.swap_remove(position)),
            None => listen_at(addr),
        };

        match listener {
            Ok(listener) => listeners.push(listener),
            Err(error) if ip.is_ipv6() && has_no_ipv6(&error) => {}
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                return Err(CarrierError::TcpPortTaken { port });
            }
            Err(source) => return Err(CarrierError::Listen { port, source }),
        }
    }
    Ok(listeners)
}

fn listen_at(addr: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Allows connections in TIME_WAIT. An existing listener still causes an error.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;

    socket.bind(&SockAddr::from(addr))?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

/// Whether this is a listener on exactly this address and port, in the calling thread's namespace.
fn listens_at(socket: &Socket, addr: SocketAddr) -> bool {
    let here = std::fs::File::open("/proc/thread-self/ns/net");
    socket.r#type().is_ok_and(|kind| kind == Type::STREAM)
        && socket.is_listener().unwrap_or(false)
        && socket
            .local_addr()
            .is_ok_and(|bound| bound.as_socket() == Some(addr))
        && here.is_ok_and(|here| lives_in(socket.as_fd(), NamespaceOf::Socket, here.as_fd()))
}
