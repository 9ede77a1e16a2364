//! Relays datagrams between members that can't reach each other. The sender passes them to the
//! relay inside its session with it, and the relay passes them on inside its session with the
//! recipient. They are encrypted between sender and recipient: the relay learns only who
//! communicates with whom, and how much.
//!
//! A path has one relay, or two if no single member reaches both sides: the first one passes on to
//! the one through which it reaches the recipient itself. There are never more than two, whatever
//! the paths of others are.

use std::time::Duration;

use super::drops::DropReason;
use super::link::Link;
use super::{SessionEvent, Sessions, Trust};
use crate::path::headers;
use weft_model::path::Path;
use weft_model::wire::{FrameKind, RelayHead};
use weft_model::{NodeId, Now};

impl Sessions {
    /// Carries out [`SessionEvent::Relay`].
    pub fn relay(
        &mut self,
        now: Now,
        by: &NodeId,
        to: &NodeId,
        datagram: &[u8],
        out: &mut Vec<SessionEvent>,
    ) {
        let head = RelayHead::first(to);
        let is_sent = self.pass(now, by, head, datagram, out);
        if !is_sent {
            self.registry.drops.count(DropReason::Unsendable);
        }
    }

    /// Encrypts a relayed datagram for `next`, which must have a direct path.
    fn pass(
        &mut self,
        now: Now,
        next: &NodeId,
        head: RelayHead,
        datagram: &[u8],
        out: &mut Vec<SessionEvent>,
    ) -> bool {
        let Some(link) = self.links.get_mut(next) else {
            return false;
        };
        let is_direct = link
            .paths
            .transit()
            .is_some_and(|path| path.direct().is_some());
        if !is_direct {
            return false;
        }

        link.send_frame(
            now,
            FrameKind::Relay,
            &head.with(datagram),
            &mut self.registry,
            out,
        )
    }

    /// Handles a datagram from a relay: it is for this node, or to be passed on.
    pub(super) fn on_relayed(
        &mut self,
        now: Now,
        via: NodeId,
        body: &[u8],
        trust: &mut impl Trust,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let (head, datagram) = RelayHead::split(body).ok_or(DropReason::BadFrame)?;
        if head.is_for(&self.registry.me) {
            let mut datagram = datagram.to_vec();
            self.handle_datagram(now, Path::Relayed(via), &mut datagram, trust, out);
            return Ok(());
        }

        if !self.config.relay || !trust.may_relay(&self.registry.me) {
            return Err(DropReason::NotRelayed);
        }
        let to = self
            .linked()
            .find(|peer| head.is_for(peer))
            .ok_or(DropReason::NotRelayed)?;
        let path = self.links.get(&to).and_then(|link| {
            link.current.as_ref()?;
            link.paths.transit()
        });
        let Some(path) = path else {
            self.dial_for_other(now, &to, trust, out);
            return Err(DropReason::NotRelayed);
        };

        let next = path.onward(to, head, &via).ok_or(DropReason::NotRelayed)?;
        if self.pass(now, &next, head.next(), datagram, out) {
            Ok(())
        } else {
            Err(DropReason::Unsendable)
        }
    }

    /// Starts a handshake because another member wants to reach `peer` through this node.
    pub(crate) fn dial_for_other(
        &mut self,
        now: Now,
        peer: &NodeId,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        let Some(link) = self.link(now, *peer) else {
            return;
        };
        if link.current.is_some() {
            return;
        }

        let may_use_relays = !trust.is_large() && !link.is_unreachable;
        if may_use_relays {
            self.dial(now, peer, trust, out);
        } else if link.dial.is_none() {
            self.dial(now, peer, trust, out);
            if let Some(dial) = self.links.get_mut(peer).and_then(|link| link.dial.as_mut()) {
                dial.is_for_other = true;
            }
        }
    }

    /// Whether a datagram may have come along this path. A datagram through a member without the
    /// right to relay is dropped, and nothing is sent along that path.
    pub(super) fn is_permitted_path(&mut self, from: Path, trust: &impl Trust) -> bool {
        let is_open = from.relay().is_none_or(|by| trust.may_relay(&by));
        if !is_open {
            self.registry.drops.count(DropReason::NotRelayed);
        }
        is_open
    }

    /// Members that can relay to `peer`: they have the right and a direct path. Nearest first.
    pub(super) fn relays_for(&self, peer: &NodeId, trust: &impl Trust) -> Vec<NodeId> {
        let reach = self
            .links
            .get(peer)
            .map_or(Duration::MAX, |link| link.paths.relay_reach());
        let mut relays: Vec<_> = self
            .links
            .active()
            .filter(|link| link.peer != *peer && !link.silent && trust.may_relay(&link.peer))
            .filter(|link| {
                link.current
                    .as_ref()
                    .is_some_and(|live| live.capabilities.relay)
            })
            .filter(|link| {
                link.paths
                    .transit()
                    .is_some_and(|path| path.direct().is_some())
            })
            .filter(|link| link.paths.shortest() <= Some(reach))
            .map(|link| (link.rtt(), link.peer))
            .collect();
        relays.sort();
        relays.into_iter().map(|(_, peer)| peer).collect()
    }

    /// Limits relayed paths to what the path to the relay can carry.
    pub(super) fn measure_relayed(&mut self, out: &mut Vec<SessionEvent>) {
        let relayed: Vec<(NodeId, NodeId)> = self
            .links
            .active()
            .filter_map(|link| Some((link.peer, link.paths.current()?.relay()?)))
            .collect();

        for (peer, by) in relayed {
            let capacity = self.links.get(&by).and_then(Link::relay_capacity);
            let path = Path::Relayed(by);
            if let (Some(capacity), Some(link)) = (capacity, self.links.get_mut(&peer)) {
                link.set_ceiling(path, capacity.saturating_add(headers(path)), out);
            }
        }
    }

    /// Offers relays to the links that need one.
    pub(super) fn offer_relays(
        &mut self,
        now: Now,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        let wanting: Vec<NodeId> = self
            .links
            .active()
            .filter(|link| link.wants_relay(now) && !link.waits_for_network(now, &self.registry))
            .map(|link| link.peer)
            .collect();

        for peer in wanting {
            let relays = self.relays_for(&peer, trust);
            if let Some(link) = self.links.get_mut(&peer) {
                link.offer_relays(now, relays, &mut self.registry);
                if link.dial.is_some() {
                    out.push(SessionEvent::Unreached { peer });
                }
            }
        }
    }

    /// Prefers these members as relays to `peer`, because they have sessions with it. Starts
    /// handshakes with them if necessary.
    pub(crate) fn introduce(
        &mut self,
        now: Now,
        peer: &NodeId,
        mut relays: Vec<NodeId>,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        relays.retain(|relay| trust.may_relay(relay));
        for relay in &relays {
            if self.link(now, *relay).is_some_and(|l| l.current.is_none()) {
                self.dial(now, relay, trust, out);
            }
        }

        let mut nearest = self.relays_for(peer, trust);
        nearest.retain(|relay| !relays.contains(relay));
        relays.append(&mut nearest);
        if let Some(link) = self.links.get_mut(peer) {
            link.paths.set_relays(&relays);
        }
    }
}
