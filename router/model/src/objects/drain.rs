//! Draining: takes containers out of service before they stop.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::{EndpointId, Label, ServiceName};

/// Request to stop new connections to some containers, and to wait for their open ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    pub what: ToDrain,
    /// Permit new connections again.
    #[serde(default)]
    pub undo: bool,
    /// How long to wait for open connections, in milliseconds.
    #[serde(default)]
    pub limit_ms: u64,
}

/// Containers to drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ToDrain {
    /// An endpoint of this host. Nothing happens if no service has it.
    Endpoint(EndpointId),
    /// A container of this host, by name, address or id.
    Container(String),
    /// Backends of a service: all on this host, or a single one on any host, by name, address or
    /// id.
    Service(ServiceName, Option<String>),
    /// All present and future containers of a node: this one, or another one by name or id.
    Node(Option<String>),
}

/// Answer to [`DrainRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drained {
    pub containers: Vec<DrainedRow>,
    /// Number of connections of this host's containers that were still open at the end.
    pub open: usize,
    /// Members that may still select the containers, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed: Option<String>,
}

/// A drained container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainedRow {
    pub id: EndpointId,
    pub name: Label,
    pub ip: Ipv4Addr,
    /// It gets no new connections. After `undo` that has another reason: it may be drained both by
    /// itself and with its host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// It still gets connections, because a service has no other healthy backend, or a target has
    /// no other gateway.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_healthy: bool,
    /// Name of its host.
    pub node: Label,
    /// Its first process, if it was attached by that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// Id in its container engine, if one runs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
}
