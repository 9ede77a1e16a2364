//! Publishes ports on this host: keeps listeners and rules up to date, and checks whether ports are
//! free.

pub mod container_ports;
pub mod lost_ports;
pub mod placeholders;
pub mod proxied;
pub(crate) mod ranges;
pub mod relays;
mod reservations;
pub(crate) mod transparent;
pub(crate) mod wanted;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::Mutex;
use weft_model::view::View;

use crate::containers::Containers;
use crate::core_thread::{Core, Message};
use crate::error::ApiError;
use crate::reconcile::thread::Kernel;
use crate::warning::DaemonWarning;
use crate::warning::stack::StackWarning;
use container_ports::runtime_ports;
use placeholders::Placeholders;
use relays::Relays;
pub use wanted::is_here;

/// Handles that are needed to publish ports.
#[derive(Clone)]
pub struct Publisher {
    pub core: Core,
    pub kernel: Kernel,
    pub containers: Arc<Containers>,
    pub placeholders: Arc<Mutex<Placeholders>>,
    /// UDP port of the daemon itself, and its TCP port, if it has one.
    pub own_ports: (u16, Option<u16>),
}

impl Publisher {
    pub async fn relays(&self) -> Relays {
        self.placeholders.lock().await.relays()
    }

    /// Updates the listeners of published ports, reports conflicts to the cluster, and waits until
    /// the rules are in force.
    pub async fn serve(&self) -> Result<(), ApiError> {
        self.update().await?;
        self.kernel.apply().await.map_err(ApiError::internal)
    }

    /// Like [`Self::serve`], without waiting for the rules.
    pub async fn update(&self) -> Result<(), ApiError> {
        let view = self.core.current_view()?;
        let mut placeholders = self.placeholders.lock().await;
        let runtime_ports = runtime_ports(&view, &self.containers.lock());
        placeholders.update(&view, &runtime_ports);
        let publishing = placeholders.publishing();
        let conflicts = placeholders.conflicts();
        let programs = placeholders.programs();
        drop(placeholders);

        self.reserve_contested(&view, &programs);
        self.core.tell(Message::Conflicts(conflicts));
        self.kernel.change(|inputs| inputs.publishing = publishing);
        Ok(())
    }
}

/// Warns of ports that are published at an address which no host has. That is no error, because the
/// address may be a floating one. Members don't announce the addresses of their bridges and VPNs,
/// so hosts without a backend leave the warning to others.
pub fn unheld_addresses(view: &View) -> Vec<DaemonWarning> {
    let is_held =
        |addr: &IpAddr| view.members.iter().any(|m| m.host_addrs.contains(addr)) || is_here(*addr);

    let mut warnings = Vec::new();
    for service in view.publishing() {
        let addresses: BTreeSet<IpAddr> = service
            .spec
            .published()
            .filter_map(|(port, _)| port.addr)
            .collect();
        for address in addresses.into_iter().filter(|addr| !is_held(addr)) {
            let backends = view.selected(service);
            if backends.is_empty() || backends.iter().any(|e| e.node == view.me) {
                let service = service.spec.name.clone();
                warnings.push(DaemonWarning::Stack(StackWarning::AddressUnheld {
                    service,
                    address,
                }));
            }
        }
    }
    warnings
}
