//! Decides which of its own addresses this node may grant: all that its voters have not locked
//! ([`crate::voters`]).

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::{Allocator, Interval, addresses, largest_block, size};
use crate::mutation;
use crate::mutation::Mutation;
use weft_model::{AddressPlan, NodeId};

/// The spare addresses of a network are this part of its reserve.
const SPARE_SHARE: u64 = 8;
/// Minimum size of a small donation, if there are enough addresses.
const MIN_DONATION: u64 = 4;
/// While hosts come and go, a node's first grant is this part of the donor's free addresses, but
/// not below the minimum.
const FIRST_SHARE: u64 = 256;
const MIN_FIRST: u64 = 16;
/// A further grant is this multiple of the addresses that the node has.
const GROWTH: u64 = 4;

impl Allocator {
    /// Sets the locked addresses. With `thrifty` the locks can't be changed at present, because too
    /// many voters are down. Then the rest is granted in smaller pieces.
    pub fn set_locked(&mut self, locked: Vec<Interval>, thrifty: bool) {
        self.locked = locked;
        self.thrifty = thrifty;
    }

    /// Sets whether hosts come and go. Grants are small then: a few dead hosts with half of a block
    /// each would use up a network.
    pub(crate) fn set_turnover(&mut self, has_turnover: bool) {
        self.has_turnover = has_turnover;
    }

    /// Addresses that the next requesting node should get in each network: the upper half of the
    /// largest free block. They should stay unlocked.
    pub fn reserves(&self, networks: &[Ipv4Net]) -> Vec<Interval> {
        let regions = self.regions(networks).into_iter();
        regions.filter_map(|net| self.wanted(&net)).collect()
    }

    /// Further addresses that should stay unlocked, in this set of voters and the next one. New
    /// hosts get them if the voters are lost before they have agreed to a new reserve.
    pub fn spares(&self, networks: &[Ipv4Net]) -> Vec<Interval> {
        if mutation::is_on(Mutation::NoSpare) {
            return Vec::new();
        }

        let fixed = [self.plan.default_network(), self.plan.vips()];
        let nets = fixed.iter().chain(networks);
        nets.flat_map(|net| self.spares_in(net)).collect()
    }

    fn spares_in(&self, net: &Ipv4Net) -> Vec<Interval> {
        let open = self.open_intervals(net);
        if self.thrifty {
            return open;
        }

        let Some(reserve) = self
            .wanted(net)
            .filter(|reserve| size(*reserve) >= SPARE_SHARE)
        else {
            return Vec::new();
        };
        let limit = size(reserve) / SPARE_SHARE;

        match best_spare(open, reserve, limit) {
            Some(present) if size(present) == limit => vec![present],
            present => present
                .into_iter()
                .chain(best_spare(self.free_intervals(net), reserve, limit))
                .collect(),
        }
    }

    /// Selects a small part of the unlocked addresses, so that they last for many hosts.
    pub(super) fn small_donation(&self, net: &Ipv4Net) -> Option<Interval> {
        let halves = self.halves(net, self.open_intervals(net).into_iter());
        let half = halves.max_by_key(|half| (size(*half), *half))?;
        Some(top(half, (size(half) / 8).max(MIN_DONATION)))
    }

    /// Addresses to unlock for a request in `net`, if all free ones are locked.
    pub fn wanted(&self, net: &Ipv4Net) -> Option<Interval> {
        let halves = self.halves(net, self.free_intervals(net));
        halves.max_by_key(|(start, last)| (last - start, *start))
    }

    /// Selects the addresses to grant to a node. A small grant comes from the smallest gap, so that
    /// there are few routes.
    pub(super) fn donation(&self, net: &Ipv4Net, to: &NodeId) -> Option<Interval> {
        let half = self.half_block(net, to)?;
        if !self.has_turnover {
            return Some(half);
        }

        let owned: u64 = self.ring.parts_in(to, net).into_iter().map(size).sum();
        let limit = (self.free(net) / FIRST_SHARE)
            .max(MIN_FIRST)
            .max(owned * GROWTH);
        let limit = 1 << limit.ilog2();
        if size(half) <= limit {
            return Some(half);
        }

        let fitting = self
            .open_intervals(net)
            .into_iter()
            .filter_map(|gap| Some((size(gap), last_block(gap, limit)?)));
        fitting.min().map(|(_, block)| block)
    }

    /// Selects half of the largest free block. Of equal halves it prefers one next to the
    /// node's own parts, then the upper one. If that is locked, it is half of the largest block
    /// that is not locked, unless only the spare addresses are left.
    fn half_block(&self, net: &Ipv4Net, to: &NodeId) -> Option<Interval> {
        if self.thrifty {
            return self.small_donation(net);
        }

        let wanted_size = size(self.wanted(net)?);
        let preference = |half: &Interval| (size(*half), self.is_next_to(*half, to), half.0);
        let full_size = self
            .halves(net, self.free_intervals(net))
            .filter(|half| size(*half) == wanted_size)
            .filter(|&(start, last)| !self.is_locked(start, last))
            .max_by_key(preference);
        if full_size.is_some() {
            return full_size;
        }

        let open = self.open_intervals(net).into_iter();
        let half = self.halves(net, open).max_by_key(preference)?;
        (size(half) * SPARE_SHARE / 2 >= wanted_size).then_some(half)
    }

    /// Whether the node owns the address before or after the interval.
    fn is_next_to(&self, interval: Interval, node: &NodeId) -> bool {
        let (start, last) = interval;
        [start.checked_sub(1), last.checked_add(1)]
            .into_iter()
            .flatten()
            .any(|ip| self.ring.owner(ip.into()) == Some(*node))
    }

    /// Halves of the largest block in each interval, or the block itself if it is a single address.
    /// Leaves out halves without an address for an endpoint.
    fn halves(
        &self,
        net: &Ipv4Net,
        intervals: impl Iterator<Item = Interval>,
    ) -> impl Iterator<Item = Interval> {
        intervals
            .map(|(start, last)| largest_block(start, last))
            .flat_map(|(start, size)| halves(start, size))
            .filter(|(start, last)| self.usable_in(*start, *last, net).is_some())
    }

    /// Whether any of these addresses is locked.
    pub(super) fn is_locked(&self, start: u32, last: u32) -> bool {
        self.locked
            .iter()
            .any(|(first, end)| *first <= last && *end >= start)
    }

    /// Free addresses that are not locked.
    fn open_intervals(&self, net: &Ipv4Net) -> Vec<Interval> {
        let mut open: Vec<Interval> = self.free_intervals(net).collect();
        for locked in &self.locked {
            open = open
                .into_iter()
                .flat_map(|interval| without(interval, *locked))
                .collect();
        }
        open
    }

    /// All networks, and the blocks between them.
    fn regions(&self, networks: &[Ipv4Net]) -> Vec<Ipv4Net> {
        let fixed = [self.plan.default_network(), self.plan.vips()];
        let taken: Vec<Ipv4Net> = fixed.into_iter().chain(networks.iter().copied()).collect();
        let mut regions = taken.clone();
        regions.extend(unassigned(&self.plan, &taken));
        regions
    }
}

/// The largest aligned block of at most `limit` addresses outside of the reserve. Of equal blocks
/// it is the highest.
fn best_spare(
    intervals: impl IntoIterator<Item = Interval>,
    reserve: Interval,
    limit: u64,
) -> Option<Interval> {
    intervals
        .into_iter()
        .flat_map(|interval| without(interval, reserve))
        .map(|interval| top(interval, limit))
        .max_by_key(|block| (size(*block), *block))
}

/// The parts of the range outside of all networks, in as few blocks as possible.
fn unassigned(plan: &AddressPlan, taken: &[Ipv4Net]) -> Vec<Ipv4Net> {
    let mut left = vec![addresses(&plan.range).into_inner()];
    for net in taken {
        let cut = addresses(net).into_inner();
        left = left
            .into_iter()
            .flat_map(|interval| without(interval, cut))
            .collect();
    }

    left.into_iter()
        .flat_map(|(start, last)| {
            ipnet::Ipv4Subnets::new(Ipv4Addr::from(start), Ipv4Addr::from(last), 0)
        })
        .collect()
}

/// The highest addresses of an interval's largest aligned block, at most `limit`, which is a power
/// of two.
fn top(interval: Interval, limit: u64) -> Interval {
    let (start, last) = interval;
    let (start, size) = largest_block(start, last);
    let last = start + (size - 1) as u32;
    (last - (size.min(limit) - 1) as u32, last)
}

/// The highest aligned block of an interval with this size, which is a power of two.
fn last_block(interval: Interval, size: u64) -> Option<Interval> {
    let (start, last) = interval;
    let end = (u64::from(last) + 1) & !(size - 1);
    let first = end
        .checked_sub(size)
        .filter(|first| *first >= start.into())?;
    Some((first as u32, (end - 1) as u32))
}

/// Both halves of a block, or the block itself if it is a single address.
fn halves(start: u32, size: u64) -> Vec<Interval> {
    let last = start + (size - 1) as u32;
    match (size / 2) as u32 {
        0 => vec![(start, last)],
        half => vec![(start, start + (half - 1)), (start + half, last)],
    }
}

/// The rest of an interval without another one.
fn without(interval: Interval, excluded: Interval) -> Vec<Interval> {
    let (start, last) = interval;
    let (first, end) = excluded;
    if end < start || first > last {
        return vec![(start, last)];
    }

    let mut left = Vec::new();
    if let Some(before) = first.checked_sub(1).filter(|before| *before >= start) {
        left.push((start, before));
    }
    if let Some(after) = end.checked_add(1).filter(|after| *after <= last) {
        left.push((after, last));
    }
    left
}
