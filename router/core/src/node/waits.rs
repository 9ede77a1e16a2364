//! Finds what waits for other hosts, and how much of each limit is used.

use std::collections::BTreeSet;

use super::admission::MAX_ROSTER;
use super::peers::Peers;
use super::removal::pending::removal_waits;
use super::replica::Replica;
use super::space::Space;
use crate::mutation;
use crate::mutation::Mutation;
use crate::roster::MAX_LINKS;
use weft_model::PeerNumber;
use weft_model::objects::size_of;
use weft_model::waits::{Limit, Usage, Wait};

pub(super) fn usage_of_limits(replica: &Replica, space: &Space) -> Vec<Usage> {
    let roster = replica.roster();
    let vips = replica.plan.vips();
    let peers = roster.members().len().saturating_sub(1);

    let mut all = replica.catalog.usage().to_vec();
    all.extend([
        Usage::new(Limit::RosterBytes, roster.size(), MAX_ROSTER),
        Usage::new(
            Limit::RosterRecords,
            roster.chain_len(&replica.id()) as usize,
            MAX_LINKS as usize,
        ),
        Usage::new(Limit::Peers, peers, PeerNumber::MAX.0.into()),
        Usage {
            limit: Limit::VirtualIps,
            used: space.allocator().used(&vips),
            max: size_of(&vips),
        },
    ]);
    all
}

pub(super) fn all_waits(replica: &Replica, peers: &Peers, space: &Space) -> Vec<Wait> {
    if mutation::is_on(Mutation::HideWaits) {
        return Vec::new();
    }

    // The other waits would advise commands that this node refuses.
    let is_unanswered = peers.alive().is_empty() && peers.unheard_until().is_none();
    if is_unanswered && replica.roster().check_current().is_err() {
        return vec![Wait::RestoreUnconfirmed];
    }

    let mut waits = removal_waits(replica, peers);
    let live = replica.member_ids().filter(|id| !peers.is_down(id));
    // Hosts that miss the same voters need the same commands.
    let mut reported = BTreeSet::new();
    for wait in live.filter_map(|owner| space.missing_voters(&owner, replica, peers)) {
        let is_new = reported.insert(wait.hosts_to_remove().to_vec());
        if is_new {
            waits.push(wait);
        }
    }

    waits.extend(space.address_waits());
    waits
}
