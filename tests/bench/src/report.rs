//! Medians, and ratios computed per round.

use std::fmt::Write;

use crate::measure::{Row, Value};

/// Role of a table column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rank {
    /// weft with its defaults.
    Ours,
    /// An alternative to weft.
    Peer,
    /// weft in another configuration, or the limit of the machine.
    Bound,
}

/// All measured values.
pub(crate) struct Results {
    candidates: Vec<(&'static str, Rank)>,
    metrics: Vec<Row>,
    /// Values by metric and candidate, one per round.
    figures: Vec<Vec<Vec<Value>>>,
}

impl Results {
    pub(crate) fn new(candidates: Vec<(&'static str, Rank)>, metrics: Vec<Row>) -> Self {
        let figures = vec![vec![Vec::new(); candidates.len()]; metrics.len()];
        Self {
            candidates,
            metrics,
            figures,
        }
    }

    /// Adds the value of the next round.
    pub(crate) fn add(&mut self, candidate: usize, metric: usize, value: Value) {
        self.figures[metric][candidate].push(value);
    }

    /// Returns a table with a row per metric. Its columns are the candidates, the ratio of weft to
    /// the best alternative, and the ratios of those `pairs` that were measured.
    pub(crate) fn to_markdown(&self, pairs: &[[&str; 2]]) -> String {
        let names: Vec<&str> = self.candidates.iter().map(|(name, _)| *name).collect();
        let place = |name| names.iter().position(|other| *other == name);
        let pairs: Vec<[usize; 2]> = pairs
            .iter()
            .filter_map(|&[one, other]| Some([place(one)?, place(other)?]))
            .collect();
        let has_ratio = self.peers().next().is_some() && self.ours().is_some();

        let mut titles: Vec<String> = names.iter().map(ToString::to_string).collect();
        titles.extend(has_ratio.then(|| "weft / best other".to_owned()));
        titles.extend(
            pairs
                .iter()
                .map(|pair| pair.map(|place| names[place]).join(" / ")),
        );
        let mut text = format!(
            "| | {} |\n|---|{}\n",
            titles.join(" | "),
            "---:|".repeat(titles.len())
        );

        for (metric, row) in self.metrics.iter().enumerate() {
            let mut cells: Vec<String> = self.figures[metric]
                .iter()
                .map(|rounds| with_spread(rounds))
                .collect();
            cells.extend(has_ratio.then(|| with_range(&self.ratios(metric))));
            cells.extend(
                pairs
                    .iter()
                    .map(|pair| with_range(&self.ratios_of(metric, *pair))),
            );
            let _ = writeln!(text, "| {} | {} |", row.title, cells.join(" | "));
        }
        text
    }

    fn ours(&self) -> Option<usize> {
        self.candidates
            .iter()
            .position(|(_, rank)| *rank == Rank::Ours)
    }

    fn peers(&self) -> impl Iterator<Item = usize> + '_ {
        let is_peer = |place: &usize| self.candidates[*place].1 == Rank::Peer;
        (0..self.candidates.len()).filter(is_peer)
    }

    /// Each round's ratio of weft to the best alternative.
    fn ratios(&self, metric: usize) -> Vec<Value> {
        let figures = &self.figures[metric];
        let Some(ours) = self.ours() else {
            return Vec::new();
        };
        let best = |round: usize| {
            let all = self.peers().filter_map(|peer| figures[peer][round].0);
            Value(match self.metrics[metric].more_is_better {
                true => all.reduce(f64::max),
                false => all.reduce(f64::min),
            })
        };
        let rounds = figures[ours].iter().enumerate();
        rounds.map(|(round, own)| *own / best(round)).collect()
    }

    /// Each round's ratio of two candidates.
    fn ratios_of(&self, metric: usize, [one, other]: [usize; 2]) -> Vec<Value> {
        let figures = &self.figures[metric];
        let rounds = figures[one].iter().zip(&figures[other]);
        rounds.map(|(one, other)| *one / *other).collect()
    }
}

/// Minimum, median and maximum of the existing values.
fn range(values: &[Value]) -> Option<[f64; 3]> {
    let min = values.iter().filter_map(|value| value.0).reduce(f64::min)?;
    Some([min, median(values).0?, max(values).0?])
}

/// The median, and half of the range relative to it.
fn with_spread(values: &[Value]) -> String {
    match range(values) {
        Some([min, middle, max]) if middle > 0.0 => {
            format!("{} ±{:.0}%", median(values), 50.0 * (max - min) / middle)
        }
        _ => median(values).to_string(),
    }
}

/// The median of ratios, and their range.
pub(crate) fn with_range(ratios: &[Value]) -> String {
    range(ratios).map_or("-".to_owned(), |[min, median, max]| {
        format!("{median:.2} ({min:.2}–{max:.2})")
    })
}

/// Median of the existing values.
pub(crate) fn median(values: &[Value]) -> Value {
    let mut there: Vec<f64> = values.iter().filter_map(|value| value.0).collect();
    there.sort_by(f64::total_cmp);
    Value(there.get(there.len() / 2).copied())
}

/// Maximum of the existing values.
pub(crate) fn max(values: &[Value]) -> Value {
    Value(values.iter().filter_map(|value| value.0).reduce(f64::max))
}

/// A table with the median and the maximum of each row's values.
pub(crate) fn medians_and_maxima(rows: &[(&str, Vec<Value>)]) -> String {
    let mut table = "| | median | maximum |\n|---|---:|---:|\n".to_owned();
    for (title, values) in rows {
        table += &format!("| {title} | {} | {} |\n", median(values), max(values));
    }
    table
}

/// The same as [`section`] for measurements without rounds.
pub(crate) fn section_once(about: &str, figures: &str) -> String {
    format!("{about}\n\nMachine: {}.\n\n{figures}", machine())
}

/// The same as [`section`] for measurements without a fixed duration.
pub(crate) fn section_of_rounds(about: &str, rounds: u32, figures: &str) -> String {
    format!(
        "{about}\n\nMachine: {}. {rounds} rounds.\n\n{figures}",
        machine()
    )
}

/// Text of a section: description, machine and figures.
pub(crate) fn section(about: &str, rounds: u32, seconds: u32, figures: &str) -> String {
    format!(
        "{about}\n\nMachine: {}. Medians of {rounds} rounds of {seconds} s.\n\n{figures}",
        machine()
    )
}

/// Replaces the text below a heading of the page.
pub(crate) fn with_section(page: &str, heading: &str, text: &str) -> String {
    let title = format!("## {heading}\n");
    let begins = page
        .match_indices(&title)
        .map(|(at, _)| at)
        .find(|at| *at == 0 || page[..*at].ends_with('\n'));
    let (before, after) = match begins {
        Some(at) => {
            let rest = &page[at + title.len()..];
            let ends = rest.find("\n## ").map_or(rest.len(), |end| end + 1);
            (&page[..at], &rest[ends..])
        }
        None => (page, ""),
    };
    let text = format!("{}\n\n{title}\n{}\n", before.trim_end(), text.trim());
    match after {
        "" => text,
        after => format!("{text}\n{after}"),
    }
}

pub(crate) fn machine() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpuinfo = read("/proc/cpuinfo");
    let models: Vec<&str> = cpuinfo
        .lines()
        .filter_map(|line| line.strip_prefix("model name")?.split_once(": "))
        .map(|(_, model)| model)
        .collect();
    let kernel = read("/proc/sys/kernel/osrelease");
    let model = models.first().copied().unwrap_or("unknown");
    format!(
        "{} processors ({model}), Linux {}",
        models.len(),
        kernel.trim()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_computed_per_round() {
        let candidates = vec![("a", Rank::Ours), ("b", Rank::Peer), ("c", Rank::Peer)];
        let mut results = Results::new(candidates, vec![crate::measure::lower("time")]);
        for round in [[1.0, 2.0, 4.0], [2.0, 8.0, 2.0], [3.0, 4.0, 6.0]] {
            for (candidate, value) in round.into_iter().enumerate() {
                results.add(candidate, 0, Value(Some(value)));
            }
        }
        let row = "| time | 2.00 ±50% | 4.00 ±75% | 4.00 ±50% | 0.75 (0.50–1.00) |\n";
        assert!(results.to_markdown(&[]).ends_with(row));
        assert!(
            results
                .to_markdown(&[["a", "b"], ["a", "absent"]])
                .ends_with("| 0.75 (0.50–1.00) | 0.50 (0.25–0.75) |\n")
        );
    }

    #[test]
    fn a_section_is_replaced_and_the_others_stay() {
        let page = "# Page\n\nText.\n\n## One\n\n1\n\n## Two\n\n2\n";
        let one = with_section(page, "One", "new\n");
        assert_eq!(one, "# Page\n\nText.\n\n## One\n\nnew\n\n## Two\n\n2\n");
        let two = with_section(&one, "Two", "other");
        assert_eq!(two, "# Page\n\nText.\n\n## One\n\nnew\n\n## Two\n\nother\n");
        let three = with_section(&two, "Three", "3");
        assert!(three.ends_with("## Two\n\nother\n\n## Three\n\n3\n"));
    }
}
