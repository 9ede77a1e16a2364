//! `weft path` without a peer: the paths between all hosts of the cluster, as each of them reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Mesh {
    /// Names of all listed hosts, in order.
    pub hosts: Vec<String>,
    /// Connections from each host to each other one.
    #[serde(rename = "ways")]
    pub paths: Vec<HostPath>,
    /// Hosts that did not answer, with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub silent: BTreeMap<String, String>,
    /// Number of hosts that are left out, because one answer has no room for them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: usize,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// Connection from one host to another, as the first one reports.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostPath {
    pub from: String,
    pub to: String,
    /// `udp`, `vxlan` or `esp`; `None` without a connection.
    pub carrier: Option<String>,
    /// Name of the relay, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
    /// The reason for a detour, as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detour: Option<String>,
    /// The path is a TCP connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tcp: bool,
    /// Round-trip time in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Percentage of the recent echo requests that were not answered.
    pub loss_percent: Option<u8>,
}

/// A [`HostPath`] as members report it to each other. Many entries must fit into one datagram, so
/// defaults are left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    /// Short id of the other host. Entries are sorted by it.
    pub to: String,
    /// `None` without a connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Short id of the relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
    /// The reason for a detour, as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detour: Option<String>,
    /// The path is a TCP connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tcp: bool,
    /// Round-trip time in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rtt: Option<u64>,
    /// Lost echo requests in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<u8>,
}
