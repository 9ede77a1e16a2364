//! Judges the clocks of other members.

use std::time::Duration;

use super::replica::Replica;
use crate::clocks::{Clocks, TOLERANCE};
use weft_model::WallMicros;
use weft_model::warning::ClusterWarning;

/// Most warnings about wrong clocks at a time.
const MAX_WARNINGS: usize = 16;
/// Longest time that a datagram is assumed to wait for a slow host.
const MAX_QUEUED: Duration = Duration::from_secs(600);

/// Whether a peer's clock may only seem to be behind `time`, because its reading has waited in a
/// queue.
pub(super) fn may_have_queued(reading: WallMicros, time: WallMicros) -> bool {
    let behind = Duration::from_micros(time.0.saturating_sub(reading.0));
    (TOLERANCE..MAX_QUEUED).contains(&behind)
}

/// Warnings about clocks that must be set.
pub(super) fn clock_warnings(clocks: &Clocks, replica: &Replica) -> Vec<ClusterWarning> {
    clocks
        .wrong()
        .into_iter()
        .take(MAX_WARNINGS)
        .map(|wrong| {
            let node = replica.describe_node(&wrong.node);
            let ahead = wrong.ahead;
            if wrong.is_sure {
                ClusterWarning::ClockWrong { node, ahead }
            } else {
                ClusterWarning::ClocksDiffer { node, ahead }
            }
        })
        .collect()
}
