//! The fields of Kubernetes' objects that weft reads. All others are skipped while decoding.

use std::net::IpAddr;

use serde::Deserialize;
use weft_model::isolation::Transport;
use weft_model::objects::Labels;

use crate::selector::LabelSelector;

/// An object of any kind.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Object<Spec: Default, Status: Default = Unread> {
    pub(crate) metadata: Metadata,
    pub(crate) spec: Spec,
    pub(crate) status: Status,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Unread {}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    /// Increases with each change of the spec.
    pub(crate) generation: u64,
    pub(crate) labels: Labels,
    pub(crate) annotations: Annotations,
}

impl Metadata {
    /// The UID under which the pod's node knows it.
    pub(crate) fn kubelet_uid(&self) -> &str {
        self.annotations.static_uid.as_ref().unwrap_or(&self.uid)
    }
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Annotations {
    /// The UID that kubelet uses for a static pod. The object in the API server has another one.
    #[serde(rename = "kubernetes.io/config.mirror")]
    static_uid: Option<String>,
}

pub(crate) type NamespaceObject = Object<Unread>;
pub(crate) type PodObject = Object<PodSpec, PodStatus>;
pub(crate) type PolicyObject = Object<PolicySpec>;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PodSpec {
    pub(crate) host_network: bool,
    pub(crate) containers: Vec<Container>,
    pub(crate) init_containers: Vec<Container>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Container {
    pub(crate) ports: Vec<ContainerPort>,
    /// `Always` for a sidecar.
    pub(crate) restart_policy: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ContainerPort {
    pub(crate) name: String,
    pub(crate) protocol: Protocol,
    pub(crate) container_port: u16,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodStatus {
    pub(crate) phase: String,
    #[serde(rename = "podIPs")]
    pub(crate) pod_ips: Vec<Address>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Address {
    ip: String,
}

impl Address {
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        self.ip.parse().ok()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
    #[serde(other)]
    Unknown,
}

impl Protocol {
    pub(crate) fn transport(self) -> Option<Transport> {
        match self {
            Self::Tcp => Some(Transport::Tcp),
            Self::Udp => Some(Transport::Udp),
            Self::Sctp => Some(Transport::Sctp),
            Self::Unknown => None,
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PolicySpec {
    pub(crate) pod_selector: LabelSelector,
    pub(crate) policy_types: Vec<String>,
    pub(crate) ingress: Vec<RuleSpec>,
    pub(crate) egress: Vec<RuleSpec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RuleSpec {
    #[serde(rename = "from", alias = "to")]
    pub(crate) peers: Vec<PeerSpec>,
    pub(crate) ports: Vec<PortSpec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PeerSpec {
    pub(crate) pod_selector: Option<LabelSelector>,
    pub(crate) namespace_selector: Option<LabelSelector>,
    pub(crate) ip_block: Option<BlockSpec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BlockSpec {
    pub(crate) cidr: String,
    pub(crate) except: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PortSpec {
    pub(crate) protocol: Protocol,
    pub(crate) port: Option<NumberOrName>,
    pub(crate) end_port: Option<u16>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum NumberOrName {
    Number(u16),
    Name(String),
}
