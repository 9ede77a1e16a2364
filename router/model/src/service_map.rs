//! The table of services as data. weft-lb decides its contents, and weft-kernel writes them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::AddressPlan;
use crate::objects::{PublishedAt, ServiceKey};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderField {
    SourceAddress,
    SourcePort,
}

/// The kernel's `jhash` over fields of a connection's first packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketHash {
    /// Each field occurs at most once.
    pub fields: &'static [HeaderField],
    pub seed: u32,
}

/// Port of the backends, and the backend of each slot. There is at least one slot.
pub type Slots = (u16, Arc<[Ipv4Addr]>);

/// Wanted contents of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceMap {
    pub plan: AddressPlan,
    /// Whether services also have IPv6 addresses.
    pub ipv6: bool,
    /// Chooses the slot of a connection.
    pub hash: PacketHash,
    /// Mark bits that `inet weft` sets on the first packet of a connection that may be for a
    /// service. Packets without them are not translated. So a table that an older version of weft
    /// finds and ignores has no effect.
    pub asks_vip: u32,
    /// The same for connections from containers to the host's own addresses.
    pub asks_host: u32,
    /// Backends of each service port.
    pub fronts: BTreeMap<ServiceKey, Slots>,
    /// Published ports at the host's addresses, with the service port that each stands for.
    pub published: BTreeMap<PublishedAt, ServiceKey>,
}
