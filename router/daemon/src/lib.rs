//! The daemon: starts and stops all parts in order, and serves the API. Decisions are made in
//! weft-core and the other crates.

mod api;
pub mod background;
mod handover;
mod lifecycle;
pub mod logfile;
mod parts;
pub mod service;
pub mod unanswered;
#[cfg(test)]
#[path = "../../host/src/vectors.rs"]
#[expect(dead_code, reason = "the daemon has no format in values.txt")]
mod vectors;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use weft_docker::DockerState;
use weft_host::config::Options;
use weft_host::containers::Containers;
use weft_host::containers::names_inside::NamesInside;
use weft_host::core_thread::Core;
use weft_host::multicast::Multicast;
use weft_host::name_server;
use weft_host::packets::Packets;
use weft_host::publish::PortServer;
use weft_host::reconcile::thread::Kernel;
use weft_host::store::disk::Disk;
use weft_host::warning::{DaemonWarning, Reported};
use weft_inspect::events::EventLog;
use weft_inspect::flows::ended::Ended;
use weft_inspect::flows::map::watch::Watch;
use weft_kernel::{Host, WeftNetns};

use lifecycle::stop::Stop;

pub use lifecycle::backup::{restore as restore_backup, restored_options};
pub use lifecycle::saved_node::{SavedNode, is_last_administrator, is_removed, member_since};
pub use lifecycle::stop::{forget, remove_leftovers, weft_netns_of};
pub use lifecycle::{examine_range, examine_state, other_cluster, run};

/// A running daemon: handles and state that its tasks and the API share.
struct Daemon {
    core: Core,
    kernel: Kernel,
    weft_netns: Arc<WeftNetns>,
    host: Arc<Host>,
    packets: Packets,
    disk: Arc<Disk>,
    containers: Arc<Containers>,
    container_owner: Arc<weft_host::attach::Owner>,
    multicast: Arc<Multicast>,
    docker: Arc<DockerState>,
    docker_api: Arc<weft_docker::api::DockerApi>,
    entered: Arc<weft_host::services::EnteredConnections>,
    counters: Arc<weft_host::services::connections::Counters>,
    names: name_server::NameServerState,
    names_inside: Arc<NamesInside>,
    ports: Arc<tokio::sync::Mutex<PortServer>>,
    event_log: Arc<EventLog>,
    stop: Stop,
    ended: Arc<Ended>,
    map_watch: Arc<Watch>,
    map_causes: weft_inspect::why::Causes,
    /// Warning of the metrics endpoint.
    metrics: Reported,
    /// Warnings for DNS names of this host that can't be resolved.
    own_names: Reported,
    /// Warnings for containers that can bypass their policy.
    confinement: Reported,
    /// Warnings for labels without effect.
    labels: Reported,
    /// Warning that systemd-resolved can't be configured.
    resolved: Reported,
    patience: parking_lot::Mutex<weft_host::warning::Patience>,
    externals: Arc<weft_host::external::Externals>,
    /// Present with `--kubernetes`.
    kubernetes: OnceLock<Arc<weft_kubernetes::Controller>>,
    setup: Setup,
}

/// How the daemon was started. Never changes while it runs.
struct Setup {
    started: Instant,
    port: u16,
    tcp_port: Option<u16>,
    netns: String,
    cipher: &'static str,
    warnings: Vec<DaemonWarning>,
    state_dir: PathBuf,
    /// When the host was upgraded to 0.8.0, in seconds since 1970. 0 if it had no earlier release.
    upgraded_at: u64,
    original: lifecycle::backup::Original,
    /// Flags and environment variables, for the next daemon.
    requested: Options,
    settings: Vec<weft_host::config::settings::Setting>,
}
