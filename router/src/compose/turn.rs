//! Takes turns with the commands on other hosts.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::Result;
use weft_client::{Client, WRITE_TIMEOUT, routes};
use weft_compose::replicas::shared_services;
use weft_model::compose::{Replica, TurnRequest};
use weft_model::objects::Turn;

use super::list::project_state;

/// Time after which the command says that it waits.
const NOTE_DELAY: Duration = Duration::from_secs(3);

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
        let answer = std::thread::scope(|scope| {
            let (_waiting, end) = mpsc::channel::<()>();
            let name = request
                .turn
                .service
                .as_ref()
                .unwrap_or(&request.turn.project);
            scope.spawn(move || {
                if end.recv_timeout(NOTE_DELAY) == Err(RecvTimeoutError::Timeout) {
                    eprintln!("weft: waiting for this host's turn to change {name}");
                }
            });
            client.post_for(limit + WRITE_TIMEOUT, &routes::COMPOSE_TURN, &request)
        });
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
        if ending.is_empty() {
            return Ok(Vec::new());
        }
        let state = project_state(client, project)?;
        let turns = shared_services(ending, &state)
            .into_iter()
            .map(|name| Turn {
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
