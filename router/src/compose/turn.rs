//! Takes turns with the commands on other hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use weft_client::{Client, WRITE_TIMEOUT, routes};
use weft_model::compose::{Replica, TurnRequest};
use weft_model::objects::Turn;

/// This command's turn, which ends when the value is dropped.
pub(super) struct OwnTurn<'a> {
    client: &'a Client,
    request: TurnRequest,
}

impl<'a> OwnTurn<'a> {
    /// Waits at most `limit` for the other commands.
    pub(super) fn take(client: &'a Client, turn: Turn, limit: Duration) -> Result<Self> {
        let request = TurnRequest {
            turn,
            pid: std::process::id(),
            begins: true,
            limit_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX),
        };
        let answer = client.post_for(limit + WRITE_TIMEOUT, &routes::COMPOSE_TURN, &request);
        answer.map_err(|error| client.with_remedy(error))?;
        Ok(Self { client, request })
    }

    /// Keeps commands on other hosts from ending their replicas of the same services at the same
    /// time. All hosts take the turns in one order.
    pub(super) fn to_replace(
        client: &'a Client,
        project: &str,
        ending: &[&Replica],
        limit: Duration,
    ) -> Result<Vec<Self>> {
        let shared = ending
            .iter()
            .filter(|one| one.is_served_elsewhere || !one.unready_on.is_empty());
        let services: BTreeSet<&String> = shared.map(|one| &one.service).collect();
        let turns = services.into_iter().map(|name| Turn {
            project: project.to_owned(),
            service: Some(name.clone()),
        });
        turns.map(|turn| Self::take(client, turn, limit)).collect()
    }
}

impl Drop for OwnTurn<'_> {
    fn drop(&mut self) {
        self.request.begins = false;
        // Without the request, the turn ends with this process.
        if let Ok(Some(why)) = self.client.post(&routes::COMPOSE_TURN, &self.request) {
            eprintln!("weft: note: other hosts don't know of this change yet: {why}");
        }
    }
}
