//! Routes inside containers. They depend on the container's networks and are updated whenever one
//! is added or removed.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::BorrowedFd;

use ipnet::{IpNet, Ipv4Net};
use weft_model::AddressPlan;
use weft_model::layout::container_mac;
use weft_model::objects::NetworkView;

use crate::defect::Defect;
use crate::diff::Op;
use crate::error::{Doing, Result};
use crate::linux::container::pseudo_clients;
use crate::linux::namespace::apply::Namespace;
use crate::linux::namespace::prefer_ipv4::deprecate;
use crate::linux::netlink::rtnl::{Address, Link};
use crate::linux::system::netns::inside;
use crate::linux::system::sysctl;
use crate::plan::container_routes::{
    ContainerInterface, OtherNetworks, RoutedBy, plan_beside_engine, plan_container_routes,
    plan_udp_replies,
};
use crate::state::{Family, Kernel, MAIN_TABLE};

/// Updates a container's routes, rules and neighbours to match its networks. `udp_ports` returns the ports
/// that the cluster serves at one of its addresses.
///
/// # Errors
/// The kernel refused a step. The next call continues from there.
pub fn apply_container_routes(
    netns: BorrowedFd<'_>,
    addresses: &AddressPlan,
    networks: &[NetworkView],
    by: RoutedBy,
    udp_ports: impl Fn(Ipv4Addr) -> BTreeSet<u16> + Send + Sync,
) -> Result<()> {
    inside(netns, || {
        let ns = Namespace::open().doing(|| "open netlink in the container".into())?;
        apply_routes(&ns, addresses, networks, by, &udp_ports)
    })
    .doing(|| "enter the container's namespace".into())?
}

/// Returns the parts of this configuration that a container lacks. Changes nothing.
///
/// # Errors
/// The kernel's state can't be read.
pub fn container_defects(
    netns: BorrowedFd<'_>,
    addresses: &AddressPlan,
    networks: &[NetworkView],
    by: RoutedBy,
) -> Result<Vec<Defect>> {
    inside(netns, || {
        let ns = Namespace::open().doing(|| "open netlink in the container".into())?;
        let plan = plan(&ns, addresses, networks, by, |_| BTreeSet::new())?;
        let links = ns.rtnl.links().doing(|| "list the devices".into())?;

        let down = links
            .iter()
            .filter(|link| !link.up && plan.neighbours.keys().any(|(name, _)| *name == link.name));
        let mut defects: Vec<Defect> = down.map(|link| Defect::link(&link.name)).collect();
        defects.extend(ns.missing_steps(&plan)?.iter().filter_map(Defect::of));
        Ok(defects)
    })
    .doing(|| "enter the container's namespace".into())?
}

/// Like [`apply_container_routes`], in the calling thread's namespace.
pub(crate) fn apply_routes(
    ns: &Namespace,
    addresses: &AddressPlan,
    networks: &[NetworkView],
    by: RoutedBy,
    udp_ports: impl Fn(Ipv4Addr) -> BTreeSet<u16>,
) -> Result<()> {
    if sysctl::ipv6_available() {
        let deprecated = deprecate(&ns.rtnl, &addresses.range6());
        deprecated.doing(|| "deprecate the container's IPv6 addresses".into())?;
    }

    let plan = plan(ns, addresses, networks, by, udp_ports)?;
    // If the engine's interface was broken, weft has restored the routes in the main table as
    // well. They must stay.
    ns.apply_allowed(&plan, |op| match op {
        Op::DelRoute(key) if key.to == pseudo_clients::RANGE.into() => false,
        Op::DelRoute(key) if key.table == MAIN_TABLE => by == RoutedBy::Weft,
        _ => true,
    })
}

/// Returns the destinations of the container's routes through other networks than weft's.
///
/// # Errors
/// The kernel's state can't be read.
pub fn other_routes(netns: BorrowedFd<'_>, addresses: &AddressPlan) -> Result<BTreeSet<IpNet>> {
    inside(netns, || {
        let ns = Namespace::open().doing(|| "open netlink in the container".into())?;
        let seen = read_interfaces(&ns, addresses, false);
        let (_, others) = seen.doing(|| "read the container's routes".into())?;
        Ok(others.routes)
    })
    .doing(|| "enter the container's namespace".into())?
}

/// Whether the container has a default route through another network than weft's.
///
/// # Errors
/// The kernel's state can't be read.
pub fn has_other_default_route(netns: BorrowedFd<'_>, addresses: &AddressPlan) -> Result<bool> {
    let others = other_routes(netns, addresses)?;
    Ok(others.contains(&Ipv4Net::default().into()))
}

fn plan(
    ns: &Namespace,
    addresses: &AddressPlan,
    networks: &[NetworkView],
    by: RoutedBy,
    udp_ports: impl Fn(Ipv4Addr) -> BTreeSet<u16>,
) -> Result<Kernel> {
    let (interfaces, others) = read_interfaces(ns, addresses, sysctl::ipv6_available())
        .doing(|| "read the container's routes".into())?;
    let plan = match by {
        RoutedBy::Weft => plan_container_routes,
        RoutedBy::Engine => plan_beside_engine,
    };
    let replies = plan_udp_replies(addresses, &interfaces, udp_ports);
    let mut kernel = plan(addresses, networks, interfaces, &others);
    kernel.rules.extend(replies);
    Ok(kernel)
}

fn read_interfaces(
    ns: &Namespace,
    addresses: &AddressPlan,
    ipv6: bool,
) -> io::Result<(Vec<ContainerInterface>, OtherNetworks)> {
    let links = ns.rtnl.links()?;
    let present = ns.rtnl.addresses()?;
    let interfaces: Vec<ContainerInterface> = links
        .iter()
        .filter_map(|link| container_interface(link, &present, addresses))
        .collect();
    let loopbacks = links
        .iter()
        .filter(|link| link.loopback)
        .map(|link| link.index);
    let ignored: BTreeSet<u32> = interfaces
        .iter()
        .map(|interface| interface.index)
        .chain(loopbacks)
        .collect();

    let mut others = OtherNetworks {
        has_address: present
            .iter()
            .any(|a| !ignored.contains(&a.device) && is_global(&a.net)),
        ..OtherNetworks::default()
    };
    for family in Family::available(ipv6) {
        let routes = ns.rtnl.routes(*family)?.into_iter();
        let theirs = routes.filter(|r| {
            r.table == MAIN_TABLE && r.device.is_some_and(|device| !ignored.contains(&device))
        });
        others.routes.extend(theirs.map(|route| route.to));
    }
    Ok((interfaces, others))
}

/// Identifies weft's interfaces by their MAC, which is derived from their address.
fn container_interface(
    link: &Link,
    present: &[Address],
    addresses: &AddressPlan,
) -> Option<ContainerInterface> {
    let on_it = present.iter().filter(|a| a.device == link.index);
    let mut nets = on_it.filter_map(|a| match a.net {
        IpNet::V4(net) => Some(net),
        IpNet::V6(_) => None,
    });
    let net = nets.find(|net| {
        addresses.range.contains(&net.addr()) && link.mac == container_mac(net.addr())
    })?;

    Some(ContainerInterface {
        name: link.name.clone(),
        index: link.index,
        ip: net.addr(),
        is_on_link: net.prefix_len() < 32,
        ipv6: sysctl::ipv6_enabled(&link.name),
    })
}

fn is_global(net: &IpNet) -> bool {
    match net.addr() {
        IpAddr::V4(ip) => !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    }
}
