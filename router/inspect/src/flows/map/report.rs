//! One host's traffic, as it is sent to the host that builds the map. The names in JSON are short,
//! because each answer must fit one datagram.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_model::Proto;

/// Limit for the rows of a report.
pub(super) const MAX_ROWS: usize = 1000;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Report {
    pub(super) summary: Summary,
    /// In the order of their numbers.
    pub(super) rows: Vec<Row>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Summary {
    /// False until the host has read its counters twice.
    pub(super) has_rates: bool,
    /// Rows or connections were left out, because there are too many.
    pub(super) is_cut: bool,
    /// Number of containers whose connections can't be read.
    pub(super) unreadable: usize,
    /// The last reading of the UDP flows has failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) lacks_udp: bool,
    /// The last reading of the policy's counters has failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) lacks_refusals: bool,
}

/// The end of a connection that the reporting host has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum End {
    #[serde(rename = "c")]
    Client,
    #[serde(rename = "s")]
    Server,
    /// The server's end, with clients outside of the cluster. They share one row, which has the
    /// address of one of them.
    #[serde(rename = "o")]
    ServerOfOutside,
}

/// A client and a server's port, as one end sees them. Addresses of the cluster are IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Pair {
    #[serde(rename = "e")]
    pub(super) end: End,
    #[serde(rename = "f")]
    pub(super) from: IpAddr,
    #[serde(rename = "t")]
    pub(super) to: IpAddr,
    #[serde(rename = "l")]
    pub(super) proto: Proto,
    #[serde(rename = "p")]
    pub(super) port: u16,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Row {
    /// Stays the same while the pair is reported, so that no row is lost or repeated between two
    /// answers. The summary has 0.
    #[serde(rename = "n")]
    pub(super) number: u64,
    #[serde(flatten)]
    pub(super) pair: Pair,
    #[serde(flatten)]
    pub(super) figures: Figures,
    /// The rule that opens an outside server. Only the client's host knows the addresses of names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rule: Option<String>,
    /// Some of the other outside servers that the row covers.
    #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
    pub(super) other_servers: Vec<IpAddr>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Figures {
    #[serde(rename = "o", skip_serializing_if = "is_zero")]
    pub(super) open: u64,
    #[serde(rename = "c", skip_serializing_if = "is_zero")]
    pub(super) new_per_minute: u64,
    /// Bytes from the client.
    #[serde(rename = "s", skip_serializing_if = "is_zero")]
    pub(super) sent_per_sec: u64,
    #[serde(rename = "r", skip_serializing_if = "is_zero")]
    pub(super) received_per_sec: u64,
    /// 0 if unknown.
    #[serde(rename = "m", skip_serializing_if = "is_zero")]
    pub(super) rtt_micros: u64,
    #[serde(rename = "x", skip_serializing_if = "is_zero")]
    pub(super) retransmits: u64,
    /// Attempts that a policy has refused since the last connection.
    #[serde(rename = "d", skip_serializing_if = "is_zero")]
    pub(super) refused: u64,
    /// Sockets that never connected, since the last connection. They may be the same attempts.
    #[serde(rename = "g", skip_serializing_if = "is_zero")]
    pub(super) failed: u64,
    /// Open connections whose server has stopped answering.
    #[serde(rename = "k", skip_serializing_if = "is_zero")]
    pub(super) stuck: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Figures {
    pub(super) fn has_failures(&self) -> bool {
        self.refused > 0 || self.failed > 0
    }

    /// Saturates, because the figures may come from another host.
    pub(super) fn add(&mut self, other: &Self) {
        self.rtt_micros = self.rtt_micros.max(other.rtt_micros);
        for (sum, more) in [
            (&mut self.open, other.open),
            (&mut self.new_per_minute, other.new_per_minute),
            (&mut self.sent_per_sec, other.sent_per_sec),
            (&mut self.received_per_sec, other.received_per_sec),
            (&mut self.retransmits, other.retransmits),
            (&mut self.refused, other.refused),
            (&mut self.failed, other.failed),
            (&mut self.stuck, other.stuck),
        ] {
            *sum = sum.saturating_add(more);
        }
    }
}

/// An element of the answers to `Question::Map`. The summary comes first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Item {
    Summary(Summary),
    Row(Row),
}

impl Item {
    pub(super) fn number(&self) -> u64 {
        match self {
            Self::Summary(_) => 0,
            Self::Row(row) => row.number,
        }
    }
}

impl Report {
    /// Keeps at most [`MAX_ROWS`]: failures first, then the busiest. Rows of servers come last,
    /// because the hosts of their clients report the same connections.
    pub(super) fn new(mut summary: Summary, mut rows: Vec<Row>) -> Self {
        rows.sort_by_key(|Row { pair, figures, .. }| {
            let bytes = figures.sent_per_sec + figures.received_per_sec;
            let is_repeated = pair.end == End::Server;
            std::cmp::Reverse((
                figures.has_failures() || figures.stuck > 0,
                !is_repeated,
                bytes,
            ))
        });
        summary.is_cut |= rows.len() > MAX_ROWS;
        rows.truncate(MAX_ROWS);

        rows.sort_by_key(|row| row.number);
        Self { summary, rows }
    }

    pub(super) fn items_after(&self, after: Option<u64>) -> impl Iterator<Item = Item> {
        let summary = after.is_none().then_some(Item::Summary(self.summary));
        let first = self.rows.partition_point(|row| Some(row.number) <= after);
        let rows = self.rows[first..].iter().cloned();
        summary.into_iter().chain(rows.map(Item::Row))
    }

    pub(super) fn of_items(items: Vec<Item>) -> Self {
        let mut report = Self::default();
        for item in items {
            match item {
                Item::Summary(summary) => report.summary = summary,
                Item::Row(row) => report.rows.push(row),
            }
        }
        report
    }
}
