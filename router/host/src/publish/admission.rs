//! Checks whether this host can publish the ports of a new container or service. Other hosts
//! publish what they can.

use std::collections::BTreeMap;

use weft_model::Label;
use weft_model::NetworkName;
use weft_model::objects::{
    ClosedPorts, ContainerPorts, Endpoint, Obstacle, PortError, Published, PublishedPort,
    ServiceSpec, default_network, published_ports_text, read_container_ports,
};
use weft_model::ports::{Rejection, admit, newcomer};
use weft_model::view::{View, node_name};

use super::runtime_ports::PODMAN_MONITOR;
use super::sockets::program_at;
use super::{Publisher, is_here};
use crate::error::ApiError;

/// The program that starts a container, as far as it binds the container's ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Starter {
    /// It binds no ports.
    Plain,
    /// A CNI runtime. If it is podman, its monitor keeps the ports while it sets up a container's
    /// network again.
    Cni,
    /// It has bound the ports itself.
    Holder,
}

#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error(transparent)]
    Unreadable(#[from] PortError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(
        "can't publish {}: in use on this host, {host}, by {}; choose another port, or stop that \
         program",
        closed.ports,
        closed.owner()
    )]
    InUse { host: Label, closed: ClosedPorts },
}

impl AdmissionError {
    pub fn is_undecided(&self) -> bool {
        matches!(self, Self::Rejected(Rejection::Undecided(_)))
    }

    pub fn into_api(self) -> ApiError {
        match self {
            Self::Unreadable(_) | Self::Rejected(Rejection::Forbidden(_)) => {
                ApiError::invalid(self)
            }
            Self::Rejected(_) | Self::InUse { .. } => ApiError::conflict(self.to_string()),
        }
    }
}

impl Publisher {
    /// Checks a container whose names are known. If another one is just starting with the same
    /// port, both may be replicas, so the table decides later.
    pub async fn admit(
        &self,
        names: &[Label],
        network: &NetworkName,
        labels: &BTreeMap<String, String>,
        starter: Starter,
    ) -> Result<(), ApiError> {
        let view = self.core.current_view()?;
        match self
            .try_ports(&view, Some((names, network)), labels, starter)
            .await
        {
            Err(error) if !error.is_undecided() => Err(error.into_api()),
            _ => Ok(()),
        }
    }

    /// Checks the ports in these labels. `identity` has the container's names and network, unless
    /// the engine will report the names later.
    pub async fn try_ports(
        &self,
        view: &View,
        identity: Option<(&[Label], &NetworkName)>,
        labels: &BTreeMap<String, String>,
        starter: Starter,
    ) -> Result<(), AdmissionError> {
        let Some(label) = published_ports_text(labels) else {
            return Ok(());
        };
        let ports = read_container_ports(label)?;

        let (names, network) = identity.unzip();
        let container = Endpoint {
            network: network.cloned().unwrap_or_else(default_network),
            ..newcomer(view, names, labels.clone())
        };
        let facts = self.server.lock().await.publishing().facts(view);
        let verdict = admit(view, &facts, &container, is_here);

        if starter != Starter::Holder && matches!(verdict, Ok(()) | Err(Rejection::Undecided(_))) {
            let ports = ports.into_iter().flat_map(ContainerPorts::host_ports);
            self.check_programs(view, ports.collect(), starter).await?;
        }
        Ok(verdict?)
    }

    /// Checks a service against this host. The core checks it against the cluster's records.
    pub(crate) async fn admit_service(&self, spec: &ServiceSpec) -> Result<(), ApiError> {
        let spans = spec.published_spans();
        if spans.is_empty() {
            return Ok(());
        }

        let view = self.core.current_view()?;
        let facts = self.server.lock().await.publishing().facts(&view);
        if let Some(closed) = spans.into_iter().find_map(|span| facts.forbidden_in(span)) {
            return Err(ApiError::invalid(Rejection::Forbidden(closed.clone())));
        }

        let ports = spec.published().map(|(port, _)| port).collect();
        let checked = self.check_programs(&view, ports, Starter::Plain).await;
        checked.map_err(AdmissionError::into_api)
    }

    async fn check_programs(
        &self,
        view: &View,
        ports: Vec<Published>,
        starter: Starter,
    ) -> Result<(), AdmissionError> {
        // Within a range, ports that programs use are left to them.
        for port in ports.into_iter().filter(|port| !port.is_range()) {
            let Some(closed) = self.occupant(port).await else {
                continue;
            };
            let is_podman =
                matches!(&closed.obstacle, Obstacle::Program(p) if p.name == PODMAN_MONITOR);
            if starter != Starter::Cni || !is_podman {
                let host = node_name(view, &view.me);
                return Err(AdmissionError::InUse { host, closed });
            }
        }
        Ok(())
    }

    /// Returns the first program that uses a port of another member's new service.
    pub async fn owner_for_member(&self, ports: &[PublishedPort]) -> Option<String> {
        for at in ports {
            if let Some(closed) = self
                .occupant(Published::one(at.proto, at.addr, at.port))
                .await
            {
                return Some(closed.owner());
            }
        }
        None
    }

    /// Returns the program or the error that keeps weft from binding a single port.
    async fn occupant(&self, port: Published) -> Option<ClosedPorts> {
        let mut obstacle = self.server.lock().await.obstacle(port)?;
        if obstacle.is_program() {
            let found = tokio::task::spawn_blocking(move || program_at(port));
            obstacle = found.await.unwrap_or(obstacle);
        }
        Some(ClosedPorts::new(port.span(), port.addr, obstacle))
    }
}
