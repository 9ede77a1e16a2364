//! Makes programs prefer a name's IPv4 address.
//!
//! Many servers listen on IPv4 only, and many clients try only the first address of a name. The C
//! library sorts addresses by RFC 6724, whose rule 3 puts destinations last that would be reached
//! from a deprecated source address. So the cluster's IPv6 addresses are deprecated from the start.
//! This has no other effect on them.

use std::io;

use ipnet::{IpNet, Ipv6Net};
use netlink_packet_route::address::AddressFlags;

use crate::linux::netlink::rtnl::Rtnl;
use crate::linux::system::sysctl;

/// Deprecates the cluster's IPv6 addresses in the calling thread's namespace.
pub(crate) fn deprecate(rtnl: &Rtnl, cluster: &Ipv6Net) -> io::Result<()> {
    let preferred = rtnl.addresses()?.into_iter().filter(|address| {
        let is_ours = matches!(address.net, IpNet::V6(net) if cluster.contains(&net.addr()));
        is_ours && !address.flags.contains(AddressFlags::Deprecated)
    });

    for address in preferred {
        let links = rtnl.links()?;
        if let Some(link) = links.iter().find(|link| link.index == address.device) {
            // Otherwise the kernel would send from a preferred address of another interface (RFC
            // 6724 section 5, rule 3).
            let switch = format!("net/ipv6/conf/{}/use_oif_addrs_only", link.name);
            sysctl::ensure(&switch, "1")?;
            rtnl.deprecate_address(address.device, address.net)?;
        }
    }
    Ok(())
}
