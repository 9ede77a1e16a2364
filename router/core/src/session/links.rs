//! The links to all peers. In a large cluster most are at rest: they only remember addresses and
//! handshake counters, and are kept apart so that timers don't have to visit them.

use std::collections::BTreeMap;

use super::link::Link;
use super::registry::Registry;
use weft_model::{NodeId, Now, PeerNumber};

/// Most links of a node.
const MAX_LINKS: usize = PeerNumber::MAX.0 as usize;

/// INVARIANT: a peer is in at most one of both maps, and links in `resting` are [at
/// rest](Link::is_at_rest).
#[derive(Default)]
pub(super) struct Links {
    active: BTreeMap<NodeId, Box<Link>>,
    resting: BTreeMap<NodeId, Box<Link>>,
}

impl Links {
    /// Returns the link to `peer`, which is created if necessary.
    pub(super) fn open(
        &mut self,
        peer: NodeId,
        registry: &Registry,
        now: Now,
    ) -> Option<&mut Link> {
        if self.get(&peer).is_none() && self.len() < MAX_LINKS && peer != registry.me {
            let link = Box::new(Link::new(peer, registry, now));
            self.active.insert(peer, link);
        }
        self.get_mut(&peer)
    }

    pub(super) fn get(&self, peer: &NodeId) -> Option<&Link> {
        let link = self.active.get(peer).or_else(|| self.resting.get(peer));
        link.map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, peer: &NodeId) -> Option<&mut Link> {
        if !self.active.contains_key(peer) {
            self.active.insert(*peer, self.resting.remove(peer)?);
        }
        self.active.get_mut(peer).map(Box::as_mut)
    }

    pub(super) fn remove(&mut self, peer: &NodeId) {
        self.active.remove(peer);
        self.resting.remove(peer);
    }

    /// All links with a session or a handshake, and perhaps some at rest.
    pub(super) fn active(&self) -> impl Iterator<Item = &Link> {
        self.active.values().map(Box::as_ref)
    }

    pub(super) fn active_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.active.values_mut().map(Box::as_mut)
    }

    /// The peers of all links.
    pub(super) fn peers(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.active.keys().chain(self.resting.keys()).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.active.len() + self.resting.len()
    }

    /// Sets links aside that are at rest, and deletes those without addresses.
    pub(super) fn tidy(&mut self) {
        let at_rest: Vec<NodeId> = self
            .active()
            .filter(|link| link.is_at_rest())
            .map(|link| link.peer)
            .collect();

        for peer in at_rest {
            if let Some(link) = self.active.remove(&peer)
                && !link.paths.is_empty()
            {
                self.resting.insert(peer, link);
            }
        }
    }
}
