//! Numbers of connections to backends. Hosts ask each other for them, and never store them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::Span;
use crate::{EndpointId, Label, ServiceName};

/// The ports of a backend whose connections are counted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackendPorts {
    pub ip: Ipv4Addr,
    pub ports: Span,
}

/// The connections that balancers have sent to a backend since their daemons started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    pub total: u64,
    /// The part of `total` that the backend answered with a reset.
    pub refused: u64,
}

impl Sent {
    /// Saturates, because the numbers can come from other hosts.
    pub fn add(&mut self, other: Self) {
        self.total = self.total.saturating_add(other.total);
        self.refused = self.refused.saturating_add(other.refused);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    /// From all clients, as counted by the backend's host. `None` if that is unknown.
    pub open: Option<u64>,
    #[serde(flatten)]
    pub sent: Sent,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendConnections {
    pub service: ServiceName,
    pub id: EndpointId,
    pub name: Label,
    pub ip: Ipv4Addr,
    #[serde(flatten)]
    pub connections: Connections,
}

/// Answer of `GET /v1/backends`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionReport {
    pub backends: Vec<BackendConnections>,
    /// Number of further backends, beyond the limit of a report.
    pub omitted: usize,
    /// Hosts whose numbers are missing, each with the reason.
    pub silent: BTreeMap<String, String>,
}
