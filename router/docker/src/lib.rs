//! Network driver for Docker: creates the cluster's networks in the engine, and attaches their
//! containers.
//!
//! | file | content |
//! |---|---|
//! | `plugin.rs`, `driver.rs` | answers the engine's requests for addresses, interfaces and ports |
//! | `watch.rs` | follows the engine's events, and keeps its networks up to date (`networks.rs`) |
//! | `containers.rs`, `inspected.rs` | names and labels of containers, which requests lack |
//! | `default_route.rs` | finds out through which of its networks a container reaches other hosts |
//! | `scopes.rs`, `default_address.rs` | the addresses and hosts at which a container's ports open |
//! | `kept_addresses.rs`, `successors.rs` | addresses of stopped and of recreated containers |
//! | `summarize.rs`, `sidecars.rs` | containers without an endpoint of their own |
//! | `projects.rs` | Compose projects: their networks, and their services on all hosts |
//! | `container_files.rs` | the engine's files about containers that are starting |
//! | `hosts_file.rs` | corrects `/etc/hosts` in containers of Docker 28 |
//! | `ipv6.rs` | containers that disable IPv6 |
//! | `replicas.rs` | keeps clients away from containers that start or stop |
//! | `away.rs` | answers the engine while no daemon runs |
//! | `state.rs`, `stored.rs` | networks, replicas and projects of the engine |
//! | `api.rs` | lists the containers of all hosts in Docker's API |

#![cfg_attr(
    test,
    allow(
        clippy::from_iter_instead_of_collect,
        reason = "tests may name the collection first"
    )
)]

pub mod api;
mod away;
mod candidate;
mod container_files;
mod containers;
mod default_address;
mod default_route;
mod driver;
mod engine;
mod hosts_file;
mod inspected;
mod ipv6;
mod kept_addresses;
mod messages;
mod networks;
mod plugin;
mod ports;
mod projects;
mod replicas;
mod scopes;
mod selinux;
mod sidecars;
mod state;
mod stored;
mod successors;
mod summarize;
#[cfg(test)]
#[path = "../../host/src/vectors.rs"]
mod vectors;
mod watch;

use std::sync::Arc;

use weft_host::attach::Attacher;
use weft_host::containers::Containers;
use weft_host::containers::private_names::PrivateNames;
use weft_host::core_thread::Core;
use weft_host::publish::Publisher;
use weft_host::store::disk::Disk;

pub use away::{COMMAND, FORGET, forget_networks, serve};
pub use networks::Disconnected;
pub use state::{DockerState, PausedStarts};
pub use watch::{open_socket, watch};

/// Address space of the driver, as reported to engines.
const ADDRESS_SPACE: &str = "weft";
/// Name of the driver for networks and addresses.
const DRIVER: &str = "weft";
/// Option of an engine's network with the name of the cluster's network.
const WEFT_NETWORK: &str = "weft.network";
/// Option of an engine's network. With the value `docker`, the engine itself provides the default
/// route and publishes ports.
const ENGINE_GATEWAY: &str = "weft.gateway";
/// Label with the directory of a container's Compose project.
const PROJECT_DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";

/// Error returned to an engine if an answer takes too long, such as while weft starts and waits for
/// other hosts.
const NO_ANSWER: &str = "weft did not answer in time; try again (containers with a restart \
    policy also start after each start of weft)";
/// Error returned to an engine that calls before weft is ready.
const NOT_YET: &str = "weft is still starting; containers with a restart policy \
    will start afterwards";
/// Error returned to an engine while no daemon runs.
const AWAY: &str = "weft is not running on this host; containers with a restart policy \
    will start after: weft up";

/// Handles that the network driver uses.
pub struct Driver {
    pub core: Core,
    pub disk: Arc<Disk>,
    pub state: Arc<DockerState>,
    pub private: Arc<PrivateNames>,
    pub containers: Arc<Containers>,
    pub attacher: Attacher,
    pub publisher: Publisher,
}
