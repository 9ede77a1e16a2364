//! Applies the cluster's clock: alarms for wrong clocks, and new stamps for records that were
//! stamped in the future.

use std::time::Duration;

use super::cluster::Cluster;
use super::io::Output;
use crate::clocks::{TOLERANCE, Wall, Wrong};
use weft_model::warning::ClusterWarning;
use weft_model::{NodeId, Now, WallMicros};

/// Most alarms for wrong clocks at a time.
const MAX_WARNINGS: usize = 16;
/// Longest time that a datagram is assumed to wait for a slow host.
const MAX_QUEUED: Duration = Duration::from_secs(600);

impl Cluster {
    /// The cluster's time.
    pub(super) fn time(&self, now: Now) -> WallMicros {
        self.clocks.time(now)
    }

    pub(super) fn set_clock(&mut self, now: Now, own: Wall) {
        self.changes.mark_view_if(self.clocks.set_own(now, own));
    }

    pub(super) fn on_peer_clock(&mut self, now: Now, of: NodeId, reads: WallMicros) {
        // A reading that has waited in a queue looks like a clock that is behind.
        let behind = Duration::from_micros(self.time(now).0.saturating_sub(reads.0));
        if (TOLERANCE..MAX_QUEUED).contains(&behind) && self.peers.membership.is_behind(now) {
            return;
        }

        self.changes
            .mark_view_if(self.clocks.set_peer(now, of, reads));
    }

    /// Alarms for clocks that must be set.
    pub(super) fn clock_warnings(&self) -> Vec<ClusterWarning> {
        let wrong = self.clocks.wrong().into_iter();
        let to_cluster_warning = |wrong: Wrong| {
            let (node, ahead) = (self.describe_node(&wrong.node), wrong.ahead);
            if wrong.is_sure {
                ClusterWarning::ClockWrong { node, ahead }
            } else {
                ClusterWarning::ClocksDiffer { node, ahead }
            }
        };
        wrong.take(MAX_WARNINGS).map(to_cluster_warning).collect()
    }

    /// Corrects own stamps that lie in the future. Which ones do is known once most clocks agree.
    pub(super) fn correct_stamps(&mut self, now: Now, out: &mut Vec<Output>) {
        let writes = self.may_write();
        let is_due = !self.upkeep.stamps_corrected || self.clocks.excess(now) > TOLERANCE;
        if !writes || !is_due || !self.clocks.agree() {
            return;
        }
        self.upkeep.stamps_corrected = true;
        let (time, excess) = (self.time(now), self.clocks.take_excess(now));
        // If the log is full, the records keep their stamps, and stay valid.
        if let Ok(written) = self.catalog.correct_stamps(excess, &self.me, time)
            && !written.records.is_empty()
        {
            self.publish(now, written, Vec::new(), out);
        }
    }
}
