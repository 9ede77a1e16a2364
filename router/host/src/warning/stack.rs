//! Warnings about labels, and about the programs that work with weft.

use std::fmt::{self, Display};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::Serialize;
use weft_model::control::SubjectKind;
use weft_model::warning::{Class, Classified};
use weft_model::{Label, NodeName, Proto, ServiceName, command};

/// The code of a warning is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum StackWarning {
    LabelIgnored {
        container: Label,
        label: String,
        why: String,
    },
    /// A container of Docker runs, but has lost its network.
    ContainerDisconnected {
        container: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        project: Option<String>,
    },
    /// A container of Docker has left the only network that Docker knows a gateway of.
    GatewayLost { container: Label },
    /// A bridge publishes the ports of a container whose first network is weft's.
    BridgePreferred { container: Label, network: String },
    /// The socket of `--docker-api` lacks the containers of a host.
    ListIncomplete { node: NodeName, why: String },
    /// The socket of `--docker-api` serves no list.
    ListUnavailable { why: String },
    /// A container has mounted the socket of `--docker-api`, which is new after each start.
    SocketMounted {
        container: String,
        directory: PathBuf,
    },
    /// No host has the address at which a port is published.
    AddressUnheld {
        service: ServiceName,
        address: IpAddr,
    },
    /// A container publishes a port that leads to another application on this host.
    PortLost {
        container: Label,
        port: u16,
        proto: Proto,
        owner: Label,
        /// The port is lost only at this address.
        #[serde(skip_serializing_if = "Option::is_none")]
        address: Option<IpAddr>,
        #[serde(skip)]
        cause: PortLoss,
    },
    /// An outside target, LAN or WireGuard device of this host does not work, or only in part.
    ExternalImpaired {
        kind: &'static str,
        name: Label,
        why: String,
    },
    /// Pods of several Kubernetes namespaces have this name.
    PodNameAmbiguous {
        name: Label,
        namespaces: Vec<String>,
    },
    /// The address of a running pod belongs to another node now.
    PodAddressLost {
        namespace: String,
        pod: Label,
        address: Ipv4Addr,
    },
    /// A container's ports were published before Docker's default address applied to them.
    DefaultAddressIgnored { container: Label, address: IpAddr },
    /// This host has pods, but runs without `--kube-proxy`.
    KubeProxyOff,
    /// This node has the interface of kube-proxy's IPVS mode.
    KubeProxyIpvs,
    /// This host has pods, but runs without `--kubernetes`.
    NetworkPolicyOff,
    /// A part of a NetworkPolicy is invalid or unknown.
    NetworkPolicyIgnored { policy: String, why: String },
    /// Changes of pods, namespaces or policies don't arrive.
    KubernetesUnreachable {
        why: String,
        /// The consequence for the pods that run.
        effect: &'static str,
    },
    /// systemd-resolved does not forward the cluster's domain to weft.
    ResolvedRefused { why: String },
}

/// Why a container has lost its port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortLoss {
    ToService,
    ToContainer,
    Reserved,
}

impl PortLoss {
    fn explain(self, f: &mut fmt::Formatter<'_>, owner: &Label, port: &str) -> fmt::Result {
        match self {
            Self::ToService => write!(f, "service {owner}; give one of them another port"),
            Self::ToContainer => write!(f, "container {owner}; give one of them another port"),
            Self::Reserved => write!(
                f,
                "container {owner}, for which this host has reserved it; to end that: {}",
                command!("weft port release {}", port)
            ),
        }
    }
}

impl Classified for StackWarning {
    fn class(&self) -> Class {
        match self {
            Self::PortLost { container, .. } => {
                Class::ERROR.about(SubjectKind::Container, container)
            }
            Self::ContainerDisconnected { container, .. } => {
                Class::ERROR.about(SubjectKind::Container, container)
            }
            Self::PodAddressLost { pod, .. } => Class::ERROR.about(SubjectKind::Container, pod),
            Self::KubernetesUnreachable { .. } => Class::ERROR,
            Self::LabelIgnored { container, .. }
            | Self::GatewayLost { container }
            | Self::BridgePreferred { container, .. }
            | Self::DefaultAddressIgnored { container, .. } => {
                Class::WARNING.about(SubjectKind::Container, container)
            }
            Self::SocketMounted { container, .. } => {
                Class::WARNING.about(SubjectKind::Container, container)
            }
            Self::ListIncomplete { node, .. } => Class::WARNING.about(SubjectKind::Node, node),
            Self::NetworkPolicyIgnored { policy, .. } => {
                Class::WARNING.about(SubjectKind::Rule, policy)
            }
            Self::AddressUnheld { service, .. } => {
                Class::WARNING.about(SubjectKind::Service, service)
            }
            Self::ListUnavailable { .. }
            | Self::ExternalImpaired { .. }
            | Self::PodNameAmbiguous { .. }
            | Self::KubeProxyOff
            | Self::KubeProxyIpvs
            | Self::NetworkPolicyOff
            | Self::ResolvedRefused { .. } => Class::WARNING,
        }
    }
}

impl Display for StackWarning {
    #[expect(clippy::too_many_lines, reason = "a table with one text per warning")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LabelIgnored {
                container,
                label,
                why,
            } => write!(f, "{label} of container {container} has no effect: {why}"),
            Self::ContainerDisconnected { container, project } => {
                write!(f, "container {container} runs, but has lost its network; ")?;
                match project {
                    Some(project) => write!(f, "in project {project}, run: weft compose up -d"),
                    None => write!(
                        f,
                        "to connect it: {}",
                        command!("docker restart {}", container)
                    ),
                }
            }
            Self::GatewayLost { container } => write!(
                f,
                "container {container} has left the network of its default route, so Docker \
                 publishes none of its ports, and may not resolve outside names for it; to repair \
                 that: {}",
                command!("docker restart {}", container)
            ),
            Self::BridgePreferred { container, network } => write!(
                f,
                "the ports of container {container} are open on this host only, because Docker \
                 prefers a bridge to its first network \"{network}\"; give that network \
                 gw-priority=1 (Docker 28), or use a bridge whose name sorts after it"
            ),
            Self::ListIncomplete { node, why } => write!(
                f,
                "the socket of --docker-api lacks containers of {node}: {why}"
            ),
            Self::ListUnavailable { why } => {
                write!(f, "the socket of --docker-api serves no list: {why}")
            }
            Self::SocketMounted {
                container,
                directory,
            } => write!(
                f,
                "container {container} has mounted the socket of --docker-api, and loses it when \
                 weft restarts; mount its directory instead: {}",
                directory.display()
            ),
            Self::AddressUnheld { service, address } => write!(
                f,
                "{service} is published at {address}, but no host announces this address; the \
                 port opens on the host that gets it"
            ),
            Self::PortLost {
                container,
                port,
                proto,
                owner,
                address,
                cause,
            } => {
                let at = address.map(|ip| format!(" at {ip}")).unwrap_or_default();
                write!(
                    f,
                    "port {port}/{proto} of container {container} leads{at} to "
                )?;
                cause.explain(f, owner, &format!("{port}/{proto}"))
            }
            Self::ExternalImpaired { kind, name, why } => write!(f, "{kind} {name}: {why}"),
            Self::PodNameAmbiguous { name, namespaces } => write!(
                f,
                "the name {name} stands for pods in the namespaces {}; to select one of them, use: \
                 {name}.NAMESPACE.pod",
                namespaces.join(", ")
            ),
            Self::PodAddressLost {
                namespace,
                pod,
                address,
            } => write!(
                f,
                "pod {namespace}/{pod} has no network, because its address {address} no longer \
                 belongs to this node; to replace it: {}",
                command!("kubectl -n {} delete pod {}", namespace, pod)
            ),
            Self::DefaultAddressIgnored { container, address } => write!(
                f,
                "the ports of container {container} are not limited to Docker's default address \
                 {address}; to limit them, recreate the container. To keep a port open, publish \
                 it as 0.0.0.0:PORT:PORT"
            ),
            Self::KubeProxyOff => f.write_str(
                "pods on this host can't reach Kubernetes services; to forward them: weft up \
                 --kube-proxy",
            ),
            Self::KubeProxyIpvs => f.write_str(
                "kube-proxy uses IPVS, with which weft can't apply NetworkPolicy objects to \
                 services; set its mode to iptables or nftables, and then run: ip link del \
                 kube-ipvs0",
            ),
            Self::NetworkPolicyOff => f.write_str(
                "Kubernetes' NetworkPolicy objects have no effect on the pods of this host; to \
                 enforce them, apply the manifest of this version of weft, or see --kubernetes \
                 in: weft up --help",
            ),
            Self::NetworkPolicyIgnored { policy, why } => write!(
                f,
                "a part of NetworkPolicy {policy} allows nothing, because {why}"
            ),
            Self::KubernetesUnreachable { why, effect } => write!(
                f,
                "can't watch Kubernetes, so {effect}, and new pods wait: {why}"
            ),
            Self::ResolvedRefused { why } => write!(
                f,
                "programs on this host can't resolve NAME.weft.internal, because weft can't \
                 configure systemd-resolved: {why}"
            ),
        }
    }
}
