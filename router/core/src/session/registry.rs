//! State that all links of a node share: random generator, session indices, budget, drop counters.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use super::budget::{Budget, Cost, Measuring, Urgency};
use super::drops::Drops;
use super::link::Live;
use super::{SessionConfig, SessionEvent};
use crate::crypto::Random;
use weft_model::{NodeId, Now};

/// Marks the indices of sessions with joining nodes.
pub(super) const JOIN_BIT: u32 = 1 << 31;

/// Largest reserved index. The index is also the session's SPI for ESP, and RFC 4303 §2.1 reserves
/// the first 256.
const RESERVED: u32 = 255;

/// Extra time for replies, per step of [`Registry::stretch`].
const GRACE: Duration = Duration::from_millis(400);

pub(super) struct Registry {
    pub(super) me: NodeId,
    pub(super) random: Random,
    pub(super) drops: Drops,
    /// Trusted underlay networks.
    pub(super) trusted: Arc<[IpNet]>,
    /// This host's global addresses.
    pub(super) own: Vec<IpAddr>,
    /// Factor by which this host slows down because it is overloaded; normally 1.
    pub(super) stretch: u32,
    /// All peers fell silent a few seconds ago.
    pub(super) is_isolated: bool,
    pub(super) budget: Budget,
    pub(super) measuring: Measuring,
    /// See [`SessionConfig::detours`].
    pub(super) detours: bool,
    /// See [`SessionConfig::repair`].
    pub(super) repair: bool,
    /// A service prefers near backends, so idle links measure their round trip too.
    pub(super) needs_distances: bool,
    indices: BTreeMap<u32, NodeId>,
}

impl Registry {
    pub(super) fn new(me: NodeId, random: Random, config: &SessionConfig) -> Self {
        Self {
            me,
            random,
            drops: Drops::default(),
            trusted: config.trusted_subnets.as_slice().into(),
            own: Vec::new(),
            stretch: 1,
            is_isolated: false,
            budget: Budget::default(),
            measuring: Measuring::default(),
            detours: config.detours,
            repair: config.repair,
            needs_distances: false,
            indices: BTreeMap::new(),
        }
    }

    /// Returns whether the host's budget permits this datagram.
    pub(super) fn spend(&mut self, now: Now, cost: Cost, urgency: Urgency) -> bool {
        self.budget.spend(now, cost, urgency, self.stretch)
    }

    /// Time that a reply may wait on this host before it is read.
    pub(super) fn grace(&self) -> Duration {
        GRACE * (self.stretch - 1)
    }

    /// A new, unpredictable index for a session with `peer`.
    pub(super) fn draw(&mut self, peer: NodeId) -> u32 {
        loop {
            let index = self.random.u64() as u32 & !JOIN_BIT;
            if index > RESERVED && !self.indices.contains_key(&index) {
                self.indices.insert(index, peer);
                return index;
            }
        }
    }

    pub(super) fn peer(&self, index: u32) -> Option<NodeId> {
        self.indices.get(&index).copied()
    }

    pub(super) fn release(&mut self, index: u32) {
        self.indices.remove(&index);
    }

    pub(super) fn retire(&mut self, live: &Live, out: &mut Vec<SessionEvent>) {
        let local_index = live.transport.local_index();
        self.release(local_index);
        out.push(SessionEvent::Retired { local_index });
    }
}
