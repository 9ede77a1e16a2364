//! Reads the host's uplinks.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_packet_route::route::RouteType;
use weft_model::layout::HOST_VETH;

use crate::firewall::needs::Device;
use crate::linux::netlink::rtnl::{KernelRoute, Rtnl};
use crate::linux::system::sysctl::ipv6_available;
use crate::plan::uplinks::Uplink;
use crate::state::Family;

/// Returns the host's addresses on devices with a default route, for each IP version with several
/// such devices. `routes` are those in the main table that weft did not add.
pub(crate) fn read(rtnl: &Rtnl, routes: &[KernelRoute]) -> io::Result<Vec<Uplink>> {
    let defaults: Vec<&KernelRoute> = routes.iter().filter(|route| is_default(route)).collect();
    let devices: BTreeSet<(Family, u32)> = defaults
        .iter()
        .filter_map(|r| Some((Family::of_net(&r.to), r.device?)))
        .collect();
    let several: Vec<_> = devices
        .iter()
        .filter(|(family, _)| devices.iter().filter(|(other, _)| other == family).count() > 1)
        .collect();
    if several.is_empty() {
        return Ok(Vec::new());
    }

    let links = rtnl.links()?;
    let addresses = rtnl.addresses()?;
    let mut uplinks = Vec::new();
    for &&(family, index) in &several {
        let paths = defaults
            .iter()
            .filter(|r| (Family::of_net(&r.to), r.device) == (family, Some(index)));
        let best = paths.min_by_key(|r| r.metric);
        let link = links.iter().find(|link| link.index == index);
        let (Some(route), Some(link)) = (best, link) else {
            continue;
        };

        let on_it = addresses.iter().filter(|a| a.device == index);
        let on_it = on_it.map(|a| a.net.addr());
        let usable = on_it.filter(|ip| Family::of(ip) == family && !is_link_local(*ip));
        uplinks.extend(usable.map(|address| Uplink {
            address,
            device: link.name.clone(),
            index,
            gateway: route.gateway,
        }));
    }
    Ok(uplinks)
}

/// Returns the indices of the devices with a default route.
pub(crate) fn uplinks(rtnl: &Rtnl) -> io::Result<BTreeSet<u32>> {
    let routes = default_routes(rtnl)?;
    Ok(routes.iter().filter_map(|route| route.device).collect())
}

fn default_routes(rtnl: &Rtnl) -> io::Result<Vec<KernelRoute>> {
    let mut found = Vec::new();
    for family in Family::available(ipv6_available()) {
        found.extend(rtnl.routes(*family)?.into_iter().filter(is_default));
    }
    Ok(found)
}

/// Returns the devices at which outside clients can arrive, or whose addresses they can use.
pub(crate) fn devices(rtnl: &Rtnl) -> io::Result<Vec<Device>> {
    let routes = default_routes(rtnl)?.into_iter();
    let uplinks: BTreeSet<u32> = routes
        .flat_map(|route| route.paths.into_iter().chain(route.device))
        .collect();
    let mut addresses = rtnl.addresses()?;
    addresses
        .retain(|address| !is_link_local(address.net.addr()) && !address.net.addr().is_loopback());

    let links = rtnl
        .links()?
        .into_iter()
        .filter(|link| link.name != HOST_VETH);
    let devices = links.map(|link| {
        let own = addresses
            .iter()
            .filter(|address| address.device == link.index);
        Device {
            addresses: own.map(|address| address.net).collect(),
            is_uplink: !link.loopback && uplinks.contains(&link.index),
            is_loopback: link.loopback,
            index: link.index,
            name: link.name,
        }
    });
    Ok(devices
        .filter(|device| device.is_uplink || !device.addresses.is_empty())
        .collect())
}

fn is_default(route: &KernelRoute) -> bool {
    route.kind == RouteType::Unicast && route.to.prefix_len() == 0
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}
