//! Schedulers. Each one fills a table of slots with backends, and says how the kernel picks the slot
//! of a new connection.

pub(crate) mod hash;
pub(crate) mod least_connections;
pub(crate) mod maglev;
mod round_robin;
mod source;

use std::net::Ipv4Addr;
use std::sync::Arc;

use weft_model::NodeId;
use weft_model::objects::Scheduler;
use weft_model::service_map::PacketHash;

use crate::frontend::Frontend;

/// How the kernel picks a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pick {
    /// All hosts pick the same slot for a packet.
    Hash(PacketHash),
    /// Each host goes through the slots in their order.
    InTurn,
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
    pub(crate) host: NodeId,
}

pub(crate) fn schedule(scheduler: Scheduler, pool: Pool<'_>) -> Schedule {
    match scheduler {
        Scheduler::Hash => hash::schedule(pool),
        // Least connections is round robin behind a `CatchUp`.
        Scheduler::RoundRobin | Scheduler::LeastConnections => round_robin::schedule(pool),
        Scheduler::Source => source::schedule(pool),
    }
}

#[cfg(test)]
mod tests;
