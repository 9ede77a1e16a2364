//! Reports connections that a policy refuses, at most once a minute.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_host::reconcile::unmatched::UnmatchedRows;
use weft_model::objects::{Rule, UnmatchedRow};
use weft_model::view::View;

use super::EventKind;

const PAUSE: Duration = Duration::from_secs(60);

/// Connections that were reported already, by the rule that would allow them.
#[derive(Default)]
pub(super) struct Refused {
    /// `None` at first: what an earlier daemon counted is not reported again.
    reported: Option<BTreeMap<Rule, u64>>,
    last: Option<Instant>,
}

impl Refused {
    pub(super) fn check(&mut self, view: &View, rows: &UnmatchedRows) -> Option<EventKind> {
        let reported = self.reported.get_or_insert_with(|| counts(rows));
        // Connections in a network that is only watched were not refused.
        for row in rows.values().filter(|row| !in_closed_network(view, row)) {
            reported.insert(row.rule.clone(), row.connections);
        }

        if self.last.is_some_and(|last| last.elapsed() < PAUSE) {
            return None;
        }

        let new = rows.values().map(|row| {
            let before = reported.get(&row.rule).copied().unwrap_or(0);
            (row.connections.saturating_sub(before), &row.rule)
        });
        let new: Vec<(u64, &Rule)> = new.filter(|(count, _)| *count > 0).collect();
        let (_, max) = new.iter().max()?;
        let kind = EventKind::PolicyRefused {
            connections: new.iter().map(|(count, _)| count).sum(),
            from: max.from.to_string(),
            to: max.to.to_string(),
        };

        self.reported = Some(counts(rows));
        self.last = Some(Instant::now());
        Some(kind)
    }
}

fn counts(rows: &UnmatchedRows) -> BTreeMap<Rule, u64> {
    rows.values()
        .map(|row| (row.rule.clone(), row.connections))
        .collect()
}

fn in_closed_network(view: &View, row: &UnmatchedRow) -> bool {
    let mut networks = row.networks.iter();
    networks.any(|name| view.network(name.as_str()).is_some_and(|n| n.is_closed()))
}
