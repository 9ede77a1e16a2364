//! Sets of addresses or ports, as sorted inclusive ranges.
//!
//! Addresses are aligned to the left, so a prefix means the same for both IP versions.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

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

    pub(crate) fn len(&self) -> usize {
        self.0.len()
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

    /// Returns the positions of the ranges that overlap this one. A chain can have thousands of
    /// bans, so a rule must not cost a pass over all ranges.
    fn overlapping(&self, first: u128, last: u128) -> Range<usize> {
        self.0.partition_point(|own| own.1 < first)..self.0.partition_point(|own| own.0 <= last)
    }

    pub(crate) fn without(mut self, other: &Self) -> Self {
        // Each cut moves all later ranges, which is faster than a copy only for a single cut.
        if other.len() > 1 {
            return self.intersection(&other.complement());
        }

        if let [(first, last)] = other.0[..] {
            let at = self.overlapping(first, last);
            let cut = &self.0[at.clone()];
            let before = cut
                .first()
                .filter(|own| own.0 < first)
                .map(|own| (own.0, first - 1));
            let after = cut
                .last()
                .filter(|own| own.1 > last)
                .map(|own| (last + 1, own.1));
            self.0.splice(at, before.into_iter().chain(after));
        }
        self
    }

    pub(crate) fn intersection(&self, other: &Self) -> Self {
        let parts = other.iter().flat_map(|(first, last)| {
            let own = self.0[self.overlapping(first, last)].iter();
            own.map(move |own| (own.0.max(first), own.1.min(last)))
        });
        Self(parts.collect())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_agree_with_those_on_bits() {
        let parts = [
            (0, 0),
            (1, 1),
            (2, 5),
            (6, 6),
            (7, u128::MAX - 1),
            (u128::MAX, u128::MAX),
        ];
        let of = |bits: u8| {
            (0..6)
                .filter(|at| bits >> at & 1 == 1)
                .map(|at| parts[at])
                .collect::<Ranges>()
        };

        for one in 0..64 {
            assert_eq!(of(one).complement(), of(!one));
            for other in 0..64 {
                assert_eq!(of(one).intersection(&of(other)), of(one & other));
                assert_eq!(of(one).without(&of(other)), of(one & !other));
            }
        }
    }
}
