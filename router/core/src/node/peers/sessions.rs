//! Sends messages to peers, and keeps track of their sessions.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Peers;
use crate::crypto::Random;
use crate::node::changes::Changes;
use crate::roster::Roster;
use crate::secrets::Secrets;
use crate::session::transport::Transport;
use crate::sync::roster_frame;
use crate::vm::VmGeneration;
use weft_model::objects::{Prefer, Service};
use weft_model::path::Path;
use weft_model::wire::Message;
use weft_model::{NodeId, Now};

impl Peers {
    pub(in crate::node) fn handle_datagram(
        &mut self,
        now: Now,
        from: Path,
        bytes: &mut [u8],
        roster: &mut Roster,
    ) {
        self.sessions
            .handle_datagram(now, from, bytes, roster, &mut self.events.sessions);
    }

    /// Drops the datagram if it is a handshake and this node is far behind. Returns whether it did.
    pub(in crate::node) fn shed_handshake(&mut self, now: Now, bytes: &[u8]) -> bool {
        self.membership.is_backlogged(now) && self.sessions.shed_handshake(bytes)
    }

    /// Sends a message, unless the node is no member.
    pub(in crate::node) fn send(
        &mut self,
        now: Now,
        to: &NodeId,
        message: &Message,
        roster: &Roster,
    ) {
        if roster.is_member(to) {
            self.sessions
                .send(now, to, message, roster, &mut self.events.sessions);
        }
    }

    pub(in crate::node) fn seek(
        &mut self,
        now: Now,
        to: &NodeId,
        hello: &Message,
        roster: &Roster,
    ) {
        self.sessions
            .seek(now, to, hello, roster, &mut self.events.sessions);
    }

    pub(in crate::node) fn relay(&mut self, now: Now, by: &NodeId, to: &NodeId, datagram: &[u8]) {
        self.sessions
            .relay(now, by, to, datagram, &mut self.events.sessions);
    }

    /// Sends a removed node the record of its removal, if a session with it still exists.
    pub(in crate::node) fn notify_removed(&mut self, now: Now, id: &NodeId, roster: &Roster) {
        if self.sessions.peers().any(|session| session.peer == *id)
            && let Some(above) = roster.removed_above(id)
            && let Some(record) = roster.revocation(&above)
        {
            let message = Message::Sync(roster_frame(record));
            self.sessions
                .send(now, id, &message, roster, &mut self.events.sessions);
        }
    }

    /// Measures the distances to peers for later views, if one of these services needs them.
    pub(in crate::node) fn measure_distances_for(&mut self, services: &[Arc<Service>]) {
        let is_needed = services.iter().any(|one| one.prefers() == Prefer::Near);
        self.sessions.set_needs_distances(is_needed);
    }

    pub(in crate::node) fn renew_session(&mut self, now: Now, peer: &NodeId) {
        self.sessions.renew(now, peer);
    }

    pub(in crate::node) fn close_session(&mut self, peer: &NodeId) {
        self.sessions.close_session(peer, &mut self.events.sessions);
    }

    pub(in crate::node) fn close_all_sessions(&mut self) {
        let peers: Vec<NodeId> = self.sessions.peers().map(|session| session.peer).collect();
        for peer in peers {
            self.close_session(&peer);
        }
    }

    pub(in crate::node) fn on_session_lost(
        &mut self,
        now: Now,
        peer: NodeId,
        changes: &mut Changes,
    ) {
        self.reflexive.forget(&peer);
        self.sessions
            .lose_relay(now, &peer, &mut self.events.sessions);

        // Without a session nothing shows whether the peer answers. Membership goes on
        // checking it.
        self.set_silent(peer, false, changes);
        changes.mark_tunnels();
        self.update_rtts();
    }

    pub(in crate::node) fn rekey(
        &mut self,
        now: Now,
        random: Random,
        vm: VmGeneration,
        roster: &Roster,
    ) {
        self.sessions
            .rekey_all(now, random, vm, roster, &mut self.events.sessions);
    }

    pub(in crate::node) fn set_secrets(&mut self, secrets: &Secrets) {
        self.sessions.set_secrets(secrets);
    }

    pub(in crate::node) fn add_receiver(&mut self, transport: Arc<Transport>) {
        self.receivers.insert(transport.local_index(), transport);
    }

    pub(in crate::node) fn remove_receiver(&mut self, local_index: u32) {
        self.receivers.remove(&local_index);
    }

    /// Number of sessions that still accept packets, of all peers.
    pub(in crate::node) fn receiver_count(&self) -> usize {
        self.receivers.len()
    }

    pub(in crate::node) fn receivers_by_peer(&self) -> BTreeMap<NodeId, Vec<Arc<Transport>>> {
        let mut by_peer: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for transport in self.receivers.values() {
            let of_peer = by_peer.entry(transport.peer()).or_default();
            of_peer.push(transport.clone());
        }
        by_peer
    }
}
