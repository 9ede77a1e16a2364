//! Data for the page: answers of the daemon to a fixed list of requests, none of which changes
//! anything.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_client::{Client, ClientError, Get, routes};
use weft_model::ErrorKind;
use weft_model::events::{Event, Events, EventsRequest};

/// Number of the first parts that every view needs.
const BRIEF: usize = 2;
/// Number of past events that the page shows.
const MAX_EVENTS: usize = 300;
/// Longest wait for new events. Without events, the page's figures are updated at this interval.
const LONGEST_WAIT_MS: u64 = 5_000;

/// Request of the page.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PollRequest {
    /// Only events after these, by the hosts' short ids.
    after: BTreeMap<String, u64>,
    /// Include the events of all hosts.
    cluster: bool,
    /// How long to wait for the next event.
    wait_ms: u64,
    /// Only the status and the hosts, besides the events.
    brief: bool,
}

/// Answer to the page.
#[derive(Debug, Serialize)]
pub(super) struct PollReply {
    #[serde(flatten)]
    parts: BTreeMap<&'static str, Value>,
    events: Vec<Event>,
    /// Hosts whose events are missing, with the reason.
    missing: BTreeMap<String, String>,
    /// Parts that the daemon can't answer, with the reason.
    failed: BTreeMap<&'static str, String>,
}

/// Queries the daemon. Returns an error if the daemon as a whole does not answer.
pub(super) fn poll(client: &Client, request: &PollRequest) -> Result<PollReply, ClientError> {
    let mut reply = PollReply {
        parts: BTreeMap::new(),
        events: Vec::new(),
        missing: BTreeMap::new(),
        failed: BTreeMap::new(),
    };

    match events(client, request) {
        Ok(events) => {
            let surplus = events.events.len().saturating_sub(MAX_EVENTS);
            reply.events = events.events.into_iter().skip(surplus).collect();
            reply.missing = events.missing;
        }
        Err(error) => reply.without("events", error)?,
    }

    let parts = parts();
    let count = if request.brief { BRIEF } else { parts.len() };
    for (name, route) in &parts[..count] {
        match client.get(route) {
            Ok(answer) => {
                reply.parts.insert(name, answer);
            }
            Err(error) => reply.without(name, error)?,
        }
    }
    Ok(reply)
}

/// Returns the requests, by the field of the answer.
fn parts() -> [(&'static str, Get<Value>); 7] {
    [
        ("status", routes::STATUS.untyped()),
        ("nodes", routes::NODES.untyped()),
        ("peers", routes::PEERS.untyped()),
        ("health", routes::HEALTH.untyped()),
        ("services", routes::SERVICES.untyped()),
        ("endpoints", routes::ENDPOINTS.untyped()),
        ("networks", routes::NETWORKS.untyped()),
    ]
}

fn events(client: &Client, poll: &PollRequest) -> Result<Events, ClientError> {
    let request = EventsRequest {
        after: poll.after.clone(),
        cluster: poll.cluster,
        wait_ms: poll.wait_ms.min(LONGEST_WAIT_MS),
    };
    client.post(&routes::EVENTS, &request)
}

impl PollReply {
    /// Leaves out a part that the daemon refuses, or whose answer is too long. Other
    /// errors are returned.
    fn without(&mut self, name: &'static str, error: ClientError) -> Result<(), ClientError> {
        match &error {
            ClientError::Answer { .. } => {}
            ClientError::Remote(body) if body.kind != ErrorKind::Unavailable => {}
            _ => return Err(error),
        }
        self.failed.insert(name, error.to_string());
        Ok(())
    }
}
