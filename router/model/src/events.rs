//! `weft events`: events for programs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Longest time that a request may wait for an event.
pub const MAX_WAIT_MS: u64 = 30_000;

/// `POST /v1/events`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventsRequest {
    /// Last known event of each host, by its short id. Of other hosts all stored events are
    /// returned.
    #[serde(default)]
    pub after: BTreeMap<String, u64>,
    /// Return the events of all live hosts instead of this one's.
    #[serde(default)]
    pub cluster: bool,
    /// Without new events, wait for one up to this many milliseconds, at most [`MAX_WAIT_MS`].
    #[serde(default)]
    pub wait_ms: u64,
}

/// Answer to [`EventsRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    /// In the order in which they happened.
    pub events: Vec<Event>,
    /// Hosts that could not be asked, with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub missing: BTreeMap<String, String>,
}

/// An event that a host has recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Number of the event on its host, without gaps.
    pub seq: u64,
    /// Milliseconds since 1970, by the host's clock.
    pub time_ms: u64,
    /// Name of the host.
    pub node: String,
    /// Short id of the host.
    pub node_id: String,
    /// Stable code in kebab case. Readers must accept unknown codes.
    pub event: String,
    /// Text for people.
    pub text: String,
    /// Affected objects, such as `peer` or `service`. The fields depend on the event, and all
    /// values are strings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, String>,
}
