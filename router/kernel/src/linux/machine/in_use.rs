//! Finds the IPv4 addresses that are in use on this host, and what uses them.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net};
use netlink_packet_route::route::RouteType;
use weft_model::in_use::{InUse, User, kubernetes_services};
use weft_model::layout::HOST_VETH;

use crate::error::{Doing, Result};
use crate::linux::machine::host::Host;
use crate::linux::netlink::rtnl::{KernelRoute, Link, Rtnl};
use crate::state::Family;

/// If the first file names systemd-resolved, the second one has its upstream servers.
const RESOLV_CONFS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
/// Socket states ESTABLISHED and CLOSE_WAIT (`proc_net_tcp.txt`).
const OPEN: [&str; 2] = ["01", "08"];

impl Host {
    /// Returns all IPv4 addresses that are in use on this host or are reached through it, except
    /// weft's.
    pub fn in_use(&self) -> Result<Vec<InUse>> {
        self.run(|| -> io::Result<_> {
            let rtnl = Rtnl::open()?;
            let mut found = networks(&rtnl)?;
            found.extend(neighbours(&rtnl)?);
            found.extend(kubernetes_services(&found));
            let servers = name_servers().into_iter();
            found.extend(servers.filter_map(|ip| InUse::one(ip, User::NameServer)));

            let own = own_addresses(&rtnl)?;
            let connected = connections().into_iter();
            let connected = connected.filter(|(local, _)| own.contains(local));
            found.extend(
                connected.filter_map(|(_, remote)| InUse::one(remote.into(), User::Connection)),
            );
            Ok(found)
        })?
        .doing(|| "read who uses which addresses".into())
    }
}

/// Returns the networks that the host is in or has routes to.
pub(crate) fn networks(rtnl: &Rtnl) -> io::Result<Vec<InUse>> {
    let links = rtnl.links()?;
    let weft0 = weft0_index(&links);

    let mut found = Vec::new();
    for address in rtnl.addresses()? {
        if let IpNet::V4(net) = address.net
            && Some(address.device) != weft0
        {
            let by = User::Device(device_name(&links, address.device));
            found.push(InUse {
                net: net.trunc(),
                by,
            });
        }
    }

    let routes = rtnl.routes(Family::V4)?;
    for route in routes
        .iter()
        .filter(|r| r.device.is_none() || r.device != weft0)
    {
        if let Some(net) = destination(route) {
            let by = User::Route(route.device.map(|index| device_name(&links, index)));
            found.push(InUse { net, by });
        }
    }
    Ok(found)
}

fn device_name(links: &[Link], index: u32) -> String {
    let link = links.iter().find(|link| link.index == index);
    link.map_or_else(|| "?".to_owned(), |link| link.name.clone())
}

fn weft0_index(links: &[Link]) -> Option<u32> {
    let weft0 = links.iter().find(|link| link.name == HOST_VETH);
    weft0.map(|link| link.index)
}

/// Returns the destination of another program's route. `None` for default routes.
fn destination(route: &KernelRoute) -> Option<Ipv4Net> {
    let IpNet::V4(net) = route.to else {
        return None;
    };
    let is_reachable = matches!(route.kind, RouteType::Unicast | RouteType::Local);
    (is_reachable && net.prefix_len() > 0 && !route.is_ours()).then_some(net)
}

fn neighbours(rtnl: &Rtnl) -> io::Result<Vec<InUse>> {
    let links = rtnl.links()?;
    let weft0 = weft0_index(&links);
    let found = rtnl.seen_neighbours()?.into_iter();
    let others = found.filter(|neighbour| Some(neighbour.device) != weft0);
    Ok(others
        .filter_map(|neighbour| {
            let link = links.iter().find(|link| link.index == neighbour.device)?;
            InUse::one(neighbour.ip, User::Device(link.name.clone()))
        })
        .collect())
}

/// Returns the host's own addresses, without weft's: connections to containers of an earlier
/// cluster don't count.
fn own_addresses(rtnl: &Rtnl) -> io::Result<BTreeSet<Ipv4Addr>> {
    let weft0 = weft0_index(&rtnl.links()?);
    let all = rtnl.addresses()?.into_iter();
    let others = all.filter(|address| Some(address.device) != weft0);
    Ok(others
        .filter_map(|address| match address.net.addr() {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        })
        .collect())
}

fn name_servers() -> Vec<IpAddr> {
    let texts = RESOLV_CONFS.map(|path| fs::read_to_string(path).unwrap_or_default());
    texts
        .iter()
        .flat_map(|text| text.lines())
        .filter_map(|line| line.trim().strip_prefix("nameserver"))
        .filter_map(|rest| rest.trim().parse().ok())
        .collect()
}

/// Returns local and remote address of the open connections in this namespace.
fn connections() -> Vec<(Ipv4Addr, Ipv4Addr)> {
    let tables = ["tcp", "tcp6", "udp", "udp6"];
    let texts = tables.map(|table| {
        fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default()
    });
    let lines = texts.iter().flat_map(|text| text.lines().skip(1));
    lines.filter_map(connection).collect()
}

/// Parses a row of `/proc/net/{tcp,udp}[6]` (`proc_net_tcp.txt`). Columns 1 to 3 are local address,
/// remote address and state.
fn connection(row: &str) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let mut columns = row.split_whitespace().skip(1);
    let local = columns.next()?;
    let remote = columns.next()?;
    let is_open = OPEN.contains(&columns.next()?);
    let ends = (socket_ip(local)?, socket_ip(remote)?);
    is_open.then_some(ends)
}

/// Parses `0500000A:0016`: the address in native-endian words, and the port. Dual-stack sockets
/// have IPv4-mapped IPv6 addresses.
fn socket_ip(text: &str) -> Option<Ipv4Addr> {
    let (ip, _port) = text.split_once(':')?;
    let word = |at: usize| {
        let digits = ip.get(at * 8..at * 8 + 8)?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };

    if ip.len() == 8 {
        return Some(word(0)?.into());
    }
    let bytes = [word(0)?, word(1)?, word(2)?, word(3)?].concat();
    let bytes: [u8; 16] = bytes.try_into().ok()?;
    Ipv6Addr::from(bytes).to_ipv4_mapped()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_connections_are_read_for_sockets_of_both_families() {
        let here = Ipv4Addr::new(192, 0, 2, 10);
        let there = Ipv4Addr::new(10, 40, 9, 9);
        let hex = |ip: Ipv4Addr| format!("{:08X}", u32::from_ne_bytes(ip.octets()));
        let mapped = |ip| {
            let marker = u32::from_ne_bytes([0, 0, 0xff, 0xff]);
            format!("{:016X}{marker:08X}{}", 0, hex(ip))
        };
        let row = |local: &str, remote: &str, state: &str| {
            connection(&format!(
                "   3: {local}:0016 {remote}:C350 {state} 00000000:00000000"
            ))
        };
        assert_eq!(row(&hex(here), &hex(there), "01"), Some((here, there)));
        assert_eq!(
            row(&mapped(here), &mapped(there), "01"),
            Some((here, there))
        );
        assert_eq!(row(&hex(here), &hex(there), "06"), None, "it has ended");
        let far = "B80D0120000000000000000001000000";
        assert_eq!(row(far, far, "01"), None, "IPv6 on both sides");
        assert_eq!(connection("garbled"), None);
    }
}
