//! Begins and ends homes for the commands of `weft compose`.
//!
//! Hosts take turns with their claims for a project, by the one-bit algorithm for mutual exclusion
//! (Burns; Lamport, "The Mutual Exclusion Problem, Part II"). A host sets a flag in its record, and
//! reads the others' flags only once all of them have its own. So of two hosts, at least one sees
//! the other.

use std::time::Duration;

use tokio::time::timeout;
use weft_core::node::Command;
use weft_host::error::ApiError;
use weft_model::NodeId;
use weft_model::compose::{ClaimRequest, Claimed, VacateRequest};
use weft_model::objects::Liveness;
use weft_model::view::View;

use crate::Driver;
use crate::inspected::Listed;

/// How long a host waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the engine's events can lag behind its list of containers.
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the other hosts that answer and have set their flag.
fn claiming_hosts<'a>(view: &'a View, project: &'a str) -> impl Iterator<Item = NodeId> {
    let flagged = view
        .homes
        .iter()
        .filter(move |(_, part)| part.is_claiming && part.project == project);
    flagged.map(|(node, _)| *node).filter(|node| {
        *node != view.me
            && view
                .member(node)
                .is_some_and(|m| m.liveness == Liveness::Alive)
    })
}

impl Driver {
    /// Not cancel safe: the flag would stay set.
    pub async fn claim_homes(&self, request: ClaimRequest) -> Result<Claimed, ApiError> {
        self.listed_engine().await?;
        let _one_at_a_time = self.state.claiming.lock().await;
        if self.state.homes().ledger().has_homes_for(&request) {
            return self.write_claims(&request).await;
        }

        let claimed = self.claim_in_turn(&request).await;
        let cleared = self.set_flag(None).await;
        claimed.and_then(|claimed| cleared.map(|()| claimed))
    }

    async fn claim_in_turn(&self, request: &ClaimRequest) -> Result<Claimed, ApiError> {
        let Ok(turn) = timeout(TURN_TIMEOUT, self.wait_for_turn(&request.project)).await else {
            let text = "other hosts are still starting this project; repeat the command";
            return Err(ApiError::conflict(text));
        };
        let unconfirmed = turn?;

        let claimed = self.write_claims(request).await?;
        // The next host must have the claims before it sees that the flag is gone.
        Ok(Claimed {
            unconfirmed: self.confirm().await.or(unconfirmed),
            ..claimed
        })
    }

    /// Returns the reason if a host has not confirmed the flag.
    async fn wait_for_turn(&self, project: &str) -> Result<Option<String>, ApiError> {
        let must_yield = |view: &View| claiming_hosts(view, project).any(|node| node < view.me);
        loop {
            self.wait_while(must_yield).await;
            self.set_flag(Some(project)).await?;
            let unconfirmed = self.confirm().await;
            if must_yield(&*self.core.current_view()?) {
                self.set_flag(None).await?;
                continue;
            }

            self.wait_while(|view| claiming_hosts(view, project).any(|node| node > view.me))
                .await;
            return Ok(unconfirmed);
        }
    }

    async fn wait_while(&self, holds: impl Fn(&View) -> bool) {
        let mut views = self.core.watch();
        // Fails if the core has ended, which the next request reports.
        drop(
            views
                .wait_for(|view| !view.as_deref().is_some_and(&holds))
                .await,
        );
    }

    async fn set_flag(&self, project: Option<&str>) -> Result<(), ApiError> {
        self.state.homes().set_claiming(project);
        self.announce_projects().await
    }

    /// Waits until all hosts that are up have this host's records. Returns the reason if not.
    async fn confirm(&self) -> Option<String> {
        self.core
            .command(Command::Confirm)
            .await
            .err()
            .map(|error| error.text)
    }

    async fn write_claims(&self, request: &ClaimRequest) -> Result<Claimed, ApiError> {
        let view = self.core.current_view()?;
        let claimed = self
            .state
            .homes()
            .ledger()
            .claim(request, &view, rand::random());
        self.announce_projects().await?;
        Ok(Claimed {
            is_outdated: claimed.is_err(),
            unconfirmed: None,
        })
    }

    /// Returns the services that keep their home, because their data is not deleted.
    pub async fn vacate_homes(&self, request: VacateRequest) -> Result<Vec<String>, ApiError> {
        let engine = self.listed_engine().await?;
        let mut changes = self.private.changes();
        let mut removed = self.private.summaries();
        let listed: Vec<Listed> = engine.get("/containers/json?all=true").await?;
        removed.retain(|known| listed.iter().all(|one| one.id != known.details.id));
        let noticed = async {
            while removed
                .iter()
                .any(|c| self.private.summary_of(&c.details.id).is_some())
            {
                let _ = changes.changed().await;
            }
        };
        if timeout(EVENT_TIMEOUT, noticed).await.is_err() {
            return Err(ApiError::conflict(
                "Docker has not reported the removed containers",
            ));
        }

        self.announce(true).await?;
        let view = self.core.current_view()?;
        let held = self.state.projects().held().get(&request.project).cloned();
        let with_rest = held.unwrap_or_default().data.into_keys().collect();
        let kept = self
            .state
            .homes()
            .ledger()
            .vacate(&request, &view, &with_rest);
        self.announce_projects().await?;
        // The user's next command may run on another host. A silent host learns of it later.
        self.confirm().await;
        Ok(kept)
    }
}
