//! Requests and answers of `weft why`, and observations of the hosts along the path. Daemons
//! exchange them as JSON in weft-core's `Request::Query` and its answer, so that newer versions may
//! add fields. The submodules have other requests that involve all hosts.

pub mod bench;
pub mod mesh;
pub mod placement;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::control::{Subject, Warning};
use crate::objects::Labels;
use crate::objects::{BackendPorts, Rule, StorageId};
use crate::ports::firewall::{FirewallQuery, Place};
use crate::ports::rows::HostRow;
use crate::reach::Traffic;
use crate::wire;
use crate::{EndpointId, Proto, ServiceName};

/// Length of the longest question and the longest answer between two members. Each fits one
/// datagram.
pub const MAX_DIAGNOSTICS: usize = wire::MAX_BODY - 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WhyRequest {
    /// Client: a name, an address or a node.
    pub from: String,
    /// Destination: a name, an address, a node or a service.
    pub to: String,
    /// Destination port. Without one the destination must answer an echo request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// TCP by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proto: Option<Proto>,
}

/// Answer to [`WhyRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Why {
    /// The client reaches the destination.
    pub works: bool,
    /// Stable code of the fault in kebab case.
    pub fault: Option<String>,
    /// Location of the fault: a host, a container and its host, or `cluster`.
    #[serde(rename = "where")]
    pub place: Option<String>,
    /// Beginning of the fault in seconds since 1970, if known.
    pub since: Option<u64>,
    /// How to fix it: a command, or an instruction if no command can.
    pub repair: Option<String>,
    /// The other host that wrote `repair`, unless this host has checked the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair_by: Option<String>,
    /// Round-trip time in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Summary in one sentence.
    pub text: String,
    /// All checks, in the order in which a packet passes them.
    pub steps: Vec<Step>,
}

/// One check along the path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Subject of the check, such as `name` or `listener`. Readers must accept unknown values.
    pub step: String,
    /// Where it was checked.
    #[serde(rename = "where")]
    pub place: String,
    pub ok: bool,
    /// Result as text.
    pub text: String,
    /// Code of the fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// Beginning of the fault in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// How to fix it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<String>,
    /// The other host that wrote `repair`, unless this host has checked the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair_by: Option<String>,
    /// Subject of the warning that the step reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Subject>,
}

/// A question from one member's daemon to another's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Question {
    /// Observations along a path. The answer is [`Observations`].
    #[serde(rename = "way")]
    CheckPath(PathCheck),
    /// Events after this one. The answer is the next few [`Event`](crate::events::Event)s.
    Events {
        /// Number of the last known event.
        after: u64,
    },
    /// Paths to other hosts. The answer is the next few [`Reached`](mesh::Reached).
    Paths {
        /// Continue after this short id.
        after: Option<String>,
    },
    /// Traffic of the containers on that host. The answer is the next few
    /// [`PairTraffic`](placement::PairTraffic)s.
    #[serde(rename = "talks")]
    Traffic {
        /// Continue after this pair of addresses.
        after: Option<(Ipv4Addr, Option<Ipv4Addr>)>,
    },
    /// Number of open connections to a container through services. The answer is the number.
    Open {
        /// All containers of the host if absent.
        endpoint: Option<EndpointId>,
    },
    /// Open connections of that host's backends. The answer has a number or `null` for each.
    Load { backends: Vec<BackendPorts> },
    /// Connections that the host has balanced. The answer has a [`Sent`](crate::objects::Sent) for
    /// each backend.
    Sent { backends: Vec<BackendPorts> },
    /// Connections of that host's containers that no policy rule allows. The answer is the next few
    /// [`UnmatchedRow`](crate::objects::UnmatchedRow)s.
    #[serde(rename = "unruled")]
    Unmatched {
        /// Continue after this rule.
        after: Option<Rule>,
    },
    /// Routes of that host's containers that have several interfaces. The answer is the next few
    /// [`Routes`](crate::routing::Routes).
    Routes {
        /// Continue after this endpoint.
        after: Option<EndpointId>,
    },
    /// Serve a measurement. The answer is [`Served`](bench::Served).
    Bench(bench::FarEnd),
    /// Details of a container of that host. The answer is a [`DetailsPart`].
    Details {
        endpoint: EndpointId,
        /// Bytes that the client has already.
        offset: usize,
    },
    /// Version and warnings of that host. The answer is a [`StatusPart`].
    Status {
        /// Number of warnings that the client has already.
        skip: usize,
    },
    /// The answer is [`Readers`].
    Readers,
    /// State of that host's WireGuard devices. The answer is the next few
    /// [`DeviceReport`](crate::objects::DeviceReport)s.
    Devices {
        /// Continue after this endpoint.
        after: Option<EndpointId>,
    },
    /// That host's table of ports. The answer is the next few [`HostRow`]s.
    Ports {
        /// Continue after this row.
        after: Option<Box<HostRow>>,
    },
    /// Ports that the firewall of that host restricts. The answer is the next few
    /// [`Restriction`](crate::ports::firewall::Restriction)s. It needs level 8.
    Firewall {
        /// `None` asks about the ports that the host serves.
        query: Option<FirewallQuery>,
        /// Continue after this place.
        after: Option<Place>,
    },
    /// What that host's engine has of a Compose project. It needs level 8.
    Project {
        project: String,
        volumes: BTreeSet<StorageId>,
        /// The asking host's digest of the file, multiplied by a secret number.
        blinded: [u8; 32],
    },
    /// Whether that host has the same settings of a Compose service. It needs level 8.
    Settings(SettingsQuestion),
    /// The image of that host's container of a Compose service. It needs level 8.
    Image { project: String, service: String },
    /// Current traffic of that host's containers, for the map. The host measures it for a while
    /// after each question. The answer is the next few items of its report.
    Map {
        /// Continue after the item with this number.
        after: Option<u64>,
    },
    /// Makes that host put these labels into the records of the containers that match, for a rule
    /// or service that follows. The answer is an empty list, once all hosts have those records.
    Select { selectors: Vec<Labels> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsQuestion {
    pub project: String,
    pub service: String,
    /// As in [`Question::Project`].
    pub blinded: [u8; 32],
}

/// A host's version, and as many of its warnings as fit one answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusPart {
    pub version: String,
    /// Number of all its warnings.
    pub total: usize,
    pub warnings: Vec<Warning>,
}

/// A part of the JSON text of a container's [`Details`](crate::objects::Details).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetailsPart {
    pub revision: u64,
    /// Length of the whole text in bytes.
    pub length: usize,
    pub text: String,
}

/// How far the subscribers of a host's `--docker-api` socket have read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readers {
    /// Revision of the list that includes all records which the host has.
    pub current: u64,
    /// The oldest revision that a subscriber works with. `None` without subscribers.
    pub oldest: Option<u64>,
}

/// A check that the host of an endpoint should make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathCheck {
    pub endpoint: EndpointId,
    /// Role of the endpoint.
    pub part: PathRole,
}

/// Role of an endpoint on a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PathRole {
    /// Client.
    Begins {
        /// Name by which it looks up the destination, if the user gave one.
        name: Option<String>,
        /// Address of the destination.
        to: IpAddr,
        traffic: Traffic,
    },
    /// Server.
    Answers {
        /// Address of the client, if the server may check the way back.
        back: Option<IpAddr>,
        traffic: Traffic,
        /// Service through which the client comes, and the service's port.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        through: Option<(ServiceName, u16)>,
    },
    /// A host that forwards the traffic.
    Passes,
}

/// Observations of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observations {
    /// In the order in which a packet passes them.
    pub steps: Vec<Step>,
    /// Round-trip time to the destination in microseconds. Only the client's host can measure it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rtt_micros: Option<u64>,
}
