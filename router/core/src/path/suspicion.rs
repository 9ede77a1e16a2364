//! Watches the current path with few probes, and decides when it is worth a trial.

use std::time::Duration;

use super::trial::{Cause, DELAY_GAIN, TOLERATED};
use weft_model::{Backoff, Now};

/// Requests per round while packets pass, and after a loss.
const USUAL_PROBES: u64 = 2;
const ALERT_PROBES: u64 = 6;
/// Requests that a packet earns, so that a link with few packets gets few probes.
const PER_PACKET: u64 = 2;
/// The kernel's carriers report their packets once per second.
const MAX_CREDIT: u64 = 12;
/// Losses beyond the tolerated ones that start a trial. Each needless trial adds one.
const ALARM: u32 = 2;
const MAX_ALARM: u32 = 6;
/// Time without a trial after which the needless ones are forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(900);
/// Pause after trials that found no better path.
const RETRY: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(240));
const AFTER_OVERFLOW: Duration = Duration::from_secs(60);
/// Losses that must stay away, at the measured rate, to end a lasting loss.
const HEALED: u32 = 12;
/// Interval of searches for a much faster path.
const DELAY_INTERVAL: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Suspicion {
    credit: u64,
    /// Cumulative sum (Page, 1954): a loss adds [`TOLERATED`], and each request subtracts one.
    score: u32,
    replies_in_a_row: u32,
    needless_trials: u32,
    /// Trials in a row that found loss but no better path, and the last one's loss in percent.
    futile_trials: u32,
    percent: u8,
    last_trial: Now,
    paused_until: Now,
    /// When a faster path was last searched for, and the round trip at that time.
    last_search: Option<(Now, Duration)>,
}

impl Suspicion {
    pub(super) fn on_packets(&mut self, packets: u64) {
        self.credit = (self.credit + packets.min(MAX_CREDIT) * PER_PACKET).min(MAX_CREDIT);
    }

    pub(super) fn on_reply(&mut self) {
        self.score = self.score.saturating_sub(1);
        self.replies_in_a_row = self.replies_in_a_row.saturating_add(1);
        if self.replies_in_a_row >= HEALED * 100 / u32::from(self.percent.max(1)) {
            self.futile_trials = 0;
        }
    }

    pub(super) fn on_loss(&mut self) {
        self.score = (self.score + TOLERATED - 1).min((MAX_ALARM + 1) * TOLERATED);
        self.replies_in_a_row = 0;
    }

    pub(super) fn has_several_losses(&self) -> bool {
        self.score > TOLERATED
    }

    /// Forgets losses that say nothing about the path.
    pub(super) fn excuse(&mut self) {
        self.score = 0;
    }

    pub(super) fn end_lasting_loss(&mut self) {
        self.futile_trials = 0;
    }

    /// Returns the number of requests for this round.
    pub(super) fn take_probes(&mut self) -> u64 {
        let earned = self.credit.min(USUAL_PROBES);
        self.credit -= earned;

        let is_news = self.futile_trials == 0 && self.needless_trials == 0;
        if self.score > 0 && is_news {
            ALERT_PROBES
        } else {
            earned
        }
    }

    /// Returns the reason for a trial, if one is due. `rtt` is the path's shortest round trip.
    /// `is_heavy` says that the traffic itself shows a heavy loss.
    pub(super) fn cause(&self, now: Now, rtt: Duration, is_heavy: bool) -> Option<Cause> {
        let pause = self.futile_trials.checked_sub(1).map(|n| RETRY.delay(n));
        let may_retry = now.since(self.last_trial) >= pause.unwrap_or_default();
        let is_alarming = self.score >= (ALARM + self.needless_trials) * TOLERATED;
        let is_news = is_heavy && self.futile_trials == 0 && self.needless_trials == 0;
        if may_retry && now >= self.paused_until && (is_alarming || is_news) {
            return Some(Cause::Loss);
        }

        let is_due = self
            .last_search
            .is_none_or(|(at, before)| now.since(at) >= DELAY_INTERVAL || rtt >= before * 2);
        (rtt > DELAY_GAIN && is_due).then_some(Cause::Delay)
    }

    pub(super) fn expire(&mut self, now: Now) {
        if now.since(self.last_trial) >= FORGET_AFTER {
            self.needless_trials = 0;
            self.futile_trials = 0;
        }
    }

    pub(super) fn on_search(&mut self, now: Now, rtt: Duration) {
        self.last_search = Some((now, rtt));
    }

    pub(super) fn on_cleared(&mut self, now: Now) {
        self.excuse();
        self.end_lasting_loss();
        self.needless_trials = (self.needless_trials + 1).min(MAX_ALARM - ALARM);
        self.last_trial = now;
    }

    /// Handles a loss that the host's own traffic causes on all paths.
    pub(super) fn on_overflow(&mut self, now: Now) {
        self.excuse();
        self.paused_until = now.plus(AFTER_OVERFLOW);
    }

    pub(super) fn on_no_alternative(&mut self, now: Now, percent: u8) {
        self.futile_trials = self.futile_trials.saturating_add(1);
        self.percent = percent;
        self.last_trial = now;
    }

    /// Loss in percent, once a second trial has confirmed it.
    pub(super) fn lasting_loss(&self) -> Option<u8> {
        (self.futile_trials > 1).then_some(self.percent)
    }
}
