//! Checks that a new option has not cut this host off from other members.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use weft_client::{Client, routes};
use weft_inspect::hosts::HostStatus;

use super::POLL_INTERVAL;

/// Long enough for a member that restarts at the same time, and for a fallback to TCP or a relay.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Names by short id.
type Members = BTreeMap<String, String>;

#[derive(Debug, thiserror::Error)]
#[error(
    "no answer from {} after the change; check the firewalls, and change one host at a time",
    .0.join(", ")
)]
struct LostMembers(Vec<String>);

/// Asks all other members.
pub(super) fn answering(client: &Client) -> Result<Members> {
    let hosts: Vec<HostStatus> = client.get(&routes::CLUSTER_STATUS)?;
    let answering = hosts
        .into_iter()
        .filter(|host| !host.me && host.version.is_some());
    Ok(answering
        .map(|host| (host.node, host.name.to_string()))
        .collect())
}

/// Fails unless each of these members answers in time.
pub(super) fn wait_for(mut missing: Members, client: &Client) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !missing.is_empty() {
        if Instant::now() > deadline {
            return Err(LostMembers(missing.into_values().collect()).into());
        }
        std::thread::sleep(POLL_INTERVAL);
        let answered = answering(client)?;
        missing.retain(|node, _| !answered.contains_key(node));
    }
    Ok(())
}
