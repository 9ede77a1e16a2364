//! Endpoints: containers, hosts and external machines with an address in the overlay.

mod codec;
mod labels;
mod role;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use self::codec::Declaration;
pub use self::codec::EXTERNAL_LABELS;
pub(super) use self::codec::REPORT_LABELS;
pub use self::labels::EndpointLabels;
pub use self::role::{OutsideServer, Role};
use super::network::default_network;
use super::{
    Condition, ContainerPorts, Groups, Health, LimitError, Limits, Listeners, OpenPorts,
    QualifiedName, Rate,
};
use crate::underlay::HostName;
use crate::{EndpointId, EndpointName, Label, NetworkName, NodeId, PodId};

/// Most names of one endpoint.
pub const MAX_NAMES: usize = 16;
/// Most bytes in the key of a label that a user selects, and in its value.
pub const MAX_LABEL_PART: usize = 63;

/// Label with names that contain dots, such as `mail.example.com`, separated by commas. Every
/// version keeps labels.
pub const FULL_NAMES_LABEL: &str = "weft.names";
/// Label of a Kubernetes pod whose CNI configuration has the key `kubernetes`.
pub const POD_LABEL: &str = "weft.pod";
/// Labels that identify a pod. Its record always has them.
pub const POD_NAMESPACE_LABEL: &str = "kubernetes.namespace";
pub const POD_UID_LABEL: &str = "kubernetes.uid";
/// Prefix of the labels that a pod has in Kubernetes.
pub const POD_LABEL_PREFIX: &str = "kubernetes.label.";
/// Label with the compose project. Containers of one project find each other first.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

/// Request to attach a network namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttachRequest {
    pub target: Target,
    /// The first one is the endpoint's main name.
    #[serde(default)]
    pub names: Vec<Label>,
    /// `default` if absent.
    #[serde(default)]
    pub network: Option<NetworkName>,
    /// Address that the endpoint must get; any if absent.
    #[serde(default)]
    pub ip: Option<Ipv4Addr>,
    /// Name of the interface in the namespace.
    #[serde(default = "default_ifname")]
    pub ifname: String,
    /// Labels for selectors.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The container's id, if a runtime gave one. `detach`, `check` and garbage collection use it.
    #[serde(default)]
    pub container_id: Option<String>,
    /// The container has name servers of its own, or may get some, so nobody writes weft's into its
    /// `resolv.conf`. weft makes its names available beside theirs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_name_servers: bool,
    /// Container engine with a container of this id. Whenever the engine starts it again, with a
    /// new namespace, weft attaches it again with the same address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<Engine>,
}

fn default_ifname() -> String {
    "eth0".to_owned()
}

/// A container engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    Docker,
    Podman,
}

impl Engine {
    pub const ALL: [Self; 2] = [Self::Docker, Self::Podman];

    /// Name of its command.
    pub fn program(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
        }
    }
}

/// Network namespace to attach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// Path of a namespace file, such as `/run/netns/blue`.
    Netns(String),
    /// Namespace of a process.
    Pid(u32),
}

/// Answer to [`AttachRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attached {
    pub id: EndpointId,
    /// Addresses of the interface, with the prefixes /32 and /128.
    pub ip: Ipv4Addr,
    pub ip6: Ipv6Addr,
    /// Link-local default gateway.
    pub gateway: Ipv4Addr,
    pub gateway6: Ipv6Addr,
    /// Name of the interface in the container.
    pub ifname: String,
    pub mac: String,
    /// Name of the interface's other end, in weft's network namespace.
    #[serde(rename = "leg")]
    pub veth: String,
    pub mtu: u32,
    /// Address of the name server.
    pub dns: Ipv4Addr,
    /// Search domain.
    pub domain: String,
    pub names: Vec<Label>,
    pub network: NetworkName,
}

/// Selects attachments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Which {
    Id(EndpointId),
    /// By namespace or process, and interface.
    Target(Target, String),
    /// By container id and interface, as in CNI.
    Container(String, String),
    /// All on this host whose container id begins with the first value, except those in the list of
    /// (container id, interface). It is for CNI's GC, which concerns a single network
    /// configuration.
    AllContainersBut(String, Vec<(String, String)>),
}

/// Request to detach. It succeeds if the attachment is already gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DetachRequest {
    pub which: Which,
}

/// Answer to [`DetachRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detached {
    /// Endpoints that were removed.
    pub ids: Vec<EndpointId>,
    /// Consequences, such as a DNS name that now leads elsewhere.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Request to check that an attachment is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckRequest {
    /// Must select a single attachment.
    pub which: Which,
}

/// Kind of an endpoint in records and in JSON, where no variant can be added. Features use the
/// [`Role`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EndpointKind {
    /// Every role other than a host.
    Container,
    /// A host (`weft0`), which has an address but no names.
    Host,
}

/// An attachment to the overlay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Unique in the cluster.
    pub id: EndpointId,
    /// Node of the endpoint.
    pub node: NodeId,
    pub kind: EndpointKind,
    pub names: Vec<EndpointName>,
    pub network: NetworkName,
    /// IPv4 address. The IPv6 address is derived from it
    /// ([`AddressPlan::v6`](crate::AddressPlan::v6)).
    pub ip: Ipv4Addr,
    pub labels: EndpointLabels,
    /// A copy of a Compose service that this host's clients [must not use](crate::placement). Only views
    /// have this mark, because it differs between hosts.
    #[serde(skip)]
    pub is_spare: bool,
}

/// Options of `weft up` that a host announces in its own endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostSettings {
    /// Ports of the host's own programs that the cluster may use.
    pub open_ports: OpenPorts,
    /// DNS names under which other hosts reach it.
    pub names: Vec<HostName>,
    /// The host lists the cluster's containers (`--docker-api`).
    pub has_docker_api: bool,
    /// The host enforces Kubernetes' NetworkPolicy (`--kubernetes`).
    pub has_network_policy: bool,
}

impl Endpoint {
    /// A container in network `default` without names and labels.
    pub fn new(id: EndpointId, node: NodeId, ip: Ipv4Addr) -> Self {
        Self {
            id,
            node,
            kind: EndpointKind::Container,
            names: Vec::new(),
            network: default_network(),
            ip,
            labels: EndpointLabels::default(),
            is_spare: false,
        }
    }

    /// Its first name, or else its id.
    pub fn called(&self) -> Label {
        match self.names.first() {
            Some(name) => name.clone(),
            None => Label::parse(&self.id.to_string()).expect("hexadecimal digits are a label"),
        }
    }

    /// Whether its names and project are known. Docker reports them only once a container runs.
    pub fn is_described(&self) -> bool {
        !self.names.is_empty() || self.details_revision().is_some()
    }

    /// Whether Docker is starting it as a further replica, and has not yet reported its names.
    pub fn is_joining(&self) -> bool {
        !self.is_described() && self.health().listeners == Listeners::Starting
    }

    /// Whether both have a name in common, and belong to the same Compose project or to none.
    pub fn is_replica_of(&self, other: &Self) -> bool {
        self.project() == other.project() && self.names.iter().any(|n| other.names.contains(n))
    }

    /// Withdraws everything for which its host needs the right to publish: an external role,
    /// published ports and a declared service.
    pub fn deny_publishing(&mut self) {
        self.set_external(None);
        self.set_published_ports(&[]);
        self.clear_declared_service();
    }

    /// Settings of a host. Empty for other endpoints, whatever their labels say.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn host_settings(&self) -> &HostSettings {
        static EMPTY: HostSettings = HostSettings {
            open_ports: OpenPorts::new(),
            names: Vec::new(),
            has_docker_api: false,
            has_network_policy: false,
        };
        match self.role() {
            Role::Host => &self.labels.fields().host,
            Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => &EMPTY,
        }
    }

    /// Whether it marks a host that is removed from the cluster when it stops or vanishes.
    pub fn is_ephemeral(&self) -> bool {
        self.labels.fields().is_ephemeral
    }

    pub fn is_pod(&self) -> bool {
        self.labels.fields().is_pod
    }

    /// Whether it is the pod with this namespace and name.
    pub fn is_pod_called(&self, namespace: &str, name: &str) -> bool {
        let own_namespace = self.labels.get(POD_NAMESPACE_LABEL);
        self.is_pod()
            && own_namespace.is_some_and(|own| own == namespace)
            && Label::near(name).is_ok_and(|name| self.names.contains(&name))
    }

    /// `None` for other containers, and for pods that 0.4.0 has attached.
    pub fn pod_id(&self) -> Option<PodId> {
        self.labels.fields().pod_id
    }

    /// Name of its compose project.
    pub fn project(&self) -> Option<&str> {
        self.labels.fields().project.as_deref()
    }

    /// See [`Details::has_data`](super::Details::has_data).
    pub fn has_data(&self) -> bool {
        self.labels.fields().has_data
    }

    /// All networks of its container, in the order of [`Details::networks`](super::Details::networks).
    pub fn networks(&self) -> &[NetworkName] {
        let joined = &self.labels.fields().joined;
        match joined.contains(&self.network) {
            true => joined,
            false => std::slice::from_ref(&self.network),
        }
    }

    /// See [`Details::is_incomplete`](super::Details::is_incomplete).
    pub fn is_incomplete(&self) -> bool {
        self.labels.fields().is_incomplete
    }

    /// Whether its label says that its namesakes have the same data.
    pub fn is_replicated(&self) -> bool {
        self.labels.fields().is_replicated
    }

    /// Revision of its [`Details`](super::Details). `None` while the container is stopped or not
    /// yet described, and on older hosts.
    pub fn details_revision(&self) -> Option<u64> {
        self.labels.fields().details_revision
    }

    pub fn health(&self) -> &Health {
        &self.labels.fields().health
    }

    /// Result of the container engine's own health check. Ready if there is none.
    pub fn engine_health(&self) -> Condition {
        self.labels.fields().engine_health
    }

    /// Multicast groups that it has joined.
    pub fn groups(&self) -> &Groups {
        static EMPTY: Groups = Groups::Listed(BTreeSet::new());
        self.labels.fields().groups.as_ref().unwrap_or(&EMPTY)
    }

    /// Whether its host reports any multicast groups for it.
    pub fn has_groups(&self) -> bool {
        self.labels.fields().groups.is_some()
    }

    /// Whether it has a list of host ports to publish, even an invalid one.
    pub fn requests_ports(&self) -> bool {
        self.labels.fields().published_ports.is_some()
    }

    /// Host ports that it publishes by itself. An invalid list has none.
    pub fn published_ports(&self) -> &[ContainerPorts] {
        self.valid_published_ports().unwrap_or_default()
    }

    /// The endpoint of which it claims to be a second address. [`View::first_of`] checks the claim.
    ///
    /// [`View::first_of`]: crate::view::View::first_of
    pub fn second_of(&self) -> Option<(EndpointId, Ipv4Addr)> {
        self.labels.fields().second_of
    }

    /// The published ports that only its own host serves.
    pub fn local_ports(&self) -> &[ContainerPorts] {
        &self.labels.fields().local_ports
    }

    pub(super) fn valid_published_ports(&self) -> Option<&[ContainerPorts]> {
        self.labels
            .fields()
            .published_ports
            .as_ref()?
            .as_deref()
            .ok()
    }

    /// Its bandwidth limits, without invalid ones.
    pub fn limits(&self) -> Limits {
        self.labels.fields().limits
    }

    /// Rate at which it may send multicast and broadcast packets.
    pub fn multicast_limit(&self) -> Rate {
        self.labels
            .fields()
            .multicast_limit
            .unwrap_or(Rate::MULTICAST)
    }

    /// The first of its limits that is invalid.
    pub fn limit_error(&self) -> Option<&LimitError> {
        self.labels.fields().limit_error.as_ref()
    }

    /// Name of the service that it declares, as the user wrote it.
    pub fn declared_service(&self) -> Option<&str> {
        self.declaration().service.as_deref()
    }

    pub(crate) fn declaration(&self) -> &Declaration {
        &self.labels.fields().declaration
    }

    /// Names with dots, in lower case.
    pub fn full_names(&self) -> impl Iterator<Item = &str> {
        self.labels.fields().full_names.iter().map(String::as_str)
    }

    pub fn has_name(&self, name: &str) -> bool {
        let mut names = self.names.iter().map(Label::as_str);
        names.any(|own| own == name) || self.full_names().any(|own| own == name)
    }

    /// Whether a user means this endpoint by a name, such as `web` or `shop/web`.
    pub fn is_called(&self, typed: &str) -> bool {
        if typed.contains('/')
            && let Ok(name) = typed.parse::<QualifiedName>()
        {
            return name.matches(self);
        }
        Label::near(typed).is_ok_and(|name| self.names.contains(&name))
    }

    pub(super) fn stored(&self) -> impl Serialize {
        let Self {
            id,
            node,
            kind,
            names,
            network,
            ip,
            labels,
            is_spare: _,
        } = self;
        (id, node, kind, names, network, ip, labels)
    }

    pub(super) fn read(stored: Stored) -> Self {
        let (id, node, kind, names, network, ip, labels) = stored;
        Self {
            id,
            node,
            kind,
            names,
            network,
            ip,
            labels,
            is_spare: false,
        }
    }
}

/// Fields of the record as in [the first release](super).
type Stored = (
    EndpointId,
    NodeId,
    EndpointKind,
    Vec<EndpointName>,
    NetworkName,
    Ipv4Addr,
    EndpointLabels,
);

/// Key of an endpoint's record.
pub fn endpoint_key(id: &EndpointId) -> Vec<u8> {
    id.0.to_vec()
}

/// A row of `weft ps`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointRow {
    pub id: EndpointId,
    pub names: Vec<Label>,
    pub kind: EndpointKind,
    pub ip: Ipv4Addr,
    pub ip6: Ipv6Addr,
    pub network: NetworkName,
    /// Name of the node.
    pub node: Label,
    /// Short id of the node.
    pub node_id: String,
    /// The endpoint is on this host.
    pub local: bool,
    pub labels: BTreeMap<String, String>,
    /// Ports that the hosts publish for it, such as `8080:80` or `53:53/udp`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
    /// Bandwidth limits in bits per second.
    #[serde(default, skip_serializing_if = "Limits::is_none")]
    pub limits: Limits,
    /// Present for WireGuard devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<super::DeviceRow>,
    /// Absent while it is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Condition>,
    /// The container does not run, and only keeps its address. Known only on its own host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Its host is down. The row shows the last known state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    /// Seconds since its host went down, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_for_secs: Option<u64>,
}
