//! Compares the current path with its rivals. All get the same probes at the same moments, so that
//! a full uplink or a slow host, which affects them alike, favours none.

use std::collections::BTreeMap;
use std::time::Duration;

use super::bursts::{Burst, Bursts, Tally};
use weft_model::Now;
use weft_model::path::{Flaw, Path};

/// Requests per path and round. Telling 3 % of loss from 1 % takes about a thousand.
const BURST: u8 = 16;
/// Most rivals that get bursts at the same time.
const MAX_CONTENDERS: usize = 4;
/// Single requests that find out whether a path answers, and how fast.
const SCREENING: usize = 4;
/// Rounds in which these are sent and answered.
const SCREENING_ROUNDS: u32 = 8;
const MAX_ROUNDS: u32 = 240;

/// Requests per tolerated loss. It lies between 3 %, which must cause a detour, and 1 %, which must
/// not, as in Wald's sequential test.
pub(super) const TOLERATED: u32 = 50;
/// Lost requests beyond the tolerated ones, and beyond a rival's, that chance does not explain.
const SIGNIFICANT: u32 = 12;
/// Lost requests below the tolerated ones that clear a path.
const CLEARING: u32 = 5;
/// Lost requests that say nothing about a path.
pub(super) const BY_CHANCE: u32 = 2;
/// A rival lacks the loss if the current path loses this many times as much.
const LOSS_FACTOR: u32 = 3;
/// Requests over which loss must last: 2.5 s.
const LOSS_LASTS: u32 = 10 * BURST as u32;
/// The same for a delay: 12 s.
const DELAY_LASTS: u32 = 48 * BURST as u32;
/// Time that a detour must save, besides half of the round trip.
pub(super) const DELAY_GAIN: Duration = Duration::from_millis(20);

/// The suspicion that a trial examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Loss,
    Delay,
}

/// Results of the rounds in which both paths got a burst.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Comparison {
    pub(super) current: Tally,
    pub(super) rival: Tally,
}

fn is_lossy(tally: Tally) -> bool {
    tally.sent >= LOSS_LASTS && tally.lasting >= tally.sent / TOLERATED + SIGNIFICANT
}

fn is_much_slower(one: Tally, other: Tally) -> bool {
    let both = one.shortest.zip(other.shortest);
    both.is_some_and(|(one, other)| one >= other * 2 && one >= other + DELAY_GAIN)
}

impl Cause {
    /// Describes a path that has lost against a better one.
    pub(super) fn flaw(self, loser: Tally, winner: Tally) -> Flaw {
        match (self, loser.shortest) {
            (Cause::Delay, Some(rtt))
                if loser.lost <= BY_CHANCE || is_much_slower(loser, winner) =>
            {
                Flaw::Slow { rtt }
            }
            _ => Flaw::Lossy {
                percent: loser.percent(),
            },
        }
    }
}

impl Comparison {
    /// Whether the rival is better so far.
    pub(super) fn leads(&self, cause: Cause) -> bool {
        let Self { current, rival } = *self;
        match cause {
            Cause::Loss => current.lost >= rival.lost * LOSS_FACTOR + SIGNIFICANT / 2,
            Cause::Delay => {
                is_much_slower(current, rival) && rival.lost <= current.lost + BY_CHANCE
            }
        }
    }

    /// Whether the rival has been better for long enough.
    pub(super) fn wins(&self, cause: Cause) -> bool {
        let Self { current, rival } = *self;
        match cause {
            Cause::Loss => {
                is_lossy(current) && current.lost >= rival.lost * LOSS_FACTOR + SIGNIFICANT
            }
            Cause::Delay => self.leads(cause) && current.sent >= DELAY_LASTS,
        }
    }

    /// Whether the current path is lossy, and not notably better than the rival.
    pub(super) fn is_equally_bad(&self) -> bool {
        let Self { current, rival } = *self;
        is_lossy(current) && rival.lost <= current.lost && !is_much_slower(rival, current)
    }

    fn is_hopeless(&self, cause: Cause) -> bool {
        let Self { current, rival } = *self;
        match cause {
            Cause::Loss => rival.lost >= SIGNIFICANT / 2 && rival.lost * 2 > current.lost,
            Cause::Delay => rival.lost > current.lost * 2 + BY_CHANCE,
        }
    }
}

/// A path that could replace the current one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rival {
    pub(super) path: Path,
    /// The current path is a detour around it, so a draw suffices.
    pub(super) is_avoided: bool,
    /// Requests or transfers would suffer on it.
    pub(super) is_worse: bool,
}

/// The next step of a trial that no rival has won.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Round {
    /// Send so many requests along these paths.
    Probe(Vec<(Path, u8)>),
    /// The suspicion was not confirmed.
    Cleared,
    /// The current path is lossy, and no rival is better.
    NoAlternative { percent: u8 },
}

#[derive(Clone, Debug)]
pub(super) struct Trial {
    pub(super) cause: Cause,
    current: Path,
    rounds: u32,
    bursts: BTreeMap<Path, Bursts>,
}

impl Trial {
    pub(super) fn new(cause: Cause, current: Path) -> Self {
        Self {
            cause,
            current,
            rounds: 0,
            bursts: BTreeMap::new(),
        }
    }

    pub(super) fn is_new(&self) -> bool {
        self.rounds <= 1
    }

    pub(super) fn on_sent(&mut self, now: Now, path: Path, first_nonce: u64, count: u8) {
        let bursts = self.bursts.entry(path).or_default();
        bursts.on_sent(now, first_nonce, count);
    }

    /// See [`Bursts::on_reply`].
    pub(super) fn on_reply(&mut self, now: Now, path: Path, nonce: u64) -> Option<Duration> {
        self.bursts.get_mut(&path)?.on_reply(now, nonce)
    }

    fn all(&self, path: Path) -> &[Burst] {
        self.bursts.get(&path).map_or(&[], Bursts::all)
    }

    fn settled(&self, path: Path) -> &[Burst] {
        self.bursts.get(&path).map_or(&[], Bursts::settled)
    }

    pub(super) fn tally(&self, path: Path) -> Tally {
        Tally::of(self.settled(path))
    }

    /// Shortest round trip of a path during the trial.
    pub(super) fn shortest(&self, path: Path) -> Option<Duration> {
        Tally::of(self.all(path)).shortest
    }

    pub(super) fn compare(&self, rival: Path) -> Comparison {
        let current = self.settled(self.current);
        let full = self.settled(rival).iter().filter(|b| b.count == BURST);
        let pairs = full.filter_map(|burst| {
            let index = current.binary_search_by_key(&burst.at, |b| b.at).ok()?;
            Some((&current[index], burst))
        });
        Comparison {
            current: Tally::of(pairs.clone().map(|(current, _)| current)),
            rival: Tally::of(pairs.map(|(_, rival)| rival)),
        }
    }

    fn contends(&self, rival: Rival) -> bool {
        let seen = Tally::of(self.all(rival.path));
        let comparison = self.compare(rival.path);
        let has_hope = !rival.is_worse && !comparison.is_hopeless(self.cause);

        match self.cause {
            Cause::Loss => {
                let may_draw = rival.is_avoided && !is_lossy(comparison.current);
                seen.shortest.is_some() && (has_hope || may_draw)
            }
            Cause::Delay => {
                let current = Tally::of(self.all(self.current));
                !rival.is_avoided && has_hope && is_much_slower(current, seen)
            }
        }
    }

    /// Plans the next round. `rivals` are in the order of preference. `is_confirmed` says that the
    /// traffic itself shows the loss, so that a pause between two outages clears nothing.
    pub(super) fn next_round(&mut self, rivals: &[Rival], is_confirmed: bool) -> Round {
        self.rounds += 1;
        let contenders = rivals.iter().filter(|rival| self.contends(**rival));
        let mut measured: Vec<_> = contenders
            .take(MAX_CONTENDERS)
            .map(|rival| rival.path)
            .collect();

        let tally = self.tally(self.current);
        let is_over = self.rounds > MAX_ROUNDS;
        let is_alone = is_over || (measured.is_empty() && self.rounds > SCREENING_ROUNDS);
        let is_clean = !is_confirmed && tally.lasting + CLEARING <= tally.sent / TOLERATED;
        match self.cause {
            Cause::Loss if is_alone && is_lossy(tally) => {
                let percent = tally.percent();
                return Round::NoAlternative { percent };
            }
            Cause::Loss if is_over || is_clean => return Round::Cleared,
            Cause::Delay if is_alone => return Round::Cleared,
            Cause::Delay if measured.is_empty() => {}
            Cause::Loss | Cause::Delay => measured.insert(0, self.current),
        }

        let paths = rivals.iter().map(|rival| rival.path).chain([self.current]);
        let screened = paths
            .filter(|path| !measured.contains(path) && self.all(*path).len() < SCREENING)
            .map(|path| (path, 1));
        let bursts = measured.iter().map(|path| (*path, BURST));
        Round::Probe(bursts.chain(screened).collect())
    }
}
