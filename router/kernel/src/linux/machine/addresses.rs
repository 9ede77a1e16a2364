//! Addresses by which other hosts reach this one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

use ipnet::IpNet;
use netlink_packet_route::address::AddressFlags;
use netlink_packet_route::link::InfoKind;
use weft_model::layout::HOST_VETH;

use crate::error::{Doing, Result};
use crate::linux::machine::host::Host;
use crate::linux::netlink::rtnl::{Link, Rtnl};
use crate::linux::netlink::uplinks::uplinks;

/// RFC 4291 §2.7.1.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

impl Host {
    /// Returns the host's addresses that other hosts can reach, IPv4 first. Excluded are loopback,
    /// link-local and temporary addresses, and those on interfaces of weft, container bridges,
    /// tunnels and other overlays. In each IP version, the main addresses of the interfaces come
    /// first, so that they survive if a list is shortened.
    pub fn addresses(&self) -> Result<Vec<IpAddr>> {
        let found = self.usable_addresses()?.into_iter();
        let outward: Vec<Usable> = found.filter(|found| found.is_outward).collect();
        let main = main_addresses(&outward);

        let mut ips: Vec<IpAddr> = outward.iter().map(|found| found.ip).collect();
        ips.sort_by_key(|ip| (ip.is_ipv6(), !main.contains(ip), *ip));
        ips.dedup();
        Ok(ips)
    }

    /// Returns one address per link that reaches all hosts on it, with port 0: the broadcast
    /// address, or the all-nodes multicast address if the link has no IPv4. Routers forward neither
    /// of them.
    pub fn links(&self) -> Result<Vec<SocketAddr>> {
        let found = self.usable_addresses()?.into_iter();
        let outward: Vec<Usable> = found.filter(|found| found.is_outward).collect();

        let mut links: BTreeSet<SocketAddr> = BTreeSet::new();
        for address in &outward {
            // RFC 3021: point-to-point links (/31) have no broadcast address.
            if let IpNet::V4(net) = address.net
                && net.prefix_len() < 31
            {
                links.insert((net.broadcast(), 0).into());
            }

            let has_v4 = outward
                .iter()
                .any(|other| other.index == address.index && other.ip.is_ipv4());
            if !has_v4 {
                links.insert(SocketAddrV6::new(ALL_NODES, 0, 0, address.index).into());
            }
        }
        Ok(links.into_iter().collect())
    }

    fn usable_addresses(&self) -> Result<Vec<Usable>> {
        self.run(|| usable_addresses(&Rtnl::open()?))?
            .doing(|| "read the host's addresses".into())
    }
}

/// An address that other hosts may be able to reach.
struct Usable {
    ip: IpAddr,
    net: IpNet,
    index: u32,
    /// Whether the device certainly connects to other hosts.
    is_outward: bool,
}

/// Returns the oldest address of each interface and IP version. The kernel lists the oldest IPv4
/// address first, and the oldest IPv6 address last.
fn main_addresses(all: &[Usable]) -> BTreeSet<IpAddr> {
    let v4 = all.iter().rev().filter(|found| found.ip.is_ipv4());
    let v6 = all.iter().filter(|found| found.ip.is_ipv6());
    let keyed = v4
        .chain(v6)
        .map(|found| ((found.index, found.ip.is_ipv4()), found.ip));
    let last_of_each: BTreeMap<_, _> = keyed.collect();
    last_of_each.into_values().collect()
}

fn usable_addresses(rtnl: &Rtnl) -> io::Result<Vec<Usable>> {
    let links = rtnl.links()?;
    let uplinks = uplinks(rtnl)?;

    let transient = AddressFlags::Tentative | AddressFlags::Deprecated | AddressFlags::Dadfailed;
    let addresses = rtnl.addresses()?.into_iter();
    let lasting =
        addresses.filter(|a| !a.flags.intersects(transient) && !is_temporary(a.net, a.flags));

    let usable = lasting.filter_map(|address| {
        let ip = address.net.addr();
        let link = links.iter().find(|link| link.index == address.device)?;
        (is_usable(&ip) && is_others(link)).then(|| Usable {
            ip,
            net: address.net,
            index: link.index,
            is_outward: !is_inward(link) || uplinks.contains(&link.index),
        })
    });
    Ok(usable.collect())
}

/// Temporary addresses (RFC 8981) share a flag with IPv4's secondary addresses.
fn is_temporary(net: IpNet, flags: AddressFlags) -> bool {
    matches!(net, IpNet::V6(_)) && flags.contains(AddressFlags::Secondary)
}

fn is_usable(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local() && !ip.is_unspecified(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    }
}

/// Whether the device is up and does not belong to weft.
fn is_others(link: &Link) -> bool {
    link.name != HOST_VETH && !link.loopback && link.up && !link.enslaved
}

/// Whether devices of this kind usually lead to containers, or have underlay addresses that are
/// listed by themselves. Devices with the host's default route are not treated this way.
fn is_inward(link: &Link) -> bool {
    matches!(
        link.kind,
        Some(
            InfoKind::Bridge
                | InfoKind::Tun
                | InfoKind::Vxlan
                | InfoKind::Geneve
                | InfoKind::Wireguard
                | InfoKind::IpIp
                | InfoKind::Dummy
        )
    )
}
