//! Decides when to probe the connections with hosts that are back after an outage. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_model::NodeId;
use weft_model::objects::{Liveness, Member};

/// Seconds from a return to each probe, last first. A probe or its answer can be lost.
const PROBE_DELAYS: [u64; 3] = [10, 3, 1];

#[derive(Default)]
pub(super) struct Returns {
    /// Members that were down, and do not answer yet.
    missing: BTreeSet<NodeId>,
    /// Times of the remaining probes, last first.
    probes: BTreeMap<NodeId, Vec<Instant>>,
}

impl Returns {
    pub(super) fn observe(&mut self, members: &[Member], now: Instant) {
        let was_missing = std::mem::take(&mut self.missing);
        for member in members {
            if member.liveness != Liveness::Down && !was_missing.contains(&member.id) {
                continue;
            }
            if member.liveness == Liveness::Alive {
                let times = PROBE_DELAYS.map(|delay| now + Duration::from_secs(delay));
                self.probes.insert(member.id, times.to_vec());
            } else {
                self.probes.remove(&member.id);
                self.missing.insert(member.id);
            }
        }
    }

    /// Returns the hosts whose connections are to be probed now.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<NodeId> {
        let mut due = Vec::new();
        for (host, times) in &mut self.probes {
            if times.last().is_some_and(|time| *time <= now) {
                times.retain(|time| now < *time);
                due.push(*host);
            }
        }
        self.probes.retain(|_, times| !times.is_empty());
        due
    }

    pub(super) fn time_to_next(&self, now: Instant) -> Option<Duration> {
        let next = self.probes.values().flatten().min()?;
        Some(next.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use weft_model::Label;

    use super::*;

    fn probes_after(history: &[Liveness]) -> usize {
        let start = Instant::now();
        let mut returns = Returns::default();
        let mut members = [Member::new(NodeId([1; 32]), Label::parse("far").unwrap())];
        for liveness in history {
            members[0].liveness = *liveness;
            returns.observe(&members, start);
        }

        let times = (0..60).map(|seconds| start + Duration::from_secs(seconds));
        times.flat_map(|now| returns.take_due(now)).count()
    }

    #[test]
    fn only_a_host_that_was_down_and_answers_again_is_probed() {
        use Liveness::{Alive, Down, Silent};
        assert_eq!(probes_after(&[Alive, Silent, Alive]), 0);
        assert_eq!(probes_after(&[Down, Silent]), 0);
        assert_eq!(probes_after(&[Down, Alive, Down]), 0);
        assert_eq!(probes_after(&[Down, Silent, Alive, Alive]), 3);
    }
}
