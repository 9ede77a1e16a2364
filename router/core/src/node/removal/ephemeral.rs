//! Removes ephemeral members that vanished. They were invited with `weft token --ephemeral`, as
//! hosts that are created and destroyed automatically.

use std::time::Duration;

use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::roster::Rights;
use weft_model::objects::Endpoint;
use weft_model::{NodeId, Now};

/// How long such a member may be down.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// Returns the members that have been down for too long, if it is this node's task to remove the
/// ephemeral ones.
pub(in crate::node) fn vanished_members(now: Now, replica: &Replica, peers: &Peers) -> Vec<NodeId> {
    // One member is enough. If it does not act, it is down itself soon.
    let first = replica
        .roster()
        .members()
        .find(|member| !peers.is_down(&member.id) && member.rights.has(Rights::REVOKE));
    if first.map(|member| member.id) != Some(replica.id()) {
        return Vec::new();
    }

    // The smaller side of a split must not remove the other one.
    let permanent = replica
        .roster()
        .voters()
        .filter(|id| !is_ephemeral(id, replica));
    let (down, up): (Vec<NodeId>, Vec<NodeId>) = permanent.partition(|id| peers.is_down(id));
    if up.len() <= down.len() && peers.alive().len() * 2 < replica.roster().members().count() {
        return Vec::new();
    }

    let mut vanished = peers.down_for(now, TIMEOUT);
    vanished.retain(|id| !peers.levels().is_too_old(id));
    vanished
}

pub(in crate::node) fn is_ephemeral(id: &NodeId, replica: &Replica) -> bool {
    replica
        .host_endpoint(id)
        .is_some_and(Endpoint::is_ephemeral)
}
