//! Test packets from the calling thread's namespace: a TCP connection, a UDP packet or an echo
//! request (RFC 792, RFC 4443).

use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use crate::system::socket_timeout::is_timeout;
use socket2::{Domain, Protocol, Socket, Type};
use weft_model::reach::Traffic;
use weft_model::{Proto, checksum};

/// Within the cluster, replies take milliseconds. TCP repeats a lost SYN after one second, which
/// must still count.
const TIMEOUT: Duration = Duration::from_millis(1200);
/// How long to wait for an ICMP error after a UDP packet. Servers need not answer an empty packet.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(300);
/// Interval between echo requests.
const ECHO_INTERVAL: Duration = Duration::from_millis(350);

/// Result of a test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Answered after this time.
    Answered(Duration),
    /// A UDP packet was sent and not rejected.
    Taken,
    Refused,
    /// The packet can't be sent, for this reason.
    Unreachable(String),
    /// No reply.
    Silent,
}

/// Sends a test from the calling thread's namespace and waits for the reply.
pub fn ask(to: IpAddr, traffic: Traffic) -> Outcome {
    let begin = Instant::now();
    let outcome = match traffic {
        Traffic::Port(Proto::Tcp, port) => {
            let to = SocketAddr::new(to, port);
            TcpStream::connect_timeout(&to, TIMEOUT).map(|_| Outcome::Answered(begin.elapsed()))
        }
        Traffic::Port(Proto::Udp, port) => send(SocketAddr::new(to, port)).map(|()| Outcome::Taken),
        Traffic::Echo => echo(to, 0).map(|()| Outcome::Answered(begin.elapsed())),
    };

    outcome.unwrap_or_else(|error| match error.kind() {
        ErrorKind::ConnectionRefused => Outcome::Refused,
        ErrorKind::TimedOut | ErrorKind::WouldBlock => Outcome::Silent,
        _ if error.raw_os_error() == Some(libc::EPERM) => {
            Outcome::Unreachable("a firewall rule for outgoing packets drops it".to_owned())
        }
        _ => Outcome::Unreachable(error.to_string()),
    })
}

/// Tests whether a TCP port is open, and resets the connection before its handshake is complete. So
/// the server does not see it: MySQL blocks a host after a hundred connections without a login.
pub(crate) fn half_open(to: SocketAddr, timeout: Duration) -> io::Result<()> {
    half_opening_socket(to)?.connect_timeout(&to.into(), timeout)
}

/// Returns a socket that the server does not see if it is closed right after connecting.
pub(crate) fn half_opening_socket(to: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    // Linux then delays the handshake's last ACK (`tcp_rcv_synsent_state_process`).
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(socket)
}

/// Returns the source address of packets to `to`, without sending any.
pub(crate) fn source_for(to: IpAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((any(to), 0))?;
    socket.connect((to, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Sends an empty UDP packet, which has no meaning in any protocol.
fn send(to: SocketAddr) -> io::Result<()> {
    let socket = UdpSocket::bind((any(to.ip()), 0))?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(REFUSAL_TIMEOUT))?;
    socket.send(&[])?;
    match socket.recv(&mut [0; 64]) {
        Err(error) if !is_timeout(&error) => Err(error),
        _ => Ok(()),
    }
}

fn any(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Whether an IP packet of this length, in bytes, arrives and returns. It is only fragmented if
/// the path asks for that.
pub fn echoes(to: IpAddr, bytes: u16) -> bool {
    let headers = if to.is_ipv6() { 40 } else { 20 };
    echo(to, bytes.saturating_sub(headers)).is_ok()
}

/// Sends echo requests until one is answered. `length`: least length of the ICMP message, in bytes.
fn echo(to: IpAddr, length: u16) -> io::Result<()> {
    let (domain, protocol) = match to {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let mut socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    socket.connect(&SocketAddr::new(to, 0).into())?;

    let nonce: [u8; 8] = rand::random();
    let end = Instant::now() + TIMEOUT;
    let mut buffer = vec![0; 256 + usize::from(length)];
    while Instant::now() < end {
        socket.send(&request(to.is_ipv6(), &nonce, length))?;
        let next_request = (Instant::now() + ECHO_INTERVAL).min(end);
        while let Some(left) = next_request.checked_duration_since(Instant::now()) {
            socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
            match socket.read(&mut buffer) {
                Ok(length) if is_reply(to.is_ipv6(), &nonce, &buffer[..length]) => return Ok(()),
                Err(error) if is_timeout(&error) => break,
                // The path is narrower and says so. The kernel fragments the next request.
                Err(error) if error.raw_os_error() == Some(libc::EMSGSIZE) => break,
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// Type, code, checksum, identifier, sequence number, data. The kernel computes the checksum of
/// ICMPv6 only.
fn request(is_ipv6: bool, nonce: &[u8; 8], length: u16) -> Vec<u8> {
    let mut packet = vec![if is_ipv6 { 128 } else { 8 }, 0, 0, 0];
    packet.extend(&nonce[..2]);
    packet.extend([0, 1]);
    packet.extend(nonce);
    packet.resize(packet.len().max(usize::from(length & !1)), 0);

    if !is_ipv6 {
        let sum = checksum::of(&packet);
        packet[2..4].copy_from_slice(&sum);
    }
    packet
}

/// A raw IPv4 socket also returns the IP header.
fn is_reply(is_ipv6: bool, nonce: &[u8; 8], packet: &[u8]) -> bool {
    let (kind, header) = match (is_ipv6, packet.first()) {
        (true, _) => (129, 0),
        (false, Some(first)) => (0, usize::from(first & 15) * 4),
        (false, None) => return false,
    };
    let message = packet.get(header..).unwrap_or_default();
    message.first() == Some(&kind) && message.get(8..16) == Some(nonce)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[test]
    fn listener_answers_and_free_port_refuses() {
        let listener = TcpListener::bind((HERE, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let outcome = ask(HERE, Traffic::Port(Proto::Tcp, port));
        assert!(matches!(outcome, Outcome::Answered(_)), "{outcome:?}");
        drop(listener);
        assert_eq!(ask(HERE, Traffic::Port(Proto::Tcp, port)), Outcome::Refused);
        let server = UdpSocket::bind((HERE, 0)).unwrap();
        let port = server.local_addr().unwrap().port();
        assert_eq!(ask(HERE, Traffic::Port(Proto::Udp, port)), Outcome::Taken);
        drop(server);
        assert_eq!(ask(HERE, Traffic::Port(Proto::Udp, port)), Outcome::Refused);
    }

    #[test]
    fn echo_request_follows_the_rfc() {
        let nonce = [1, 2, 3, 4, 5, 6, 7, 8];
        let packet = request(false, &nonce, 0);
        assert_eq!(request(false, &nonce, 1411).len(), 1410);
        assert_eq!(checksum::of(&packet), [0, 0], "RFC 1071");
        let mut reply = vec![0x45; 20];
        reply.extend(&packet);
        reply[20] = 0;
        assert!(is_reply(false, &nonce, &reply));
        assert!(!is_reply(false, &[0; 8], &reply));
        assert!(!is_reply(false, &nonce, &reply[..20]));
        assert!(!is_reply(true, &nonce, &[]));
    }

    #[test]
    fn a_server_does_not_see_a_half_open_probe() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        listener.set_nonblocking(true).unwrap();
        // The kernel sends the delayed ACK after all if this thread is suspended for 200 ms.
        let is_unseen = |_| half_open(to, TIMEOUT).is_ok() && listener.accept().is_err();
        assert!((0..5).any(is_unseen));
    }
}
