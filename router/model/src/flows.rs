//! `weft flows`: the connections through this host, for programs.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{Label, Proto, ServiceName};

/// A TCP connection, or all UDP datagrams of a container to one port.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FlowRow {
    pub proto: Proto,
    /// Client.
    pub from: Party,
    /// Source port; 0 if unknown.
    pub from_port: u16,
    /// Server, as far as this host knows.
    pub to: Party,
    /// Destination port as the client sees it.
    pub to_port: u16,
    /// Service that the client uses, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceName>,
    /// Services that lead to this port of the server. Its host can't tell which one the client used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backend_of: Vec<ServiceName>,
    /// Bytes from the client; only for TCP.
    pub sent_bytes: Option<u64>,
    /// Bytes to the client; only for TCP.
    pub received_bytes: Option<u64>,
    /// Smoothed round-trip time in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Number of retransmitted segments.
    pub retransmits: Option<u32>,
    /// The connection has just ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

/// One end of a flow.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Party {
    /// Name of a container, host or service, or else the address.
    pub name: String,
    pub ip: IpAddr,
    /// Host of the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Label>,
    /// Its names in a Compose project, such as `shop/web`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub qualified_names: Vec<String>,
}

impl FlowRow {
    /// Identifies the flow among all present ones.
    pub fn key(&self) -> (Proto, SocketAddr, SocketAddr) {
        let from = SocketAddr::new(self.from.ip, self.from_port);
        (self.proto, from, SocketAddr::new(self.to.ip, self.to_port))
    }
}
