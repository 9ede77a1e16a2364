//! Decides which of an outside target's addresses may be used, and in which order.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_model::path::PathInfo;
use weft_model::view::{PeerView, View};

use crate::system::probe;

/// Reason why a target has no usable address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AddressError {
    /// Holds the resolver's message, so that the results of two lookups can be compared.
    #[error("{0}")]
    Lookup(String),
    #[error("{ip} is {what}")]
    Forbidden { ip: IpAddr, what: &'static str },
    /// An address of the gateway itself.
    #[error("{ip} is {what}")]
    Own { ip: IpAddr, what: &'static str },
    #[error("this host has no route to {0}")]
    NoRoute(IpAddr),
}

pub(super) type Found = Result<Vec<IpAddr>, AddressError>;

/// Returns the addresses that are allowed and have a route, those of IPv4 first. Fails if none is
/// left. `members`: addresses that may lead to members.
pub(super) fn usable(view: &View, addresses: &[IpAddr], members: &BTreeSet<IpAddr>) -> Found {
    let sorted: BTreeSet<IpAddr> = addresses.iter().copied().collect();
    let checked: Vec<_> = sorted
        .into_iter()
        .map(|ip| check_address(view, ip, members))
        .collect();

    if checked.iter().any(Result::is_ok) {
        Ok(checked.into_iter().flatten().collect())
    } else {
        checked.into_iter().collect()
    }
}

fn check_address(
    view: &View,
    ip: IpAddr,
    members: &BTreeSet<IpAddr>,
) -> Result<IpAddr, AddressError> {
    let source = probe::source_for(ip).ok();
    if ip.is_loopback() || source == Some(ip) {
        let what = if ip.is_loopback() {
            "a loopback address"
        } else {
            "a member's own address"
        };
        return Err(AddressError::Own { ip, what });
    }

    let of_member = members.contains(&ip).then_some("a member's own address");
    match view.forbidden_target(ip).or(of_member) {
        Some(what) => Err(AddressError::Forbidden { ip, what }),
        None => source.map(|_| ip).ok_or(AddressError::NoRoute(ip)),
    }
}

/// Returns the addresses of each IP version in the order in which they are tried: from the current
/// one on. `usable` is sorted.
pub(super) fn by_version(usable: &[IpAddr], current: &[IpAddr]) -> Vec<Vec<IpAddr>> {
    let versions = usable.chunk_by(|one, other| one.is_ipv4() == other.is_ipv4());
    let rotated = versions.map(|addresses| {
        let first = addresses.iter().position(|ip| current.contains(ip));
        let mut addresses = addresses.to_vec();
        addresses.rotate_left(first.unwrap_or(0));
        addresses
    });
    rotated.collect()
}

/// Whether a private address of members may lead to one of them from here. It doesn't if they are
/// at other sites. `is_trusted`: the user has typed the address, or the target has had it before.
pub(super) fn may_be_member(view: &View, peers: &[PeerView], ip: IpAddr, is_trusted: bool) -> bool {
    let mut owners = view.members.iter().filter(|member| {
        member.host_addrs.contains(&ip) || view.advertised_by(member.id).any(|own| own == ip)
    });

    owners.any(|owner| {
        let peer = peers.iter().filter(|peer| peer.id == owner.id);
        let paths: Vec<&PathInfo> = peer.flat_map(|peer| &peer.paths).collect();
        let is_to_ip =
            |path: &&&PathInfo| path.path.direct().is_some_and(|to| to.socket().ip() == ip);

        let answers_there = paths.iter().filter(is_to_ip).any(|path| path.answered);
        let is_silent_there = paths
            .iter()
            .filter(is_to_ip)
            .any(|path| path.unanswered > 0);
        let is_elsewhere = is_silent_there && paths.iter().any(|path| path.answered);
        answers_there || !(is_trusted || is_elsewhere)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_address_is_tried_first() {
        let [a, b, c] =
            ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        assert_eq!(by_version(&[a, b, c], &[b]), [vec![b, a], vec![c]]);
        assert_eq!(by_version(&[a], &[b]), [[a]]);
    }
}
