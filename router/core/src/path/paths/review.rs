//! Keeps a detour from making things worse: before the change by the trial's probes, and after it
//! by the traffic, which alone shows that a relay is narrow.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Paths;
use super::known::Known;
use crate::path::load::{LIGHT, Load, shows_queue};
use crate::path::outlook::{Estimate, Verdict, compare};
use crate::path::probation::Left;
use weft_model::path::{Drawback, Path};
use weft_model::{Backoff, Now};

/// How long a detour may be worse than the path that it avoids.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a path that was worse gets no other try.
const BARRED_FOR: Backoff = Backoff::new(Duration::from_secs(240), Duration::from_secs(3600));
const MAX_REGRETS: usize = 16;
/// Loss of a detour that may come from a policer.
const POLICED: f64 = 0.001;

#[derive(Clone, Copy, Debug)]
struct Regret {
    drawback: Drawback,
    until: Now,
    count: u32,
}

/// The detours that turned out to be worse.
#[derive(Clone, Debug, Default)]
pub(super) struct Regrets(BTreeMap<Path, Regret>);

impl Regrets {
    pub(super) fn of(&self, now: Now, path: Path) -> Option<Drawback> {
        let regret = self.0.get(&path).filter(|regret| now < regret.until)?;
        Some(regret.drawback)
    }

    fn add(&mut self, now: Now, path: Path, drawback: Drawback) {
        let count = self.0.remove(&path).map_or(0, |earlier| earlier.count + 1);
        if self.0.len() >= MAX_REGRETS {
            self.0.pop_first();
        }

        let regret = Regret {
            drawback,
            until: now.plus(BARRED_FOR.delay(count)),
            count,
        };
        self.0.insert(path, regret);
    }
}

impl Paths {
    /// The current path, as the running trial has measured it.
    pub(super) fn on_trial(&self) -> Option<Left> {
        let trial = self.detours.trial.as_ref()?;
        let current = self.in_use()?;
        let evidence = self.detours.evidence;
        let rate = self.detours.rate.per_second();
        let estimate = Estimate {
            rtt: trial.shortest(current.path)?,
            loss: trial.tally(current.path).lower_ratio(),
            carried: if evidence.is_repaired { 0 } else { rate },
            ceiling: current.capacity.ceiling(),
        };
        Some(Left {
            estimate,
            can_repair: evidence.can_repair && current.path.udp().is_some(),
        })
    }

    /// The reason why a rival must not win the running trial. The trial itself compares the loss.
    pub(super) fn drawback(&self, now: Now, rival: &Known) -> Option<Drawback> {
        if rival.is_avoided() || Some(rival.path) == self.current {
            return None;
        }
        if let Some(drawback) = self.detours.regrets.of(now, rival.path) {
            return Some(drawback);
        }

        let current = self.on_trial()?;
        let other = Estimate {
            rtt: self.detours.trial.as_ref()?.shortest(rival.path)?,
            ..Estimate::default()
        };
        drawback_of(other, current)
    }

    /// Ends a detour that has been worse than the avoided path for a while.
    pub(super) fn review_detour(&mut self, now: Now, may_judge: bool) {
        let found = self.detour_drawback().filter(|_| may_judge);
        let Some((avoided, drawback)) = found else {
            self.detours.worse_since = None;
            return;
        };
        if now.since(*self.detours.worse_since.get_or_insert(now)) < PATIENCE {
            return;
        }

        if let Some(detour) = self.current {
            self.detours.regrets.add(now, detour, drawback);
        }
        let Some(known) = self.find(avoided) else {
            return;
        };
        // A queue that has left with the traffic was the traffic's own, and so was the loss.
        let left = known.probation.as_ref().and_then(|one| one.left);
        if left.is_some_and(|left| shows_queue(left.estimate.rtt, known.latest)) {
            known.pardon(now);
        } else {
            known.probation = None;
        }
    }

    /// The avoided path that beats the current one, and the current one's drawback.
    fn detour_drawback(&self) -> Option<(Path, Drawback)> {
        let detour = self.in_use()?;
        let loss = self.detours.evidence.loss;
        let rate = self.detours.rate.per_second();
        let is_full = detour.capacity.load != Load::Light;

        self.others().find_map(|avoided| {
            let mut left = avoided.probation.as_ref()?.left?;
            if avoided.missed >= super::detours::SILENT_AFTER {
                return None;
            }

            // Both paths may share a queue that the trial did not have.
            left.estimate.rtt = avoided.latest;
            // A policer has no queue: it shows as loss, at less than the earlier rate.
            let is_policed = loss > POLICED && (LIGHT..left.estimate.carried).contains(&rate);
            let is_shared = avoided.queued_part(avoided.latest) * 2 > self.delay();
            let queue_would_follow =
                left.estimate.ceiling.is_some() || rate / 2 > left.estimate.carried;
            let estimate = Estimate {
                rtt: if is_full && queue_would_follow {
                    detour.shortest()?.min(detour.latest)
                } else {
                    detour.rtt.smoothed()?.min(detour.latest)
                },
                loss,
                carried: rate,
                ceiling: ((is_full && !is_shared) || is_policed).then_some(rate),
            };
            Some((avoided.path, drawback_of(estimate, left)?))
        })
    }
}

fn drawback_of(estimate: Estimate, other: Left) -> Option<Drawback> {
    match compare(other.estimate.best(other.can_repair), estimate.plain()) {
        Verdict::Worse(drawback) => Some(drawback),
        Verdict::Better | Verdict::Similar => None,
    }
}
