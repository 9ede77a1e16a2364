//! The map as programs get it, from `GET /v1/map` and `weft flows --cluster --json`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use weft_model::{EndpointId, Proto};

/// Traffic that no host can report. The fast path forwards UDP without tracking it.
pub(super) const UNSEEN: &str =
    "not shown: ping, multicast, name lookups, and UDP directly between containers of one network";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Map {
    pub boxes: Vec<MapBox>,
    pub arrows: Vec<Arrow>,
    /// Hosts whose traffic is missing or incomplete, each with the reason.
    pub missing: BTreeMap<String, String>,
    /// A host has only just begun to measure, so it has no rates and no short connections yet.
    pub measuring: bool,
    /// Kinds of traffic that the map never has, as text.
    pub unseen: String,
}

/// The replicas of one application, or another party of connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapBox {
    pub id: String,
    pub kind: BoxKind,
    pub name: String,
    pub group: Option<Group>,
    /// Services that lead only to this box.
    pub services: BTreeSet<String>,
    pub containers: Vec<Replica>,
}

impl MapBox {
    /// Name with the group, such as `shop/web`.
    pub fn full_name(&self) -> String {
        match &self.group {
            Some(group) => format!("{}/{}", group.name, self.name),
            None => self.name.clone(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BoxKind {
    Containers,
    /// A service without backends, or with backends in several boxes.
    Service,
    /// The programs of a host.
    Host,
    Target,
    Lan,
    Device,
    /// All clients outside of the cluster.
    Clients,
    /// All servers outside of the cluster.
    Servers,
    /// Addresses of the cluster that no container has. Also stands for the kinds of later versions.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Group {
    pub kind: GroupKind,
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GroupKind {
    /// A Compose project.
    Project,
    /// A namespace of Kubernetes.
    Namespace,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub name: String,
    pub host: String,
    pub ip: Ipv4Addr,
    /// As in `weft ps`: `ready`, `starting`, `failing`, `draining` or `lost`. `stopped` if a user has
    /// ended it.
    pub state: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cause: String,
}

/// The connections from one box to one port of another. Refused attempts have their own arrow.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Arrow {
    /// Ids of the boxes.
    pub from: String,
    pub to: String,
    pub proto: Proto,
    /// Port on which the server listens. Rules name this port.
    pub port: u16,
    pub state: ArrowState,
    pub open: u64,
    /// The rates are absent for UDP, and until a host has measured them.
    pub new_per_sec: Option<f64>,
    /// Bytes from the clients.
    pub sent_per_sec: Option<u64>,
    pub received_per_sec: Option<u64>,
    /// Round-trip time of the slowest path.
    pub rtt_ms: Option<f64>,
    /// Segments that both ends have retransmitted while the arrow was watched.
    pub retransmits: u64,
    /// Attempts that were refused or have failed since the last connection.
    pub attempts: u64,
    pub from_hosts: BTreeSet<String>,
    pub to_hosts: BTreeSet<String>,
    /// Some of the services, published ports and outside addresses that the connections use.
    pub through: BTreeSet<String>,
    /// Why it is allowed or refused.
    pub reason: String,
    /// Why it fails, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// One of the containers that it leads to.
    #[serde(skip)]
    pub server: Option<EndpointId>,
    /// Rules that allow it.
    pub rules: BTreeSet<String>,
    /// Commands that would allow it.
    pub allow: BTreeSet<String>,
    /// The `weft why` command for one of the connections. Absent if a container has ended.
    pub why: Option<String>,
}

/// Sorts the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ArrowState {
    Refused,
    /// Attempts fail or connections are stuck, although no policy of weft refuses them.
    Failing,
    /// The traffic passes, but an enforced policy would refuse new connections.
    NoRule,
    Allowed,
    /// It led to a container that has ended, and nobody tries to connect any more.
    Ended,
}
