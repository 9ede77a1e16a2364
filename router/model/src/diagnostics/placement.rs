//! `weft flows --placement`: finds containers that exchange most of their traffic with distant
//! ones, and better hosts for them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlacementRequest {
    /// Smallest gain of a move, in milliseconds of round-trip time; 1 by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "least_gain_ms")]
    pub min_gain_ms: Option<f64>,
}

/// Answer to [`PlacementRequest`] and `GET /v1/placement`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Placement {
    /// Suggested moves, the best first. Each assumes that the previous ones are made.
    pub hints: Vec<Hint>,
    /// Description of the counted traffic. Nothing is measured before the first request.
    pub counted: String,
    /// Bytes that were counted.
    #[serde(rename = "octets")]
    pub bytes: u64,
    /// Number of containers that exchanged them.
    pub containers: usize,
    /// Hosts that did not answer, with the reason. Traffic to their containers is not counted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub silent: BTreeMap<String, String>,
}

/// A suggested move of a container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hint {
    pub container: String,
    /// Its present host.
    pub node: String,
    /// The container with which it exchanges most traffic.
    pub with: String,
    /// Host of that container.
    pub with_node: String,
    /// Share of that traffic in percent.
    pub share_percent: u8,
    /// Present round-trip time to that host in milliseconds.
    pub rtt_ms: f64,
    /// Suggested host.
    pub to_node: String,
    /// Average round-trip time in milliseconds, weighted by traffic, on the present host.
    pub mean_rtt_ms: f64,
    /// The same on the suggested host.
    pub mean_rtt_there_ms: f64,
    /// Bytes that the container sent and received.
    #[serde(rename = "octets")]
    pub bytes: u64,
}

/// Traffic between two endpoints in both directions, as members report it to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairTraffic {
    /// Endpoint on the reporting host.
    pub here: Ipv4Addr,
    /// The other endpoint; `None` for all addresses outside of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub there: Option<Ipv4Addr>,
    #[serde(rename = "octets")]
    pub bytes: u64,
}
