//! The consistent hash of Eisenbud et al., "Maglev: A Fast and Reliable Software Network Load
//! Balancer", NSDI 2016, §3.4. It is a table of slots that each name a backend. Every node computes
//! the same table from the same backends. All backends get nearly equal shares, and little changes
//! when a backend is added or removed.

use std::net::Ipv4Addr;

/// Table sizes: primes, so that every skip visits the whole table. Each is about twice the previous
/// one, because a new size moves most slots. Existing connections are not affected: connection
/// tracking keeps them.
const SIZES: [usize; 8] = [31, 61, 127, 251, 509, 1021, 2039, 4093];
/// Slots per backend in small tables. Shares then differ by a tenth at most.
const SLOTS_PER_BACKEND: usize = 10;
/// Above this size, a table only grows to give each backend two slots, because the loading time is
/// proportional to its size.
const SOFT_MAX_SIZE: usize = 1021;

/// Maximum number of backends in a table. Further backends get no new connections.
const MAX_BACKENDS: usize = 2046;

/// Returns the number of slots for this many backends. `shares` is the sum of their shares, in
/// multiples of the smallest.
fn size(backends: usize, shares: usize) -> usize {
    let wanted = shares * SLOTS_PER_BACKEND;
    let wanted = wanted.min(SOFT_MAX_SIZE).max(backends * 2);
    let fit = SIZES.iter().copied().find(|s| *s >= wanted);
    fit.unwrap_or(SIZES[SIZES.len() - 1])
}

/// Returns the table for `backends` and their shares, or an empty one if there are none. The
/// backends must be distinct and in ascending order, and no share may be 0. `service` distinguishes
/// the tables of services with the same backends.
pub(super) fn table(backends: &[(Ipv4Addr, u16)], service: u64) -> Vec<Ipv4Addr> {
    let backends = &backends[..backends.len().min(MAX_BACKENDS)];
    let shares = backends.iter().map(|(_, share)| usize::from(*share));
    let Some(max) = shares.clone().max() else {
        return Vec::new();
    };
    let min = shares.clone().min().unwrap_or(max);
    let size = size(backends.len(), shares.sum::<usize>().div_ceil(min.max(1)));

    let mut slots: Vec<Option<Ipv4Addr>> = vec![None; size];
    let mut walks: Vec<Walk> = backends
        .iter()
        .map(|(ip, _)| Walk::new(*ip, service, size))
        .collect();
    let mut filled = 0;

    // In turn, each backend takes the next free slot of its own permutation. A backend with a
    // smaller share waits until it has accumulated a full turn.
    'all: loop {
        for ((ip, share), walk) in backends.iter().zip(&mut walks) {
            walk.credit += usize::from(*share);
            if walk.credit < max {
                continue;
            }
            walk.credit -= max;

            let slot = walk.next_free(&slots);
            slots[slot] = Some(*ip);
            filled += 1;
            if filled == size {
                break 'all;
            }
        }
    }
    slots.into_iter().flatten().collect()
}

/// A backend's permutation of the slots: offset + n * skip modulo a prime visits each slot once.
struct Walk {
    at: usize,
    skip: usize,
    /// Shares accumulated towards the backend's next turn.
    credit: usize,
}

impl Walk {
    fn new(ip: Ipv4Addr, service: u64, size: usize) -> Self {
        let seed = mix(service ^ mix(u64::from(u32::from(ip))));
        Self {
            at: (seed % size as u64) as usize,
            skip: (mix(seed) % (size as u64 - 1)) as usize + 1,
            credit: 0,
        }
    }

    fn next_free(&mut self, slots: &[Option<Ipv4Addr>]) -> usize {
        while slots[self.at].is_some() {
            self.at = (self.at + self.skip) % slots.len();
        }
        self.at
    }
}

/// The finalizer of SplitMix64 (Steele et al., OOPSLA 2014). It must never change, because all
/// nodes must agree.
pub(crate) fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    fn shares(table: &[Ipv4Addr]) -> BTreeMap<Ipv4Addr, usize> {
        let mut shares = BTreeMap::new();
        for ip in table {
            *shares.entry(*ip).or_insert(0) += 1;
        }
        shares
    }

    fn alike(ips: &[Ipv4Addr]) -> Vec<(Ipv4Addr, u16)> {
        ips.iter().map(|ip| (*ip, 1)).collect()
    }

    fn backends() -> impl Strategy<Value = Vec<Ipv4Addr>> {
        proptest::collection::btree_set(any::<u32>(), 1..200)
            .prop_map(|set: BTreeSet<u32>| set.into_iter().map(Ipv4Addr::from).collect())
    }

    proptest! {
        #[test]
        fn slots_are_distributed_evenly(ips in backends(), service: u64) {
            let table = table(&alike(&ips), service);
            prop_assert_eq!(table.len(), size(ips.len(), ips.len()));
            let shares = shares(&table);
            prop_assert_eq!(shares.len(), ips.len());
            let max = shares.values().max().copied().unwrap_or(0);
            let min = shares.values().min().copied().unwrap_or(0);
            prop_assert!(max - min <= 1, "{min} to {max}");
        }

        #[test]
        fn removing_a_backend_moves_few_slots_of_the_others(ips in backends(), service: u64, which: prop::sample::Index) {
            let gone = ips[which.index(ips.len())];
            let rest: Vec<Ipv4Addr> = ips.iter().copied().filter(|ip| *ip != gone).collect();
            let size_of = |ips: &[Ipv4Addr]| size(ips.len(), ips.len());
            prop_assume!(!rest.is_empty() && size_of(&rest) == size_of(&ips));
            let (before, after) = (table(&alike(&ips), service), table(&alike(&rest), service));
            let moved = before.iter().zip(&after).filter(|(b, a)| **b != gone && b != a).count();
            // The paper's figure 12 shows a few percent at 100 slots per backend. At ten there are
            // more, but still a minority.
            prop_assert!(moved * 2 <= before.len(), "{moved} of {}", before.len());
        }
    }

    #[test]
    fn a_table_is_the_same_on_every_node_and_in_every_release() {
        let ips = [2, 3, 4].map(|last| Ipv4Addr::new(10, 32, 0, last));
        let drawn: String = table(&alike(&ips), 1)
            .iter()
            .map(|ip| char::from(b'0' + ip.octets()[3]))
            .collect();
        assert_eq!(drawn, "3222434443222233444423322324343");
    }

    #[test]
    fn slots_are_distributed_by_share() {
        let [large, small, other] = [2, 3, 4].map(|last| Ipv4Addr::new(10, 32, 0, last));
        let found = table(&[(large, 90), (small, 10)], 1);
        let shares = shares(&found);
        let tenth = found.len() / 10;
        assert!(
            (tenth - 1..=tenth + 2).contains(&shares[&small]),
            "{shares:?}"
        );
        // Equal proportions give the same table.
        let nine = table(&[(large, 9), (small, 1)], 1);
        assert_eq!(nine, found);
        let three = table(&[(large, 1), (small, 100), (other, 1)], 1);
        assert!(three.contains(&large) && three.contains(&other));
    }

    #[test]
    fn tables_stay_small_and_every_backend_has_a_slot() {
        assert_eq!(
            [0, 1, 3, 4, 25, 26, 102, 103, 600].map(|n| size(n, n)),
            [31, 31, 31, 61, 251, 509, 1021, 1021, 2039]
        );
        let many: Vec<Ipv4Addr> = (0..5000u32).map(Ipv4Addr::from).collect();
        assert_eq!(shares(&table(&alike(&many), 0)).len(), MAX_BACKENDS);
        assert!(table(&[], 0).is_empty());
    }
}
