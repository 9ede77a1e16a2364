//! Stores what the commands of `weft compose` state about a project's layout.

use std::time::Duration;

use tokio::time::timeout;
use weft_compose::leaving::{self, Departure};
use weft_compose::state::project_state;
use weft_core::node::Command;
use weft_host::error::ApiError;
use weft_model::compose::{Statement, VacateRequest};
use weft_model::objects::{Announcement, Placement, ProjectFile, Run, ServiceDefinition};

use super::announce::own;
use crate::Driver;
use crate::inspected::Listed;

/// How long the engine's events can lag behind its list of containers.
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);

impl Driver {
    pub async fn state_layout(&self, statement: Statement) -> Result<(), ApiError> {
        let Statement {
            project,
            placements,
            file,
        } = statement;
        self.listed_engine().await?;
        self.store_placements(placements).await?;
        self.store_file(&project, &file).await
    }

    async fn store_file(&self, project: &str, file: &[ServiceDefinition]) -> Result<(), ApiError> {
        let _one_at_a_time = self.state.announcing.lock().await;
        let view = self.core.current_view()?;
        let present: Vec<ProjectFile> = own(&view, &view.files)
            .filter(|part| part.project == project)
            .collect();
        let mut wanted = ProjectFile::split(project, file);
        // They belong to homes that are not converted yet.
        for (part, old) in wanted.iter_mut().zip(&present) {
            part.traits.clone_from(&old.traits);
        }
        let [present, wanted] =
            [present, wanted].map(|parts| parts.into_iter().map(Announcement::File).collect());
        self.replace(present, wanted).await
    }

    async fn store_placements(&self, placements: Vec<Placement>) -> Result<(), ApiError> {
        let _one_at_a_time = self.state.announcing.lock().await;
        for placement in placements {
            self.core
                .command(Command::Announce(Announcement::Placement(placement)))
                .await?;
        }
        Ok(())
    }

    /// Returns the services that stay listed here, because their data is not deleted.
    pub async fn vacate_services(&self, request: VacateRequest) -> Result<Vec<String>, ApiError> {
        self.wait_for_removals().await?;
        self.announce_projects().await?;

        let departure = match request.with_data {
            true => Departure::WithVolumes,
            false => Departure::Containers,
        };
        let is_meant = |name: &str| request.services.is_empty() || request.services.contains(name);
        let kept = self
            .leave_layout(&request.project, departure, is_meant)
            .await?;
        if request.with_data && request.services.is_empty() && kept.is_empty() {
            self.store_file(&request.project, &[]).await?;
        }
        self.forget_removed(&request.project, is_meant).await?;
        Ok(kept)
    }

    /// The user does not miss these containers, even if the layout keeps this host for their data.
    async fn forget_removed(
        &self,
        project: &str,
        is_meant: impl Fn(&str) -> bool,
    ) -> Result<(), ApiError> {
        let _one_at_a_time = self.state.announcing.lock().await;
        let view = self.core.current_view()?;
        let removed = own(&view, &view.instances).filter(|one| {
            one.project == project
                && is_meant(&one.service)
                && matches!(one.run, Run::Removed | Run::Missing)
        });
        self.replace(removed.map(Announcement::Instance).collect(), Vec::new())
            .await
    }

    pub(super) async fn leave_layout(
        &self,
        project: &str,
        departure: Departure,
        is_meant: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, ApiError> {
        // Two hosts that leave at once would each leave the service to the other.
        self.in_turn(project, async {
            let state = project_state(&*self.core.current_view()?, project, true);
            let left = leaving::leave(project, &state, departure, is_meant, rand::random());
            self.store_placements(left.placements).await?;
            Ok(left.kept)
        })
        .await
    }

    /// Waits until the daemon knows of all containers that the engine has removed.
    async fn wait_for_removals(&self) -> Result<(), ApiError> {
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
        let noticed = timeout(EVENT_TIMEOUT, noticed).await;
        noticed.map_err(|_| ApiError::conflict("Docker has not reported the removed containers"))
    }
}
