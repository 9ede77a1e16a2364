//! Counts the voters that a removal needs.

use crate::mutation;
use crate::mutation::Mutation;
use crate::node::peers::Peers;
use crate::roster::Roster;
use weft_model::NodeId;

/// Number of voters besides the subject that are up, which this node's votes state. A vote
/// can't be repeated, so one that counted dead hosts might never get its majority, and its
/// issuer could never remove another node.
pub(in crate::node) fn live_voters(subject: &NodeId, roster: &Roster, peers: &Peers) -> u32 {
    roster
        .voters()
        .filter(|id| id != subject && !peers.is_down(id))
        .count() as u32
}

/// Whether a majority of the voters besides the subject is up. Hosts that have been down for
/// long, or with `--force` all that are down, don't count: forgotten hosts would outnumber the
/// live ones some day.
pub(in crate::node) fn sees_majority(
    subject: &NodeId,
    is_forced: bool,
    roster: &Roster,
    peers: &Peers,
) -> bool {
    let counted = roster.voters().filter(|id| {
        let is_ignored = if is_forced {
            peers.is_down(id)
        } else {
            peers.is_absent(id)
        };
        id != subject && (!is_ignored || mutation::is_on(Mutation::CountTheDead))
    });
    live_voters(subject, roster, peers) * 2 > counted.count() as u32
}
