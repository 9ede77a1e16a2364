//! Measures all candidates in turn, round by round, so that changes in the machine's speed affect
//! all of them. Each round has another order of the metrics, so that no figure depends on the
//! traffic before it.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::seq::SliceRandom;

use crate::measure::Metric;
use crate::pair::Pair;
use crate::report::{self, Rank, Results};
use crate::tunnels::kernel;

/// A way to connect both ends, measured against others.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) name: &'static str,
    pub(crate) rank: Rank,
    /// Starts it in its own lab.
    pub(crate) make: fn() -> Pair,
}

/// Candidates for the same job.
pub(crate) struct Contest {
    pub(crate) candidates: &'static [Candidate],
    pub(crate) metrics: &'static [Metric],
    /// Pairs of candidates whose ratios are shown.
    pub(crate) beside: &'static [[&'static str; 2]],
    /// Text before the table.
    pub(crate) about: &'static str,
    /// Commands that print the peers' versions.
    pub(crate) versions: &'static [&'static [&'static str]],
}

/// Options of a measurement.
pub(crate) struct Options {
    pub(crate) rounds: u32,
    pub(crate) seconds: u32,
    pub(crate) hosts: u32,
    /// Names of candidates and sections; all if empty.
    pub(crate) only: Vec<String>,
    /// Names of metrics; all if empty.
    pub(crate) metrics: Vec<String>,
    /// Set when the user interrupts the measurement.
    pub(crate) interrupted: Arc<AtomicBool>,
}

impl Options {
    /// Numbers of the rounds, from 1, until the user interrupts them.
    pub(crate) fn rounds(&self) -> impl Iterator<Item = u32> {
        self.until_interrupted(1..=self.rounds)
    }

    pub(crate) fn until_interrupted<I: Iterator>(&self, steps: I) -> impl Iterator<Item = I::Item> {
        steps.take_while(|_| !self.interrupted.load(Ordering::Relaxed))
    }

    pub(crate) fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    pub(crate) fn selects_metric(&self, name: &str) -> bool {
        self.metrics.is_empty() || self.metrics.iter().any(|one| one == name)
    }

    /// Exits after an interruption, once everything that was started is removed.
    pub(crate) fn end_if_interrupted<T>(&self, brought_up: T) -> T {
        if self.interrupted.load(Ordering::Relaxed) {
            eprintln!("interrupted: taking all down");
            drop(brought_up);
            std::process::exit(130);
        }
        brought_up
    }
}

impl Contest {
    /// Returns the chosen candidates: all, unless some are named.
    fn chosen(&self, options: &Options) -> Vec<Candidate> {
        let is_named = |one: &&Candidate| options.only.iter().any(|name| name == one.name);
        let named: Vec<Candidate> = self.candidates.iter().filter(is_named).copied().collect();
        let mut chosen = match named.is_empty() {
            true => self.candidates.to_vec(),
            false => named,
        };

        chosen.retain(|one| !kernel::lacks(one.name));
        chosen
    }

    fn metrics(&self, options: &Options) -> Vec<Metric> {
        let is_named = |metric: &&Metric| options.selects_metric(metric.name);
        self.metrics.iter().filter(is_named).copied().collect()
    }

    /// Measures the chosen candidates and returns the section's text.
    pub(crate) fn measure(&self, options: &Options) -> String {
        let (candidates, metrics) = (self.chosen(options), self.metrics(options));
        let mut pairs: Vec<Pair> = Vec::new();
        for candidate in &candidates {
            eprintln!("bringing up {}", candidate.name);
            pairs.push((candidate.make)());
        }
        let rows = metrics.iter().flat_map(|metric| metric.rows).copied();
        let columns = candidates.iter().map(|one| (one.name, one.rank));
        let mut results = Results::new(columns.collect(), rows.collect());
        let mut order = with_first_rows(&metrics);
        for round in 1..=options.rounds {
            order.shuffle(&mut rand::rng());
            for &(first_row, metric) in &order {
                for (candidate, one) in candidates.iter().enumerate() {
                    pairs = options.end_if_interrupted(pairs);
                    let time = options.duration();
                    for (row, value) in (first_row..).zip((metric.take)(&pairs[candidate], time)) {
                        eprintln!("round {round}: {:15} {:16} {value}", one.name, metric.name);
                        results.add(candidate, row, value);
                    }
                }
            }
        }
        let figures = results.to_markdown(self.beside);
        drop(options.end_if_interrupted(pairs));

        let mut about = self.about.to_owned();
        let names = self.candidates.iter().map(|one| one.name);
        let missing: Vec<&str> = names.filter(|name| kernel::lacks(name)).collect();
        if !missing.is_empty() {
            let names = missing.join("` and `");
            about += &format!("\n\nThis machine's kernel lacks `{names}`.");
        }
        if !self.versions.is_empty() {
            about += &format!("\n\nVersions: {}.", versions(self.versions));
        }
        report::section(&about, options.rounds, options.seconds, &figures)
    }
}

/// Returns each metric with the number of its first row in the table.
fn with_first_rows(metrics: &[Metric]) -> Vec<(usize, &Metric)> {
    let mut numbered = Vec::new();
    let mut first_row = 0;
    for metric in metrics {
        numbered.push((first_row, metric));
        first_row += metric.rows.len();
    }
    numbered
}

/// First line of each command's output.
fn versions(commands: &[&[&str]]) -> String {
    let versions = commands.iter().map(|command| {
        let out = Command::new(command[0]).args(&command[1..]).output();
        let out = out.unwrap_or_else(|error| panic!("{}: {error}", command[0]));
        let text = String::from_utf8_lossy(&out.stdout);
        let line = text.lines().next().unwrap_or_default();
        match line.strip_prefix("Version: ") {
            Some(version) => format!("{} {version}", command[0]),
            None => line.to_owned(),
        }
    });
    versions.collect::<Vec<_>>().join(", ")
}
