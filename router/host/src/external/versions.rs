//! Warns of published ports whose clients may use an IP version that the server lacks.

use std::net::IpAddr;

use weft_model::objects::Endpoint;

/// `published` has the address of each published port, or `None` for a port at all `host_addrs`.
pub fn missing_version(
    server: &Endpoint,
    published: &[Option<IpAddr>],
    host_addrs: &[IpAddr],
) -> Option<String> {
    let mut addresses = published.iter().flat_map(|at| match at {
        Some(ip) => std::slice::from_ref(ip),
        None => host_addrs,
    });
    let unserved = addresses.find(|ip| server.lacks_version_of(**ip))?;

    let version = if unserved.is_ipv4() { "IPv4" } else { "IPv6" };
    let name = server.called();
    Some(format!(
        "{name} has no {version} address, so {version} clients of the published ports don't reach \
         it; give it one, or don't list the hosts' {version} addresses in DNS"
    ))
}
