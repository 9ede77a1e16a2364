//! Schedulers. Each one fills a table of slots with backends, and says how the kernel picks the slot
//! of a new connection.

pub(crate) mod hash;
mod maglev;

use std::net::Ipv4Addr;
use std::sync::Arc;

use weft_model::service_map::PacketHash;

use crate::frontend::Frontend;

/// How the kernel picks a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pick {
    /// All hosts pick the same slot for a packet.
    Hash(PacketHash),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub pick: Pick,
    /// The backend of each slot. Never empty.
    pub slots: Arc<[Ipv4Addr]>,
}

/// The input of a scheduler.
#[derive(Clone, Copy)]
pub(crate) struct Pool<'a> {
    pub(crate) at: Frontend,
    /// At least one backend, sorted by address. No share is 0.
    pub(crate) shares: &'a [(Ipv4Addr, u16)],
    pub(crate) has_affinity: bool,
}
