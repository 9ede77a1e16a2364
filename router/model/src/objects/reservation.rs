//! A host's reservation of a port that several applications publish. Without it, the port would
//! lead to another application as soon as the first one stops.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{PortPool, Published, Span};
use crate::{Label, ServiceName, wire};

/// Ports that the writer serves only for one application (kind 133).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortReservation {
    pub ports: Span,
    /// Address of the host; `None` for all.
    pub addr: Option<IpAddr>,
    pub holder: Application,
}

/// The publisher of a port, identified in a way that outlasts its containers. No variant can be
/// added: older versions would ignore the record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Application {
    /// A Compose project, on any host.
    Project(String),
    /// Containers without a project that have one of these names. A name that is the tag of a
    /// [`PortPool`] restricts them to that pool.
    Containers(BTreeSet<Label>),
    /// A service that containers declare by a label.
    Service(ServiceName),
    /// A program of the host, such as Docker's proxy for a container on a bridge.
    Program(String),
}

impl Application {
    /// Whether both are the same application.
    pub fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Containers(names), Self::Containers(others)) => {
                let [own, other] =
                    [names, others].map(|all| all.iter().find(|n| PortPool::is_tag(n)));
                names
                    .intersection(others)
                    .any(|name| !PortPool::is_tag(name))
                    && own.zip(other).is_none_or(|(own, other)| own == other)
            }
            (Self::Program(_), Self::Program(_)) => true,
            _ => self == other,
        }
    }
}

impl fmt::Display for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Project(name) => write!(f, "project {}", name.escape_debug()),
            Self::Containers(names) => {
                let names = names.iter().filter(|name| !PortPool::is_tag(name));
                let names: Vec<&str> = names.map(Label::as_str).collect();
                write!(f, "container {}", names.join("/"))
            }
            Self::Service(name) => write!(f, "service {name}"),
            Self::Program(name) => write!(f, "program {}", name.escape_debug()),
        }
    }
}

impl PortReservation {
    pub fn new(port: &Published, holder: Application) -> Self {
        Self {
            ports: port.span(),
            addr: port.addr,
            holder,
        }
    }

    /// Whether a client could reach the reserved ports through `port`.
    pub fn overlaps(&self, port: &Published) -> bool {
        port.shares_address(self.addr) && self.ports.meets(&port.span()).is_some()
    }

    pub(super) fn key(&self) -> Vec<u8> {
        wire::encode(&(self.ports, self.addr))
    }
}

/// Request to end this host's reservations of a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReleaseRequest {
    pub ports: Span,
    /// Ends only the reservation at this address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<IpAddr>,
}

impl ReleaseRequest {
    pub fn ends(&self, reservation: &PortReservation) -> bool {
        reservation.ports.meets(&self.ports).is_some()
            && (self.addr.is_none() || self.addr == reservation.addr)
    }
}
