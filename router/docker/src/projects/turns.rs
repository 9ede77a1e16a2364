//! Lets commands on several hosts take turns.
//!
//! It is the one-bit algorithm for mutual exclusion (Burns; Lamport, "The Mutual Exclusion Problem,
//! Part II"). A host sets a flag by a record, and reads the others' flags only once all of them have
//! its own. So of two hosts, at least one sees the other. Flags of hosts that are down are ignored.

use std::time::Duration;

use tokio::time::timeout;
use weft_core::node::Command;
use weft_host::error::ApiError;
use weft_model::NodeId;
use weft_model::compose::TurnRequest;
use weft_model::objects::Turn;
use weft_model::view::View;

use crate::Driver;

/// Other commands keep the layout's turn only while they plan.
const LAYOUT_LIMIT_MS: u64 = 20_000;

/// Returns the hosts that have set their flag. One that is silent may only be busy, so it counts.
fn flagged<'a>(view: &'a View, turn: &'a Turn) -> impl Iterator<Item = NodeId> {
    let all = view.turns.iter().filter(move |(_, one)| one == turn);
    all.map(|(node, _)| *node).filter(|node| view.is_up(node))
}

impl Driver {
    /// Returns the reason if a host has not confirmed this host's records.
    pub async fn change_turn(&self, request: TurnRequest) -> Result<Option<String>, ApiError> {
        let TurnRequest { turn, pid, .. } = &request;
        if !request.begins {
            // The next host must have all changes before it sees that the flag is gone.
            self.private.inspected().await;
            let announced = self.announce_projects().await;
            let unconfirmed = self.confirm().await;
            self.lower_flag(turn, *pid).await?;
            return announced.map(|()| unconfirmed);
        }

        let limit = Duration::from_millis(request.limit_ms);
        let text = "another command is still changing this project; repeat the command";
        let begun = timeout(limit, self.wait_for_turn(turn, *pid)).await;
        let begun = begun.unwrap_or_else(|_| Err(ApiError::conflict(text)));
        if begun.is_err() {
            self.lower_flag(turn, *pid).await?;
        }
        begun
    }

    /// Does the daemon's own work on a project's layout in this host's turn.
    pub(super) async fn in_turn<T>(
        &self,
        project: &str,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let turn = |begins| TurnRequest {
            turn: Turn {
                project: project.to_owned(),
                service: None,
            },
            pid: std::process::id(),
            begins,
            limit_ms: LAYOUT_LIMIT_MS,
        };
        self.change_turn(turn(true)).await?;
        let result = work.await;
        self.change_turn(turn(false)).await?;
        result
    }

    async fn wait_for_turn(&self, turn: &Turn, pid: u32) -> Result<Option<String>, ApiError> {
        let must_yield = |view: &View| flagged(view, turn).any(|node| node < view.me);
        loop {
            // The own flag is that of another command on this host.
            self.wait_while(|view| flagged(view, turn).any(|node| node <= view.me))
                .await;
            let is_raised = self
                .state
                .change(|state| state.projects.raise_flag(turn, pid))?;
            self.announce_projects().await?;
            if !is_raised {
                continue;
            }

            let unconfirmed = self.confirm().await;
            if must_yield(&*self.core.current_view()?) {
                self.lower_flag(turn, pid).await?;
                continue;
            }
            self.wait_while(|view| flagged(view, turn).any(|node| node > view.me))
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

    async fn lower_flag(&self, turn: &Turn, pid: u32) -> Result<(), ApiError> {
        self.state
            .change(|state| state.projects.lower_flag(turn, pid));
        self.announce_projects().await
    }

    /// Waits until all hosts that are up have this host's records. Returns the reason if not.
    async fn confirm(&self) -> Option<String> {
        let confirmed = self.core.command(Command::Confirm).await;
        confirmed.err().map(|error| error.text)
    }
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{Liveness, Member};
    use weft_model::{AddressPlan, ClusterId, Label};

    use super::*;

    #[test]
    fn a_flag_counts_until_its_host_is_down() {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(NodeId([0; 32]), cluster, plan);
        let turn = Turn {
            project: "shop".to_owned(),
            service: None,
        };
        let ids = [1, 2, 3].map(|number| NodeId([number; 32]));
        let states = [Liveness::Alive, Liveness::Silent, Liveness::Down];
        for (id, liveness) in ids.into_iter().zip(states) {
            let member = Member::new(id, Label::parse("host").unwrap());
            view.members.push(Member { liveness, ..member });
            view.turns.push((id, turn.clone()));
        }

        assert_eq!(Vec::from_iter(flagged(&view, &turn)), ids[..2]);
    }
}
