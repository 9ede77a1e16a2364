//! Estimates the loss of the current path, in one direction, from the peer's receipts.

use std::collections::VecDeque;
use std::iter::Sum;
use std::ops::Add;
use std::time::Duration;

use weft_model::Now;
use weft_model::repair::{LinkLoss, MILLION};

/// Most samples that are stored: at least a minute.
const MAX_SAMPLES: usize = 240;
/// Fewest samples with a loss that make it a lasting one. A single outage has fewer.
const MIN_LOSSY_SAMPLES: u32 = 5;
/// Lost datagrams that give an estimate within a sixth. Older samples would only delay it.
const ENOUGH_LOST: u32 = 150;
/// Expected losses that must stay away to show that the loss has ended, or had not begun.
const ABSENT: f64 = 10.0;
/// Factor by which the newest samples must differ, beyond chance, to show that the loss has risen.
const RISE: f64 = 1.2;
/// Time over which users see the loss. Without samples in it, the loss is unknown.
const RECENT: Duration = Duration::from_secs(20);
/// Loss from which another path may be better than a repair.
const HEAVY: f64 = 0.025;

/// Numbers of consecutive datagrams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) sent: u32,
    pub(crate) lost: u32,
    /// Series of lost datagrams.
    pub(crate) runs: u32,
    /// Sent datagrams that had packets, and the lost ones among them by their fate.
    pub(crate) packets: u32,
    pub(crate) rebuilt: u32,
    pub(crate) remaining: u32,
}

impl Sample {
    pub(super) fn ratio(self) -> f64 {
        f64::from(self.lost) / f64::from(self.sent.max(1))
    }

    /// The highest loss that chance could have hidden, at two standard deviations.
    pub(super) fn upper_ratio(self) -> f64 {
        let lost = f64::from(self.lost);
        (lost + 2.0 * lost.sqrt()) / f64::from(self.sent.max(1))
    }

    /// Average number of datagrams that are lost in a row.
    pub(super) fn burst(self) -> f64 {
        f64::from(self.lost) / f64::from(self.runs.max(1))
    }

    /// Whether more than twice this ratio was lost, beyond chance.
    pub(super) fn exceeds(self, ratio: f64) -> bool {
        let limit = 2.0 * ratio * f64::from(self.sent);
        f64::from(self.lost) > limit + 2.0 * limit.sqrt() + 3.0
    }
}

impl Add for Sample {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            sent: self.sent + other.sent,
            lost: self.lost + other.lost,
            runs: self.runs + other.runs,
            packets: self.packets + other.packets,
            rebuilt: self.rebuilt + other.rebuilt,
            remaining: self.remaining + other.remaining,
        }
    }
}

impl Sum for Sample {
    fn sum<I: Iterator<Item = Self>>(samples: I) -> Self {
        samples.fold(Self::default(), Self::add)
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    at: Now,
    sample: Sample,
    /// Bytes per second at that time.
    rate: u64,
    /// Congestion may have caused the sample's loss.
    is_congested: bool,
}

/// Samples, newest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Losses(VecDeque<Entry>);

impl Losses {
    pub(super) fn add(&mut self, at: Now, sample: Sample, rate: u64, is_congested: bool) {
        // A clean link needs no history.
        let has_loss = self.0.iter().any(|entry| entry.sample.lost > 0);
        self.0.truncate(if has_loss { MAX_SAMPLES - 1 } else { 1 });
        self.0.push_front(Entry {
            at,
            sample,
            rate,
            is_congested,
        });
    }

    fn since(&self, now: Now, time: Duration) -> impl Iterator<Item = Sample> + Clone {
        let entries = self.0.iter();
        let recent = entries.take_while(move |entry| now.since(entry.at) < time);
        recent.map(|entry| entry.sample)
    }

    pub(super) fn within(&self, now: Now, time: Duration) -> Sample {
        self.since(now, time).sum()
    }

    pub(crate) fn has_recent_loss(&self, now: Now) -> bool {
        self.within(now, RECENT).lost > 0
    }

    /// Whether the recent loss is heavy even without its worst moment, whatever its cause.
    pub(super) fn is_heavy(&self, now: Now) -> bool {
        let all = self.within(now, RECENT);
        let worst = self.since(now, RECENT).map(|sample| sample.lost).max();
        let lost = f64::from(all.lost - worst.unwrap_or(0));
        lost >= f64::from(MIN_LOSSY_SAMPLES) + HEAVY * f64::from(all.sent)
    }

    /// The loss of this time, unless it was a single event or two.
    pub(super) fn repeated(&self, now: Now, time: Duration) -> f64 {
        let lossy = self.since(now, time).filter(|sample| sample.lost > 0);
        match lossy.count() {
            0..=2 => 0.0,
            _ => self.within(now, time).ratio(),
        }
    }

    /// The median rate during the latest losses.
    pub(super) fn rate_at_loss(&self) -> u64 {
        let lossy = self.0.iter().filter(|entry| entry.sample.lost > 0);
        let latest = lossy.take(MIN_LOSSY_SAMPLES as usize);
        let mut rates: Vec<u64> = latest.map(|entry| entry.rate).collect();
        rates.sort_unstable();
        rates.get(rates.len() / 2).copied().unwrap_or(0)
    }

    pub(crate) fn shown(&self, now: Now) -> Option<LinkLoss> {
        let all = self.within(now, RECENT);
        let ppm = |part: u32, whole: u32| {
            (whole > 0).then(|| (f64::from(part) * MILLION / f64::from(whole)) as u32)
        };
        Some(LinkLoss {
            lost_ppm: ppm(all.lost, all.sent)?,
            remaining_ppm: ppm(all.remaining, all.packets),
        })
    }

    /// The latest samples with one steady loss, if that loss lasts and congestion does not explain
    /// it.
    pub(super) fn lasting(&self) -> Option<Sample> {
        let entries = self.0.iter().filter(|entry| !entry.is_congested);
        let mut samples = entries.map(|entry| entry.sample).peekable();
        let since_last: Sample =
            std::iter::from_fn(|| samples.next_if(|sample| sample.lost == 0)).sum();

        let mut steady = Sample::default();
        let mut gap = Sample::default();
        let mut lossy = 0;
        let mut newest = Sample::default();
        for sample in samples {
            if sample.lost == 0 {
                gap = gap + sample;
                continue;
            }

            let is_enough = lossy >= MIN_LOSSY_SAMPLES && steady.lost >= ENOUGH_LOST;
            let is_other_loss = lossy >= MIN_LOSSY_SAMPLES && sample.exceeds(steady.upper_ratio());
            if is_enough || is_other_loss || is_free_of(gap, steady) {
                break;
            }
            steady = steady + std::mem::take(&mut gap) + sample;
            lossy += 1;
            if lossy <= 2 * MIN_LOSSY_SAMPLES {
                newest = steady;
            }
        }
        if newest.exceeds(steady.ratio() * RISE / 2.0) {
            steady = newest;
        }

        let lasts = lossy >= MIN_LOSSY_SAMPLES && !is_free_of(since_last, steady);
        lasts.then_some(steady + since_last)
    }
}

/// Whether `clean` is too long to have had the loss of `lossy` by chance.
fn is_free_of(clean: Sample, lossy: Sample) -> bool {
    let runs = f64::from(lossy.runs);
    f64::from(clean.sent) * (runs - 2.0 * runs.sqrt()) >= ABSENT * f64::from(lossy.sent.max(1))
}
