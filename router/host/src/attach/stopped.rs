//! Containers that their engine may start again. While they are stopped, they keep their address,
//! but have no DNS names.
//!
//! ```text
//! attached --interface disappears--> stopped --engine starts it--> attached, in a new namespace
//!                                       └──────engine removes it──> detached
//! ```

use std::collections::BTreeMap;

use tracing::{info, warn};
use weft_core::node::Command;
use weft_kernel::WeftNetns;
use weft_life::{Attachment, Attachments, Origin, State};
use weft_model::objects::{AttachRequest, Endpoint, Engine, PUBLISH_LABEL, Target, Which};
use weft_model::{EndpointId, Label};

use super::{Attacher, blocking};
use crate::containers::namespaces;
use crate::error::ApiError;

impl Attacher {
    /// Keeps the address of a container that has ended, if Docker may start it again. Returns false
    /// if not. The caller must then [mark the endpoint as stopped](Self::mark_stopped).
    pub(crate) async fn keep_address(&self, id: EndpointId) -> bool {
        let found = self.containers.lock().find(&Which::Id(id)).pop();
        let Some(mut attachment) = found else {
            return false;
        };
        let Origin::DockerEndpoint {
            owner: Some(container),
            ..
        } = attachment.origin
        else {
            return false;
        };
        let Ok(endpoint) = self.containers.driver.endpoint(&self.core, &id) else {
            return false;
        };

        let mut stored = self.containers.lock().kept_for(&container).into_iter();
        if stored.any(|a| a.attached.network == attachment.attached.network) {
            return false;
        }

        let mut labels = endpoint.labels.to_map();
        // The engine requests ports at every start.
        labels.remove(PUBLISH_LABEL);
        attachment.origin = Origin::DockerKept { container, labels };
        attachment.state = State::Stopped;
        attachment.attached.names = endpoint.names;
        attachment.attached.ifname = format!("weft{}", attachment.attached.ip.octets()[1]);

        let batch = self.containers.lock().insert(attachment);
        self.store(batch);
        self.containers.driver.forget_endpoint(&id);
        self.names_inside.end(&id).await;
        true
    }

    /// Marks an attachment as stopped, after its interface disappeared. Returns false if it is
    /// marked already. The caller must also [remove its names](Self::remove_names).
    pub(crate) async fn mark_stopped(&self, id: EndpointId) -> bool {
        let mut is_new = false;
        self.kernel
            .change(|inputs| is_new = inputs.leaving.insert(id));
        if !is_new {
            return false;
        }

        info!(endpoint = %id, "container stopped; keeps its address");
        if let Err(error) = self.end_connections(&[id]).await {
            warn!(
                endpoint = %id,
                error = error.to_string(),
                "can't remove its connection tracking entries"
            );
        }
        true
    }

    /// Removes the names and labels of a stopped container. After the start of a daemon, this waits
    /// until the host may write, which can take half a minute. If the container has started again
    /// by then, it keeps them.
    pub(crate) async fn remove_names(&self, id: EndpointId) {
        let attacher = self.clone();
        let removal = tokio::spawn(async move { attacher.store_without_names(id).await });

        // The removal continues if the disk is frozen or full.
        tokio::select! {
            _ = removal => {}
            () = self.disk.lagging() => {}
        }
    }

    async fn store_without_names(&self, id: EndpointId) {
        self.core.may_write().await;
        if self.disk.refusal().is_some() {
            self.disk.written().await;
            // The core learns of the write before it answers.
            self.core.peers().await;
        }

        let is_stopped = self.kernel.read(|inputs| inputs.leaving.contains(&id));
        if !is_stopped {
            return;
        }
        if let Err(error) = self.set_names(id, Vec::new(), BTreeMap::new()).await {
            warn!(endpoint = %id, error = %error.0, "can't remove its names from DNS");
        }
    }

    /// Attaches a container again after its engine started it.
    pub async fn started(&self, engine: Engine, container: &str, pid: u32) {
        self.reattach_selected(|all| all.started_by(engine, container), pid)
            .await;
    }

    /// Attaches the selected attachments to the namespace of a process.
    pub(crate) async fn reattach_selected(
        &self,
        select: impl FnOnce(&Attachments) -> Vec<Attachment>,
        pid: u32,
    ) {
        let _one_at_a_time = self.containers.pause().await;
        let attachments = select(&self.containers.lock());
        let target = Target::Pid(pid);

        for attachment in attachments {
            let id = attachment.attached.id;
            match self.reattach(attachment, &target).await {
                Ok(true) => info!(endpoint = %id, "container started again; attached"),
                Ok(false) => {}
                Err(error) => {
                    warn!(
                        endpoint = %id,
                        error = %error.0,
                        "can't attach a container that was started again"
                    );
                }
            }
        }
    }

    /// Detaches a container after its engine removed it.
    pub(super) async fn removed(&self, engine: Engine, container: &str) {
        let _one_at_a_time = self.containers.pause().await;
        let attachments = self.containers.lock().started_by(engine, container);
        let ids: Vec<EndpointId> = attachments.iter().map(|a| a.attached.id).collect();
        for id in &ids {
            info!(endpoint = %id, "container removed; detached");
        }
        if let Err(error) = self.disconnect(&ids).await {
            warn!(container, error = %error.0, "can't detach");
        }
    }

    /// Returns false if it is still attached.
    async fn reattach(&self, attachment: Attachment, target: &Target) -> Result<bool, ApiError> {
        let netns = weft_kernel::open_netns(target).map_err(ApiError::conflict)?;
        let id = attachment.attached.id;
        let veths = blocking(self.weft_netns.clone(), WeftNetns::veths).await;
        let veth = weft_kernel::veth_name(&id);
        let has_interface = veths.map_err(ApiError::conflict)?.contains(&veth);

        let view = self.core.current_view()?;
        let known = view.endpoints.iter().find(|endpoint| endpoint.id == id);
        if has_interface && attachment.namespace() == namespaces::identify(&netns).as_ref() {
            // The previous daemon may have ended after adding the interface, but before adding the
            // names.
            if known.is_none_or(Endpoint::is_blank) {
                let labels = attachment.origin.labels();
                self.set_names(id, attachment.attached.names, labels)
                    .await?;
            }
            return Ok(false);
        }

        let known =
            known.ok_or_else(|| ApiError::conflict("the cluster no longer has its endpoint"))?;
        // The old namespace may still exist.
        blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns.detach(&id)
        })
        .await
        .map_err(ApiError::conflict)?;

        let engine = attachment.engine();
        let labels = attachment.origin.labels();
        let endpoint = Endpoint {
            names: attachment.attached.names,
            labels: labels.into(),
            ..known.clone()
        };
        let request = AttachRequest {
            target: target.clone(),
            names: endpoint.names.clone(),
            network: Some(endpoint.network.clone()),
            ip: Some(endpoint.ip),
            ifname: attachment.attached.ifname,
            labels: endpoint.labels.to_map(),
            container_id: attachment.origin.key(),
            engine,
            own_name_servers: attachment.own_name_servers,
        };

        self.kernel.change(|inputs| {
            inputs.leaving.remove(&id);
        });
        self.end_drain(id);
        self.connect(&request, &endpoint, netns).await?;
        self.set_names(id, endpoint.names, endpoint.labels.to_map())
            .await?;
        if request.labels.contains_key(PUBLISH_LABEL) {
            self.publisher.serve().await?;
        }
        Ok(true)
    }

    /// Ends the drain of a container that starts again. It does not wait, because this host may not
    /// be able to write yet.
    pub(crate) fn end_drain(&self, id: EndpointId) {
        self.containers.stops.end(|marked, _, _| marked == id);

        let core = self.core.clone();
        let is_drained = |e: &Endpoint| e.id == id && e.health().draining.is_some();
        if core
            .view()
            .is_some_and(|view| view.endpoints.iter().any(is_drained))
        {
            tokio::spawn(async move {
                if let Err(error) = core.command(Command::Drain { id, begins: false }).await {
                    warn!(
                        endpoint = %id,
                        %error,
                        "can't end the drain of a container that was started again"
                    );
                }
            });
        }
    }

    /// Replaces the names and labels of an endpoint.
    async fn set_names(
        &self,
        id: EndpointId,
        names: Vec<Label>,
        labels: BTreeMap<String, String>,
    ) -> Result<(), ApiError> {
        let command = Command::Describe { id, names, labels };
        self.core.command(command).await?;
        self.kernel.apply().await.map_err(ApiError::internal)
    }
}
