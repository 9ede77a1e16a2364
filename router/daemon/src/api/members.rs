//! Answers queries of other members.

use std::time::Duration;

use anyhow::Context;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use weft_host::members::fit;
use weft_host::policy::routes;
use weft_model::NodeId;
use weft_model::diagnostics::Question;

use crate::Daemon;

/// Limit for concurrent queries from other members. Each takes some threads.
static SLOTS: Semaphore = Semaphore::const_new(8);
/// By then, the other member has repeated its query. A Docker that hangs must not fill all slots.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(2);

impl Daemon {
    /// Answers a query from another member. The text of an error is sent to that member.
    pub(crate) async fn answer_member(
        &self,
        from: NodeId,
        question: Vec<u8>,
    ) -> anyhow::Result<Vec<u8>> {
        let question = serde_json::from_slice(&question)
            .context("the weft on that host does not know the query")?;

        let docker = self.docker_driver();
        match question {
            Question::CheckPath(check) => {
                let _slot = SLOTS.acquire().await?;
                let seen = self.tracer().await.check_for_member(check).await?;
                Ok(fit(seen))
            }
            Question::Events { after } => Ok(self.event_log.events_for_member(after)),
            Question::Paths { after } => Ok(self.peers().paths_for_member(after).await),
            Question::Traffic { after } => {
                let _slot = SLOTS.acquire().await?;
                let traffic = self.flows().traffic_for_member(after).await;
                Ok(traffic.map_err(|error| error.0)?)
            }
            Question::Open { endpoint } => {
                let _slot = SLOTS.acquire().await?;
                let open = self.services().open_for_member(endpoint).await;
                Ok(open.map_err(|error| error.0)?)
            }
            Question::Load { backends } => {
                let _slot = SLOTS.acquire().await?;
                Ok(serde_json::to_vec(
                    &self.services().open_here(backends).await?,
                )?)
            }
            Question::Sent { backends } => {
                let _slot = SLOTS.acquire().await?;
                Ok(serde_json::to_vec(
                    &self.services().sent_from_here(backends).await?,
                )?)
            }
            Question::Unmatched { after } => {
                Ok(self.policy().unmatched_for_member(after.as_ref()).await)
            }
            Question::Routes { after } => {
                let _slot = SLOTS.acquire().await?;
                let view = self.core.current_view().map_err(|error| error.0)?;
                Ok(routes::for_member(&self.containers, view, after).await)
            }
            Question::Bench(far_end) => Ok(self.bencher().serve(far_end).await?),
            Question::Details { endpoint, offset } => {
                let view = self.core.current_view().map_err(|error| error.0)?;
                let part = weft_docker::api::details_for_member(
                    &view,
                    &self.containers,
                    from,
                    endpoint,
                    offset,
                )?;
                Ok(serde_json::to_vec(&part)?)
            }
            Question::Devices { after } => Ok(self.externals.devices_for_member(after)),
            Question::Ports { after } => {
                let rows = self.publisher().rows_for_member(after.as_deref()).await;
                Ok(rows.map_err(|error| error.0)?)
            }
            Question::Firewall { query, after } => {
                Ok(self.publisher().restrictions_for_member(query, after).await)
            }
            Question::Project {
                project,
                volumes,
                blinded,
            } => {
                let _slot = SLOTS.acquire().await?;
                let facts = docker.facts_for_member(&project, &volumes, blinded);
                timeout(DOCKER_TIMEOUT, facts).await?
            }
            Question::Settings(question) => {
                let _slot = SLOTS.acquire().await?;
                Ok(docker.settings_for_member(question).await?)
            }
            Question::Image { project, service } => {
                let _slot = SLOTS.acquire().await?;
                let image = docker.image_for_member(&project, &service);
                Ok(timeout(DOCKER_TIMEOUT, image).await??)
            }
            Question::Status { skip } => {
                let _slot = SLOTS.acquire().await?;
                self.status_for_member(skip).await
            }
            Question::Map { after } => {
                let items = self.flows().map_for_member(after).await;
                Ok(items.map_err(|error| error.0)?)
            }
            Question::Select { selectors } => {
                let selected = self.containers.select_labels(&self.core, from, selectors);
                selected.await.map_err(|error| error.0)?;
                Ok(b"[]".to_vec())
            }
            Question::Readers => {
                let readers = self.docker_api.readers().await?;
                Ok(serde_json::to_vec(&readers)?)
            }
        }
    }

    async fn status_for_member(&self, skip: usize) -> anyhow::Result<Vec<u8>> {
        let own = self.status().await.map_err(|error| error.0)?;
        Ok(weft_inspect::hosts::for_member(
            own.version,
            own.warning_details,
            skip,
        ))
    }
}
