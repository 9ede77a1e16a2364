//! IPv4 addresses that stand for the IPv6 clients of a server without IPv6.
//!
//! Servers trust private ranges, loopback and their own subnets. So weft connects to such a server
//! from a part of 240.0.0.0/4, which is reserved (RFC 1112 §4) and in none of them. The socket is
//! in the container, where a local route makes these addresses usable. An address on an interface
//! would do the same, but some servers trust the subnets of all their interfaces.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::Ipv4Net;
use weft_model::digest::sha256;

use crate::linux::netlink::rtnl::Rtnl;
use crate::state::{Route, RouteKey, Via};

/// The container can't reach these addresses elsewhere. So they are only a part of the reserved
/// range, apart from the start that Istio and proxies with fake addresses use.
pub(crate) const RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(246, 0, 0, 0), 8);
/// `RT_TABLE_LOCAL`, which precedes the ip rules of a VPN in the container.
const LOCAL_TABLE: u32 = 255;

/// Returns the address that stands for a client. It depends only on the /64, in which a client can
/// choose any address (RFC 4291 §2.5.1), so that a server's bans and limits hold.
pub fn address_of(client: Ipv6Addr) -> Ipv4Addr {
    let [a, b, c, ..] = sha256(&client.octets()[..8]);
    RANGE.network() | Ipv4Addr::new(0, a, b, c)
}

/// Adds the route for these addresses in the calling thread's namespace. It ends only with the
/// interface that has the address `server`, because connections outlive their server's listener.
///
/// # Errors
/// No interface has this address, or the kernel refuses the route.
pub fn add_route(server: Ipv4Addr) -> io::Result<()> {
    let rtnl = Rtnl::open()?;
    let mut addresses = rtnl.addresses()?.into_iter();
    let own = addresses.find(|address| address.net.addr() == server);
    let device = own.ok_or(io::ErrorKind::AddrNotAvailable)?.device;

    // The metric keeps the routes of several interfaces apart.
    let key = RouteKey {
        table: LOCAL_TABLE,
        to: RANGE.into(),
        metric: device,
    };
    let route = Route {
        via: Via::Local,
        mtu: None,
        source: None,
    };
    rtnl.set_route(&key, &route, Some(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subnet_of_clients_has_its_own_address() {
        let [one, neighbour, other] = ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"]
            .map(|client| address_of(client.parse().unwrap()));
        assert_eq!(one, neighbour);
        assert_ne!(one, other);
        assert!(RANGE.contains(&one) && RANGE.contains(&other));
    }
}
