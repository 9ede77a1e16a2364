//! Nodes: their own records, and their state as others see it.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::Level;
use crate::PeerNumber;
use crate::underlay;
use crate::underlay::UnderlayAddr;
use crate::{Generation, Label, NodeId, NodeName, wire};

/// Most TCP addresses of one node.
const MAX_LISTENING: usize = 8;
/// Most IPv4 and IPv6 addresses of a host that fit its record.
const MAX_HOST_ADDRS: (usize, usize) = (64, 12);

/// A node's own record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    pub name: NodeName,
    /// Addresses for published ports.
    pub host_addrs: Vec<IpAddr>,
    /// Addresses for peers, best first.
    pub underlay: Vec<SocketAddr>,
    /// Port of the TCP listener at those addresses.
    pub tcp_port: Option<NonZeroU16>,
    /// The node's level, as [`Level::to_bits`] encodes it.
    pub caps: u32,
    /// The highest level that the cluster has started, as far as the node knows.
    pub started: Level,
}

/// Fields of the record as in [the first release](super).
type Stored = (
    NodeName,
    Vec<IpAddr>,
    Vec<SocketAddr>,
    Option<NonZeroU16>,
    u32,
);

impl NodeInfo {
    /// Returns the first addresses of each IP version, as many as fit the record.
    pub fn fitting_host_addrs(all: &[IpAddr]) -> Vec<IpAddr> {
        let (max_v4, max_v6) = MAX_HOST_ADDRS;
        let v4 = all.iter().filter(|ip| ip.is_ipv4()).take(max_v4);
        let v6 = all.iter().filter(|ip| ip.is_ipv6()).take(max_v6);
        v4.chain(v6).copied().collect()
    }

    pub(super) fn stored(&self) -> impl Serialize {
        let Self {
            name,
            host_addrs,
            underlay,
            tcp_port,
            caps,
            ..
        } = self;
        (name, host_addrs, underlay, tcp_port, caps)
    }

    /// Returns the fields after those of 0.7.0.
    pub(super) fn tail(&self) -> Vec<u8> {
        if self.started == Level(7) {
            return Vec::new();
        }
        wire::encode(&self.started)
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (stored, tail): (Stored, _) = wire::decode_start(value).ok()?;
        let (name, host_addrs, underlay, tcp_port, caps) = stored;
        Some(Self {
            name,
            host_addrs,
            underlay,
            tcp_port,
            caps,
            started: wire::decode_start(tail).map_or(Level(7), |(level, _)| level),
        })
    }

    pub fn level(&self) -> Level {
        Level::from_bits(self.caps)
    }

    /// All addresses at which peers may reach the node. Those for TCP come last.
    pub fn reached_at(&self) -> Vec<UnderlayAddr> {
        reached_at(&self.underlay, self.tcp_port)
    }
}

/// All UDP addresses, followed by the first few of them with the port for TCP.
pub fn reached_at(addresses: &[SocketAddr], tcp_port: Option<NonZeroU16>) -> Vec<UnderlayAddr> {
    let udp = addresses.iter().copied().map(UnderlayAddr::Udp);
    let tcp = underlay::listening(addresses, tcp_port);
    udp.chain(tcp.into_iter().take(MAX_LISTENING)).collect()
}

/// Whether a node is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// Alive, according to gossip.
    Alive,
    /// Alive according to gossip, but *this* host has not heard it for more than a second, or it
    /// has just returned and not confirmed its routes yet. Its backends get no new connections.
    Silent,
    /// Not heard since this host's start, which proves nothing in the first seconds. Its records
    /// still count, but new connections prefer other nodes. Programs see `silent`.
    #[serde(rename(serialize = "silent"))]
    Unheard,
    /// Down, according to gossip. Its records are hidden until it is back.
    Down,
}

impl Liveness {
    /// Whether it was heard since this host's start and is not down.
    pub fn is_known_alive(self) -> bool {
        matches!(self, Liveness::Alive | Liveness::Silent)
    }
}

/// A member of the cluster, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: NodeName,
    /// Generation of its current start.
    pub generation: Generation,
    pub liveness: Liveness,
    /// Number that this host gave to the peer; 0 for this host.
    pub number: PeerNumber,
    /// Prefixes of the node's parts of the range in ascending order, which are routed to it.
    pub prefixes: Vec<Ipv4Net>,
    /// Underlay addresses of the host, for published ports.
    pub host_addrs: Vec<IpAddr>,
    /// Size of the largest inner packet to the node in bytes, IP header included. `None` for this
    /// host, or without a path.
    pub mtu: Option<u16>,
    /// Number of nodes that vote on its addresses, including itself.
    pub voters: usize,
}

impl Member {
    /// A live member without addresses.
    pub fn new(id: NodeId, name: NodeName) -> Self {
        Self {
            id,
            name,
            generation: Generation::default(),
            liveness: Liveness::Alive,
            number: PeerNumber(0),
            prefixes: Vec::new(),
            host_addrs: Vec::new(),
            mtu: None,
            voters: 1,
        }
    }
}

/// A row of `weft node ls`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRow {
    /// Short id.
    pub node: String,
    /// Complete key in hexadecimal.
    pub key: String,
    pub name: Label,
    pub liveness: Liveness,
    /// Its weft is too old for the cluster, so it counts as down even if it runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub too_old: bool,
    /// This host.
    pub me: bool,
    /// The node's parts of the range.
    pub prefixes: Vec<Ipv4Net>,
    /// Number of nodes that vote on these parts, including itself. 0.7.0 doesn't report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<usize>,
    /// Addresses of the host.
    pub host_addrs: Vec<IpAddr>,
    /// Public addresses that lead to the host through a NAT.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nat_addrs: Vec<IpAddr>,
    /// The node is being drained: its containers get no new connections (`weft node drain`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// Name of the node that admitted it; absent for the founder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admitted_by: Option<Label>,
    /// Rights that it lacks: `publish` or `invite`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
    /// It is removed from the cluster when it stops or vanishes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
}

impl NodeRow {
    pub fn may_invite(&self) -> bool {
        !self.lacks.iter().any(|right| right == "invite")
    }

    /// Returns the administrator on which the workers depend. Others that are down or ephemeral may
    /// never return.
    pub fn only_administrator(members: &[Self]) -> Option<&Self> {
        let is_reliable =
            |row: &&Self| row.me || (row.liveness != Liveness::Down && !row.ephemeral);
        let mut administrators = members
            .iter()
            .filter(|row| row.may_invite())
            .filter(is_reliable);
        let first = administrators.next()?;
        let has_workers = !members.iter().all(Self::may_invite);
        (has_workers && administrators.next().is_none()).then_some(first)
    }
}

/// Label of the endpoint of a host that is removed from the cluster when it stops or vanishes.
pub const EPHEMERAL_LABEL: &str = "weft.ephemeral";

/// Request to remove a node permanently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveRequest {
    /// Name or id.
    pub node: String,
    /// The node is destroyed: free its addresses without waiting for its voters.
    #[serde(default)]
    pub force: bool,
    /// Withdraw a removal that is pending.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancel: bool,
    /// Also replace the cluster's secret, once the removal is in force.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stolen: bool,
}

/// Answer to [`RemoveRequest`]: the node is removed, and its addresses are free.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// Short id.
    pub node: String,
    pub name: String,
    /// Consequences, such as outside targets that had no other gateway.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Only for a stolen node, whose addresses may still be blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stolen: Option<super::AfterTheft>,
}

/// How far the replacement of the cluster's secret is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rekeying {
    /// Members that don't have the new secret yet. Until they do, the old one works as well.
    pub waiting_for: Vec<String>,
}
