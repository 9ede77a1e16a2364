//! Requests and answers of the local control socket: HTTP with JSON bodies under `/v1`. Its clients
//! are weft's own subcommands and `weft-cni`.
//!
//! docs/reference.md lists the routes. Errors have a fitting HTTP status and an [`ErrorBody`]. A
//! body has at most [`MAX_BODY`] bytes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::objects::{Liveness, PortReservation};
use crate::underlay::{Offload, OffloadState};
use crate::{ErrorKind, Label, NodeId};

/// Length of the largest body in bytes.
pub const MAX_BODY: usize = 1 << 20;
/// Name of the socket in the run directory.
pub const SOCKET: &str = "weft.sock";
/// Prefix of a container's id if podman's network driver sent the request. podman has opened the
/// container's ports on its host by then. No CNI configuration has a name with a colon.
pub const PODMAN_ID_PREFIX: &str = "netavark:";
/// Directory beside the socket. While no daemon runs, each
/// [`DetachRequest`](crate::objects::DetachRequest) is stored there as a file `*.json`, which the
/// next daemon processes first.
pub const DEFERRED_DETACH_DIR: &str = "left";
/// File in the run directory with the reason why this Kubernetes node must get no new pods.
pub const PODS_REFUSED_FILE: &str = "pods-refused";

/// An error: one line with the cause and what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErrorBody {
    /// Text for people.
    pub error: String,
    /// Category for programs.
    pub kind: ErrorKind,
}

/// Request for an invitation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// Lifetime in seconds.
    pub ttl_secs: u64,
    /// Number of hosts that may join with it; ignored if `reusable`.
    pub uses: u32,
    /// Any number of hosts may join until it expires.
    pub reusable: bool,
    /// The hosts may not change services, networks, names and policies, nor publish ports.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_publish: bool,
    /// The hosts may neither invite nor remove others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_invite: bool,
    /// The hosts leave the cluster when they stop, and are removed when they vanish.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
    /// All other members are lost, so a restored host need not wait for them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// An invitation.
#[derive(Clone, Serialize, Deserialize)]
pub struct TokenReply {
    /// Text for `weft up --join`.
    pub token: String,
    /// Why a host in another network may reach no address in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Request to search for members at the addresses in an invitation to their cluster. It doesn't
/// count as a use.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FindRequest {
    /// Text of the invitation, which is a secret.
    pub token: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<Via>,
}

/// An address of a member that an invitation lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Via {
    /// Short id of the member; `None` if it is unknown.
    pub member: Option<String>,
    pub at: SocketAddr,
}

impl Via {
    /// Returns the addresses that may be those of this member, without duplicates.
    pub fn addresses_of(member: &NodeId, all: &[Self]) -> Vec<SocketAddr> {
        let id = member.short();
        let mut addresses = Vec::new();
        for via in all {
            if via.member.as_ref().is_none_or(|own| *own == id) && !addresses.contains(&via.at) {
                addresses.push(via.at);
            }
        }
        addresses
    }
}

/// Most addresses in a [`CallRequest`].
pub const MAX_CALLED: usize = 16;
/// Longest time for which a [`CallRequest`] lasts.
pub const MAX_CALL_TIME: Duration = Duration::from_secs(3600);

/// Request that the members in an invitation call hosts that are about to join with it, but may
/// not reach them. It replaces an earlier request for the same invitation.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CallRequest {
    /// Text of the invitation, which is a secret.
    pub token: String,
    pub at: Vec<SocketAddr>,
    /// How long to call. The calls end earlier if the invitation expires or is used up.
    pub secs: u64,
}

/// Output of `weft status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Version of the daemon.
    pub version: String,
    /// Short id of this node.
    pub node: String,
    pub name: Label,
    /// Id of the cluster.
    pub cluster: String,
    /// Process id of the daemon.
    pub pid: u32,
    /// Seconds since the daemon's start.
    pub uptime_secs: u64,
    /// UDP port on the underlay.
    pub port: u16,
    /// Port of the TCP listener, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp_port: Option<u16>,
    /// Address range of the cluster.
    pub range: Ipv4Net,
    /// Overlay address of this host.
    pub host_ip: Option<Ipv4Addr>,
    /// Address of the name server.
    pub dns: Ipv4Addr,
    /// Name of weft's network namespace.
    pub netns: String,
    /// Live members, including this one.
    pub nodes_alive: usize,
    pub nodes: usize,
    /// Endpoints on this host.
    pub endpoints_local: usize,
    /// All visible endpoints.
    pub endpoints: usize,
    pub services: usize,
    /// Cipher of the sessions.
    pub cipher: String,
    /// Packets and datagrams that the packet path dropped, by reason, including those of peers.
    #[serde(default)]
    pub drops: BTreeMap<String, u64>,
    /// DNS queries by result.
    #[serde(default)]
    pub questions: DnsCounters,
    /// Members with an older weft, or that have never started. This version's level waits for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held_back_by: Vec<Label>,
    /// Those of them that are too old for the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub too_old: Vec<Label>,
    /// The cluster's data needs this version, so that its hosts can't go back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub converted: bool,
    /// Answers that the node still waits for after its start; absent once it is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starting: Option<Starting>,
    /// Changes on the host outside of weft's own table (Docker's chain, sysctls …), one per line.
    pub host_changes: Vec<String>,
    /// Ports that this host serves only for one application, because others have wanted them too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved_ports: Vec<PortReservation>,
    /// Warnings, one per line; empty if everything is fine.
    pub warnings: Vec<String>,
    /// The same warnings for programs, in the same order.
    #[serde(default)]
    pub warning_details: Vec<Warning>,
}

impl Status {
    /// Returns the warning that this node is no member any more.
    pub fn exclusion(&self) -> Option<&Warning> {
        let codes = ["removed", "let-in-by-removed", "left-out"];
        let mut warnings = self.warning_details.iter();
        warnings.find(|warning| codes.contains(&warning.code.as_str()))
    }
}

/// DNS queries since the daemon's start, by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsCounters {
    /// Answered from the cluster's names.
    #[serde(rename = "own")]
    pub from_cluster: u64,
    /// Answered from the cache.
    #[serde(rename = "remembered")]
    pub from_cache: u64,
    /// Answered by the host's resolvers.
    pub forwarded: u64,
    /// No resolver of the host answered.
    pub unanswered: u64,
    /// Refused, because one container sent too many at once.
    pub refused: u64,
}

/// State of a node after its start. It serves what it knows, but may have to wait for others before
/// it assigns new addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Starting {
    /// Members that have not answered yet.
    pub waits_for: Vec<Label>,
    /// Longest remaining time in seconds.
    pub at_most_secs: u64,
    /// Explanation for people.
    pub text: String,
}

/// A warning for people and programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// Stable code in kebab case. Readers must accept unknown codes.
    pub code: String,
    /// Text for people.
    pub text: String,
    /// Command that fixes it, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// Affected objects, such as `network` or `by_name`. The fields depend on the code, and all
    /// values are strings.
    #[serde(default)]
    pub fields: BTreeMap<String, String>,
    /// Absent in answers of versions before 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub severity: Option<Severity>,
    /// Absent if the warning is about the reporting host or the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Subject>,
}

impl Warning {
    /// Sorts the most urgent first. A host that is cut off knows nothing else for sure. Within a
    /// severity, the effects on services precede their causes.
    pub fn urgency(&self) -> impl Ord + use<> {
        (
            self.code != "cut-off",
            self.severity,
            !self.is_about_service(),
        )
    }

    pub fn is_about_service(&self) -> bool {
        let mut subject = self.subject.iter();
        subject.any(|one| one.kind == SubjectKind::Service)
    }
}

/// Sorts the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Traffic fails, data is at risk, or a protection has no effect.
    Error,
    Warning,
    /// Needs no action. Also stands for the severities of later versions.
    #[serde(other)]
    Note,
}

/// The object that a warning is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    pub kind: SubjectKind,
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SubjectKind {
    Container,
    Project,
    Service,
    Network,
    /// A name bound with `weft dns`.
    Name,
    Rule,
    Node,
    File,
    Port,
    /// A kind of a later version.
    #[serde(other)]
    Other,
}

/// A row of `weft peers`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerRow {
    /// Short id.
    pub node: String,
    pub name: Label,
    pub liveness: Liveness,
    /// `udp`, `vxlan`, `esp`, or `-` without a session.
    pub carrier: String,
    /// Reason for the carrier, as text.
    pub carrier_why: String,
    /// Address in use; `None` for a relayed path.
    pub path: Option<SocketAddr>,
    /// The path is a TCP connection instead of UDP.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tcp: bool,
    /// Name of the relay, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<Label>,
    /// The reason for a detour, as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detour: Option<String>,
    /// Lasting loss that no other path avoids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasting_loss_percent: Option<u8>,
    /// Loss of the recent traffic to the peer; absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkRow>,
    /// Bytes of parity that were sent to repair the link.
    #[serde(default)]
    pub parity_bytes: u64,
    /// Round-trip time in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Age of the session's keys in seconds.
    pub handshake_age_secs: Option<f64>,
    /// True, because all keys depend on an ML-KEM exchange; absent without a session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub post_quantum: Option<bool>,
    /// The peer gets no session because of its version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub too_old: bool,
    /// The peer is alive, and has no session only because nothing needs one, as in a large cluster.
    #[serde(default)]
    pub idle: bool,
    /// Inner packets sent.
    #[serde(default)]
    pub tx_packets: u64,
    pub tx_bytes: u64,
    /// Inner packets received.
    #[serde(default)]
    pub rx_packets: u64,
    pub rx_bytes: u64,
    /// Number of these packets that the kernel forwarded directly between a container and a
    /// carrier; absent if it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fast_path: Option<FastPathCounters>,
    /// Dropped packets and datagrams to or from the peer, by reason.
    #[serde(default)]
    pub drops: BTreeMap<String, u64>,
    /// Size of the largest inner packet.
    pub mtu: Option<u16>,
    /// All known paths to the peer, in the order in which they are tried.
    #[serde(default)]
    pub paths: Vec<PathRow>,
    /// Offloads in use for the peer, and why others are not.
    #[serde(default)]
    pub offloads: BTreeMap<Offload, OffloadState>,
    /// Number of source ports over which flows to the peer are spread (`--source-ports`, as far as
    /// the path permits).
    #[serde(default)]
    pub source_ports: u8,
}

/// Loss on the link to a peer, in the direction of the peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkRow {
    pub loss_percent: f64,
    /// Loss after the repair. Without a repair, it is the link's loss.
    pub remaining_loss_percent: f64,
    pub repair: crate::repair::RepairState,
    /// The same as text.
    pub repair_why: String,
}

/// Packets that the kernel forwarded directly. A super-packet counts as one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FastPathCounters {
    pub tx_packets: u64,
    pub rx_packets: u64,
}

/// A path to a peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathRow {
    /// Address of the peer; absent for a relayed path.
    pub path: Option<SocketAddr>,
    /// The path is a TCP connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tcp: bool,
    /// Name of the relay, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<Label>,
    /// Source address on this host, if it is not the kernel's choice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<IpAddr>,
    /// The path is the current one.
    pub in_use: bool,
    /// The path has answered.
    pub answered: bool,
    /// Echo requests since the last answer.
    pub unanswered: u32,
    /// Round-trip time in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Percentage of the recent echo requests that were not answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_percent: Option<u8>,
    /// Path MTU in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Why the path is used or not, as text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// Whether this host can serve clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    pub ready: bool,
    /// Stable word for the reason, if it is not ready.
    pub code: Option<String>,
    pub text: Option<String>,
}

impl Readiness {
    /// Code of an answer that is neither yes nor no.
    pub const UNKNOWN: &str = "port-unknown";

    pub fn yes() -> Self {
        Self {
            ready: true,
            code: None,
            text: None,
        }
    }

    pub fn no(code: &str, text: impl Into<String>) -> Self {
        Self {
            ready: false,
            code: Some(code.to_owned()),
            text: Some(text.into()),
        }
    }
}

impl std::fmt::Display for Readiness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.text {
            Some(text) if self.code.as_deref() == Some(Self::UNKNOWN) => {
                write!(f, "unknown: {text}")
            }
            Some(text) => write!(f, "not ready: {text}"),
            None => f.write_str("ready"),
        }
    }
}
