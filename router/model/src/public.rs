//! Tells public addresses from the others.

use std::net::IpAddr;
use std::sync::LazyLock;

use ipnet::IpNet;

/// Addresses that the internet does not have (RFC 6890), or that lead to private ones. Those for
/// documentation count as public.
pub(crate) static NOT_PUBLIC: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    let nets = [
        "0.0.0.0/8",
        "10.0.0.0/8",
        // Carrier NAT, Tailscale, and Alibaba Cloud's metadata service.
        "100.64.0.0/10",
        "127.0.0.0/8",
        // Azure's platform services.
        "168.63.129.16/32",
        // Most metadata services.
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "224.0.0.0/3",
        // Everything but global unicast (2000::/3).
        "::/3",
        "4000::/2",
        "8000::/1",
        // Teredo and 6to4 contain any IPv4 address.
        "2001::/32",
        "2002::/16",
    ];
    nets.map(|net| net.parse().expect("a constant prefix"))
        .into()
});

/// Whether the internet can have this address. Only such an address is unique across sites.
pub fn is_public(ip: IpAddr) -> bool {
    !NOT_PUBLIC.iter().any(|net| net.contains(&ip))
}
