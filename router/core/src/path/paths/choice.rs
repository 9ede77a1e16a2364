//! Chooses among addresses, IP versions, uplinks and relays.

use std::time::Duration;

use crate::path::Class;
use crate::path::trial::{Cause, Comparison};
use weft_model::path::Path;

/// Order of preference without measurements, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Preference {
    pub(super) class: Class,
    /// The source address is not the kernel's choice, which the administrator's routes prefer.
    pub(super) has_other_source: bool,
}

/// Order of preference, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) is_avoided: bool,
    pub(super) preference: Preference,
    pub(super) differs_from_peer: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Current {
    pub(super) rank: Rank,
    pub(super) is_gone: bool,
    pub(super) is_detour: bool,
    pub(super) trial: Option<Cause>,
}

/// Another path that has just answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) path: Path,
    pub(super) rank: Rank,
    pub(super) shortest: Option<Duration>,
    pub(super) is_faster: bool,
    /// Requests or transfers would suffer on it, by the trial's measurements.
    pub(super) is_worse: bool,
    /// Empty without a trial.
    pub(super) comparison: Comparison,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The current path does not answer.
    Gone,
    /// The new path comes first in the order, and is not known to be worse.
    Preferred,
    /// It has the same rank, and is faster.
    Faster,
    /// It has won a trial.
    Better(Cause),
}

/// Returns the path that replaces the current one, if any does.
pub(super) fn choose(current: Current, others: &[Candidate]) -> Option<(Path, Reason)> {
    let best = others.iter().min_by_key(|one| (one.rank, one.shortest))?;
    if current.is_gone {
        return Some((best.path, Reason::Gone));
    }
    if best.rank < current.rank {
        return Some((best.path, Reason::Preferred));
    }

    let Some(cause) = current.trial else {
        // A faster path of unknown loss must not replace the winner of a trial.
        let is_faster = best.rank == current.rank && best.is_faster && !current.is_detour;
        return is_faster.then_some((best.path, Reason::Faster));
    };

    let order = |one: &&Candidate| (one.rank.preference, one.shortest);
    let rivals = others.iter().filter(|one| !one.is_worse);
    if rivals.clone().any(|one| one.comparison.wins(cause)) {
        // Chance decides which of several good paths wins first.
        let good = rivals.filter(|one| one.comparison.leads(cause));
        return Some((good.min_by_key(order)?.path, Reason::Better(cause)));
    }

    let similar = others.iter().filter(|one| {
        one.rank.preference < current.rank.preference && one.comparison.is_equally_bad()
    });
    Some((similar.min_by_key(order)?.path, Reason::Preferred))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_model::NodeId;

    use super::*;
    use crate::path::bursts::Tally;

    fn rank(class: Class) -> Rank {
        Rank {
            is_avoided: false,
            preference: Preference {
                class,
                has_other_source: false,
            },
            differs_from_peer: false,
        }
    }

    fn tally((lost, millis): (u32, u64)) -> Tally {
        Tally {
            sent: 2000,
            lost,
            lasting: lost,
            shortest: Some(Duration::from_millis(millis)),
        }
    }

    proptest! {
        #[test]
        fn a_relay_is_taken_exactly_if_it_clearly_pays(
            direct in (0..200u32, 1..200u64),
            relays in proptest::collection::vec((0..60u32, 1..200u64), 1..5),
            cause in proptest::sample::select(&[Cause::Loss, Cause::Delay][..]),
        ) {
            let current = Current {
                rank: rank(Class::Public),
                is_gone: false,
                is_detour: false,
                trial: Some(cause),
            };
            let others: Vec<_> = relays.iter().zip(0..).map(|(relay, number)| Candidate {
                path: Path::Relayed(NodeId([number; 32])),
                rank: rank(Class::Relayed),
                shortest: tally(*relay).shortest,
                is_faster: relay.1 < direct.1,
                is_worse: false,
                comparison: Comparison { current: tally(direct), rival: tally(*relay) },
            }).collect();

            let saves_time = |millis| direct.1 >= millis * 2 && direct.1 >= millis + 20;
            let must = relays.iter().any(|&(lost, millis)| match cause {
                Cause::Loss => direct.0 >= 60 && lost <= 10,
                Cause::Delay => saves_time(millis) && lost <= direct.0,
            });
            match choose(current, &others) {
                None => prop_assert!(!must),
                Some((path, reason)) => {
                    let (lost, millis) = relays[usize::from(path.relay().unwrap().0[0])];
                    let pays = match cause {
                        Cause::Loss => direct.0 > 50 && lost * 3 < direct.0,
                        Cause::Delay => saves_time(millis) && lost <= direct.0 + 2,
                    };
                    prop_assert!(pays);
                    prop_assert_eq!(reason, Reason::Better(cause));
                }
            }
        }
    }
}
