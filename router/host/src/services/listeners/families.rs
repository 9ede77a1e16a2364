//! Finds containers whose servers listen on IPv4 only. Their names get no IPv6 address, because
//! some clients would prefer it, or alternate between both. Their published ports get a listener
//! for IPv6 clients ([`crate::publish::proxied`]).

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use weft_kernel::Listener;

use crate::system::listeners::{Acceptance, acceptance};

/// Whether the calling thread's namespace has the address.
pub(super) fn has_address(ip6: Ipv6Addr) -> bool {
    let addresses = fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default();
    addresses.contains(&format!("{:032x}", u128::from(ip6)))
}

pub(super) fn ipv4_only_ports(
    sockets: &[SocketAddr],
    ip: Ipv4Addr,
    ip6: Ipv6Addr,
) -> BTreeSet<u16> {
    let accepts = |at: SocketAddr| acceptance(sockets, at) == Acceptance::Yes;
    let ports = sockets.iter().map(SocketAddr::port);
    ports
        .filter(|&port| accepts((ip, port).into()) && !accepts((ip6, port).into()))
        .collect()
}

/// Whether there are listeners on the IPv4 address, and none on the IPv6 one.
pub(super) fn is_ipv4_only(sockets: &[SocketAddr], ip: Ipv4Addr, ip6: Ipv6Addr) -> bool {
    let is_at = |at: IpAddr| sockets.iter().any(|socket| socket.ip() == at);
    let by_ipv4 = is_at(Ipv4Addr::UNSPECIFIED.into()) || is_at(ip.into());
    by_ipv4 && !is_at(Ipv6Addr::UNSPECIFIED.into()) && !is_at(ip6.into())
}

/// Whether there are listeners on the IPv6 address, and none that accepts IPv4.
pub(super) fn is_ipv6_only(listeners: &[Listener], ip: Ipv4Addr, ip6: Ipv6Addr) -> bool {
    let accepts = |listener: &Listener, ip: IpAddr| {
        acceptance(&[listener.at], (ip, listener.at.port()).into()) == Acceptance::Yes
    };
    let by_ipv4 = |one: &Listener| !one.is_ipv6_only && accepts(one, ip.into());
    listeners.iter().any(|one| accepts(one, ip6.into())) && !listeners.iter().any(by_ipv4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_on_all_ipv6_addresses_also_accepts_ipv4() {
        let addresses = (Ipv4Addr::new(10, 32, 0, 1), Ipv6Addr::LOCALHOST);
        let only = |sockets: &[&str]| {
            let sockets: Vec<SocketAddr> = sockets.iter().map(|at| at.parse().unwrap()).collect();
            is_ipv4_only(&sockets, addresses.0, addresses.1)
        };
        assert!(only(&["0.0.0.0:80"]) && only(&["10.32.0.1:80", "127.0.0.1:81"]));
        assert!(!only(&["0.0.0.0:80", "[::]:81"]));
        assert!(!only(&["127.0.0.1:80"]) && !only(&[]), "clients");
    }
}
