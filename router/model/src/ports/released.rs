//! The order of claims in versions up to 0.5.0. Hosts with these versions enforce policies for the
//! winner that they expect. So all hosts keep this order while the cluster has one of them.

use std::cell::LazyCell;
use std::net::IpAddr;

use super::{Claim, HostFacts, Precedence, forbidden};
use crate::objects::{MAX_MOVED, Obstacle, PortReservation, Published, seniority};

const BESIDE_CONTEST: &str =
    "it overlaps another application's port; to open the rest, upgrade all hosts to 0.6.0";

/// Services by name, also those from labels, then local containers, then the oldest ones.
pub(super) fn rank<'a>(claim: &Claim<'a>, host: &HostFacts) -> impl Ord + use<'a> {
    let by = &claim.by;
    let containers = by.service.is_of_containers().then(|| {
        let since = by.containers().iter().map(|e| seniority(e)).min();
        (!by.runs_on(host.node), since)
    });
    let is_unrecorded = by.service.is_declared() && !by.service.is_routed();
    let name = &by.service.spec.name;
    (is_unrecorded, claim.place.addr.is_none(), containers, name)
}

/// Whether a host reserves ports at this address. In the released order, that keeps rivals away
/// from all other addresses too, so the host must have the address.
pub(super) fn can_reserve_at(addr: Option<IpAddr>, host: &HostFacts) -> bool {
    host.precedence == Precedence::Current || host.has_address(addr)
}

/// Returns the claims to ranges that keep later ones out. A barred claim does not.
pub(super) fn winning_ranges<'c, 'a>(
    claims: impl Iterator<Item = &'c Claim<'a>>,
    host: &HostFacts,
) -> Vec<&'c Claim<'a>> {
    if host.precedence == Precedence::Current {
        return Vec::new();
    }

    let mut ranges: Vec<_> = claims.filter(|claim| claim.place.is_range()).collect();
    ranges.sort_by_cached_key(|range| rank(range, host));

    let mut winners = Vec::new();
    for range in ranges {
        if bar(range, None, &winners, host).is_none() {
            winners.push(range);
        }
    }
    winners
}

/// Returns why a claim loses all its ports because of some of them. `reservation` is that of the
/// cell, and `ranges` are the [`winning_ranges`].
pub(super) fn bar<'a>(
    claim: &Claim<'a>,
    reservation: Option<&PortReservation>,
    ranges: &[&Claim<'a>],
    host: &HostFacts,
) -> Option<Obstacle> {
    let beside = || Obstacle::Other(BESIDE_CONTEST.to_owned());
    match bar_of_host(claim, host) {
        // Other ports or addresses are reserved, so there is nothing to release here.
        Some(Obstacle::Reserved(_)) if reservation.is_none() => return Some(beside()),
        Some(obstacle) => return Some(obstacle),
        None => {}
    }

    let precedes = |range: &&Claim<'a>| {
        range.place.addr == claim.place.addr
            && range.place.span().meets(&claim.place.span()).is_some()
            && rank(range, host) < rank(claim, host)
    };
    (claim.place.is_range() && ranges.iter().any(precedes)).then(beside)
}

fn bar_of_host(claim: &Claim<'_>, host: &HostFacts) -> Option<Obstacle> {
    let Claim { place, by, .. } = claim;
    if let Some(closed) = host.forbidden_in(place.span())
        && forbidden(closed.ports.first)
    {
        return Some(closed.obstacle.clone());
    }

    let place = LazyCell::new(|| unit(claim));
    let mut overlapping = host.reservations.iter().filter(|r| r.overlaps(&place));
    let reservation = overlapping.find(|r| !by.is(&r.holder))?;
    let is_exempt = by.service.is_created() || by.runs_on(host.node);
    (!is_exempt).then(|| Obstacle::Reserved(reservation.holder.clone()))
}

/// Returns the ports that are barred together with a claim. Released versions can't cut a long range.
pub(super) fn unit(claim: &Claim<'_>) -> Published {
    let whole = claim.whole();
    if whole.count > MAX_MOVED {
        whole
    } else {
        claim.place
    }
}
