//! Warnings: conditions that an administrator must know of, such as a node that runs twice.
//! Programs get a stable code and the affected objects. The text is made where it is shown.

mod class;

use std::fmt;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

use crate::control::{PeerRow, SubjectKind};
use crate::objects::{BoundName, NetworkView, Object, WriteError};
use crate::shell::ShellCommand;
use crate::{EndpointId, EndpointName, Label, NetworkName, NodeId, NodeName, ServiceName, command};
pub use class::{Class, Classified};

/// Loss in percent that is reported: three of the 32 requests of a measurement.
const NOTABLE_LOSS: u8 = 9;

/// A warning about the cluster. Its code is the variant's name in kebab case, which never changes
/// and is never reused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum ClusterWarning {
    /// A peer starts sessions as only two processes with one key would.
    CloneSuspected { node: Node },
    /// Another process has this node's key, and the peers accept that one.
    CloneOfThisNode { node: Node },
    /// A node's log has two different records with the same sequence.
    CloneWrites { node: Node },
    /// A member signed two different roster records with the same number.
    RosterForked { issuer: Node, index: u32 },
    /// A member admits a known node with keys that are not that node's.
    RosterOtherKeys { issuer: Node, subject: Node },
    /// This host has no room to confirm further grants of this worker.
    GrantsUnconfirmed { node: Node },
    /// A node has signed another key for sessions than its admission has.
    KeyMismatch { node: Node },
    /// This host has replaced the cluster's secret without a command.
    SecretReplaced,
    /// This host has no number left for another peer.
    TooManyPeers,
    /// Another start of this node has replaced some of its records, and they can't be written again
    /// yet.
    RecordsNotRewritten { why: WriteError },
    /// This node has removed another one, and could not copy the objects that the removal voids.
    ObjectsLost {
        node: Node,
        records: usize,
        /// Descriptions of the first of them.
        objects: Vec<String>,
    },
    /// This node was removed from the cluster.
    Removed { by: Node },
    /// The member that admitted this node had been removed before.
    LetInByRemoved { by: Node },
    /// The record that admitted this node is void.
    LeftOut,
    /// At most a fifth of a network's addresses is free.
    NetworkNearlyFull { network: NetworkName, net: Ipv4Net },
    /// The network of an endpoint of this node was removed.
    NetworkGone {
        endpoint: EndpointId,
        names: Vec<EndpointName>,
        ip: Ipv4Addr,
        /// This node.
        node: Node,
        /// The removed network.
        network: NetworkName,
    },
    /// The address of an endpoint of this node belongs to another node now, so the endpoint got a
    /// new one.
    AddressTaken {
        endpoint: EndpointId,
        names: Vec<EndpointName>,
        old: Ipv4Addr,
        ip: Ipv4Addr,
        /// Present owner of the old address.
        owner: Node,
    },
    /// Two objects with the same name were created during a split.
    CreatedTwice {
        object: Named,
        /// Writer of the object in force.
        kept: Node,
        /// Writer of the other one.
        lost: Node,
    },
    /// Two services had the same virtual IP, and one of them got a new one.
    ServicesParted {
        /// The service that keeps the address.
        first: ServiceName,
        /// The service with the new address.
        service: ServiceName,
        old: Ipv4Addr,
        vip: Ipv4Addr,
    },
    /// A service's record has a virtual IP that no service can have.
    ImpossibleVip { service: ServiceName, vip: Ipv4Addr },
    /// A host's clock is wrong.
    ClockWrong {
        node: Node,
        /// Seconds that the clock is ahead; negative if it is behind.
        ahead: i64,
    },
    /// The clocks of this host and another one differ, and there are too few others to tell which
    /// is wrong.
    ClocksDiffer {
        /// The other host.
        node: Node,
        /// Seconds that its clock is ahead of this host's; negative if it is behind.
        ahead: i64,
    },
    /// The daemon's timers have been late for seconds.
    Overloaded,
    /// A peer's packets arrive, but it replies to none of this host's.
    PeerDeaf { node: Node },
    /// Many echo requests to a peer, or their replies, were lost.
    PacketLoss { node: NodeName, percent: u8 },
}

/// A node as it was known when the warning was raised.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    pub id: NodeId,
    /// `None` if the name is unknown, or not important.
    pub name: Option<NodeName>,
}

impl ClusterWarning {
    /// The warning for a peer whose current path loses many packets.
    pub fn packet_loss(peer: &PeerRow) -> Option<Self> {
        let recent = peer.paths.iter().find(|path| path.in_use)?.loss_percent;
        let notable = recent.filter(|percent| *percent >= NOTABLE_LOSS);
        // The few recent requests can refute only a high loss.
        let lasting = peer
            .lasting_loss_percent
            .filter(|percent| *percent < NOTABLE_LOSS || recent != Some(0));
        Some(Self::PacketLoss {
            node: peer.name.clone(),
            percent: lasting.or(notable)?,
        })
    }

    /// The warning for a network that is [nearly full](NetworkView::low).
    pub fn nearly_full(network: &NetworkView) -> Self {
        ClusterWarning::NetworkNearlyFull {
            network: network.name.clone(),
            net: network.net,
        }
    }
}

impl From<NodeId> for Node {
    fn from(id: NodeId) -> Self {
        Self { id, name: None }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => name.fmt(f),
            None => self.id.fmt(f),
        }
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let mut node = s.serialize_struct("Node", 2)?;
        node.serialize_field("id", &self.id.short())?;
        node.serialize_field("name", &self.name)?;
        node.end()
    }
}

/// An object with a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "kind", content = "name", rename_all = "kebab-case")]
pub enum Named {
    Service(ServiceName),
    /// A name bound with `weft dns`.
    Name(BoundName),
    Network(NetworkName),
    Rule(String),
}

impl Named {
    /// Returns the user's object that a record belongs to. Other records have no name.
    pub fn of(object: &Object) -> Option<Self> {
        Some(match object {
            Object::Service(service) => Named::Service(service.name.clone()),
            Object::ServiceExtras(extras) => Named::Service(extras.name.clone()),
            Object::Name(name) => Named::Name(name.name.clone()),
            Object::MoreAddresses(more) => Named::Name(more.name.clone()),
            Object::Network(network) => Named::Network(network.name.clone()),
            Object::NetworkExtras(extras) => Named::Network(extras.name.clone()),
            Object::Rule(rule) => Named::Rule(rule.shown().to_string()),
            _ => return None,
        })
    }
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Named::Service(name) => write!(f, "service \"{name}\""),
            Named::Name(name) => write!(f, "name \"{name}\""),
            Named::Network(name) => write!(f, "network \"{name}\""),
            Named::Rule(rule) => write!(f, "rule \"{rule}\""),
        }
    }
}

impl ClusterWarning {
    /// Whether the other hosts don't accept this one as a member.
    pub fn excludes_this_node(&self) -> bool {
        matches!(
            self,
            ClusterWarning::Removed { .. }
                | ClusterWarning::LetInByRemoved { .. }
                | ClusterWarning::LeftOut
                | ClusterWarning::CloneOfThisNode { .. }
        )
    }
}

impl Classified for ClusterWarning {
    fn class(&self) -> Class {
        match self {
            Self::NetworkGone { endpoint, .. } => {
                Class::ERROR.about(SubjectKind::Container, endpoint)
            }
            Self::CloneOfThisNode { node }
            | Self::CloneWrites { node }
            | Self::KeyMismatch { node }
            | Self::ObjectsLost { node, .. }
            | Self::PeerDeaf { node } => Class::ERROR.about(SubjectKind::Node, node),
            Self::RosterForked { .. }
            | Self::RosterOtherKeys { .. }
            | Self::Removed { .. }
            | Self::LetInByRemoved { .. }
            | Self::LeftOut => Class::ERROR,
            Self::AddressTaken { endpoint, .. } => {
                Class::WARNING.about(SubjectKind::Container, endpoint)
            }
            Self::NetworkNearlyFull { network, .. } => {
                Class::WARNING.about(SubjectKind::Network, network)
            }
            Self::PacketLoss { node, .. } => Class::WARNING.about(SubjectKind::Node, node),
            Self::CloneSuspected { node }
            | Self::GrantsUnconfirmed { node }
            | Self::ClockWrong { node, .. }
            | Self::ClocksDiffer { node, .. } => Class::WARNING.about(SubjectKind::Node, node),
            Self::ServicesParted { service, .. } | Self::ImpossibleVip { service, .. } => {
                Class::WARNING.about(SubjectKind::Service, service)
            }
            Self::SecretReplaced
            | Self::TooManyPeers
            | Self::RecordsNotRewritten { .. }
            | Self::Overloaded => Class::WARNING,
            Self::CreatedTwice { object, .. } => match object {
                Named::Service(name) => Class::WARNING.about(SubjectKind::Service, name),
                Named::Name(name) => Class::WARNING.about(SubjectKind::Name, name),
                Named::Network(name) => Class::WARNING.about(SubjectKind::Network, name),
                Named::Rule(rule) => Class::WARNING.about(SubjectKind::Rule, rule),
            },
        }
    }

    fn remedy(&self) -> Option<ShellCommand> {
        match self {
            Self::Removed { .. } | Self::LetInByRemoved { .. } | Self::LeftOut => {
                Some(command!("weft reset"))
            }
            Self::NetworkNearlyFull { .. } => Some(command!("weft network create NAME --size /16")),
            Self::NetworkGone { endpoint, .. } => Some(command!("weft detach {}", endpoint)),
            _ => None,
        }
    }
}

impl fmt::Display for ClusterWarning {
    #[expect(clippy::too_many_lines, reason = "a table with one text per warning")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClusterWarning::CloneSuspected { node } => write!(
                f,
                "node {node} seems to run twice, from a copied disk or virtual machine. On the \
                 copy: weft down, then weft reset. On the original: weft restart. To end this warning \
                 afterwards, on this host: weft restart"
            ),
            ClusterWarning::CloneOfThisNode { node } => write!(
                f,
                "node {node} runs twice, from a copied disk or virtual machine; the other nodes \
                 talk to the one that started last. On the copy: weft down, then weft reset. On \
                 the original: weft restart"
            ),
            ClusterWarning::CloneWrites { node } => {
                write!(
                    f,
                    "{} runs twice, probably from a copied disk: another process writes with its key",
                    node.id
                )
            }
            ClusterWarning::RosterForked { issuer, index } => write!(
                f,
                "{} made two different roster records with number {index}: its key is in two \
                 places, or it invited hosts from an old disk. Remove it; for the only \
                 administrator, see backups.md of the manual",
                issuer.id
            ),
            ClusterWarning::RosterOtherKeys { issuer, subject } => write!(
                f,
                "{} admits {} with other keys than it has",
                issuer.id, subject.id
            ),
            ClusterWarning::GrantsUnconfirmed { node } => write!(
                f,
                "the worker {node} could take back addresses that it gave to other hosts, because \
                 this host has no room to confirm more; replace that worker, or add a host that \
                 may invite"
            ),
            ClusterWarning::KeyMismatch { node } => write!(
                f,
                "{node} has signed another key than it was admitted with, so it or the host that \
                 admitted it is compromised; see: weft node ls"
            ),
            ClusterWarning::SecretReplaced => write!(
                f,
                "this host has replaced the cluster's secret again, because a split or a removal \
                 had undone the last replacement; create new invitations with: weft token"
            ),
            ClusterWarning::Overloaded => write!(
                f,
                "this host is overloaded: weft gets too little CPU time, so it notices failures \
                 of other hosts later; check the load, swapping and CPU quotas"
            ),
            ClusterWarning::PeerDeaf { node } => write!(
                f,
                "packets of {node} arrive, but it answers none of this host's; check that the \
                 firewalls on the way to it admit weft's port"
            ),
            ClusterWarning::PacketLoss { node, percent } => write!(
                f,
                "packet loss: {percent} % of the echo requests to {node} got no reply; check the \
                 network between the hosts: {}",
                command!("weft path {}", node)
            ),
            ClusterWarning::TooManyPeers => {
                write!(f, "this host can't have more than 4,094 peers")
            }
            ClusterWarning::RecordsNotRewritten { why } => {
                write!(f, "this host's records could not be rewritten: {why}")
            }
            ClusterWarning::ObjectsLost {
                node,
                records,
                objects,
            } => {
                write!(
                    f,
                    "the removal of {node} voided {records} of its last records, because this host \
                     has no room or no right to copy them; set these again: {}",
                    objects.join("; ")
                )
            }
            ClusterWarning::Removed { by } => write!(
                f,
                "{by} removed this node from the cluster; to rejoin, run `weft reset` and join \
                 with a new token"
            ),
            ClusterWarning::LetInByRemoved { by } => write!(
                f,
                "this node joined through {by}, which had been removed from the cluster, so the \
                 other nodes reject it; to join, run `weft reset` and use a new token"
            ),
            ClusterWarning::LeftOut => write!(
                f,
                "this node joined through a node that ran twice and has been removed, so the other \
                 nodes reject it; to join, run `weft reset` and use a new token"
            ),
            ClusterWarning::NetworkNearlyFull { network, net } => write!(
                f,
                "network \"{network}\" ({net}) is nearly full: at most a fifth of its addresses \
                 are free; remove the containers that you no longer need, or use a larger \
                 network (weft network create, or an ipam subnet in a Compose file)"
            ),
            ClusterWarning::NetworkGone {
                endpoint,
                names,
                ip,
                node,
                network,
            } => {
                match names.first() {
                    Some(name) => name.fmt(f)?,
                    None => endpoint.fmt(f)?,
                }
                write!(
                    f,
                    " ({ip}, on {node}) is in network \"{network}\", which was removed while this \
                     host was disconnected: it is reachable only through services; detach it and \
                     attach it again"
                )
            }
            ClusterWarning::AddressTaken {
                endpoint,
                names,
                old,
                ip,
                owner,
            } => {
                let names: Vec<&str> = names.iter().map(Label::as_str).collect();
                let which = if names.is_empty() {
                    endpoint.to_string()
                } else {
                    names.join(", ")
                };
                write!(
                    f,
                    "the address of {which} changed from {old} to {ip}: node {owner} took over \
                     {old} while the nodes were disconnected"
                )
            }
            ClusterWarning::CreatedTwice { object, kept, lost } => write!(
                f,
                "{object} was created twice, at the same moment or while the nodes were \
                 disconnected: the one of node {kept} is in effect, the one of node {lost} is \
                 not; update or remove it to resolve this"
            ),
            ClusterWarning::ServicesParted {
                first,
                service,
                old,
                vip,
            } => write!(
                f,
                "services \"{first}\" and \"{service}\" had the same virtual address, {old}: \
                 \"{service}\" now has {vip}"
            ),
            ClusterWarning::ImpossibleVip { service, vip } => write!(
                f,
                "service \"{service}\" is ignored: its record has the virtual address {vip}, which \
                 no service can have; remove it and create it again"
            ),
            ClusterWarning::ClockWrong { node, ahead } => write!(
                f,
                "the clock of {node} is {}; correct it there, for example with NTP: timedatectl \
                 set-ntp true (until then weft uses the other nodes' clocks)",
                clock_offset(*ahead)
            ),
            ClusterWarning::ClocksDiffer { node, ahead } => write!(
                f,
                "the clock of {node} is {} if this host's is right; correct the wrong one, for \
                 example with NTP: timedatectl set-ntp true",
                clock_offset(*ahead)
            ),
        }
    }
}

/// Formats a difference in the largest unit of which there are at least two.
fn clock_offset(ahead: i64) -> String {
    const UNITS: [(u64, &str); 4] = [
        (365 * 86_400, "years"),
        (86_400, "days"),
        (3600, "hours"),
        (60, "minutes"),
    ];

    let seconds = ahead.unsigned_abs();
    let unit = UNITS.iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.copied().unwrap_or((1, "seconds"));
    let side = if ahead < 0 { "behind" } else { "ahead" };
    format!("{} {name} {side}", (seconds + unit / 2) / unit)
}
