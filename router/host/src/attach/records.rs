//! Creates the records of containers and of external endpoints.

use std::net::Ipv4Addr;

use tracing::warn;
use weft_core::node::{Command, Reply};
use weft_model::control::PODMAN_ID_PREFIX;
use weft_model::objects::{
    AttachRequest, Endpoint, EndpointKind, Labels, PUBLISH_LABEL, default_network,
};
use weft_model::view::View;
use weft_model::{EndpointId, ErrorKind, Label, NetworkName};

use super::Attacher;
use crate::error::{ApiError, unexpected};
use crate::publish::admission::Starter;

impl Attacher {
    /// Locks the ports if the labels publish any. An address may have to come from another host,
    /// and nobody else should wait for that without need.
    async fn lock_ports(&self, labels: &Labels) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if labels.contains_key(PUBLISH_LABEL) {
            Some(self.containers.ports.lock().await)
        } else {
            None
        }
    }

    pub(super) async fn allocate(&self, request: &AttachRequest) -> Result<Endpoint, ApiError> {
        let _ports = self.lock_ports(&request.labels).await;

        let starter = match &request.container_id {
            Some(id) if id.starts_with(PODMAN_ID_PREFIX) => Starter::Holder,
            Some(_) => Starter::Cni,
            None => Starter::Plain,
        };
        let network = match &request.network {
            Some(network) => network.clone(),
            None => default_network(),
        };
        self.publisher
            .admit(&request.names, &network, &request.labels, starter)
            .await?;

        self.register(&request.names, network, request.ip, &request.labels)
            .await
    }

    /// Gives an external endpoint its id and address.
    pub(crate) async fn allocate_external(
        &self,
        wanted: Endpoint,
        ip: Option<Ipv4Addr>,
    ) -> Result<Endpoint, ApiError> {
        let _ports = self.lock_ports(&wanted.labels).await;
        self.publisher
            .admit(
                &wanted.names,
                &wanted.network,
                &wanted.labels,
                Starter::Plain,
            )
            .await?;
        self.register(&wanted.names, wanted.network, ip, &wanted.labels)
            .await
    }

    /// Replaces the labels of an external endpoint of this host.
    pub(crate) async fn relabel_external(
        &self,
        view: &View,
        wanted: &Endpoint,
    ) -> Result<(), ApiError> {
        let _ports = self.containers.ports.lock().await;
        check_may_publish(view, &wanted.network, &wanted.labels)?;

        let known = view.endpoint_at(wanted.ip).map(Endpoint::published_ports);
        let mut added = wanted.clone();
        let mut ports = wanted.published_ports().to_vec();
        ports.retain(|port| !known.is_some_and(|known| known.contains(port)));
        added.set_published_ports(&ports);
        self.publisher
            .admit(
                &wanted.names,
                &wanted.network,
                &added.labels,
                Starter::Plain,
            )
            .await?;

        let command = Command::Describe {
            id: wanted.id,
            names: wanted.names.clone(),
            labels: wanted.labels.to_map(),
        };
        self.core.command(command).await?;
        Ok(())
    }

    pub(super) async fn register(
        &self,
        requested: &[Label],
        network: NetworkName,
        ip: Option<Ipv4Addr>,
        labels: &Labels,
    ) -> Result<Endpoint, ApiError> {
        check_may_publish(&*self.core.current_view()?, &network, labels)?;

        let mut names: Vec<Label> = Vec::new();
        for name in requested {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }

        let command = Command::Attach {
            kind: EndpointKind::Container,
            names,
            network,
            ip,
            labels: labels.clone(),
        };
        match self.core.command(command).await? {
            Reply::Attached(endpoint) => Ok(endpoint),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn release_external(&self, id: EndpointId) {
        if let Err(error) = self.core.command(Command::Release(id)).await {
            warn!(endpoint = %id, %error, "can't release the address");
        }
    }
}

fn check_may_publish(view: &View, network: &NetworkName, labels: &Labels) -> Result<(), ApiError> {
    let is_internal = view
        .network(network.as_str())
        .is_some_and(|known| known.internal);
    if labels.contains_key(PUBLISH_LABEL) && is_internal {
        let text = format!(
            "network \"{network}\" is internal, so its containers can't publish ports; publish \
             none, or choose another network"
        );
        return Err(ApiError::new(ErrorKind::Invalid, text));
    }
    Ok(())
}
