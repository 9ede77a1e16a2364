//! The work that continues when another member has answered a request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;

use crate::session::join::JoinHandle;
use weft_model::in_use::InUse;
use weft_model::objects::{EndpointKind, NetworkSettings, RequestedBlock, Service, Span};
use weft_model::{EndpointName, NetworkName, NodeId, Now};

/// An attachment that needs an address.
#[derive(Clone, Debug)]
pub(super) struct AttachRequest {
    pub(super) kind: EndpointKind,
    pub(super) names: Vec<EndpointName>,
    pub(super) network: NetworkName,
    pub(super) ip: Option<Ipv4Addr>,
    pub(super) labels: BTreeMap<String, String>,
}

/// A command to attach, which waits for an address.
pub(super) struct PendingAttach {
    pub(super) command: u64,
    pub(super) request: AttachRequest,
    /// Members that were asked.
    pub(super) tried: BTreeSet<NodeId>,
}

impl PendingAttach {
    pub(super) fn new(command: u64, request: AttachRequest) -> Self {
        Self {
            command,
            request,
            tried: BTreeSet::new(),
        }
    }
}

/// A command to create a network, which waits for a block.
pub(super) struct NetworkRequest {
    pub(super) name: NetworkName,
    pub(super) settings: NetworkSettings,
    pub(super) block: RequestedBlock,
    /// Addresses in use on this host, and addresses of other members.
    pub(super) in_use: Vec<InUse>,
    pub(super) tried: BTreeSet<Ipv4Net>,
    /// Why the last block was not available.
    pub(super) why: Option<String>,
}

/// An early end to the rest of released addresses, because no other address is free. All live
/// members must have applied the release, so that none of them still sends the former container's
/// traffic there, or grants the new container the former one's rights.
pub(super) struct Reuse {
    pub(super) net: Ipv4Net,
    /// Addresses that were released later are not confirmed.
    pub(super) released_by: Now,
    /// The command that needs an address; `None` if another member does.
    pub(super) attach: Option<Box<PendingAttach>>,
}

/// How this node uses the answer to a request.
pub(super) enum Purpose {
    /// Gives an attachment an address.
    Attach(PendingAttach),
    /// Gives a service a virtual IP.
    Vip {
        command: u64,
        service: Box<Service>,
        tried: BTreeSet<NodeId>,
    },
    /// Stores a service once all nodes have checked its published ports.
    Publish { command: u64, service: Box<Service> },
    /// Answers once all nodes have checked these published ports.
    CheckPublished { command: u64, spans: Vec<Span> },
    /// Admits a joining node once the token's issuer has counted the use.
    CountUse { handle: JoinHandle },
    /// Gives a new virtual IP to a service that shares one with another service.
    SeparateServices { tried: BTreeSet<NodeId> },
    /// Gets this node its first part of the address range.
    FirstSpace,
    /// Gets this node a part of a network before it needs one.
    Share(Ipv4Net),
    /// Frees a released address early.
    Reuse(Reuse),
    /// Completes a command once this node's records are in force on all members.
    InForce { command: u64 },
    /// Lets a member that was down get connections again.
    Routes { peer: NodeId },
    /// Completes a command with another member's observations.
    Query { command: u64, extra_time: Duration },
    /// Completes a command once a member knows that this node leaves.
    Farewell { command: u64 },
    /// Creates a network from a block of addresses.
    Network {
        command: u64,
        request: Box<NetworkRequest>,
        net: Ipv4Net,
    },
}

impl Purpose {
    /// Whether the request ends with the arrival of records instead of the answer.
    pub(super) fn waits_for_records(&self) -> bool {
        matches!(
            self,
            Purpose::Attach(_)
                | Purpose::Vip { .. }
                | Purpose::SeparateServices { .. }
                | Purpose::FirstSpace
                | Purpose::Share(_)
                | Purpose::Network { .. }
        )
    }
}
