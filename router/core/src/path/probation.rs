//! Decides when an avoided path has recovered. That takes far more than the path needed to stay in
//! use, so that one near the limit, or one that is good only at times, causes no oscillation.

use std::time::Duration;

use super::bursts::{Bursts, Tally};
use super::outlook::Estimate;
use super::trial::{BY_CHANCE, DELAY_GAIN};
use weft_model::Now;
use weft_model::path::Flaw;

/// Requests per round.
pub(super) const BURST: u8 = 2;
/// Rounds that the path must pass: 75 s.
const ROUNDS: usize = 300;
/// Rounds without a reply, or with only slow ones, that end an attempt.
const PATIENCE: usize = 12;
/// Time in which the peer leaves the path too, and its queues drain.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(15);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    Probe,
    Recovered,
}

/// The measurements that a detour must live up to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Left {
    pub(super) estimate: Estimate,
    pub(super) can_repair: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Probation {
    pub(super) flaw: Flaw,
    /// Bytes per second that the path carried when it was left, unless the flaw has also shown
    /// without that traffic.
    pub(super) blamed_rate: Option<u64>,
    /// The path's state when it was left, if it was the current one and was measured.
    pub(super) left: Option<Left>,
    pub(super) bursts: Bursts,
    next_attempt: Now,
    /// Requests that the current path lost during this attempt. Both paths may share that loss.
    pub(super) lost_by_detour: u32,
}

impl Probation {
    pub(super) fn new(now: Now, flaw: Flaw, blamed_rate: Option<u64>) -> Self {
        Self {
            flaw,
            blamed_rate,
            left: None,
            bursts: Bursts::default(),
            next_attempt: now.plus(FIRST_PAUSE),
            lost_by_detour: 0,
        }
    }

    /// `detour` is the shortest round trip of the current path. `heavy_rate` is the pair's rate, if
    /// it could fill this path.
    pub(super) fn step(
        &mut self,
        now: Now,
        detour: Option<Duration>,
        heavy_rate: Option<u64>,
    ) -> Step {
        if self.has_failed(detour) {
            // The peer may still be sending that traffic along this path.
            self.blamed_rate
                .take_if(|blamed| heavy_rate < Some(*blamed / 2));
            self.bursts = Bursts::default();
            self.next_attempt = now.plus(PAUSE);
        }

        if now < self.next_attempt {
            self.lost_by_detour = 0;
            Step::Wait
        } else if self.bursts.settled().len() < ROUNDS {
            Step::Probe
        } else {
            Step::Recovered
        }
    }

    fn has_failed(&self, detour: Option<Duration>) -> bool {
        let settled = self.bursts.settled();
        let is_silent = self.bursts.all().len() > settled.len() + PATIENCE;

        let recent = settled.last_chunk::<PATIENCE>();
        let both = recent
            .and_then(|recent| Tally::of(recent).shortest)
            .zip(detour);
        let is_slow = matches!(self.flaw, Flaw::Slow { .. })
            && both.is_some_and(|(own, detour)| own > detour + detour.max(DELAY_GAIN) / 2);

        is_silent || is_slow || Tally::of(settled).lost > BY_CHANCE + self.lost_by_detour
    }
}
