//! Decides which of this node's pending removals need no approvals.
//!
//! Approvals can be impossible: the hosts that would count are dead, replaced or stolen. But a
//! sealed revocation counts without them, on all versions that know seals. The wait only guards
//! against mistakes, so the requesting node can judge that alone.

use std::collections::BTreeMap;
use std::time::Duration;

use super::majority::sees_majority;
use super::pending::TURN;
use crate::mutation::{self, Mutation};
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use weft_model::objects::{Abilities, PendingRemoval};
use weft_model::{NodeId, Now};

/// How long a node must look dead. After a split, hosts return one by one. Approvals come first,
/// because versions without seals understand them too.
const DEAD_FOR: Duration = TURN.saturating_mul(3);

#[derive(Debug, Default)]
pub(in crate::node) struct Exemptions {
    dead_since: BTreeMap<NodeId, Now>,
}

impl Exemptions {
    /// Returns the members to remove now. There are none if an older member would remain, and keep
    /// them.
    pub(in crate::node) fn update(
        &mut self,
        now: Now,
        replica: &Replica,
        peers: &Peers,
    ) -> Vec<NodeId> {
        let me = replica.id();
        let before = std::mem::take(&mut self.dead_since);
        let mut exempt = replica.catalog.pending_rekeys(&me);

        for removal in replica.catalog.pending_removals(&me) {
            if looks_dead(&removal, replica, peers) {
                let since = before.get(&removal.subject).copied().unwrap_or(now);
                self.dead_since.insert(removal.subject, since);
                exempt.extend((now.since(since) >= DEAD_FOR).then_some(removal.subject));
            }
        }

        exempt.retain(|id| replica.roster().is_member(id));
        if exempt.is_empty() || mutation::is_on(Mutation::AlwaysWait) {
            return Vec::new();
        }

        let older = peers.lacking(Abilities::CONTAINMENT, replica);
        if !older.iter().all(|id| exempt.contains(id)) {
            exempt.clear();
        }
        exempt
    }
}

fn looks_dead(removal: &PendingRemoval, replica: &Replica, peers: &Peers) -> bool {
    let subject = &removal.subject;
    !removal.is_for_other
        && peers.is_down(subject)
        && sees_majority(subject, removal.is_forced, replica.roster(), peers)
        && keeps_live_peer(&replica.id(), replica, peers)
}

/// Whether a running member remains beside `by` after all its removals. Otherwise `by` itself may
/// be cut off.
pub(super) fn keeps_live_peer(by: &NodeId, replica: &Replica, peers: &Peers) -> bool {
    let mut remaining = peers.alive();
    remaining.insert(replica.id());
    remaining.remove(by);
    for removal in replica.catalog.pending_removals(by) {
        remaining.remove(&removal.subject);
    }
    !remaining.is_empty()
}
