//! Publishes ports on this host: keeps listeners and rules up to date, and checks whether ports are
//! free.

pub mod admission;
mod connections;
mod datagrams;
mod exceptions;
mod firewall;
mod list;
mod placeholders;
mod programs;
pub mod proxied;
mod ranges;
mod records;
pub mod relays;
mod runtime_ports;
mod server;
mod sockets;
mod targets;
mod vacancy;
mod warnings;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tracing::{info, warn};
use weft_core::node::Command;
use weft_model::ErrorKind;
use weft_model::host::Publishing;
use weft_model::objects::{Announcement, PortReservation, ReleaseRequest};

use crate::containers::Containers;
use crate::core_thread::Core;
use crate::error::ApiError;
use crate::reconcile::thread::Kernel;
pub use exceptions::ExceptionStore;
pub use placeholders::called;
use relays::Relays;
pub use runtime_ports::RuntimePorts;
pub use server::{PortOptions, PortServer};
pub use sockets::{is_here, port_holder};
pub use warnings::warnings;

/// How long a command waits for the records of its ports. They open also while the disk is frozen.
const RECORDS_TIMEOUT: Duration = Duration::from_millis(100);

/// Handles that are needed to publish ports.
#[derive(Clone)]
pub struct Publisher {
    pub core: Core,
    pub kernel: Kernel,
    pub containers: Arc<Containers>,
    pub server: Arc<Mutex<PortServer>>,
}

impl Publisher {
    pub async fn relays(&self) -> Relays {
        self.server.lock().await.relays()
    }

    pub async fn publishing(&self) -> Publishing {
        self.server.lock().await.publishing().clone()
    }

    /// Updates the listeners of published ports and this host's records of them, and waits until
    /// the rules are in force.
    pub async fn serve(&self) -> Result<(), ApiError> {
        self.settle().await?;
        self.kernel.catch_up().await.map_err(ApiError::internal)
    }

    /// Like [`Self::serve`], without waiting for the rules.
    pub(crate) async fn settle(&self) -> Result<(), ApiError> {
        let _ = tokio::time::timeout(RECORDS_TIMEOUT, self.begin_update().await?).await;
        Ok(())
    }

    /// Like [`Self::serve`], without waiting for the rules or the records.
    pub async fn update(&self) -> Result<(), ApiError> {
        self.begin_update().await.map(drop)
    }

    /// Returns the task that stores the records.
    async fn begin_update(&self) -> Result<JoinHandle<()>, ApiError> {
        loop {
            // Under the lock, an older view can't overwrite the results of a newer one.
            let mut server = self.server.lock().await;
            let view = self.core.current_view()?;
            let runtime = RuntimePorts::of(&view, &self.containers.attachments());
            if let Some(records) = server.update(&view, &runtime).await {
                let publishing = server.publishing();
                if self.kernel.read(|inputs| inputs.publishing != *publishing) {
                    self.kernel
                        .change(|inputs| inputs.publishing.clone_from(publishing));
                }
                return Ok(records.write(&self.core, &view));
            }
            PortServer::find_programs(server).await;
        }
    }

    /// Applies changes of the host's programs and addresses.
    pub async fn check_host(&self) -> Result<(), ApiError> {
        let before = self.publishing().await;
        PortServer::find_programs(self.server.lock().await).await;
        self.update().await?;

        if *self.server.lock().await.publishing() != before {
            self.kernel.trigger();
        }
        Ok(())
    }

    /// Gives a program its port when its first client connects, before the next regular check.
    pub async fn yield_taken_ports(self) {
        let port_taken = self.server.lock().await.port_taken();
        loop {
            port_taken.notified().await;
            if let Err(error) = self.check_host().await {
                warn!(error = %error.0, "can't update published ports");
            }
        }
    }

    /// Ends this host's reservations of these ports, and returns them.
    pub async fn release(&self, request: ReleaseRequest) -> Result<Vec<PortReservation>, ApiError> {
        let view = self.core.current_view()?;
        let own = view.reservations_of(view.me);
        let ended: Vec<_> = own.filter(|r| request.ends(r)).cloned().collect();
        if ended.is_empty() {
            let ports = request.ports.at(request.addr);
            let text =
                format!("this host has not reserved {ports}; to list its ports: weft status");
            return Err(ApiError::new(ErrorKind::NotFound, text));
        }

        for reservation in &ended {
            let command = Command::Retract(Announcement::Port(reservation.clone()));
            self.core.command(command).await?;
            info!(ports = %reservation.ports, "released a reserved port");
        }
        self.serve().await?;
        Ok(ended)
    }
}
