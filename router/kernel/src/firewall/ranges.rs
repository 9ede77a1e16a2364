//! Sets of addresses or ports, as sorted inclusive ranges.
//!
//! Addresses are aligned to the left, so a prefix means the same for both IP versions.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ranges(Vec<(u128, u128)>);

impl Ranges {
    pub(crate) fn all() -> Self {
        Self::between(0, u128::MAX)
    }

    pub(crate) fn between(first: u128, last: u128) -> Self {
        [(first, last)].into_iter().collect()
    }

    pub(crate) fn of_net(net: IpNet) -> Self {
        let first = aligned(&bytes_of(net.network()));
        Self::between(first, first | host_bits(net.prefix_len().into()))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u128, u128)> + '_ {
        self.0.iter().copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, value: u128) -> bool {
        self.iter()
            .any(|(first, last)| (first..=last).contains(&value))
    }

    /// Whether these are more than half of all addresses: everyone except a list.
    pub(crate) fn is_majority(&self) -> bool {
        let count: u128 = self.iter().map(|(first, last)| last - first).sum();
        count > u128::MAX / 2
    }

    pub(crate) fn complement(&self) -> Self {
        let mut gaps = Vec::new();
        let mut next = Some(0);
        for (first, last) in self.iter() {
            gaps.extend(next.zip(first.checked_sub(1)));
            next = last.checked_add(1);
        }
        gaps.extend(next.map(|next| (next, u128::MAX)));
        Self(gaps)
    }

    pub(crate) fn negated_if(self, is_negated: bool) -> Self {
        if is_negated { self.complement() } else { self }
    }

    pub(crate) fn without(&self, other: &Self) -> Self {
        let outside: Self = self.complement().iter().chain(other.iter()).collect();
        outside.complement()
    }

    pub(crate) fn intersection(&self, other: &Self) -> Self {
        self.without(&other.complement())
    }

    /// Returns the first and last address of each range.
    pub(crate) fn addresses(&self, is_v6: bool) -> impl Iterator<Item = [IpAddr; 2]> + '_ {
        let address = move |bits: u128| match is_v6 {
            true => IpAddr::from(Ipv6Addr::from(bits)),
            false => IpAddr::from(Ipv4Addr::from((bits >> 96) as u32)),
        };
        self.iter()
            .map(move |(first, last)| [first, last].map(address))
    }
}

impl FromIterator<(u128, u128)> for Ranges {
    fn from_iter<I: IntoIterator<Item = (u128, u128)>>(ranges: I) -> Self {
        let mut sorted: Vec<_> = ranges
            .into_iter()
            .filter(|(first, last)| first <= last)
            .collect();
        sorted.sort();

        let mut merged: Vec<(u128, u128)> = Vec::new();
        for (first, last) in sorted {
            match merged.last_mut() {
                Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        Self(merged)
    }
}

/// Returns the lowest address that begins with these bytes.
pub(super) fn aligned(bytes: &[u8]) -> u128 {
    u128::from_be_bytes(std::array::from_fn(|at| {
        bytes.get(at).copied().unwrap_or(0)
    }))
}

/// Returns the bits after a prefix of this length.
pub(super) fn host_bits(prefix: u32) -> u128 {
    u128::MAX.checked_shr(prefix).unwrap_or(0)
}

pub(super) fn bytes_of(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}
