//! Requests and answers of the control API for `weft compose`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::objects::{
    HostPrefix, NetworkView, Placement, ServiceDefinition, ServiceSpec, ServiceState, Span,
    StorageId, Turn, Version, compose_network,
};
use crate::placement::Layouts;
use crate::{AddressPlan, Label, NetworkName};

/// Label of a Docker network with its key in the Compose file.
pub const COMPOSE_NETWORK_LABEL: &str = "com.docker.compose.network";
/// Option of a bridge with the address for published ports that name none.
pub const HOST_BINDING_OPTION: &str = "com.docker.network.bridge.host_binding_ipv4";

/// The services that each service of a file depends on.
pub type Dependencies = BTreeMap<String, BTreeSet<String>>;

/// A project whose networks a host keeps on weft. The host stores this as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldProject {
    pub name: String,
    pub networks: Vec<HeldNetwork>,
    /// The aliases of `links` by service, each with the service that it stands for.
    pub links: BTreeMap<String, BTreeMap<String, String>>,
    /// The containers' ports that are published with `mode: host`, by service.
    pub local_ports: BTreeMap<String, BTreeSet<Span>>,
    /// Directories of the host in which containers have stored data, by service.
    pub data: BTreeMap<String, BTreeSet<String>>,
    /// Names and aliases of the services that the last command's files and profiles enable.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub names: BTreeSet<String>,
    /// Hash of the last command's file. It covers passwords, so it never leaves the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<[u8; 32]>,
    /// The directory of the last command. Containers name it too, but `down` removes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The result of the last successful `up -d`, by service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, HeldVersion>,
    /// The project is back on bridges, except for networks that other containers use too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_released: bool,
}

/// The version of a service here, or of a job that this host has awaited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldVersion {
    pub version: Version,
    /// Hash of the settings. It covers passwords, so it never leaves the host.
    pub digest: [u8; 32],
    /// Compose's labels for the settings and the image of the containers that have this version.
    pub labels: Option<String>,
}

/// A service as the file of a command defines it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    /// As in [`HeldVersion::digest`].
    pub digest: [u8; 32],
    /// The file builds its image.
    pub is_built: bool,
}

/// Request to store the versions that a command has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VersionsRequest {
    pub project: String,
    pub services: BTreeMap<String, Wanted>,
    /// The user has accepted that this host's file differs from those of the others.
    pub has_own_file: bool,
}

/// Asks on which other host a job has last run with an earlier version than this host's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobQuery {
    pub project: String,
    pub job: String,
    /// Name of the job's image in this host's file.
    pub image: String,
    pub wanted: Wanted,
    /// A service here with the job's `image` or `build`, and the name of its image.
    pub twin: Option<(String, String)>,
    /// The services here that need the job.
    pub dependents: BTreeMap<String, Wanted>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldNetwork {
    /// Name in Docker.
    pub name: String,
    /// Labels of the Docker network. Compose recognizes its own networks by them.
    pub labels: BTreeMap<String, String>,
    /// Another project or the user defines the network.
    pub is_external: bool,
    pub internal: bool,
    /// Subnet that the file sets.
    pub subnet: Option<Ipv4Net>,
    /// Part of the subnet for containers without a fixed address.
    pub ip_range: Option<Ipv4Net>,
    /// Addresses that such containers must not get.
    pub fixed: BTreeSet<Ipv4Addr>,
    /// The bridge that it has replaced.
    pub bridge: Option<BridgeSpec>,
}

impl HeldNetwork {
    pub fn cluster_name(&self) -> NetworkName {
        compose_network(&self.name)
    }
}

/// Request to put a project's networks on weft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HoldRequest {
    /// Services that its `links` and `local_ports` don't list keep their stored ones.
    pub project: HeldProject,
    /// Compose's hashes of the services that it is about to start. It recreates containers with
    /// another hash, so the move succeeds even if these can't start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config_hashes: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dependencies: Dependencies,
    /// Containers of other projects may be restarted too.
    pub move_all: bool,
}

/// Request to tell the other hosts which services this host is about to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanRequest {
    pub project: String,
    pub services: BTreeSet<String>,
    /// The plan ends with this process.
    pub pid: u32,
    /// The process ends once the containers run. Until then, missing ones are no alarm.
    #[serde(default)]
    pub is_rollout: bool,
}

/// Request to begin or end this host's turn. A turn also ends with the process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TurnRequest {
    pub turn: Turn,
    pub pid: u32,
    pub begins: bool,
    /// How long to wait for other commands, in milliseconds.
    pub limit_ms: u64,
}

/// Request to store this host's part of a project's layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    pub project: String,
    pub placements: Vec<Placement>,
    pub file: Vec<ServiceDefinition>,
}

/// Asks what the other hosts' engines have of a project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FactsRequest {
    pub project: String,
    pub volumes: BTreeSet<StorageId>,
    /// As in [`HeldProject::digest`].
    pub digest: [u8; 32],
}

/// Answer to a [`FactsRequest`], by host. Hosts that don't answer are missing.
pub type ProjectFacts = BTreeMap<Label, HostFacts>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFacts {
    /// Services whose containers have data, and are not on weft.
    pub on_bridges: BTreeSet<String>,
    /// Those of the request's volumes that have files.
    pub filled: BTreeSet<StorageId>,
    /// `None` if the host has no digest of the project.
    pub has_same_file: Option<bool>,
}

/// Request to take this host off the lists of services that have no containers here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VacateRequest {
    pub project: String,
    /// Empty for all.
    pub services: BTreeSet<String>,
    /// The command has deleted the volumes.
    pub with_data: bool,
}

/// Request to drain containers of this host that a command is about to end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndingRequest {
    /// How long to wait for open connections, in milliseconds, by the container's id in Docker.
    pub containers: BTreeMap<String, u64>,
    /// Containers that outlast this process get connections again.
    pub pid: u32,
}

/// A container of a Compose service on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Id in Docker.
    pub id: String,
    pub name: String,
    pub service: String,
    pub state: ServiceState,
    /// Its `stop_grace_period`.
    pub stop_timeout_secs: u64,
    /// It is in one of weft's networks.
    pub is_on_weft: bool,
    pub has_anonymous_volume: bool,
    /// A replica on another host would get its connections.
    pub has_remote_substitute: bool,
    /// A container of its service is ready on another host, and is not being stopped.
    pub is_served_elsewhere: bool,
    /// Other hosts on which a container of its service runs, unless a user has drained it.
    #[serde(default)]
    pub running_on: BTreeSet<Label>,
    /// Other hosts on which a container of its service does not serve, although no user has stopped it.
    #[serde(default)]
    pub unready_on: UnreadyHosts,
    /// It has a health check of Docker or of weft.
    pub has_check: bool,
    /// It runs and passes its checks, and its records say so.
    pub is_ready: bool,
    /// TCP ports on which other containers can reach it.
    pub open_ports: BTreeSet<u16>,
    /// TCP ports that services or published ports lead to.
    pub balanced_ports: BTreeSet<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadyHosts {
    pub starting: BTreeSet<Label>,
    pub failing: BTreeSet<Label>,
}

impl UnreadyHosts {
    pub fn is_empty(&self) -> bool {
        self.starting.is_empty() && self.failing.is_empty()
    }
}

/// The cluster's virtual IPs for a project, and whether this host can change them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectVips {
    pub services: Vec<ServiceSpec>,
    pub may_publish: bool,
}

/// Request to take a project on this host back to bridges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaveRequest {
    pub project: String,
    /// The bridges that the file defines, by name.
    pub bridges: BTreeMap<String, BridgeSpec>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dependencies: Dependencies,
    /// Containers of other projects may be restarted too.
    pub move_all: bool,
}

/// Settings of a bridge, with the field names of Docker's API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BridgeSpec {
    pub internal: bool,
    pub attachable: bool,
    #[serde(rename = "EnableIPv6")]
    pub enable_ipv6: bool,
    #[serde(rename = "IPAM")]
    pub ipam: BridgeAddresses,
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BridgeAddresses {
    /// `Subnet`, `IPRange` and `Gateway` of each pool.
    pub config: Vec<BTreeMap<String, String>>,
}

/// Answer to [`LeaveRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Left {
    pub moved: Moved,
    /// Networks that were removed from the cluster.
    pub freed: Vec<String>,
    /// Networks that stay in the cluster, each with the reason.
    pub kept: BTreeMap<String, String>,
}

/// This host's Docker engine, and the cluster's networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineState {
    /// Id that `docker info` shows.
    pub id: String,
    /// The engine's networks by name.
    pub networks: BTreeMap<String, DockerNetwork>,
    pub plan: AddressPlan,
    pub cluster_networks: Vec<NetworkView>,
    /// The engine's address for published ports that name none. `None` for all addresses.
    #[serde(default)]
    pub default_address: Option<IpAddr>,
    /// Names of the engine's volumes that may have files.
    #[serde(default)]
    pub volumes: BTreeSet<String>,
    /// Containers that Docker has disconnected from their first network, by name.
    #[serde(default)]
    pub disconnected: BTreeMap<String, ContainerOwner>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerNetwork {
    pub driver: String,
    pub internal: bool,
    /// The cluster's network that it stands for.
    pub cluster_name: Option<NetworkName>,
    /// Options of a bridge.
    pub options: BTreeMap<String, String>,
    /// Its containers by name, running or not.
    pub containers: BTreeMap<String, ContainerOwner>,
}

/// Project and service are `None` for a container that Compose has not created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerOwner {
    pub project: Option<String>,
    pub service: Option<String>,
    #[serde(default)]
    pub is_stopped: bool,
}

/// Answer to a [`HoldRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    /// Containers that did not start again in their new networks, each with the reason.
    pub failed: BTreeMap<String, String>,
    /// Containers that were restarted because they had lost their interfaces.
    #[serde(default)]
    pub repaired: Vec<String>,
}

/// A project as this host knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectState {
    /// This host keeps the project's networks on weft.
    pub is_held: bool,
    /// The cluster has other members.
    pub has_other_hosts: bool,
    /// As in [`HeldProject::directory`].
    #[serde(default)]
    pub directory: Option<String>,
    /// The other hosts on which `up -d` is running.
    #[serde(default)]
    pub deploying: BTreeSet<Label>,
    pub services: Vec<ServiceOnHost>,
    pub layout: ProjectLayout,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectLayout {
    /// Name of this host.
    pub node: Label,
    /// All members by name.
    pub members: BTreeMap<Label, HostPrefix>,
    pub services: Layouts,
    /// The cluster has started the level of placements, so a new one does not end the way back.
    pub is_converted: bool,
    /// All members have that level.
    pub may_convert: bool,
    /// The services in each host's file.
    pub files: BTreeMap<Label, Vec<ServiceDefinition>>,
}

/// A row of `weft compose ps`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceOnHost {
    pub service: String,
    pub node: Label,
    /// The row is about this host.
    pub local: bool,
    pub state: ServiceState,
    pub has_volume: bool,
    /// This host's clients don't use this copy.
    #[serde(default)]
    pub spare: bool,
    /// Running containers with an address in the cluster.
    pub containers: Vec<ContainerRow>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerRow {
    pub name: Label,
    pub ips: Vec<Ipv4Addr>,
    /// Published ports, such as `8080:80`.
    pub ports: Vec<String>,
}
