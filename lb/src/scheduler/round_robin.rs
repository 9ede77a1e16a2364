//! Weighted round robin. Each backend's turns are spread evenly over a round.

use super::{Pick, Pool, Schedule};

/// Longer rounds are scaled down, because nft loads an element for each slot.
const MAX_ROUND: usize = 1024;

pub(super) fn schedule(pool: Pool<'_>) -> Schedule {
    let shares = pool.shares.iter().map(|(_, share)| usize::from(*share));
    let unit = shares.clone().fold(0, gcd);
    let unit = unit.max(shares.sum::<usize>().div_ceil(MAX_ROUND));

    let mut turns = Vec::new();
    for (ip, share) in pool.shares {
        let count = usize::from(*share).div_ceil(unit);
        turns.extend((0..count).map(|nth| ((2 * nth + 1) * MAX_ROUND / count, *ip)));
    }
    turns.sort_unstable();

    // Otherwise the first connections of all hosts would go to one backend.
    let first = usize::from(pool.host.0[0]) % turns.len();
    turns.rotate_left(first);
    Schedule {
        pick: Pick::InTurn,
        slots: turns.into_iter().map(|(_, ip)| ip).collect(),
    }
}

fn gcd(one: usize, other: usize) -> usize {
    if other == 0 {
        one
    } else {
        gcd(other, one % other)
    }
}
