//! Answers queries of other members.

use tokio::sync::Semaphore;
use weft_host::members::fit;
use weft_host::policy::routes;
use weft_model::NodeId;
use weft_model::diagnostics::Question;

use crate::Daemon;

/// Limit for concurrent queries from other members. Each takes some threads.
static SLOTS: Semaphore = Semaphore::const_new(8);

impl Daemon {
    /// Answers a query from another member. An error is the text that is sent to that member.
    pub(crate) async fn answer_member(
        &self,
        from: NodeId,
        question: Vec<u8>,
    ) -> Result<Vec<u8>, String> {
        let question = serde_json::from_slice(&question)
            .map_err(|_| "an older weft runs here, which does not know the query".to_owned())?;

        match question {
            Question::CheckPath(check) => {
                let _slot = SLOTS.acquire().await.map_err(|error| error.to_string())?;
                let seen = self.tracer().await.check_for_member(check).await;
                seen.map(fit).map_err(|error| error.to_string())
            }
            Question::Events { after } => Ok(self.event_log.events_for_member(after)),
            Question::Paths { after } => Ok(self.peers().paths_for_member(after).await),
            Question::Traffic { after } => {
                let _slot = SLOTS.acquire().await.map_err(|error| error.to_string())?;
                let traffic = self.flows().traffic_for_member(after).await;
                traffic.map_err(|error| error.0.text)
            }
            Question::Open { endpoint } => {
                let _slot = SLOTS.acquire().await.map_err(|error| error.to_string())?;
                self.services().open_for_member(endpoint).await
            }
            Question::Unmatched { after } => Ok(self.policy().unmatched_for_member(after.as_ref())),
            Question::Routes { after } => {
                let _slot = SLOTS.acquire().await.map_err(|error| error.to_string())?;
                let view = self.core.current_view().map_err(|error| error.0.text)?;
                Ok(routes::for_member(&self.containers, view, after).await)
            }
            Question::Bench(far_end) => {
                let served = self.bencher().serve(far_end).await;
                served.map_err(|refusal| refusal.to_string())
            }
            Question::Details { endpoint, offset } => {
                let view = self.core.current_view().map_err(|error| error.0.text)?;
                let part = weft_host::docker_api::details_for_member(
                    &view,
                    &self.containers,
                    from,
                    endpoint,
                    offset,
                );
                encode(&part.map_err(|refusal| refusal.to_string())?)
            }
            Question::Readers => {
                let readers = self.docker_api.readers().await;
                encode(&readers.map_err(|refusal| refusal.to_string())?)
            }
        }
    }
}

fn encode(answer: &impl serde::Serialize) -> Result<Vec<u8>, String> {
    serde_json::to_vec(answer).map_err(|error| error.to_string())
}
