//! Commands for services, networks and names: checks them on this host, sends them to the core, and
//! waits for the rules.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_core::node::{Command, Reply};
use weft_model::Label;
use weft_model::binding::bind_service;
use weft_model::in_use::InUse;
use weft_model::objects::{
    BoundName, Labels, MulticastSpec, NameRow, NameSpec, NetworkRow, NetworkSpec, Service,
    ServiceSpec,
};

use super::Services;
use crate::error::{ApiError, unexpected};
use crate::rows;

impl Services {
    pub async fn create_service(&self, spec: ServiceSpec) -> Result<Service, ApiError> {
        let spec = self.prepare_service(spec).await?;
        let reply = self.core.command(Command::CreateService(spec)).await?;
        self.finish_service(reply).await
    }

    pub async fn update_service(&self, spec: ServiceSpec) -> Result<Service, ApiError> {
        let spec = self.prepare_service(spec).await?;
        let reply = self.core.command(Command::UpdateService(spec)).await?;
        self.finish_service(reply).await
    }

    async fn prepare_service(&self, spec: ServiceSpec) -> Result<ServiceSpec, ApiError> {
        let spec = self.admit_service(spec).await?;
        self.request_labels([spec.selector.clone()].into()).await?;
        Ok(spec)
    }

    /// Binds the name of a new or changed service, and checks its ports on this host.
    pub(super) async fn admit_service(&self, spec: ServiceSpec) -> Result<ServiceSpec, ApiError> {
        let spec = bind_service(&*self.core.current_view()?, spec).map_err(ApiError::invalid)?;
        self.publisher.admit_service(&spec).await?;
        Ok(spec)
    }

    pub(super) async fn request_labels(&self, selectors: BTreeSet<Labels>) -> Result<(), ApiError> {
        self.containers.request_labels(&self.core, selectors).await
    }

    pub async fn remove_service(&self, name: Label) -> Result<(), ApiError> {
        self.core.command(Command::RemoveService(name)).await?;
        self.publisher.serve().await
    }

    pub async fn create_network(&self, spec: NetworkSpec) -> Result<NetworkRow, ApiError> {
        self.create_network_over(spec, &[]).await
    }

    /// Creates a network that may cover these subnets, because the host is about to give them up.
    pub async fn create_network_over(
        &self,
        spec: NetworkSpec,
        leaving: &[ipnet::IpNet],
    ) -> Result<NetworkRow, ApiError> {
        let command = Command::CreateNetwork(spec, self.in_use(leaving).await?);
        match self.core.command(command).await? {
            Reply::Network(network) => Ok(rows::network_row(&*self.core.current_view()?, &network)),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the addresses that a new network must not cover.
    pub(super) async fn in_use(&self, leaving: &[ipnet::IpNet]) -> Result<Vec<InUse>, ApiError> {
        let host = self.host.clone();
        let in_use = tokio::task::spawn_blocking(move || host.in_use()).await;
        let in_use = in_use.map_err(anyhow::Error::from)?;
        let mut in_use = in_use.map_err(anyhow::Error::from)?;
        in_use.retain(|used| {
            !leaving
                .iter()
                .any(|net| net.contains(&ipnet::IpNet::from(used.net)))
        });
        in_use.extend(self.core.current_view()?.external_addresses());
        Ok(in_use)
    }

    pub async fn set_multicast(&self, spec: MulticastSpec) -> Result<MulticastSpec, ApiError> {
        let command = Command::SetMulticast(spec.network.clone(), spec.multicast);
        self.core.command(command).await?;
        Ok(spec)
    }

    pub async fn remove_network(&self, name: Label) -> Result<(), ApiError> {
        self.core.command(Command::RemoveNetwork(name)).await?;
        Ok(())
    }

    pub async fn add_name(&self, spec: NameSpec) -> Result<NameRow, ApiError> {
        self.core.command(Command::AddName(spec.clone())).await?;
        Ok(spec)
    }

    pub async fn remove_name(&self, name: BoundName, ip: Option<IpAddr>) -> Result<(), ApiError> {
        self.core.command(Command::RemoveName(name, ip)).await?;
        Ok(())
    }

    async fn finish_service(&self, reply: Reply) -> Result<Service, ApiError> {
        let Reply::Service(service) = reply else {
            return Err(unexpected(&reply));
        };
        self.publisher.serve().await?;
        Ok(service)
    }
}
