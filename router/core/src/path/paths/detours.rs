//! Measures the quality of a link's paths, in rounds of a quarter of a second.
//!
//! ```text
//!             lost probes, or a long round trip          a rival wins
//!   in use ----------------------------------> trial -----------------> avoided
//!     ^ ^---------- no rival is better ----------+                         |
//!     +-------------------------- probation passed ------------------------+
//! ```
//!
//! INVARIANT: the current path is never avoided, nor is a less preferred one.

use std::time::Duration;

use super::choice::Reason;
use super::known::{Known, Origin};
use super::review::Regrets;
use super::{Activity, MAX_RELAYS, Paths, SAMPLES};
use crate::crypto::Random;
use crate::path::load::{Load, QUEUE, Rate};
use crate::path::probation::{self, Probation, Step};
use crate::path::repair::{Conditions, Evidence};
use crate::path::suspicion::Suspicion;
use crate::path::trial::{BY_CHANCE, Cause, Rival, Round, Trial};
use weft_model::Now;
use weft_model::path::{Flaw, Path};

const ROUND: Duration = Duration::from_millis(250);
/// Time for a reply beyond which a host or a link is too slow for further probes.
const SLUGGISH: Duration = Duration::from_millis(1500);
/// Time without traffic after which a detour ends, and with it its probes.
const UNUSED_AFTER: Duration = Duration::from_secs(600);
/// Unanswered requests after which an avoided path carries nothing for other pairs, and after which
/// it is a dead path like any other.
pub(super) const SILENT_AFTER: u32 = 6;
const DEAD_AFTER: u32 = 30;
/// Time on a slow path after the faster one has failed, and after it has lost packets.
const AFTER_OUTAGE: Duration = Duration::from_secs(720);
const AFTER_LOSS: Duration = Duration::from_secs(3600);

/// The measurements that the host can afford in this round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Permit {
    /// Detours are switched on.
    pub(crate) detours: bool,
    pub(crate) loss_trial: bool,
    pub(crate) delay_trial: bool,
    pub(crate) probation: bool,
    /// Queueing delay that this host's other links have too.
    pub(crate) uplink_delay: Duration,
}

/// State of the search for a better path than the current one.
#[derive(Clone, Debug, Default)]
pub(super) struct Detours {
    /// Traffic in both directions.
    pub(super) rate: Rate,
    pub(super) evidence: Evidence,
    /// When the peer last differed in its relay. A part of the rate then takes other links.
    peer_elsewhere: Option<Now>,
    suspicion: Suspicion,
    pub(super) trial: Option<Trial>,
    /// The last trial had no rivals, because detours are off.
    pub(super) is_kept: bool,
    last_round: Now,
    last_busy: Now,
    /// Earliest time for a search for a much faster path.
    next_search: Now,
    /// Since when the detour has been worse than the path that it avoids.
    pub(super) worse_since: Option<Now>,
    pub(super) regrets: Regrets,
}

impl Detours {
    /// Drops all findings about the current path.
    pub(super) fn restart(&mut self) {
        self.evidence = Evidence::default();
        self.suspicion = Suspicion::default();
        self.trial = None;
        self.worse_since = None;
    }
}

/// Echo requests with consecutive nonces.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requests {
    pub(crate) path: Path,
    pub(crate) first_nonce: u64,
    pub(crate) count: u8,
}

/// The echo requests of one round.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// Number of ordinary requests along the current path.
    pub(crate) watch: u64,
    pub(crate) bursts: Vec<Requests>,
}

impl Paths {
    /// Counts inner packets, in either direction.
    pub(crate) fn on_traffic(&mut self, packets: u64, bytes: u64) {
        self.detours.suspicion.on_packets(packets);
        self.detours.rate.add(bytes);
    }

    pub(crate) fn set_evidence(&mut self, evidence: Evidence) {
        self.detours.evidence = evidence;
    }

    pub(crate) fn conditions(&self, now: Now) -> Option<Conditions> {
        Some(Conditions {
            rtt: self.shortest()?,
            queue: self.in_use()?.capacity.queue(now),
        })
    }

    /// Whether the pair's traffic meets a queue.
    pub(crate) fn is_queued(&self) -> bool {
        self.in_use()
            .is_some_and(|known| known.capacity.load == Load::Queued)
    }

    /// Time that the current path's round trips spend in queues.
    pub(crate) fn delay(&self) -> Duration {
        let delay = self
            .in_use()
            .and_then(|known| Some(known.queued_part(known.rtt.smoothed()?)));
        delay.unwrap_or_default()
    }

    /// Notes where a datagram of the peer came from.
    pub(crate) fn on_arrival(&mut self, now: Now, from: Path) {
        if from.relay() != self.current.and_then(Path::relay) {
            self.detours.peer_elsewhere = Some(now);
        }
    }

    pub(crate) fn is_detour(&self) -> bool {
        self.known.iter().any(Known::is_avoided)
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.detours.trial.is_some()
    }

    pub(super) fn trial_cause(&self) -> Option<Cause> {
        self.detours.trial.as_ref().map(|trial| trial.cause)
    }

    /// Whether a trial has just begun, and needs relays and uplinks.
    pub(crate) fn wants_rivals(&self) -> bool {
        self.detours.trial.as_ref().is_some_and(Trial::is_new)
    }

    /// Longest round trip to a relay that could win the running trial.
    pub(crate) fn relay_reach(&self) -> Duration {
        match (self.trial_cause(), self.shortest()) {
            (Some(Cause::Delay), Some(rtt)) => rtt / 2,
            _ => Duration::MAX,
        }
    }

    pub(crate) fn is_avoided(&self, path: Path) -> bool {
        self.look_up(path).is_some_and(Known::is_avoided)
    }

    /// Loss in percent that no other path avoids.
    pub(crate) fn lasting_loss(&self) -> Option<u8> {
        self.detours.suspicion.lasting_loss()
    }

    /// Shortest recent round trip of the current path, once there are enough samples.
    pub(crate) fn shortest(&self) -> Option<Duration> {
        self.in_use()
            .filter(|known| known.samples >= SAMPLES)?
            .shortest()
    }

    /// The path for datagrams of other pairs. A relayed datagram can't be relayed within a detour,
    /// so it takes the avoided path: it may have no other.
    pub(crate) fn transit(&self) -> Option<Path> {
        Some(self.transit_known()?.path)
    }

    pub(crate) fn transit_mtu(&self) -> Option<u16> {
        self.transit_known()?.mtu.size()
    }

    fn transit_known(&self) -> Option<&Known> {
        let current = self.in_use()?;
        if current.path.direct().is_some() {
            return Some(current);
        }

        let direct = self.known.iter().filter(|known| {
            known.is_avoided() && known.path.direct().is_some() && known.missed < SILENT_AFTER
        });
        let measured = direct.min_by_key(|known| known.mtu.size().is_none());
        measured.or(Some(current))
    }

    /// Advances all measurements, and returns the requests to send now.
    pub(crate) fn next_round(
        &mut self,
        now: Now,
        activity: Activity,
        permit: Permit,
        random: &mut Random,
    ) -> Probes {
        let mut probes = Probes::default();
        if now.since(self.detours.last_round) < ROUND {
            return probes;
        }
        self.detours.last_round = now;
        if activity.busy {
            self.detours.last_busy = now;
        }

        let is_loaded = self.update_load(now);
        // A queue before all paths does not explain a loss on one of them.
        let is_shared = self.is_queued() && permit.uplink_delay > QUEUE.max(self.delay() / 2);
        let is_full = is_loaded && !is_shared;
        let is_slow = !self.grace.is_zero() || self.slack() > SLUGGISH;
        let may_judge = activity.busy && !activity.silent && !is_slow;
        self.detours.suspicion.expire(now);
        if may_judge && !is_full {
            self.begin_trial(now, permit);
            probes.bursts = self.continue_trial(now, permit, random);
        } else {
            self.end_trial();
            self.detours.suspicion.excuse();
        }
        if is_full || !activity.busy {
            self.detours.suspicion.end_lasting_loss();
        }

        if may_judge && self.trial_cause() != Some(Cause::Loss) {
            probes.watch = self.detours.suspicion.take_probes();
        }
        if permit.detours && self.grace.is_zero() {
            self.avoid_unsteady(now);
            self.review_detour(now, may_judge);
            probes
                .bursts
                .extend(self.continue_probations(now, permit, random));
        }
        probes
    }

    /// Returns whether the pair's traffic fills the current path.
    fn update_load(&mut self, now: Now) -> bool {
        self.detours.rate.update(now);
        let is_split = self
            .detours
            .peer_elsewhere
            .is_some_and(|at| now.since(at) <= ROUND * 2);
        let carried = if is_split { Duration::ZERO } else { ROUND };
        let rate = self.detours.rate.per_second();
        let Some(current) = self.current.and_then(|path| self.find(path)) else {
            return false;
        };

        current.capacity.update(now, carried, rate);
        current.capacity.load != Load::Light
    }

    fn begin_trial(&mut self, now: Now, permit: Permit) {
        let (Some(current), Some(rtt)) = (self.current, self.shortest()) else {
            return;
        };

        let may_search = permit.detours && permit.delay_trial && now >= self.detours.next_search;
        let is_heavy = self.detours.evidence.is_heavy;
        let suspected = self.detours.suspicion.cause(now, rtt, is_heavy);
        let cause = match (self.trial_cause(), suspected) {
            (Some(Cause::Delay), Some(Cause::Loss)) => Cause::Loss,
            (None, Some(Cause::Loss)) if permit.loss_trial => Cause::Loss,
            (None, Some(Cause::Delay)) if may_search => {
                self.detours.suspicion.on_search(now, rtt);
                Cause::Delay
            }
            _ => return,
        };
        self.detours.trial = Some(Trial::new(cause, current));
    }

    /// The other paths, best first. TCP hides its loss, so it can't be compared.
    fn rivals(&self, now: Now) -> Vec<Rival> {
        let mut others: Vec<_> = self
            .others()
            .filter(|known| known.path.tcp().is_none())
            .collect();
        others.sort_by_key(|known| self.preference(known.path));

        let rival = |known: &Known| Rival {
            path: known.path,
            is_avoided: known.is_avoided(),
            is_worse: self.drawback(now, known).is_some(),
        };
        others.into_iter().map(rival).collect()
    }

    fn continue_trial(&mut self, now: Now, permit: Permit, random: &mut Random) -> Vec<Requests> {
        // Without detours, a trial only measures the loss for the warning.
        let has_rivals = permit.detours && self.is_on_trial();
        let rivals = if has_rivals {
            self.rivals(now)
        } else {
            Vec::new()
        };
        let is_queued = self.is_queued();
        let drawbacks: Vec<_> = self.known.iter().map(|k| self.drawback(now, k)).collect();
        let Some(trial) = &mut self.detours.trial else {
            return Vec::new();
        };

        match trial.next_round(&rivals, self.detours.evidence.is_heavy) {
            Round::Probe(bursts) => {
                let mut all = Vec::new();
                for (path, count) in bursts {
                    let first_nonce = random.u64();
                    trial.on_sent(now, path, first_nonce, count);
                    all.push(Requests {
                        path,
                        first_nonce,
                        count,
                    });
                }
                return all;
            }
            Round::Cleared if trial.cause == Cause::Delay => {}
            Round::Cleared => self.detours.suspicion.on_cleared(now),
            // The host's own uplink overflows, unless another path has been spared.
            Round::NoAlternative { .. } if is_queued && drawbacks.iter().all(Option::is_none) => {
                self.detours.suspicion.on_overflow(now);
            }
            Round::NoAlternative { percent } => {
                self.detours.suspicion.on_no_alternative(now, percent);
                self.detours.is_kept = !permit.detours;
                for (known, drawback) in self.known.iter_mut().zip(drawbacks) {
                    known.drawback = drawback;
                    let tally = trial.compare(known.path).rival;
                    known.shared_loss = (tally.lost > BY_CHANCE).then(|| tally.percent());
                }
            }
        }
        self.end_trial();
        Vec::new()
    }

    /// Ends the trial, and forgets the additional relays that it needed.
    pub(super) fn end_trial(&mut self) {
        if self.detours.trial.take().is_none() {
            return;
        }

        let unused = self
            .others()
            .filter(|k| k.origin == Origin::Relay && !k.is_avoided());
        let surplus: Vec<_> = unused.skip(MAX_RELAYS).map(|known| known.path).collect();
        self.known.retain(|known| !surplus.contains(&known.path));
    }

    /// Avoids the current path, and the other losers of the trial that would replace its winner.
    pub(super) fn avoid_losers(&mut self, now: Now, winner: Path) {
        let Some(trial) = &self.detours.trial else {
            return;
        };

        let mut losers = Vec::new();
        for known in &self.known {
            let is_current = Some(known.path) == self.current;
            let comes_first = self.rank(known.path) < self.rank(winner) && !known.is_avoided();
            let tally = trial.tally(known.path);
            if (is_current || comes_first) && tally.sent > 0 {
                let rate = is_current.then(|| self.detours.rate.per_second());
                let flaw = trial.cause.flaw(tally, trial.tally(winner));
                let mut probation = Probation::new(now, flaw, rate);
                probation.left = self.on_trial().filter(|_| is_current);
                losers.push((known.path, probation));
            }
        }

        for (path, probation) in losers {
            if let Some(known) = self.find(path) {
                known.probation = Some(probation);
            }
        }
    }

    /// Avoids a preferred path that fails again and again.
    fn avoid_unsteady(&mut self, now: Now) {
        for known in &mut self.known {
            let is_unsteady = known.count_outage(now);
            if is_unsteady {
                known.probation = Some(Probation::new(now, Flaw::Unsteady, None));
            }
        }
    }

    fn continue_probations(
        &mut self,
        now: Now,
        permit: Permit,
        random: &mut Random,
    ) -> Vec<Requests> {
        let detour = self.shortest();
        let is_unused = now.since(self.detours.last_busy) >= UNUSED_AFTER;

        let mut all = Vec::new();
        for known in &mut self.known {
            if is_unused || known.missed >= DEAD_AFTER {
                known.probation = None;
            }
            let Some(probation) = &mut known.probation else {
                continue;
            };

            let heavy_rate =
                Some(self.detours.rate.per_second()).filter(|rate| known.capacity.is_heavy(*rate));
            match probation.step(now, detour, heavy_rate) {
                Step::Wait => {}
                Step::Probe if !permit.probation => {}
                Step::Recovered => known.pardon(now),
                Step::Probe => {
                    let first_nonce = random.u64();
                    let count = probation::BURST;
                    probation.bursts.on_sent(now, first_nonce, count);
                    all.push(Requests {
                        path: known.path,
                        first_nonce,
                        count,
                    });
                }
            }
        }
        all
    }

    /// Handles a reply to the request of a trial or a probation.
    pub(super) fn on_burst_reply(&mut self, now: Now, path: Path, nonce: u64) {
        let of_trial = self
            .detours
            .trial
            .as_mut()
            .and_then(|trial| trial.on_reply(now, path, nonce));
        let Some(known) = self.find(path) else { return };

        let rtt = of_trial.or_else(|| known.probation.as_mut()?.bursts.on_reply(now, nonce));
        if let Some(rtt) = rtt {
            known.on_answer(now, rtt);
        }
    }

    /// Counts the ordinary requests along the current path whose fate is now known.
    pub(super) fn count_losses(&mut self, now: Now, was_out: bool) {
        let mut all = self.known.iter_mut();
        let Some(known) = all.find(|known| Some(known.path) == self.current) else {
            return;
        };
        if was_out {
            return known.history.dismiss();
        }

        let mut lost = 0;
        while let Some(is_answered) = known.history.take_settled() {
            if is_answered {
                self.detours.suspicion.on_reply();
                continue;
            }

            lost += 1;
            self.detours.suspicion.on_loss();
            known.capacity.on_loss();
            if self.detours.suspicion.has_several_losses() {
                known.last_loss = Some(now);
            }
        }

        for probation in self
            .known
            .iter_mut()
            .filter_map(|known| known.probation.as_mut())
        {
            probation.lost_by_detour += lost;
        }
    }

    /// Pauses the search for faster paths if a detour has failed, and `next` is the slow path again.
    /// The idle detour would win the next trial too.
    pub(super) fn pause_searches(&mut self, now: Now, next: Path, reason: Reason) {
        let flaw = self
            .look_up(next)
            .and_then(|known| Some(known.probation.as_ref()?.flaw));
        match (flaw, reason) {
            (Some(Flaw::Slow { .. }), Reason::Gone) => {
                self.detours.next_search = now.plus(AFTER_OUTAGE)
            }
            (Some(Flaw::Slow { .. }), _) => self.detours.next_search = now.plus(AFTER_LOSS),
            _ => {}
        }
    }
}
