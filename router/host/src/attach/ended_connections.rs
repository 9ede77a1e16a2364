//! Deletes the connection tracking entries of containers that have ended, and has the other ends
//! notified. This reads all entries, so concurrent callers share the next pass.

use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use weft_model::EndpointId;
use weft_model::objects::Attached;

use super::{Attacher, blocking};
use crate::error::ApiError;

/// Gets the result of a pass.
type Caller = oneshot::Sender<Result<(), String>>;

#[derive(Default)]
pub(super) struct EndedConnections {
    waiting: Mutex<Vec<(Attached, Caller)>>,
    pass: tokio::sync::Mutex<()>,
}

impl Attacher {
    pub(super) async fn end_connections(self, id: EndpointId) -> Result<(), ApiError> {
        let Ok(attachment) = self.attachment(id) else {
            return Ok(());
        };
        let shared = &self.owner.ended_connections;
        let (caller, mut result) = oneshot::channel();
        shared.waiting.lock().push((attachment.attached, caller));

        let _one_at_a_time = shared.pass.lock().await;
        if let Ok(of_earlier_pass) = result.try_recv() {
            return of_earlier_pass.map_err(ApiError::internal);
        }

        let (ended, callers): (Vec<_>, Vec<_>) = shared.waiting.lock().drain(..).unzip();
        let result = self.forget_connections(&ended).await;
        for caller in callers {
            let _ = caller.send(result.clone());
        }
        result.map_err(ApiError::internal)
    }

    async fn forget_connections(&self, ended: &[Attached]) -> Result<(), String> {
        let addresses: Vec<IpAddr> = ended
            .iter()
            .flat_map(|attached| [attached.ip.into(), attached.ip6.into()])
            .collect();
        let forgotten = blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns.forget_connections(&addresses)
        });
        let forgotten = forgotten.await.map_err(|error| error.to_string())?;

        self.kernel.on_ended(
            ended.iter().map(|attached| attached.ip),
            forgotten.unfinished,
        );
        Ok(())
    }
}
