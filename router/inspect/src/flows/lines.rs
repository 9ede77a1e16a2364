//! Summarizes flows for `weft flows` and `weft top`.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Instant;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use weft_model::Proto;
use weft_model::flows::FlowRow;
use weft_model::objects::QualifiedName;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum By {
    /// Connections between the same two parties, to the same port
    #[default]
    Pair,
    /// Each connection
    Connection,
    /// Connections to the same service
    Service,
    /// Connections between the same two hosts
    Node,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Sort {
    /// Bytes in both directions
    #[default]
    Bytes,
    /// Number of connections
    Count,
    /// Longest round-trip time
    Rtt,
    /// Retransmitted segments
    Resent,
    /// Connections that a policy refused (only `weft top`)
    Refused,
}

impl Sort {
    fn key(self, line: &Line) -> f64 {
        match self {
            Sort::Bytes => (line.sent_bytes + line.received_bytes) as f64,
            Sort::Count => line.connections as f64,
            Sort::Rtt => line.rtt_ms.unwrap_or_default(),
            Sort::Resent => f64::from(line.retransmits),
            Sort::Refused => line.refused.unwrap_or_default() as f64,
        }
    }
}

/// Selection, grouping and order of flows.
#[derive(Clone, Debug, Args)]
pub struct Choice {
    /// Group flows by
    #[arg(long, value_enum, default_value_t)]
    pub by: By,
    /// Sort by
    #[arg(long, value_enum, default_value_t)]
    pub sort: Sort,
    /// Only flows of the container, service, host or address of this name, or of PROJECT/NAME
    #[arg(value_name = "NAME")]
    pub of: Option<String>,
}

impl Choice {
    fn includes(&self, row: &FlowRow) -> bool {
        let Some(of) = &self.of else { return true };

        if let Ok(wanted) = of.parse::<QualifiedName>() {
            let names = row
                .from
                .qualified_names
                .iter()
                .chain(&row.to.qualified_names);
            let mut names = names.filter_map(|name| name.split_once('/'));
            return names.any(|(project, name)| wanted.is(project, name));
        }

        let names = [&row.from, &row.to].into_iter().flat_map(|party| {
            let node = party.node.as_ref().map(ToString::to_string);
            [Some(party.name.clone()), Some(party.ip.to_string()), node]
        });
        let services = row
            .service
            .iter()
            .chain(&row.backend_of)
            .map(ToString::to_string);
        names.flatten().chain(services).any(|name| name == *of)
    }
}

/// Body of `POST /v1/top`. The daemon answers with the traffic of each interval.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopRequest {
    #[serde(default)]
    pub by: By,
    #[serde(default)]
    pub sort: Sort,
    #[serde(default)]
    pub of: Option<String>,
    #[serde(default = "usual_pace")]
    pub every_ms: u64,
}

fn usual_pace() -> u64 {
    2000
}

/// Group of flows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Line {
    pub from: String,
    pub to: String,
    pub connections: usize,
    /// Bytes sent by the client, in `weft top` per second.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Longest round-trip time.
    pub rtt_ms: Option<f64>,
    pub retransmits: u32,
    /// Connections opened since the previous reading.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<usize>,
    /// Connections that a policy refused since the previous reading.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<u64>,
}

impl Line {
    fn empty(from: &str, to: &str, has_rates: bool) -> Self {
        Self {
            from: from.to_owned(),
            to: to.to_owned(),
            new: has_rates.then_some(0),
            refused: has_rates.then_some(0),
            ..Self::default()
        }
    }
}

/// Counters of all connections at one time.
pub struct Counters {
    at: Instant,
    counted: HashMap<(Proto, SocketAddr, SocketAddr), (u64, u64)>,
}

impl Counters {
    pub(crate) fn at(rows: &[FlowRow]) -> Self {
        let counted = rows.iter().map(|row| (row.key(), bytes(row)));
        Self {
            at: Instant::now(),
            counted: counted.collect(),
        }
    }
}

fn bytes(row: &FlowRow) -> (u64, u64) {
    (
        row.sent_bytes.unwrap_or_default(),
        row.received_bytes.unwrap_or_default(),
    )
}

/// Groups flows. With an earlier reading, the lines hold rates per second since then. `refused`:
/// connections that a policy refused since then, with their numbers.
pub fn lines(
    rows: &[FlowRow],
    refused: &[(FlowRow, u64)],
    choice: &Choice,
    before: Option<&Counters>,
) -> Vec<Line> {
    let before = before.map(|counters| (counters, counters.at.elapsed()));
    let mut all: BTreeMap<(String, String), Line> = BTreeMap::new();

    for (row, count) in refused.iter().filter(|(row, _)| choice.includes(row)) {
        let Some(ends) = ends(row, choice.by) else {
            continue;
        };
        let line = all
            .entry(ends)
            .or_insert_with_key(|(from, to)| Line::empty(from, to, before.is_some()));
        line.refused = line.refused.map(|refused| refused + count);
    }

    for row in rows.iter().filter(|row| choice.includes(row)) {
        let Some(ends) = ends(row, choice.by) else {
            continue;
        };
        let line = all
            .entry(ends)
            .or_insert_with_key(|(from, to)| Line::empty(from, to, before.is_some()));

        let (mut sent, mut received) = bytes(row);
        if let Some((counters, passed)) = before {
            let known = counters.counted.get(&row.key());
            line.new = line.new.map(|new| new + usize::from(known.is_none()));
            let (old_sent, old_received) = known.copied().unwrap_or_default();
            let seconds = passed.as_secs_f64().max(0.001);
            sent = (sent.saturating_sub(old_sent) as f64 / seconds) as u64;
            received = (received.saturating_sub(old_received) as f64 / seconds) as u64;
        }

        line.connections += usize::from(!row.ended);
        line.sent_bytes += sent;
        line.received_bytes += received;
        line.retransmits += row.retransmits.unwrap_or_default();
        line.rtt_ms = match (line.rtt_ms, row.rtt_ms) {
            (Some(one), Some(other)) => Some(one.max(other)),
            (one, other) => one.or(other),
        };
    }

    let mut lines: Vec<Line> = all.into_values().collect();
    lines.sort_by(|a, b| choice.sort.key(b).total_cmp(&choice.sort.key(a)));
    lines
}

/// Both ends of the group that a flow belongs to, or `None` if they are unknown.
fn ends(row: &FlowRow, by: By) -> Option<(String, String)> {
    let port = format!("{}/{}", row.to_port, row.proto);
    Some(match by {
        By::Pair => {
            let service = row.service.as_ref().map(ToString::to_string);
            let to = service.unwrap_or_else(|| row.to.name.clone());
            (row.from.name.clone(), format!("{to} {port}"))
        }
        By::Connection => {
            let from = format!("{} {}", row.from.name, row.from_port);
            (from, format!("{} {port}", row.to.name))
        }
        By::Service => (
            "all".to_owned(),
            row.service.as_ref().or(row.backend_of.first())?.to_string(),
        ),
        By::Node => (host_name(&row.from), host_name(&row.to)),
    })
}

fn host_name(party: &weft_model::flows::Party) -> String {
    party
        .node
        .as_ref()
        .map_or_else(|| "outside".to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_model::flows::Party;

    use super::*;

    fn row(from: &str, from_port: u16, sent: u64) -> FlowRow {
        let party = |name: &str, last| Party {
            name: name.to_owned(),
            ip: [10, 32, 0, last].into(),
            node: None,
            qualified_names: Vec::new(),
        };
        FlowRow {
            proto: Proto::Tcp,
            from: party(from, 1),
            from_port,
            to: party("db", 2),
            to_port: 5432,
            service: None,
            sent_bytes: Some(sent),
            received_bytes: Some(0),
            rtt_ms: Some(f64::from(from_port)),
            retransmits: Some(1),
            backend_of: Vec::new(),
            ended: false,
        }
    }

    fn choice(by: By, of: Option<&str>) -> Choice {
        Choice {
            by,
            sort: Sort::default(),
            of: of.map(str::to_owned),
        }
    }

    #[test]
    fn flows_of_a_pair_are_one_line_and_the_largest_comes_first() {
        let rows = [row("web", 1, 10), row("web", 2, 20), row("job", 3, 100)];
        let all = lines(&rows, &[], &choice(By::Pair, None), None);
        let names: Vec<&str> = all.iter().map(|line| line.from.as_str()).collect();
        assert_eq!(names, ["job", "web"]);
        assert_eq!((all[1].connections, all[1].sent_bytes), (2, 30));
        assert_eq!((all[1].rtt_ms, all[1].retransmits), (Some(2.0), 2));
        assert_eq!(all[1].to, "db 5432/tcp");
        assert_eq!(
            lines(&rows, &[], &choice(By::Connection, Some("web")), None).len(),
            2
        );
        assert_eq!(
            lines(&rows, &[], &choice(By::Pair, Some("nobody")), None),
            []
        );
    }

    #[test]
    fn top_shows_what_went_by_since_the_last_look() {
        let mut counters = Counters::at(&[row("web", 1, 1000)]);
        counters.at = Instant::now().checked_sub(Duration::from_secs(2)).unwrap();
        let rows = [row("web", 1, 5000), row("web", 2, 2000)];
        let all = lines(&rows, &[], &choice(By::Pair, None), Some(&counters));
        // Some microseconds more went by.
        assert!((2900..=3000).contains(&all[0].sent_bytes), "{all:?}");
        assert_eq!(all[0].new, Some(1));
        // Short requests are over before anybody looks.
        let short = FlowRow {
            ended: true,
            ..row("web", 3, 2000)
        };
        let all = lines(&[short], &[], &choice(By::Pair, None), Some(&counters));
        assert_eq!((all[0].connections, all[0].new), (0, Some(1)));
        assert!(all[0].sent_bytes > 900, "{all:?}");
    }

    #[test]
    fn refused_connections_are_counted_by_pair() {
        let counters = Counters::at(&[]);
        let rows = [row("web", 1, 1000)];
        let refused = [("job", 2), ("job", 1), ("web", 4)].map(|(from, n)| (row(from, 0, 0), n));
        let by_pair = Choice {
            sort: Sort::Refused,
            ..choice(By::Pair, None)
        };
        let all = lines(&rows, &refused, &by_pair, Some(&counters));
        let counts = all
            .iter()
            .map(|line| (line.from.as_str(), line.connections, line.refused));
        let counts: Vec<_> = counts.collect();
        assert_eq!(counts, [("web", 1, Some(4)), ("job", 0, Some(3))]);
        let all = lines(
            &rows,
            &refused,
            &choice(By::Pair, Some("job")),
            Some(&counters),
        );
        assert_eq!(all.len(), 1);
    }
}
