//! The objects of the cluster. Each has a module with the request to create it, its stored form,
//! and its form in answers. This module has what they share: kinds of records, keys, and values,
//! which consist of a version byte and bincode.
//!
//! New fields are appended to a value, because readers ignore the rest. An unknown version of a
//! value, or an unknown variant of an enum, makes the object invisible, and so needs a [`Level`].

mod binding;
mod closed_ports;
mod conflict;
mod details;
mod device;
mod drain;
mod endpoint;
mod entry;
mod external;
mod groups;
mod health;
mod home;
mod host_ports;
mod instance;
mod kind;
mod level;
mod limits;
mod name;
mod network;
mod node;
mod placement;
mod policy;
mod project;
mod qualified_name;
mod reservation;
mod service;
mod space;
mod spelling;
mod sweep;
mod theft;
mod version;
mod write_error;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use binding::*;
pub use closed_ports::*;
pub use conflict::*;
pub use details::*;
pub use device::*;
pub use drain::*;
pub use endpoint::*;
pub use entry::*;
pub use external::*;
pub use groups::*;
pub use health::*;
pub use home::*;
pub use host_ports::*;
pub use instance::{Instance, Run};
pub use kind::{Kind, Scope};
pub use level::*;
pub use limits::*;
pub use name::*;
pub use network::*;
pub use node::*;
pub use placement::{Count, Data, HostList, ListRole, Placement, Turn};
pub use policy::*;
pub use project::*;
pub use qualified_name::*;
pub use reservation::*;
pub use service::*;
pub use space::*;
pub use spelling::Spelling;
pub use sweep::Sweep;
pub use theft::*;
pub use version::{Image, Settings, Version};
pub use write_error::WriteError;

use crate::wire;
use crate::{AddressPlan, Label, NodeId, Secret};

/// The value of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Object {
    NodeInfo(NodeInfo),
    Endpoint(Endpoint),
    Grant(Grant),
    Confirmation(Confirmation),
    Service(ServiceRecord),
    ServiceExtras(ServiceExtras),
    Name(ManualName),
    MoreAddresses(MoreAddresses),
    Network(Network),
    NetworkExtras(NetworkExtras),
    Rule(Rule),
    /// The key of a WireGuard device that no host may serve.
    RevokedKey(PublicKey),
    /// The cluster's newest secret.
    Secret(Secret<32>),
    /// Fingerprint of the newest secret that the writer accepts.
    AcceptedSecret([u8; 8]),
    PublishConflict(PublishConflict),
    Voters(Voters),
    Vote(Vote),
    Sweep(Sweep),
    PendingRemoval(PendingRemoval),
    TokenUses(TokenUses),
    ProjectPart(ProjectPart),
    ProjectHomes(ProjectHomes),
    ProjectFile(ProjectFile),
    Placement(Placement),
    Turn(Turn),
    Instance(Instance),
    PortReservation(PortReservation),
    ClosedPorts(ClosedPorts),
    /// The writer's public X25519 key.
    NoiseKey([u8; 32]),
    Inventory(Inventory),
    /// The writer replaces the cluster's secret once this stolen node is removed.
    PendingRekey(NodeId),
}

/// An object about this host that the daemon decides about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Announcement {
    Project(ProjectPart),
    Homes(ProjectHomes),
    File(ProjectFile),
    Placement(Placement),
    Turn(Turn),
    Instance(Instance),
    Port(PortReservation),
    Closed(ClosedPorts),
}

impl From<Announcement> for Object {
    fn from(announcement: Announcement) -> Self {
        match announcement {
            Announcement::Project(part) => Object::ProjectPart(part),
            Announcement::Homes(part) => Object::ProjectHomes(part),
            Announcement::File(part) => Object::ProjectFile(part),
            Announcement::Placement(one) => Object::Placement(one),
            Announcement::Turn(turn) => Object::Turn(turn),
            Announcement::Instance(one) => Object::Instance(one),
            Announcement::Port(reservation) => Object::PortReservation(reservation),
            Announcement::Closed(closed) => Object::ClosedPorts(closed),
        }
    }
}

/// State of a cluster-wide object that its writer knew. It distinguishes an edit from a second
/// creation with the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Time and creator of the object. Edits keep them.
    pub born: Birth,
    /// Records of other writers with this key that the writer knew: first bytes of the writer's id,
    /// and sequence.
    pub covers: Vec<([u8; 8], u64)>,
}

impl Object {
    pub fn kind(&self) -> Kind {
        match self {
            Object::NodeInfo(_) => Kind::NODE_INFO,
            Object::Endpoint(_) => Kind::ENDPOINT,
            Object::Grant(_) | Object::Confirmation(_) => Kind::GRANT,
            Object::Service(_) => Kind::SERVICE,
            Object::ServiceExtras(_) => Kind::SERVICE_EXTRAS,
            Object::Name(_) => Kind::NAME,
            Object::MoreAddresses(_) => Kind::MORE_ADDRESSES,
            Object::Network(_) => Kind::NETWORK,
            Object::NetworkExtras(_) => Kind::NETWORK_EXTRAS,
            Object::Rule(rule) => rule.kind(),
            Object::RevokedKey(_) => Kind::REVOKED_KEY,
            Object::Secret(_) => Kind::SECRET,
            Object::AcceptedSecret(_) => Kind::ACCEPTED_SECRET,
            Object::PublishConflict(_) => Kind::PUBLISH_CONFLICT,
            Object::Voters(_) => Kind::VOTERS,
            Object::Vote(_) => Kind::VOTE,
            Object::Sweep(_) => Kind::SWEEP,
            Object::PendingRemoval(_) => Kind::PENDING_REMOVAL,
            Object::TokenUses(_) => Kind::TOKEN_USES,
            Object::ProjectPart(_) => Kind::PROJECT_PART,
            Object::ProjectHomes(_) => Kind::PROJECT_HOMES,
            Object::ProjectFile(_) => Kind::PROJECT_FILE,
            Object::Placement(_) => Kind::PLACEMENT,
            Object::Turn(_) => Kind::TURN,
            Object::Instance(_) => Kind::INSTANCE,
            Object::PortReservation(_) => Kind::PORT_RESERVATION,
            Object::ClosedPorts(_) => Kind::CLOSED_PORTS,
            Object::NoiseKey(_) => Kind::NOISE_KEY,
            Object::Inventory(_) => Kind::INVENTORY,
            Object::PendingRekey(_) => Kind::PENDING_REKEY,
        }
    }

    /// Key among the records of its kind.
    pub fn key(&self) -> Vec<u8> {
        match self {
            Object::NodeInfo(_)
            | Object::Secret(_)
            | Object::AcceptedSecret(_)
            | Object::NoiseKey(_) => Vec::new(),
            Object::Endpoint(e) => endpoint_key(&e.id),
            Object::Grant(g) => grant_key(g),
            Object::Confirmation(confirmation) => confirmation.key(),
            Object::Service(s) => label_key(&s.name),
            Object::ServiceExtras(s) => label_key(&s.name),
            Object::Name(n) => n.name.key(),
            Object::MoreAddresses(n) => n.name.key(),
            Object::Network(n) => label_key(&n.name),
            Object::NetworkExtras(n) => label_key(&n.name),
            Object::Rule(rule) => rule.key(),
            Object::RevokedKey(key) => key.0.to_vec(),
            Object::PublishConflict(c) => c.key(),
            // Only the last two sets are ever needed.
            Object::Voters(v) => vec![(v.version % 2) as u8],
            Object::Vote(v) => v.subject.0.to_vec(),
            Object::Sweep(sweep) => vec![sweep.part],
            Object::PendingRemoval(removal) => removal.subject.0.to_vec(),
            Object::TokenUses(uses) => vec![uses.group],
            Object::ProjectPart(part) => part.key(),
            Object::ProjectHomes(part) => part.key(),
            Object::ProjectFile(part) => part.key(),
            Object::Placement(one) => one.key(),
            Object::Turn(turn) => turn.key(),
            Object::Instance(one) => one.key(),
            Object::PortReservation(reservation) => reservation.key(),
            Object::ClosedPorts(closed) => closed.key(),
            Object::Inventory(inventory) => inventory.key(),
            Object::PendingRekey(subject) => subject.0.to_vec(),
        }
    }

    /// Number of the network, for the record's header.
    pub fn network_number(&self, plan: &AddressPlan) -> u16 {
        match self {
            Object::Endpoint(e) => plan.network_number(e.ip),
            Object::Service(s) => plan.network_number(s.vip),
            Object::Network(n) => plan.network_number(n.net.network()),
            _ => 0,
        }
    }

    pub fn encode(&self, lineage: Lineage) -> Vec<u8> {
        let kind = self.kind();
        match self {
            Object::NodeInfo(v) => [versioned(kind, &v.stored()), v.tail()].concat(),
            Object::Endpoint(v) => versioned(kind, &v.stored()),
            Object::Grant(v) => versioned(kind, v),
            Object::Confirmation(v) => wire::encode(&(Confirmation::VERSION, v)),
            Object::PublishConflict(v) => versioned(kind, v),
            Object::Voters(v) => versioned(kind, v),
            Object::Vote(v) => versioned(kind, v),
            Object::Sweep(v) => versioned(kind, &v.stored()),
            Object::PendingRemoval(v) => versioned(kind, v),
            Object::TokenUses(v) => versioned(kind, v),
            Object::ProjectPart(v) => versioned(kind, v),
            Object::ProjectHomes(v) => versioned(kind, v),
            Object::ProjectFile(v) => [versioned(kind, v), v.tail()].concat(),
            Object::Placement(v) => versioned(kind, v),
            Object::Turn(v) => versioned(kind, v),
            Object::Instance(v) => versioned(kind, v),
            Object::PortReservation(v) => versioned(kind, v),
            Object::ClosedPorts(v) => versioned(kind, v),
            Object::NoiseKey(v) => versioned(kind, v),
            Object::Inventory(v) => versioned(kind, v),
            Object::PendingRekey(v) => versioned(kind, v),
            Object::Service(v) => versioned(kind, &(lineage, v)),
            Object::Name(v) => versioned(kind, &(lineage, v.stored())),
            Object::Network(v) => versioned(kind, &(lineage, v.stored())),
            Object::NetworkExtras(v) => {
                [versioned(kind, &(lineage, v.stored())), v.tail()].concat()
            }
            Object::Rule(v) => [versioned(kind, &(lineage, v.widened())), v.tail()].concat(),
            Object::RevokedKey(v) => versioned(kind, &(lineage, v.0)),
            Object::Secret(v) => versioned(kind, &(lineage, v.expose())),
            Object::AcceptedSecret(v) => versioned(kind, v),
            Object::MoreAddresses(v) => versioned(kind, &(&v.name, v.of, &v.ips)),
            Object::ServiceExtras(v) => [&[kind.version()], &v.encode()[..]].concat(),
        }
    }

    /// Decodes a value, and checks it against the record's header. `None` if this version can't
    /// read it.
    pub fn decode(
        kind: Kind,
        writer: &NodeId,
        key: &[u8],
        value: &[u8],
    ) -> Option<(Object, Lineage)> {
        let (object, lineage) = Self::decode_value(kind, key, value)?;
        let matches_header = object.kind() == kind && object.key() == key;
        (matches_header && object.is_valid_from(writer)).then_some((object, lineage))
    }

    fn decode_value(kind: Kind, key: &[u8], value: &[u8]) -> Option<(Object, Lineage)> {
        let object = match kind {
            Kind::NODE_INFO => {
                Object::NodeInfo(NodeInfo::decode(value.strip_prefix(&[kind.version()])?)?)
            }
            Kind::ENDPOINT => Object::Endpoint(Endpoint::read(read(kind, value)?)),
            Kind::GRANT => match value.strip_prefix(&[Confirmation::VERSION]) {
                Some(rest) => Object::Confirmation(wire::decode_start(rest).ok()?.0),
                None => Object::Grant(read(kind, value)?),
            },
            Kind::PUBLISH_CONFLICT => Object::PublishConflict(read(kind, value)?),
            Kind::VOTERS => Object::Voters(read(kind, value)?),
            Kind::VOTE => Object::Vote(read(kind, value)?),
            Kind::SWEEP => Object::Sweep(Sweep::read(&read(kind, value)?)?),
            Kind::PENDING_REMOVAL => Object::PendingRemoval(read(kind, value)?),
            Kind::TOKEN_USES => Object::TokenUses(read(kind, value)?),
            Kind::PROJECT_PART => Object::ProjectPart(read(kind, value)?),
            Kind::PLACEMENT => Object::Placement(read(kind, value)?),
            Kind::TURN => Object::Turn(read(kind, value)?),
            Kind::INSTANCE => Object::Instance(read(kind, value)?),
            Kind::PROJECT_HOMES => Object::ProjectHomes(read(kind, value)?),
            Kind::PROJECT_FILE => {
                Object::ProjectFile(ProjectFile::decode(value.strip_prefix(&[kind.version()])?)?)
            }
            Kind::PORT_RESERVATION => Object::PortReservation(read(kind, value)?),
            Kind::CLOSED_PORTS => Object::ClosedPorts(read(kind, value)?),
            Kind::NOISE_KEY => Object::NoiseKey(read(kind, value)?),
            Kind::INVENTORY => Object::Inventory(read(kind, value)?),
            Kind::PENDING_REKEY => Object::PendingRekey(read(kind, value)?),
            Kind::MORE_ADDRESSES => {
                let (name, of, ips) = read(kind, value)?;
                Object::MoreAddresses(MoreAddresses { name, of, ips })
            }
            Kind::ACCEPTED_SECRET => Object::AcceptedSecret(read(kind, value)?),
            Kind::SERVICE_EXTRAS => {
                let name = Label::parse(std::str::from_utf8(key).ok()?).ok()?;
                let value = value.strip_prefix(&[kind.version()])?;
                Object::ServiceExtras(ServiceExtras::decode(name, value)?)
            }
            _ => return Self::decode_with_lineage(kind, value),
        };
        Some((object, Lineage::default()))
    }

    /// Decodes the kinds whose value begins with a [`Lineage`].
    fn decode_with_lineage(kind: Kind, value: &[u8]) -> Option<(Object, Lineage)> {
        match kind {
            Kind::SERVICE => read(kind, value).map(|(l, v)| (Object::Service(v), l)),
            Kind::NAME => read(kind, value).map(|(l, v)| (Object::Name(ManualName::read(v)), l)),
            Kind::NETWORK => read(kind, value).map(|(l, v)| (Object::Network(Network::read(v)), l)),
            Kind::NETWORK_EXTRAS => {
                let value = value.strip_prefix(&[kind.version()])?;
                let ((lineage, extras), tail) = wire::decode_start(value).ok()?;
                Some((
                    Object::NetworkExtras(NetworkExtras::read(extras, tail)),
                    lineage,
                ))
            }
            Kind::RULE | Kind::EXTENDED_RULE => {
                let value = value.strip_prefix(&[kind.version()])?;
                let ((lineage, rule), tail): ((_, Rule), _) = wire::decode_start(value).ok()?;
                Some((Object::Rule(rule.with_tail(tail)), lineage))
            }
            Kind::REVOKED_KEY => {
                read(kind, value).map(|(l, v)| (Object::RevokedKey(PublicKey(v)), l))
            }
            Kind::SECRET => read(kind, value).map(|(l, v)| (Object::Secret(Secret::new(v)), l)),
            _ => None,
        }
    }

    /// Whether the value is consistent, and this node may write it.
    fn is_valid_from(&self, writer: &NodeId) -> bool {
        match self {
            Object::Endpoint(endpoint) => endpoint.node == *writer,
            Object::PublishConflict(conflict) => conflict.node == *writer,
            Object::Grant(grant) => grant.start <= grant.last,
            Object::Voters(voters) => voters.is_sound(),
            Object::Vote(vote) => vote.subject != *writer,
            _ => true,
        }
    }
}

/// Key of the record of a service, bound name or network.
pub fn label_key(name: &Label) -> Vec<u8> {
    name.as_str().as_bytes().to_vec()
}

pub fn checkpoint(floor: u64) -> Vec<u8> {
    versioned(Kind::CHECKPOINT, &floor)
}

/// Reads the value of a checkpoint.
pub fn read_checkpoint(value: &[u8]) -> Option<u64> {
    read(Kind::CHECKPOINT, value)
}

fn versioned<T: Serialize>(kind: Kind, value: &T) -> Vec<u8> {
    let mut bytes = vec![kind.version()];
    bytes.extend_from_slice(&wire::encode(value));
    bytes
}

/// Ignores fields at the end that a later version has added.
fn read<T: DeserializeOwned>(kind: Kind, bytes: &[u8]) -> Option<T> {
    let (version, rest) = bytes.split_first()?;
    if *version != kind.version() {
        return None;
    }
    wire::decode_start(rest).ok().map(|(value, _)| value)
}
