//! Decides when this node sweeps its log ([`crate::catalog::Catalog::sweep`]): every minute, and
//! sooner if the log fills up. Also decides which records of removed nodes are obsolete.

use std::time::Duration;

use super::peers::Peers;
use super::replica::Replica;
use super::space::Space;
use crate::catalog::{Retention, Settled, Written};
use crate::mutation;
use crate::mutation::Mutation;
use crate::roster::Roster;
use crate::store::Batch;
use crate::sync::Sync;
use crate::thresholds::Thresholds;
use weft_model::{Now, WallMicros};

/// How long equal digests show that this node is not cut off. A snapshot remembers older ones.
const AGREED_FOR: Duration = Duration::from_secs(30);
/// Shortest time between two questions to all peers about what they have.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// Records that all members had at the last sweep.
    tried: Settled,
    next_question: Now,
}

impl Cleanup {
    /// Whether so many objects were removed lately that a command should sweep first.
    pub(super) fn needs_room(&self, now: Now, replica: &Replica) -> bool {
        replica.catalog.sweepable() >= Thresholds::current().sweep_tombstones
            && now >= self.next_question
    }

    pub(super) fn delay_next_question(&mut self, now: Now) {
        self.next_question = now.plus(ASK_INTERVAL);
    }

    pub(super) fn has_tried(&self, settled: Settled) -> bool {
        self.tried == settled
    }

    /// Sweeps this node's log. Returns the records to publish, if there are any.
    pub(super) fn sweep(
        &mut self,
        settled: Settled,
        time: WallMicros,
        replica: &mut Replica,
        sync: &Sync,
    ) -> Option<Written> {
        if mutation::is_on(Mutation::NeverSweep) {
            return None;
        }
        self.tried = settled;

        let unanimous = unanimous_revision(replica, sync);
        // Without room for the sweep itself, the limit's warning is shown.
        let written = replica
            .catalog
            .sweep(settled, unanimous, &replica.me, time)
            .ok()?;
        (!written.records.is_empty()).then_some(written)
    }
}

/// Returns the records that have reached all members that a sweep waits for.
///
/// Once a log fills up, the sweep does not wait for members that are down: it also voids the
/// records that they return with. A tombstone may wait for another writer's sweep, so any live
/// member's log counts.
pub(super) fn settled_records(replica: &Replica, peers: &Peers, sync: &Sync) -> Settled {
    let is_urgent = replica
        .member_ids()
        .any(|id| !peers.is_down(&id) && replica.catalog.is_filling(&id));
    let awaited = replica
        .member_ids()
        .filter(|id| !(is_urgent && peers.is_down(id)));
    sync.settled(&replica.catalog, awaited)
}

/// Returns the catalog's revision that all members have, also those that are down.
pub(super) fn unanimous_revision(replica: &Replica, sync: &Sync) -> u64 {
    sync.settled(&replica.catalog, replica.member_ids())
        .revision
}

/// Protects the records that this node wrote after its disk or its memory was copied.
pub(super) fn spare_lost_records(time: WallMicros, replica: &mut Replica) -> Batch {
    let batch = replica.catalog.leave_gap(time);
    let has_others = replica.roster().members().len() > 1;
    replica.catalog.set_cut_off(has_others);
    batch
}

pub(super) fn note_cut_off(now: Now, replica: &mut Replica, sync: &Sync) {
    let has_agreed = sync.agreed().is_some_and(|at| now.since(at) < AGREED_FOR);
    let is_cut_off = replica.roster().members().len() > 1 && !has_agreed;
    replica.catalog.set_cut_off(is_cut_off);
}

/// Whether the obsolete records of removed nodes are deleted. A young cluster has room for them,
/// and `weft why` can then name the removed host of a container.
pub(super) fn may_delete_removed(roster: &Roster) -> bool {
    roster.is_old() && !mutation::is_on(Mutation::KeepFormer)
}

/// Deletes the obsolete records of removed nodes, if that is permitted.
pub(super) fn delete_removed(replica: &mut Replica, space: &Space) -> Batch {
    let roster = &replica.meta.roster;
    let deciding = may_delete_removed(roster).then(|| space.succession(replica).deciding());
    replica.catalog.retain(|id| match &deciding {
        Some(_) if roster.is_member(id) => Retention::All,
        Some(deciding) if deciding.contains(id) => Retention::Votes,
        Some(_) => Retention::Lasting,
        None => Retention::All,
    })
}
