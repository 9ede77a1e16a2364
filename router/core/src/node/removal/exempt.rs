//! Decides which of this node's pending removals need no approvals.
//!
//! Approvals can be impossible: the hosts that would count are dead, replaced or stolen. But a
//! sealed revocation counts without them. The wait only guards
//! against mistakes, so the requesting node can judge that alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ephemeral::is_ephemeral;
use super::pending::TURN;
use crate::mutation::{self, Mutation};
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::store::{Batch, Stored, Table};
use weft_model::objects::PendingRemoval;
use weft_model::{NodeId, Now};

/// How long a node must look dead. After a split, hosts return one by one. Approvals come first.
const DEAD_FOR: Duration = TURN.saturating_mul(3);
/// Key of a row without a value, for [`Exemptions::is_used`].
const ROW: &[u8] = b"exempted";

#[derive(Debug, Default)]
pub(in crate::node) struct Exemptions {
    /// Nodes that have looked dead ever since their removal was requested. A refused request for a
    /// running node must not take effect at that node's next reboot.
    dead_since: BTreeMap<NodeId, Now>,
    is_used: bool,
}

impl Exemptions {
    pub(super) fn restore(stored: &Stored) -> Self {
        Self {
            is_used: stored.get(Table::Cluster, &[ROW]).is_some(),
            ..Self::default()
        }
    }

    /// Whether an earlier removal by this node lacks its approvals. Approvals of a later one don't
    /// replace them, or each dead node would let a script remove another running one.
    pub(super) fn is_used(&self) -> bool {
        self.is_used
    }

    /// Returns the change to write.
    pub(in crate::node) fn note_use(&mut self) -> Batch {
        self.is_used = true;
        let mut batch = Batch::new();
        batch.put(Table::Cluster.key(&[ROW]), []);
        batch
    }

    pub(in crate::node) fn on_request(&mut self, now: Now, subject: NodeId) {
        self.dead_since.entry(subject).or_insert(now);
    }

    pub(super) fn dead_since(&self, subject: &NodeId) -> Option<Now> {
        self.dead_since.get(subject).copied()
    }

    /// Returns the members to remove now.
    pub(super) fn update(&mut self, now: Now, replica: &Replica, peers: &Peers) -> Vec<NodeId> {
        let me = replica.id();
        let pending = replica.catalog.pending_removals(&me);
        let dead = pending.filter(|removal| looks_dead(removal, replica, peers));
        let dead: BTreeSet<NodeId> = dead.map(|removal| removal.subject).collect();
        self.dead_since.retain(|id, _| dead.contains(id));

        let mut exempt = replica.catalog.pending_rekeys(&me);
        let long_dead = self
            .dead_since
            .iter()
            .filter(|(_, since)| now.since(**since) >= DEAD_FOR);
        exempt.extend(long_dead.map(|(id, _)| id));
        exempt.retain(|id| replica.roster().is_member(id));

        if mutation::is_on(Mutation::AlwaysWait) {
            return Vec::new();
        }
        exempt
    }
}

/// Whether the subject is down, and this node is neither cut off nor on the smaller side of a split.
fn looks_dead(removal: &PendingRemoval, replica: &Replica, peers: &Peers) -> bool {
    let others = replica.member_ids().filter(|id| *id != removal.subject);
    let down = others.filter(|id| peers.is_down(id) && !is_ephemeral(id, replica));
    let live_peers = peers.alive().len();

    !removal.is_for_other
        && peers.seems_dead(&removal.subject)
        && live_peers > 0
        && (removal.is_forced || live_peers >= down.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_keeps_its_format() {
        let batch = Exemptions::default().note_use();
        assert_eq!(batch.0, [(b"\x04exempted".to_vec(), Some(Vec::new()))]);

        let mut stored = Stored::default();
        stored.apply(&batch);
        assert!(Exemptions::restore(&stored).is_used());
    }
}
