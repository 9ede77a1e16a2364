//! Decides whether the datagrams to a peer get parity, and how much.
//!
//! ```text
//!          lasting random loss, and repair pays
//!   off ----------------------------------------> on: the allowance halves in each congested round
//!    ^ ^------ clean, or congested for 3 s -------+ |
//!    +-- pause <-- most losses remain, or the traffic was congested without getting faster
//! ```
//!
//! Parity hides loss from TCP, so it must give way to congestion (RFC 9265 §4). Congestion shows as
//! a standing queue, or as more loss than the path had when the repair began.

use std::time::Duration;

use super::load::{LIGHT, Queue, Rate};
use super::losses::{Losses, Sample};
use super::outlook::{self, Estimate, LONG_PATH, MAX_REPAIRED, Verdict};
use weft_model::repair::{MILLION, Protection, RepairState};
use weft_model::{Backoff, Now};

const ROUND: Duration = Duration::from_millis(250);
/// Least loss that is repaired. TCP itself causes as much where a router manages its queue.
const MIN_LOSS: f64 = 0.0003;
const MAX_LOSS: f64 = 0.3;
/// Average length of a series of lost datagrams that parity does not repair.
const MAX_BURST: f64 = 2.5;
/// Allowances in percent. A path that is full at times gets the thrifty one and its loss, which
/// leaves a transfer nine tenths of its rate.
const FULL_ALLOWANCE: u8 = 250;
const THRIFTY_ALLOWANCE: f64 = 8.0;
/// Bytes per second from which traffic may cause congestion, and its parity is limited.
const TRANSFER: u64 = 4 * LIGHT;
/// How long congestion limits the allowance to the thrifty one.
const THRIFTY_FOR: Duration = Duration::from_secs(10);
/// Time in which the loss that a queue has caused appears in the receipts.
const RECEIPT_LAG: Duration = Duration::from_millis(1500);
/// Congestion of this length ends the repair.
const MAX_CONGESTION: Duration = Duration::from_secs(3);
/// Factor by which the loss may rise with the rate, and still get its parity.
const HEADROOM: f64 = 1.5;
/// Factor by which a transfer must get faster before it meets congestion.
const MIN_GAIN: f64 = 1.5;
/// Lost packets from which the repair's success is judged.
const JUDGED: u32 = 20;
/// Pauses after repairs that did not help, and the time of a repair that makes up for them.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(900));
const PROVEN_AFTER: Duration = Duration::from_secs(60);
/// The kernel's carriers report their traffic once a second.
const KERNEL_REPORTS: Duration = Duration::from_secs(3);
/// Time over which the present loss is measured.
const PRESENT: Duration = Duration::from_secs(10);
/// Share of the lost packets that a good repair leaves at most.
const MAX_REMAINING: f64 = 0.25;
/// How long a pair stays with `udp` after a repair, so that a short pause changes no carrier.
const UDP_LINGERS: Duration = Duration::from_secs(20);

/// State of the current path, from its echo requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    /// Round trip without a queue.
    pub(super) rtt: Duration,
    pub(super) queue: Queue,
}

/// Findings about the current path that matter for detours.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// Loss of the last seconds.
    pub(super) loss: f64,
    /// So much is lost, again and again, that another path may be better.
    pub(crate) is_heavy: bool,
    /// Nothing is known to prevent a repair.
    pub(super) can_repair: bool,
    pub(super) is_repaired: bool,
}

/// A running repair.
#[derive(Clone, Copy, Debug)]
struct Running {
    since: Now,
    protection: Protection,
    /// Highest loss that the parity follows while the traffic is near its peak.
    max_loss: f64,
    /// Bytes per second before the repair, and the most since.
    rate_before: u64,
    peak_rate: u64,
    congested_since: Option<Now>,
    last_congested: Option<Now>,
    /// Samples without congestion since the success was last judged.
    unjudged: Sample,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Repair {
    losses: Losses,
    /// Traffic to the peer.
    rate: Rate,
    running: Option<Running>,
    state: RepairState,
    last_round: Now,
    last_queued: Option<Now>,
    /// Repairs in a row that did not help, and the end of the last one's pause.
    failures: u32,
    paused_until: Now,
    udp_until: Now,
    /// When VXLAN or ESP last carried packets.
    last_in_kernel: Option<Now>,
}

impl Repair {
    pub(crate) fn state(&self) -> RepairState {
        self.state
    }

    pub(crate) fn protection(&self) -> Option<Protection> {
        Some(self.running?.protection)
    }

    /// Whether transfers depend on the repair.
    pub(crate) fn needs_udp(&self) -> bool {
        self.last_round < self.udp_until
    }

    /// Whether the link's loss does no harm any more, not even to transfers.
    pub(crate) fn is_complete(&self, now: Now) -> bool {
        self.running.is_some() && self.needs_udp() && !self.leaves_much(now)
    }

    fn leaves_much(&self, now: Now) -> bool {
        let Some(running) = &self.running else {
            return false;
        };
        let time = now.since(running.since).saturating_sub(RECEIPT_LAG);
        let sample = self.losses.within(now, time.min(PRESENT));
        let lost = sample.rebuilt + sample.remaining;
        lost >= JUDGED && f64::from(sample.remaining) > MAX_REMAINING * f64::from(lost)
    }

    pub(crate) fn losses(&self) -> &Losses {
        &self.losses
    }

    pub(crate) fn evidence(&self, now: Now) -> Evidence {
        use RepairState::{NoGain, NotNeeded, On};
        Evidence {
            loss: self.losses.repeated(now, PRESENT),
            is_heavy: self.losses.is_heavy(now),
            can_repair: matches!(self.state, On | NotNeeded | NoGain) && !self.leaves_much(now),
            is_repaired: self.running.is_some(),
        }
    }

    pub(crate) fn on_sent(&mut self, bytes: u64) {
        self.rate.add(bytes);
    }

    pub(crate) fn on_kernel_traffic(&mut self, bytes: u64) {
        self.rate.add(bytes);
        self.last_in_kernel = Some(self.last_round);
    }

    pub(crate) fn on_sample(&mut self, now: Now, sample: Sample) {
        let was_queued = self.was_queued(now);
        let mut is_excess = false;
        if let Some(running) = &mut self.running {
            let has_parity = running.protection.allowance_percent > 0;
            is_excess = has_parity && running.is_excess(sample, self.rate.per_second());
            // Neither congestion nor an outage says whether the repair helps.
            let unsettled = running.last_congested.unwrap_or(running.since);
            if now.since(unsettled) > RECEIPT_LAG && !sample.exceeds(running.loss()) {
                running.unjudged = running.unjudged + sample;
            }
        }
        let rate = self.rate.latest();
        self.losses.add(now, sample, rate, was_queued || is_excess);
    }

    fn was_queued(&self, now: Now) -> bool {
        let last = self.last_queued;
        last.is_some_and(|at| now.since(at) < RECEIPT_LAG)
    }

    /// `obstacle` is a reason against any repair of this path.
    pub(crate) fn advance(&mut self, now: Now, path: Conditions, obstacle: Option<RepairState>) {
        if now.since(self.last_round) < ROUND {
            return;
        }
        self.last_round = now;
        self.rate.update(now);
        if path.queue == Queue::Standing {
            self.last_queued = Some(now);
        }

        let next = match obstacle {
            Some(reason) => Err(reason),
            None => self.next(now, path),
        };
        self.running = next.ok();
        self.state = next.err().unwrap_or(RepairState::On);

        if self.running.is_some() && path.rtt >= LONG_PATH {
            self.udp_until = now.plus(UDP_LINGERS);
        }
    }

    fn next(&mut self, now: Now, path: Conditions) -> Result<Running, RepairState> {
        if now < self.paused_until {
            return Err(RepairState::Ineffective);
        }
        if self.running.is_none() && self.was_queued(now) {
            return Err(RepairState::Congested);
        }

        let last = self.last_in_kernel;
        if path.rtt < LONG_PATH && last.is_some_and(|at| now.since(at) < KERNEL_REPORTS) {
            return Err(RepairState::InKernel);
        }

        let rate = self.rate.per_second();
        let carried = match self.running {
            // A repaired transfer does not show how fast it would be without the repair.
            Some(_) if path.rtt >= LONG_PATH && rate <= MAX_REPAIRED => 0,
            Some(_) => rate,
            // A transfer that has ended may have caused its loss itself.
            None => rate.max(self.losses.rate_at_loss()),
        };
        let loss = worth_repairing(&self.losses, path.rtt, carried)?;

        let mut running = self
            .running
            .unwrap_or_else(|| Running::new(now, loss, rate.max(self.rate.latest())));
        running.peak_rate = running.peak_rate.max(rate);
        let is_excess = running.is_excess(self.losses.within(now, RECEIPT_LAG), rate);
        running.set_loss(loss, rate);
        running.protection.block_time = outlook::block_time(path.rtt);
        running.set_allowance(now, path.queue, is_excess, rate);

        if running.is_futile() {
            self.paused_until = now.plus(PAUSE.delay(self.failures));
            self.failures += 1;
            return Err(RepairState::Ineffective);
        }
        if running.unjudged.rebuilt >= JUDGED {
            running.unjudged = Sample::default();
        }
        if now.since(running.since) >= PROVEN_AFTER {
            self.failures = 0;
        }

        match running.congested_since {
            Some(at) if now.since(at) >= MAX_CONGESTION => Err(RepairState::Congested),
            _ => Ok(running),
        }
    }
}

/// Returns the loss that parity must be planned for, or the reason against a repair.
fn worth_repairing(losses: &Losses, rtt: Duration, carried: u64) -> Result<f64, RepairState> {
    let lasting = losses.lasting().filter(|loss| loss.ratio() >= MIN_LOSS);
    let loss = lasting.ok_or(RepairState::NotNeeded)?;
    if loss.burst() > MAX_BURST || loss.ratio() > MAX_LOSS {
        return Err(RepairState::Bursts);
    }

    let estimate = Estimate {
        rtt,
        loss: loss.ratio(),
        carried,
        ceiling: None,
    };
    match outlook::compare(estimate.plain(), estimate.repaired()) {
        Verdict::Better => Ok(loss.upper_ratio()),
        Verdict::Similar | Verdict::Worse(_) => Err(RepairState::NoGain),
    }
}

impl Running {
    fn new(now: Now, loss: f64, rate: u64) -> Self {
        Self {
            since: now,
            protection: Protection {
                loss_ppm: (loss * MILLION) as u32,
                block_time: Duration::ZERO,
                allowance_percent: FULL_ALLOWANCE,
            },
            max_loss: loss * HEADROOM,
            rate_before: rate,
            peak_rate: rate,
            congested_since: None,
            last_congested: None,
            unjudged: Sample::default(),
        }
    }

    fn loss(&self) -> f64 {
        f64::from(self.protection.loss_ppm) / MILLION
    }

    /// Whether the traffic is so fast that it may cause loss itself.
    fn is_near_peak(&self, rate: u64) -> bool {
        rate > TRANSFER.max(self.peak_rate / 2)
    }

    fn is_excess(&self, sample: Sample, rate: u64) -> bool {
        self.is_near_peak(rate) && sample.exceeds(self.loss())
    }

    fn set_loss(&mut self, loss: f64, rate: u64) {
        if !self.is_near_peak(rate) {
            self.max_loss = loss * HEADROOM;
        }

        // Each change makes the carrier replace its table.
        let loss = loss.min(self.max_loss);
        if !(0.85..1.15).contains(&(loss / self.loss())) {
            self.protection.loss_ppm = (loss * MILLION) as u32;
        }
    }

    fn set_allowance(&mut self, now: Now, queue: Queue, is_excess: bool, rate: u64) {
        let is_congested = is_excess || queue == Queue::Standing;
        self.congested_since = is_congested.then(|| self.congested_since.unwrap_or(now));
        self.last_congested = self.congested_since.and(Some(now)).or(self.last_congested);

        let thrifty = (THRIFTY_ALLOWANCE + self.loss() * 100.0) as u8;
        let was_congested = self
            .last_congested
            .is_some_and(|at| now.since(at) < THRIFTY_FOR);
        self.protection.allowance_percent = if is_congested {
            self.protection.allowance_percent.min(thrifty) / 2
        } else if rate > TRANSFER && (was_congested || queue == Queue::AtTimes) {
            thrifty
        } else {
            FULL_ALLOWANCE
        };
    }

    fn is_futile(&self) -> bool {
        let Sample {
            rebuilt, remaining, ..
        } = self.unjudged;
        let most_remain = rebuilt + remaining >= JUDGED && remaining > rebuilt;

        let has_gained = self.rate_before <= LIGHT
            || self.peak_rate as f64 >= self.rate_before as f64 * MIN_GAIN;
        most_remain || (self.congested_since.is_some() && !has_gained)
    }
}

#[cfg(test)]
mod tests;
