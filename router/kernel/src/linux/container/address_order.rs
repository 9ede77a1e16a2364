//! Keeps glibc from sorting the addresses of replicas by the prefix that each shares with the
//! container's own (RFC 6724 §6, rule 9). All its connections would go to one replica.
//!
//! glibc applies that rule to IPv4 only within the subnet of the source address, and only if the
//! container has IPv6. It finds the subnet by a binary search among all addresses, in which a
//! point-to-point address stands for its peer (`check_pf.c`, `getaddrinfo.c`). So `lo` gets a further
//! loopback address whose peer is the container's own address as a /32. The container's interface
//! and routes stay as they are.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net};

use crate::linux::namespace::apply::Namespace;

/// The local ends of these addresses. Scripts that leave out lines with `127.0.0.1` skip them all.
const LOOPBACKS: [Ipv4Addr; 3] = [
    Ipv4Addr::LOCALHOST,
    Ipv4Addr::new(127, 0, 0, 101),
    Ipv4Addr::new(127, 0, 0, 102),
];
/// Most interfaces that are considered. The search for a solution grows exponentially with them.
const MAX_INTERFACES: usize = 6;
/// Index of `lo` in every namespace.
const LOOPBACK_DEVICE: u32 = 1;

/// Changes the calling thread's namespace for its addresses in the cluster's `range`.
pub fn preserve_address_order(range: Ipv4Net) -> io::Result<()> {
    let rtnl = Namespace::open()?.rtnl;
    let mut present = Vec::new();
    let mut own = Vec::new();
    let mut others = Vec::new();
    for address in rtnl.addresses()? {
        let peer = address.peer_net.addr();
        match (address.net, peer) {
            (IpNet::V4(net), IpAddr::V4(peer))
                if LOOPBACKS.contains(&net.addr()) && range.contains(&peer) =>
            {
                present.push((net.addr(), peer));
            }
            (IpNet::V4(net), _) if range.contains(&net.addr()) && net.prefix_len() < 32 => {
                own.push(net.addr());
            }
            _ => others.push(key(peer)),
        }
    }

    let counts = decoys(&own, &others).unwrap_or_default();
    let wanted = own.iter().zip(counts).flat_map(|(ip, count)| {
        LOOPBACKS
            .into_iter()
            .take(count)
            .map(move |local| (local, *ip))
    });
    let wanted: Vec<_> = wanted.collect();
    for (local, peer) in present.iter().filter(|decoy| !wanted.contains(decoy)) {
        rtnl.delete_peer_address(LOOPBACK_DEVICE, *local, *peer)?;
    }
    for (local, peer) in wanted.iter().filter(|decoy| !present.contains(decoy)) {
        rtnl.add_peer_address(LOOPBACK_DEVICE, *local, *peer)?;
    }
    Ok(())
}

fn key(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

/// Returns how many decoys each of the `own` addresses needs so that glibc finds one of them.
fn decoys(own: &[Ipv4Addr], others: &[Ipv6Addr]) -> Option<Vec<usize>> {
    if own.len() > MAX_INTERFACES {
        return None;
    }

    let choices = LOOPBACKS.len();
    let combinations = (0..choices.pow(own.len() as u32)).map(|number| {
        let counts = (0..own.len() as u32).map(|nth| number / choices.pow(nth) % choices + 1);
        counts.collect::<Vec<usize>>()
    });
    let solutions = combinations.filter(|counts| {
        // glibc's sort is stable, and the kernel lists `lo` first. True marks a real address.
        let mut all: Vec<(Ipv6Addr, bool)> = others.iter().map(|ip| (*ip, true)).collect();
        for (ip, count) in own.iter().zip(counts) {
            all.extend((0..=*count).map(|nth| (ip.to_ipv6_mapped(), nth == *count)));
        }
        all.sort_unstable();
        own.iter().all(|ip| finds_decoy(&all, ip.to_ipv6_mapped()))
    });
    solutions.min_by_key(|counts| counts.iter().sum::<usize>())
}

/// Searches like glibc's `bsearch`. Rust's own search may find another one of equal elements.
fn finds_decoy(mut sorted: &[(Ipv6Addr, bool)], wanted: Ipv6Addr) -> bool {
    while let Some((ip, is_real)) = sorted.get(sorted.len() / 2) {
        let middle = sorted.len() / 2;
        if *ip == wanted {
            return !is_real;
        }
        sorted = if wanted < *ip {
            &sorted[..middle]
        } else {
            &sorted[middle + 1..]
        };
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_solution_for_up_to_six_networks_with_and_without_bridges() {
        for networks in 1..=MAX_INTERFACES as u8 {
            for bridges in 0..3 {
                let own: Vec<_> = (0..networks).map(|n| Ipv4Addr::new(10, 46, n, 2)).collect();
                let mut others = vec![Ipv6Addr::LOCALHOST, key(Ipv4Addr::LOCALHOST.into())];
                others.extend((0..bridges).map(|n| key([172, 17 + n, 0, 2].into())));
                let ipv6 = (0..2 * u16::from(networks)).map(|n| Ipv6Addr::from([0xfd00 + n; 8]));
                others.extend(ipv6);

                let counts = decoys(&own, &others).unwrap();
                assert!(networks > 1 || bridges > 0 || counts == [1]);
            }
        }
    }
}
