//! Statistics of a namespace's TCP connections (`tcp_info`) by sock_diag(7). The kernel collects
//! them anyway.

mod refusals;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::time::Duration;

use nix::sys::socket::{SockProtocol, setsockopt, sockopt};
use weft_model::owner::Via;

use crate::linux::netlink::raw::{DUMP, Notifications, RawSocket, attribute, bytes_at};
use crate::linux::system::netns::inside;
use refusals::Refusals;

/// The older request type, which covers both IP versions at once. For `SOCK_DIAG_BY_FAMILY`, the
/// kernel searches the connections of all namespaces once per IP version.
const TCPDIAG_GETSOCK: u16 = 18;
const INET_DIAG_INFO: u16 = 2;
const INET_DIAG_SKV6ONLY: u16 = 11;
/// Multicast groups `SKNLGRP_INET_TCP_DESTROY` and `SKNLGRP_INET6_TCP_DESTROY`.
const ENDED: u32 = 1 << 0 | 1 << 2;
/// Receive buffer in bytes. It holds the events of some thousand ended connections.
const BUFFER: usize = 4 << 20;
/// TCP states from `include/net/tcp_states.h`.
const ESTABLISHED: u8 = 1;
const SYN_SENT: u8 = 2;
const SYN_RECV: u8 = 3;
const FIN_WAIT1: u8 = 4;
const CLOSE_WAIT: u8 = 8;
const LAST_ACK: u8 = 9;
const LISTEN: u8 = 10;
const CLOSING: u8 = 11;
/// Columns of TCP in `/proc/net/snmp`.
const CURRENTLY_ESTABLISHED: usize = 9;
const RETRANSMITTED: usize = 12;
/// Length of `struct inet_diag_sockid`.
const SOCKET_ID: usize = 48;
/// Length of `struct inet_diag_msg`.
const MESSAGE: usize = 4 + SOCKET_ID + 20;

/// One end of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpFlow {
    /// Local address.
    pub here: SocketAddr,
    /// Remote address, as seen from the local end.
    pub there: SocketAddr,
    /// The client's way. A socket does not know it, so callers take it from connection tracking.
    pub via: Via,
    /// Whether the local end is the server. This is assumed if the namespace has a listener at its
    /// port.
    pub is_answering: bool,
    /// Bytes sent and acknowledged.
    pub sent: u64,
    /// Bytes received.
    pub received: u64,
    /// Shortest recent round trip; zero without any. The kernel's average would include the time for
    /// which the other end delays its acknowledgements.
    pub rtt: Duration,
    /// Number of retransmitted segments.
    pub retransmits: u32,
    pub progress: TcpProgress,
}

/// Whether the remote end answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TcpProgress {
    Normal,
    /// An attempt to connect has had no answer for seconds.
    Hanging,
    /// Data has had no acknowledgement for seconds.
    Stuck,
}

impl TcpProgress {
    /// Returns `None` for an attempt that can still succeed in the usual time. `timeouts`: those in
    /// a row. They begin at 1 s for a SYN, and at 200 ms for data.
    fn of(state: u8, timeouts: u8) -> Option<Self> {
        match (state, timeouts) {
            (SYN_SENT, ..2) => None,
            (SYN_SENT, _) => Some(Self::Hanging),
            (ESTABLISHED | CLOSE_WAIT, 4..) => Some(Self::Stuck),
            _ => Some(Self::Normal),
        }
    }
}

/// Whether a listing includes the attempts that hang. Finding them takes milliseconds even in a
/// namespace without connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempts {
    Excluded,
    Included,
}

/// Returns all TCP connections of a namespace.
///
/// # Errors
/// The namespace can't be entered, or the kernel's answer can't be read.
pub fn tcp_flows(netns: BorrowedFd<'_>, attempts: Attempts) -> io::Result<Vec<TcpFlow>> {
    inside(netns, || tcp_flows_here(attempts))?
}

/// Like [`tcp_flows`], for the calling thread's namespace.
pub fn tcp_flows_here(attempts: Attempts) -> io::Result<Vec<TcpFlow>> {
    match attempts {
        Attempts::Excluded => flows_in(&[ESTABLISHED, CLOSE_WAIT]),
        Attempts::Included => flows_in(&[ESTABLISHED, CLOSE_WAIT, SYN_SENT]),
    }
}

/// Like [`tcp_flows_here`], without connections that the remote end has closed.
pub fn tcp_established_here() -> io::Result<Vec<TcpFlow>> {
    flows_in(&[ESTABLISHED])
}

fn flows_in(states: &[u8]) -> io::Result<Vec<TcpFlow>> {
    // An attempt that hangs has repeated its SYN.
    let can_find =
        has_connections()? || (states.contains(&SYN_SENT) && has_counted(RETRANSMITTED)?);
    if !can_find {
        return Ok(Vec::new());
    }

    let mut flows = Vec::new();
    let mut listening = BTreeSet::new();
    let socket = RawSocket::open(SockProtocol::NetlinkSockDiag)?;
    let request = request(&[states, &[LISTEN]].concat(), &[INET_DIAG_INFO]);
    socket.each(TCPDIAG_GETSOCK, DUMP, &request, |answer| {
        match read(answer.body) {
            Some(socket) if socket.state == LISTEN => {
                listening.insert(socket.here.port());
            }
            Some(socket) => flows.extend(flow(answer.body, &socket)),
            None => {}
        }
    })?;

    for flow in &mut flows {
        flow.is_answering = listening.contains(&flow.here.port());
    }
    Ok(flows)
}

/// Receives the final statistics of a namespace's TCP connections. Keeps the namespace alive.
#[derive(Debug)]
pub struct EndedFlows {
    events: RawSocket,
    requests: RawSocket,
    refusals: Refusals,
    /// Ports that have had a listener since this value was created.
    served: BTreeSet<u16>,
}

impl EndedFlows {
    /// Subscribes to the connections of a namespace.
    ///
    /// # Errors
    /// The namespace can't be entered, or the netlink sockets can't be opened.
    pub fn of(netns: BorrowedFd<'_>) -> io::Result<Self> {
        inside(netns, Self::here)?
    }

    /// Like [`Self::of`], for the calling thread's namespace.
    pub fn here() -> io::Result<Self> {
        let events = RawSocket::subscribe(SockProtocol::NetlinkSockDiag, ENDED)?;
        // Unprivileged processes keep the default size.
        let _ = setsockopt(&events, sockopt::RcvBufForce, &BUFFER);
        Ok(Self {
            events,
            requests: RawSocket::open(SockProtocol::NetlinkSockDiag)?,
            refusals: Refusals::here(),
            served: BTreeSet::new(),
        })
    }

    /// Returns the connections that have ended since the last call. Some are missing if there were
    /// more than the buffer holds.
    ///
    /// # Errors
    /// The kernel's notifications can't be read.
    pub fn take(&mut self) -> io::Result<Vec<TcpFlow>> {
        let messages = match self.events.notifications()? {
            Notifications::Messages(messages) => messages,
            // The notifications before the overflow are still in the buffer.
            Notifications::Overflow(mut messages) => {
                let (Notifications::Messages(rest) | Notifications::Overflow(rest)) =
                    self.events.notifications()?;
                messages.extend(rest);
                messages
            }
        };

        let ended = messages
            .iter()
            .filter_map(|message| flow(&message.body, &read(&message.body)?));
        let mut flows: Vec<TcpFlow> = ended.collect();
        self.refusals.restore(&mut flows);
        // Closed listeners have no remote address.
        flows.retain(|flow| flow.there.port() != 0);

        if !flows.is_empty() {
            let listeners = request(&[LISTEN], &[]);
            self.requests
                .each(TCPDIAG_GETSOCK, DUMP, &listeners, |answer| {
                    let port = read(answer.body).map(|socket| socket.here.port());
                    self.served.extend(port);
                })?;
        }
        for flow in &mut flows {
            flow.is_answering = self.served.contains(&flow.here.port());
        }
        Ok(flows)
    }
}

/// A listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listener {
    pub at: SocketAddr,
    /// Whether the accept queue is full, so that the kernel refuses further connections.
    pub is_full: bool,
    /// Connections in the accept queue.
    pub waiting: u32,
    /// Whether a socket on `[::]` refuses IPv4.
    pub is_ipv6_only: bool,
}

/// Returns all TCP listeners of a namespace.
///
/// # Errors
/// The namespace can't be entered, or the kernel's answer can't be read.
pub fn tcp_listeners(netns: BorrowedFd<'_>) -> io::Result<Vec<Listener>> {
    inside(netns, tcp_listeners_here)?
}

/// Like [`tcp_listeners`], for the calling thread's namespace.
pub fn tcp_listeners_here() -> io::Result<Vec<Listener>> {
    let socket = RawSocket::open(SockProtocol::NetlinkSockDiag)?;
    let mut listeners = Vec::new();
    socket.each(TCPDIAG_GETSOCK, DUMP, &request(&[LISTEN], &[]), |answer| {
        listeners.extend(listener(answer.body));
    })?;
    Ok(listeners)
}

fn listener(body: &[u8]) -> Option<Listener> {
    // The socket ID is followed by a timer, the length of the accept queue and its limit
    // (`sk_acceptq_is_full` in `net/sock.h`).
    const WAITING: usize = 4 + SOCKET_ID + 4;
    let waiting = u32::from_ne_bytes(bytes_at(body, WAITING)?);
    let limit = u32::from_ne_bytes(bytes_at(body, WAITING + 4)?);
    Some(Listener {
        at: read(body)?.here,
        is_full: waiting > limit,
        waiting,
        is_ipv6_only: attribute(body.get(MESSAGE..)?, INET_DIAG_SKV6ONLY) == Some(&[1]),
    })
}

/// A connection that the local program has not closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unfinished {
    pub here: SocketAddr,
    pub there: SocketAddr,
    /// The kernel's cookie, which no other socket gets.
    pub id: u64,
    /// False while it is in the queue of a listener.
    pub is_accepted: bool,
}

/// Returns these connections of the calling thread's namespace, also those that the remote end has
/// closed.
pub fn tcp_unfinished_here() -> io::Result<Vec<Unfinished>> {
    let mut found = Vec::new();
    if has_connections()? {
        let socket = RawSocket::open(SockProtocol::NetlinkSockDiag)?;
        let request = request(&[ESTABLISHED, CLOSE_WAIT], &[]);
        socket.each(TCPDIAG_GETSOCK, DUMP, &request, |answer| {
            found.extend(unfinished(answer.body));
        })?;
    }
    Ok(found)
}

fn unfinished(body: &[u8]) -> Option<Unfinished> {
    let Socket { here, there, .. } = read(body)?;
    // The socket ID ends with the cookie, and the message with the inode, which accept(2) creates.
    Some(Unfinished {
        here,
        there,
        id: u64::from_ne_bytes(bytes_at(body, 4 + SOCKET_ID - 8)?),
        is_accepted: bytes_at(body, MESSAGE - 4)? != [0; 4],
    })
}

/// Whether the calling thread's namespace has open connections. This is cheap, whereas listing them
/// takes milliseconds, because the kernel searches the connections of all namespaces.
fn has_connections() -> io::Result<bool> {
    has_counted(CURRENTLY_ESTABLISHED)
}

fn has_counted(column: usize) -> io::Result<bool> {
    let snmp = fs::read_to_string("/proc/thread-self/net/snmp")?;
    let mut lines = snmp.lines().filter(|line| line.starts_with("Tcp: "));
    // The first line has the names.
    let mut values = lines.nth(1).unwrap_or_default().split(' ');
    Ok(values.nth(column) != Some("0"))
}

/// Counts the connections to these ports that a program still serves or will serve: it has not
/// closed them, or the client has not acknowledged all data.
///
/// # Errors
/// The namespace can't be entered, or the kernel's answer can't be read.
pub fn tcp_served(netns: BorrowedFd<'_>, ports: &BTreeSet<u16>) -> io::Result<usize> {
    if ports.is_empty() {
        return Ok(0);
    }

    let states = [ESTABLISHED, SYN_RECV, FIN_WAIT1, CLOSE_WAIT];
    inside(netns, || match local_ends(&states) {
        Ok(ends) => Ok(ends
            .iter()
            .filter(|end| ports.contains(&end.port()))
            .count()),
        // If the kernel can't list the connections, it still counts them, for all ports.
        Err(_) => has_connections().map(usize::from),
    })?
}

/// Whether the namespace has connections that a program has closed while the remote end has not
/// acknowledged all data.
///
/// # Errors
/// The namespace can't be entered, or the kernel's answer can't be read.
pub fn tcp_is_finishing(netns: BorrowedFd<'_>) -> io::Result<bool> {
    let ends = inside(netns, || local_ends(&[FIN_WAIT1, LAST_ACK, CLOSING]))??;
    Ok(!ends.is_empty())
}

/// Whether the namespace has connections that a program has not closed, or that are
/// [finishing](tcp_is_finishing).
///
/// # Errors
/// The namespace can't be entered, or the kernel's answer can't be read.
pub fn tcp_is_open(netns: BorrowedFd<'_>) -> io::Result<bool> {
    let states = [ESTABLISHED, CLOSE_WAIT, FIN_WAIT1, LAST_ACK, CLOSING];
    Ok(!inside(netns, || local_ends(&states))??.is_empty())
}

/// Returns the local addresses of the connections in these states.
fn local_ends(states: &[u8]) -> io::Result<Vec<SocketAddr>> {
    let socket = RawSocket::open(SockProtocol::NetlinkSockDiag)?;
    let mut ends = Vec::new();
    socket.each(TCPDIAG_GETSOCK, DUMP, &request(states, &[]), |answer| {
        ends.extend(read(answer.body).map(|socket| socket.here));
    })?;
    Ok(ends)
}

/// Builds a `struct inet_diag_req` for connections in these states. `attributes` are the additional
/// attributes to return.
fn request(states: &[u8], attributes: &[u16]) -> Vec<u8> {
    let attributes = attributes
        .iter()
        .fold(0, |bits, attribute| bits | 1 << (attribute - 1));

    // The kernel ignores the address family and prefix lengths.
    let mut request = vec![0, 0, 0, attributes];
    request.resize(request.len() + SOCKET_ID, 0);
    let states = states.iter().fold(0u32, |bits, state| bits | 1 << state);
    request.extend(states.to_ne_bytes());
    request.extend([0; 4]);
    request
}

/// A TCP socket in the kernel's answer.
struct Socket {
    state: u8,
    /// Local address.
    here: SocketAddr,
    /// Remote address.
    there: SocketAddr,
}

fn read(body: &[u8]) -> Option<Socket> {
    let family = *body.first()?;
    let state = *body.get(1)?;
    let id = body.get(4..4 + SOCKET_ID)?;
    Some(Socket {
        state,
        here: socket_address(id, family, 4, 0)?,
        there: socket_address(id, family, 20, 2)?,
    })
}

/// Parses one end of a `struct inet_diag_sockid`, given the offsets of its address and port.
fn socket_address(id: &[u8], family: u8, ip_at: usize, port_at: usize) -> Option<SocketAddr> {
    let ip = match i32::from(family) {
        libc::AF_INET => IpAddr::from(bytes_at::<4>(id, ip_at)?),
        _ => IpAddr::from(bytes_at::<16>(id, ip_at)?).to_canonical(),
    };
    let port = u16::from_be_bytes(bytes_at(id, port_at)?);
    Some(SocketAddr::new(ip, port))
}

/// Parses `struct tcp_info`, which is shorter on older kernels.
fn flow(body: &[u8], socket: &Socket) -> Option<TcpFlow> {
    let info = attribute(body.get(MESSAGE..)?, INET_DIAG_INFO)?;
    let min_rtt = Some(u32::from_ne_bytes(bytes_at(info, 148)?)).filter(|rtt| *rtt != u32::MAX);
    Some(TcpFlow {
        here: socket.here,
        there: socket.there,
        via: Via::Host,
        is_answering: false,
        progress: TcpProgress::of(socket.state, *info.get(2)?)?,
        rtt: Duration::from_micros(min_rtt.map_or(0, u64::from)),
        retransmits: u32::from_ne_bytes(bytes_at(info, 100)?),
        sent: u64::from_ne_bytes(bytes_at(info, 120)?),
        received: u64::from_ne_bytes(bytes_at(info, 128)?),
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn both_ends_of_a_connection_are_listed_with_their_traffic() {
        for loopback in ["127.0.0.1:0", "[::1]:0"] {
            let listener = match TcpListener::bind(loopback) {
                // This machine has no IPv6.
                Err(error) if loopback.starts_with('[') => return eprintln!("{error}"),
                made => made.unwrap(),
            };
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (mut server, _) = listener.accept().unwrap();
            client.write_all(&[7; 1000]).unwrap();
            server.read_exact(&mut [0; 1000]).unwrap();
            server.write_all(&[7; 10]).unwrap();
            client.read_exact(&mut [0; 10]).unwrap();
            let flows = tcp_flows_here(Attempts::Excluded).unwrap();
            let (near, far) = (client.local_addr().unwrap(), client.peer_addr().unwrap());
            let end = |here, there| {
                let mut found = flows.iter().filter(|f| f.here == here && f.there == there);
                *found.next().unwrap()
            };
            let (began, answered) = (end(near, far), end(far, near));
            assert!(answered.is_answering && !began.is_answering);
            assert_eq!(answered.received, 1000);
            assert_eq!(began.received, 10);
            assert!(began.sent >= 1000, "{began:?}");
        }
    }

    #[test]
    fn ended_connections_are_reported_with_their_traffic() {
        let mut ended = EndedFlows::here().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (near, far) = (client.local_addr().unwrap(), client.peer_addr().unwrap());
        let (mut server, _) = listener.accept().unwrap();
        client.write_all(&[7; 1000]).unwrap();
        server.read_exact(&mut [0; 1000]).unwrap();
        drop((client, server));
        let end = std::time::Instant::now() + Duration::from_secs(10);
        let mut found = Vec::new();
        while found.len() < 2 {
            assert!(std::time::Instant::now() < end, "{found:?}");
            let flows = ended.take().unwrap().into_iter();
            found.extend(flows.filter(|flow| [near, far].contains(&flow.here)));
            std::thread::yield_now();
        }
        let answered = found.iter().find(|flow| flow.is_answering).unwrap();
        assert_eq!((answered.here, answered.there), (far, near));
        assert!(answered.received >= 1000, "{answered:?}");
    }
}
