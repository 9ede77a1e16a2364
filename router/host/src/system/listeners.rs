//! Listening sockets of a namespace, and whether they accept traffic from outside.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use weft_model::Proto;

/// Addresses on which sockets of one protocol listen in the calling thread's namespace.
pub fn listening(proto: Proto) -> Vec<SocketAddr> {
    // Reading the TCP table takes milliseconds, because the kernel searches the connections of all
    // namespaces. It is only needed on kernels without sock_diag.
    if proto == Proto::Tcp
        && let Ok(listeners) = weft_kernel::tcp_listeners_here()
    {
        return listeners.iter().map(|listener| listener.at).collect();
    }
    read_tables(proto)
}

fn read_tables(proto: Proto) -> Vec<SocketAddr> {
    let tables = ["", "6"].map(|family| format!("/proc/thread-self/net/{proto}{family}"));
    // A kernel without IPv6 has no second table.
    let texts = tables
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok());
    texts.flat_map(|text| read(proto, &text)).collect()
}

/// Whether a socket accepts traffic to an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Acceptance {
    Yes,
    /// A socket listens on the port, but only on this address.
    Elsewhere(IpAddr),
    /// No socket listens on the port, but on these ports.
    No(Vec<u16>),
}

/// Whether a socket that is bound to one address receives traffic to the other.
fn receives(bound: IpAddr, to: IpAddr) -> bool {
    match bound {
        // Most sockets on [::] also accept IPv4.
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => true,
        ip if ip.is_unspecified() => to.is_ipv4(),
        ip => ip.to_canonical() == to,
    }
}

/// Finds the socket that accepts traffic to `to`.
pub fn acceptance(sockets: &[SocketAddr], to: SocketAddr) -> Acceptance {
    let at_port = || sockets.iter().filter(|at| at.port() == to.port());
    if at_port().any(|at| receives(at.ip(), to.ip())) {
        return Acceptance::Yes;
    }
    if let Some(elsewhere) = at_port().next() {
        return Acceptance::Elsewhere(elsewhere.ip().to_canonical());
    }

    let reached = sockets.iter().filter(|at| receives(at.ip(), to.ip()));
    let mut others: Vec<u16> = reached.map(SocketAddr::port).collect();
    others.sort_unstable();
    others.dedup();
    Acceptance::No(others)
}

/// Reads columns 1, 2 and 3 of proc_net_tcp.txt: local address, remote address and state. A
/// connected UDP socket has a remote address, and does not listen for others.
fn read(proto: Proto, table: &str) -> Vec<SocketAddr> {
    let state = if proto == Proto::Tcp { "0A" } else { "07" };
    table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let mut columns = line.split_whitespace().skip(1);
            let local = columns.next()?;
            let remote = columns.next()?;
            let is_listening = columns.next()? == state && remote.ends_with(":0000");
            if is_listening { address(local) } else { None }
        })
        .collect()
}

/// Parses `0900200A:1F90`: 32-bit words in this machine's byte order, each written as a number.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let word = |at: usize| u32::from_str_radix(ip.get(at..at + 8)?, 16).ok();
    let ip = match ip.len() {
        8 => IpAddr::from(Ipv4Addr::from(word(0)?.to_ne_bytes())),
        32 => {
            let mut bytes = [0; 16];
            for at in 0..4 {
                bytes[at * 4..at * 4 + 4].copy_from_slice(&word(at * 8)?.to_ne_bytes());
            }
            Ipv6Addr::from(bytes).into()
        }
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn kernels_tables_are_read() {
        let is_listed = |tcp: TcpListener| {
            let at = tcp.local_addr().unwrap();
            listening(Proto::Tcp).contains(&at) && read_tables(Proto::Tcp).contains(&at)
        };
        assert!(is_listed(TcpListener::bind("127.0.0.1:0").unwrap()));
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(listening(Proto::Udp).contains(&udp.local_addr().unwrap()));
        if let Ok(v6) = TcpListener::bind("[::1]:0") {
            assert!(is_listed(v6));
        }
    }

    #[test]
    fn packet_needs_a_socket_on_its_address() {
        let to = at("10.32.0.9:80");
        for hears in [
            "0.0.0.0:80",
            "10.32.0.9:80",
            "[::]:80",
            "[::ffff:10.32.0.9]:80",
        ] {
            assert_eq!(
                acceptance(&[at("127.0.0.1:80"), at(hears)], to),
                Acceptance::Yes
            );
        }
        let loopback = [at("127.0.0.1:80"), at("0.0.0.0:8080")];
        assert_eq!(
            acceptance(&loopback, to),
            Acceptance::Elsewhere(Ipv4Addr::LOCALHOST.into())
        );
        let others = [at("0.0.0.0:8080"), at("[::]:8080"), at("127.0.0.1:99")];
        assert_eq!(acceptance(&others, to), Acceptance::No(vec![8080]));
        assert_eq!(acceptance(&[], to), Acceptance::No(vec![]));
        let v6 = at("[fd00::9]:80");
        assert_eq!(acceptance(&[at("[::]:80")], v6), Acceptance::Yes);
        assert_eq!(
            acceptance(&[at("0.0.0.0:80")], v6),
            Acceptance::Elsewhere(Ipv4Addr::UNSPECIFIED.into())
        );
    }
}
