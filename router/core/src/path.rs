//! Paths to a peer: the address, TCP connection or relay that datagrams take.
//!
//! `Paths` contains the addresses in the peer's record, addresses from which the peer was heard,
//! and members that can relay. It sends encrypted echo requests along them and selects the best
//! path that replies. Each side selects for itself. An address counts only once it answered an echo
//! request, or a complete handshake went through it.

mod bursts;
pub(crate) mod distance;
mod history;
mod load;
pub(crate) mod losses;
pub(crate) mod mtu;
mod outlook;
pub(crate) mod paths;
mod probation;
pub(crate) mod repair;
pub(crate) mod rtt;
mod suspicion;
mod trial;

use std::net::IpAddr;

use ipnet::IpNet;

use weft_model::path::Path;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire::{MAX_STREAMED, RELAY_OVERHEAD, STREAM_HEAD};

pub use history::LOSS_WINDOW;

/// Header lengths by RFC 791, RFC 8200 and RFC 768.
const IPV4_HEADER: u16 = 20;
const IPV6_HEADER: u16 = 40;
const UDP_HEADER: u16 = 8;

/// Smallest path MTU that weft works with, in bytes of an IP packet.
pub const NARROWEST: u16 = mtu::FLOOR;

/// Largest inner packet on such a path over IPv4, in bytes.
pub const NARROWEST_INNER: u16 =
    NARROWEST - IPV4_HEADER - UDP_HEADER - weft_model::wire::OVERHEAD as u16;

/// Quality of a path before any measurement; lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// In a trusted network, where unencrypted VXLAN is permitted.
    Trusted,
    /// In a private network (RFC 1918, RFC 4193, RFC 6598): the traffic costs nothing and stays
    /// local.
    Private,
    /// Any other address.
    Public,
    /// A TCP connection, for pairs between which UDP is blocked. Preferred to a relay, unless
    /// that is much faster: a relay may cost money, and learns who communicates with whom.
    Tcp,
    Relayed,
}

/// Length of the headers around a datagram on this path, IP header included. For TCP it is weft's
/// own length field, because the kernels handle the rest. A relayed path counts as IPv6; the relay
/// knows its own path.
pub(crate) fn headers(path: Path) -> u16 {
    match path {
        Path::Direct(UnderlayAddr::Tcp(_)) => STREAM_HEAD as u16,
        Path::Direct(addr) if addr.ip().is_ipv4() => IPV4_HEADER + UDP_HEADER,
        Path::Direct(_) | Path::Relayed(_) => IPV6_HEADER + UDP_HEADER,
    }
}

/// MTU of a path before the first measurement. For TCP it is fixed.
fn initial_mtu(path: Path) -> mtu::Mtu {
    match path {
        Path::Direct(UnderlayAddr::Tcp(_)) => mtu::Mtu::fixed((STREAM_HEAD + MAX_STREAMED) as u16),
        Path::Direct(addr) if addr.ip().is_ipv6() => mtu::Mtu::new(mtu::BASE, mtu::BASE),
        Path::Direct(_) => mtu::Mtu::new(mtu::BASE, mtu::FLOOR),
        Path::Relayed(_) => {
            let overhead = RELAY_OVERHEAD as u16;
            mtu::Mtu::new(mtu::BASE - overhead, mtu::FLOOR - overhead)
        }
    }
}

/// Class of a path for a host that trusts these networks.
pub(crate) fn class(path: Path, trusted: &[IpNet]) -> Class {
    match path {
        Path::Direct(UnderlayAddr::Tcp(_)) => Class::Tcp,
        Path::Direct(addr) if trusted.iter().any(|net| net.contains(&addr.ip())) => Class::Trusted,
        Path::Direct(addr) if is_private(addr.ip()) => Class::Private,
        Path::Direct(_) => Class::Public,
        Path::Relayed(_) => Class::Relayed,
    }
}

fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let [a, b, ..] = ip.octets();
            ip.is_private() || ip.is_link_local() || (a == 100 && b & 0xc0 == 64)
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;
    use weft_model::NodeId;

    #[test]
    fn private_goes_before_public_and_direct_before_relayed() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let class_of = |text: &str| class(Path::from(addr(text)), &[]);
        for private in [
            "10.1.2.3:1",
            "172.31.0.1:1",
            "192.168.0.1:1",
            "100.127.0.1:1",
            "[fd00::1]:1",
        ] {
            assert_eq!(class_of(private), Class::Private, "{private}");
        }
        for public in [
            "172.32.0.1:1",
            "100.128.0.1:1",
            "192.0.2.1:1",
            "[2001:db8::1]:1",
        ] {
            assert_eq!(class_of(public), Class::Public, "{public}");
        }
        assert!(Class::Private < Class::Public && Class::Public < Class::Tcp);
        assert!(Class::Tcp < Class::Relayed);
        let tcp = Path::Direct(UnderlayAddr::Tcp(addr("10.1.2.3:443")));
        assert_eq!(class(tcp, &["10.0.0.0/8".parse().unwrap()]), Class::Tcp);
        assert_eq!(class(Path::Relayed(NodeId([1; 32])), &[]), Class::Relayed);
        let trusted = ["192.0.2.0/24".parse().unwrap()];
        let lan = Path::from(addr("192.0.2.1:1"));
        assert_eq!(class(lan, &trusted), Class::Trusted);
        assert!(Class::Trusted < Class::Private);
    }
}
