//! Attaches containers again after `weft down` and `weft up`, with the same addresses.

use std::os::fd::OwnedFd;

use tracing::{info, warn};
use weft_kernel::WeftNetns;
use weft_life::Attachment;
use weft_model::EndpointId;
use weft_model::objects::Which;
use weft_model::view::View;

use super::{Attacher, blocking, mismatches, veth_spec};
use crate::containers::namespaces;

impl Attacher {
    /// Attaches all containers whose namespaces still exist to a newly created network namespace of
    /// weft.
    pub async fn reattach_all(&self) {
        let _one_at_a_time = self.containers.pause().await;
        let Ok(view) = self.core.current_view() else {
            return;
        };
        let Ok(veths) = blocking(self.weft_netns.clone(), WeftNetns::veths).await else {
            return;
        };

        let gone = mismatches::vanished(&self.containers.lock(), &veths);
        for id in gone {
            let Some((attachment, netns)) = self.living(&view, id) else {
                continue;
            };

            let attached = attachment.attached;
            let view = view.clone();
            let attaching = blocking(self.weft_netns.clone(), move |weft_netns| {
                weft_netns
                    .attach(&veth_spec(&attached, &view, &netns))
                    .map(drop)
            });
            match attaching.await {
                Ok(()) => info!(endpoint = %id, "attached again"),
                Err(error) => {
                    warn!(endpoint = %id, error = error.to_string(), "can't attach it again")
                }
            }
        }

        if let Err(error) = self.kernel.apply().await {
            warn!(
                error = error.to_string(),
                "containers that were attached again may not be reachable yet"
            );
        }
    }

    /// Returns the attachment and its namespace, if the cluster knows it and the namespace still
    /// exists.
    fn living(&self, view: &View, id: EndpointId) -> Option<(Attachment, OwnedFd)> {
        let attachment = self.containers.lock().find(&Which::Id(id)).pop()?;
        let endpoint = view.endpoints.iter().find(|endpoint| endpoint.id == id)?;
        let netns = namespaces::reopen(&attachment)?;
        (attachment.attached.ip == endpoint.ip).then_some((attachment, netns))
    }
}
