//! Kinds of addresses that can't stand in for each other: a peer may reach only one of them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::public::is_public;

/// Public addresses sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    is_private: bool,
    is_ipv6: bool,
}

impl Scope {
    pub fn of(ip: IpAddr) -> Self {
        Self {
            is_private: !is_public(ip),
            is_ipv6: ip.is_ipv6(),
        }
    }
}

/// Shortens a list to `max` addresses without changing its order. It keeps the first address of
/// each scope, then the second, and so on.
pub fn of_each_scope(addresses: &[SocketAddr], max: usize) -> Vec<SocketAddr> {
    let mut counts: BTreeMap<Scope, usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    for (position, addr) in addresses.iter().enumerate() {
        let count = counts.entry(Scope::of(addr.ip())).or_default();
        *count += 1;
        ranked.push((*count, position));
    }

    ranked.sort_unstable();
    ranked.truncate(max);
    ranked.sort_unstable_by_key(|(_, position)| *position);
    ranked
        .iter()
        .map(|(_, position)| addresses[*position])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_private_addresses_displace_no_public_one() {
        let all = [
            "10.0.0.1:1",
            "10.0.0.2:1",
            "10.0.0.3:1",
            "10.0.0.4:1",
            "[2001:db8::1]:1",
            "192.0.2.1:1",
        ]
        .map(|text| text.parse().unwrap());
        assert_eq!(of_each_scope(&all, 4), [all[0], all[1], all[4], all[5]]);
        assert_eq!(of_each_scope(&all, 9), all);
    }
}
