//! Compares two candidates by short, alternating measurements.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::contest::Options;
use crate::measure::Value;
use crate::report;

/// Returns the ratio of both, from a pair of measurements per round. They take turns in going first.
pub(crate) fn ratios(
    (one, other): (&dyn Fn(Duration) -> Value, &dyn Fn(Duration) -> Value),
    options: &Options,
) -> String {
    let time = Duration::from_secs(options.seconds.into());
    let rounds = (0..options.rounds).take_while(|_| !options.interrupted.load(Ordering::Relaxed));
    let ratios = rounds.map(|round| {
        let first = (round % 2 == 0).then(|| one(time));
        let (by, own) = (other(time), first.unwrap_or_else(|| one(time)));
        Value(own.0.zip(by.0).map(|(own, by)| own / by))
    });
    report::with_range(&ratios.collect::<Vec<_>>())
}
