//! A hash of the client's address picks the slot, and weighted rendezvous hashing assigns the slots.
//! A backend's cost for a slot depends on no other backend. So clients move only to a backend that
//! is added, or from one that is removed.
//!
//! The slots form small rings. Each backend has one point on each ring, and its cost grows with the
//! distance from there. So neighbouring slots share a backend, and nft needs only one range for them.
//!
//! INVARIANT: all hosts and later versions compute the same table.

use std::net::Ipv4Addr;

use super::hash::CLIENT_HASH;
use super::maglev::mix;
use super::{Pick, Pool, Schedule};

/// More rings give more even shares, and more ranges.
const RINGS: u32 = 64;
const SLOTS_PER_RING: u32 = 64;

pub(super) fn schedule(pool: Pool<'_>) -> Schedule {
    let mut slots = Vec::new();
    for ring in 0..RINGS {
        for slot in 0..SLOTS_PER_RING {
            let costs = pool
                .shares
                .iter()
                .map(|&(ip, share)| (cost(ip, ring, slot) / f64::from(share), ip));
            let cheapest = costs.min_by(|(one, _), (other, _)| one.total_cmp(other));
            slots.extend(cheapest.map(|(_, ip)| ip));
        }
    }
    Schedule {
        pick: Pick::Hash(CLIENT_HASH),
        slots: slots.into(),
    }
}

/// The result is exponentially distributed. Divided by the shares, each backend's is the least with
/// a probability in proportion to its share.
fn cost(backend: Ipv4Addr, ring: u32, slot: u32) -> f64 {
    let point = mix(u64::from(backend.to_bits()) << 32 | u64::from(ring)) as u32;
    let position = slot << (u32::BITS - SLOTS_PER_RING.ilog2());
    let distance = point.wrapping_sub(position).cast_signed().unsigned_abs();
    -(1.0 - f64::from(distance) / f64::from(1_u32 << 31)).ln()
}
