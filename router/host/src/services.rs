//! Services on this host: published ports, balancing, health checks and names.

mod changes;
pub mod commands;
pub mod connections;
pub mod declared;
mod drain;
pub mod health;
pub mod least_connections;
pub mod listeners;
pub mod objects;
mod proxies;
pub mod stopping;

use std::sync::Arc;

use weft_kernel::{Host, WeftNetns};

use crate::containers::Containers;
use crate::core_thread::Core;
use crate::publish::Publisher;
use crate::reconcile::thread::Kernel;
pub use drain::EnteredConnections;

/// Handles that are needed to change services, and to check and drain their backends.
#[derive(Clone)]
pub struct Services {
    pub core: Core,
    pub kernel: Kernel,
    pub weft_netns: Arc<WeftNetns>,
    pub host: Arc<Host>,
    pub containers: Arc<Containers>,
    pub publisher: Publisher,
    pub own_readers: proxies::OwnReaders,
    pub counters: Arc<connections::Counters>,
    pub entered: Arc<EnteredConnections>,
}
