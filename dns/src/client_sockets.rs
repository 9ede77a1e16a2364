//! Gives each client that causes a backlog its own socket, so that it fills only its own queue.
//!
//! The socket has the server's address, and is connected to port 0 of the client. Linux then
//! prefers it for datagrams from any port of that client. The sockets end with the server, so the
//! next daemon inherits only the shared socket.
//!
//! INVARIANT: a query is identified and answered by its own source address, never by the socket
//! that it arrived on. Between `bind` and `connect`, a socket also receives other clients' queries.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Instant;

use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, bind, setsockopt, socket, sockopt,
};

use crate::datagrams::MAX_DATAGRAMS;
use crate::overflow::Overflow;

/// Queue of the shared socket in bytes, which the kernel doubles. It holds the queries that arrive
/// before their sender has its own socket: about ten thousand.
const SHARED_QUEUE: usize = 4 << 20;
/// Number of queries in one batch from which a client is heavy. A resolver library sends fewer for
/// one name.
const MIN_BACKLOG: usize = 4;

/// Calls [`unbound_socket`] in the network namespace of the server's sockets.
pub type SocketSource = Arc<dyn Fn(IpAddr) -> io::Result<OwnedFd> + Send + Sync>;

/// Creates a UDP socket for the IP version of this address.
pub fn unbound_socket(ip: IpAddr) -> io::Result<OwnedFd> {
    let family = match ip {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    Ok(socket(family, SockType::Datagram, flags, None)?)
}

/// Lets clients' sockets have the address of the shared socket, and enlarges its queue.
pub(crate) fn prepare_shared(shared: &UdpSocket) -> nix::Result<()> {
    setsockopt(shared, sockopt::ReuseAddr, &true)?;
    // Without privileges, `net.core.rmem_max` is the limit.
    setsockopt(shared, sockopt::RcvBufForce, &SHARED_QUEUE)
        .or_else(|_| setsockopt(shared, sockopt::RcvBuf, &SHARED_QUEUE))
}

/// Returns the clients that cause a backlog, from the senders of one batch of queries.
pub(crate) fn heavy_senders(senders: &mut [IpAddr]) -> Vec<IpAddr> {
    if senders.len() < MAX_DATAGRAMS {
        return Vec::new();
    }

    senders.sort_unstable();
    senders
        .chunk_by(|a, b| a == b)
        .filter(|queries| queries.len() >= MIN_BACKLOG)
        .map(|queries| queries[0])
        .collect()
}

pub(crate) struct ClientSocket {
    pub(crate) client: IpAddr,
    /// Never blocks, so a client that takes its replies slowly delays nobody.
    pub(crate) socket: Arc<UdpSocket>,
    pub(crate) overflow: Overflow,
    pub(crate) last_query: Instant,
}

impl ClientSocket {
    pub(crate) fn open(
        source: &SocketSource,
        server: SocketAddr,
        client: IpAddr,
    ) -> io::Result<Self> {
        let socket = UdpSocket::from(source(server.ip())?);
        let overflow = Overflow::of(&socket);
        setsockopt(&socket, sockopt::ReuseAddr, &true)?;
        bind(socket.as_raw_fd(), &SockaddrStorage::from(server))?;
        socket.connect((client, 0))?;

        Ok(Self {
            client,
            socket: Arc::new(socket),
            overflow,
            last_query: Instant::now(),
        })
    }

    /// Leaves further queries to the shared socket. Queued ones can still be read.
    pub(crate) fn detach(&self) -> io::Result<()> {
        // No query comes from the server's own port.
        self.socket.connect(self.socket.local_addr()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_senders_of_a_backlog_are_heavy() {
        let heavy = IpAddr::from([10, 32, 0, 2]);
        let mut senders = [heavy; MAX_DATAGRAMS];
        senders[3..5].fill([10, 32, 0, 3].into());
        assert_eq!(heavy_senders(&mut senders), [heavy]);
        assert!(heavy_senders(&mut senders[1..]).is_empty());
    }

    #[test]
    fn client_has_its_own_queue_until_it_is_detached() {
        let [shared, heavy, other] =
            ["127.0.0.1:0", "127.0.0.2:0", "127.0.0.3:0"].map(|at| UdpSocket::bind(at).unwrap());
        prepare_shared(&shared).unwrap();
        let server = shared.local_addr().unwrap();
        let source: SocketSource = Arc::new(unbound_socket);
        let own = ClientSocket::open(&source, server, [127, 0, 0, 2].into()).unwrap();
        own.socket.set_nonblocking(false).unwrap();

        let mut buffer = [0; 8];
        heavy.send_to(b"1", server).unwrap();
        other.send_to(b"22", server).unwrap();
        assert_eq!(shared.recv(&mut buffer).unwrap(), 2);

        own.detach().unwrap();
        heavy.send_to(b"333", server).unwrap();
        assert_eq!(shared.recv(&mut buffer).unwrap(), 3);
        assert_eq!(own.socket.recv(&mut buffer).unwrap(), 1);
    }
}
