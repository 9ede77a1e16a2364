//! Compose projects.
//!
//! | file | content |
//! |---|---|
//! | `announce.rs`, `parts.rs`, `instances.rs` | tells the other hosts which services and containers this host has |
//! | `layout.rs`, `turns.rs`, `facts.rs` | stores the layout that a command states, in turn, and asks other hosts about a project |
//! | `versions.rs`, `matching.rs` | stores the versions that a command has started, and compares them with those of other hosts |
//! | `hold.rs` | keeps a project's networks on weft, or takes them back to bridges |
//! | `release.rs` | decides which networks go back to bridges |
//! | `blocks.rs` | addresses for a project's networks and containers |
//! | `moving.rs`, `order.rs` | stops and starts containers around a change of their networks |
//! | `snapshot.rs` | undoes a move that has failed |

mod announce;
mod blocks;
mod facts;
mod hold;
mod instances;
mod layout;
mod matching;
mod moving;
mod order;
mod parts;
mod release;
mod snapshot;
mod turns;
mod versions;

use weft_compose::state::project_state;
use weft_host::error::ApiError;
use weft_model::compose::ProjectState;

use super::Driver;

impl Driver {
    /// Returns the projects whose networks this host keeps on weft.
    pub fn held_projects(&self) -> Vec<String> {
        self.state
            .read(|state| state.projects.held().keys().cloned().collect())
    }

    pub fn project_state(&self, project: &str) -> Result<ProjectState, ApiError> {
        let view = self.core.current_view()?;
        let held = self.state.read(|state| {
            let held = state.projects.held().get(project);
            held.map(|held| held.directory.clone())
        });
        let mut state = project_state(&view, project, held.is_some());
        state.directory = held.flatten();
        Ok(state)
    }
}
