//! Passes on the events of the state machines until all buffers are empty.

use super::Cluster;
use crate::membership::MembershipEvent;
#[cfg(feature = "mutations")]
use crate::mutation::{self, Mutation};
use crate::node::io::Output;
use crate::node::peers::Sighting;
use crate::node::requests::Caller;
use crate::node::time::may_have_queued;
use crate::session::SessionEvent;
use crate::sync::{Stores, Sync, SyncEvent};
use weft_model::objects::Liveness;
use weft_model::warning::ClusterWarning;
use weft_model::wire::Message;
use weft_model::{NodeId, Now};

impl Cluster {
    /// Passes on events until there are none.
    pub(super) fn pump(&mut self, now: Now, out: &mut Vec<Output>) {
        loop {
            self.drain_events(now, out);
            if !self.peers.carriers().is_on() {
                break;
            }

            // If sessions or paths changed, the carriers may have new events.
            let tunnels_changed = self.changes.show_tunnels(out);
            if !tunnels_changed {
                break;
            }
            self.peers.update_carriers(now, self.replica.roster());
        }

        self.become_ready(now, out);
        self.changes.show(out);
    }

    fn drain_events(&mut self, now: Now, out: &mut Vec<Output>) {
        loop {
            let events = self.peers.take_events();
            let join_events = self.admissions.take_events();
            let sync_events = std::mem::take(&mut self.sync_events);
            if events.is_empty() && join_events.is_empty() && sync_events.is_empty() {
                return;
            }

            for event in events.sessions {
                self.on_session(now, event, out);
            }
            for event in join_events {
                self.end_pause(now, out);
                self.on_join(now, event, out);
            }
            for event in events.membership {
                self.on_membership(now, event, out);
            }
            for event in sync_events {
                self.on_sync(now, event, out);
            }
            for event in events.carriers {
                self.peers
                    .on_carrier(now, event, self.replica.roster(), &mut self.changes, out);
            }
        }
    }

    fn on_session(&mut self, now: Now, event: SessionEvent, out: &mut Vec<Output>) {
        match event {
            SessionEvent::Send { to, datagram } => out.push(Output::Send { to, datagram }),
            SessionEvent::Relay { by, to, datagram } => self.peers.relay(now, &by, &to, &datagram),
            SessionEvent::SeenAt {
                peer,
                addr,
                path,
                is_current,
            } => {
                if is_current {
                    self.peers.detect_nat(peer, addr, &self.config.underlay);
                    self.choose_sparse(now);
                }
                let seen = Sighting {
                    addr,
                    witness: peer,
                    rights: self.replica.roster().rights_of(&peer),
                };
                let changed = self
                    .peers
                    .on_seen_at(now, path, seen, &self.config.underlay);
                self.store_addresses(now, changed, out);
            }
            SessionEvent::Announced {
                peer,
                generation,
                level,
            } => {
                let has_changed = self.peers.on_announced(now, peer, generation, level);
                if has_changed {
                    self.changes.mark_view();
                    self.update_level(now, out);
                }
            }
            SessionEvent::Accepting { transport, .. } => {
                self.peers.add_receiver(transport);
                self.changes.mark_tunnels();
            }
            SessionEvent::Established {
                peer,
                transport,
                generation,
            } => {
                self.peers.add_receiver(transport);
                self.changes.mark_tunnels();
                self.lifecycle.on_session();

                if !self.replica.roster().is_member(&peer) || !self.replica.roster().is_large() {
                    self.on_roster(now, out);
                }
                self.peers.on_proven(now, peer, generation);
                self.start_sync(now, peer);
            }
            SessionEvent::Retired { local_index } => {
                self.peers.remove_receiver(local_index);
                self.changes.mark_tunnels();
            }
            SessionEvent::Mtu { .. } | SessionEvent::Repair { .. } => self.changes.mark_tunnels(),
            SessionEvent::Path { peer, path } => {
                self.changes.mark_tunnels();
                if let Some(batch) = self.peers.on_path(now, peer, path, &mut self.replica) {
                    self.writing.store(batch, out);
                }
            }
            SessionEvent::Lost { peer } => self.on_session_lost(now, peer),
            SessionEvent::Unreached { peer } => {
                self.peers
                    .find_introducers(now, peer, self.replica.roster(), &mut self.random)
            }
            SessionEvent::Frame { peer, message } => self.on_message(now, peer, message, out),
            // Only a shell without a carrier receives packets here.
            SessionEvent::Packet { .. } => {}
            SessionEvent::Heard { peer } => self.peers.on_heard(now, peer),
            SessionEvent::Rtt { .. } => self.peers.update_rtts(),
            SessionEvent::Quality { .. } => {
                self.changes.mark_tunnels();
                self.changes.mark_view();
            }
            SessionEvent::Deaf { .. } => self.changes.mark_view(),
            SessionEvent::Silent { peer } => self.peers.set_silent(peer, true, &mut self.changes),
            SessionEvent::Answering { peer } => {
                self.peers.set_silent(peer, false, &mut self.changes)
            }
            SessionEvent::Refused { peer, refusal } => self.on_refused(now, peer, &refusal, out),
            SessionEvent::CloneSuspected { peer } => {
                let node = peer.into();
                self.upkeep
                    .warn_once(ClusterWarning::CloneSuspected { node }, out);
            }
        }
    }

    /// Forgets a peer whose session has ended, or establishes it again if this node needs all
    /// sessions.
    fn on_session_lost(&mut self, now: Now, peer: NodeId) {
        self.peers.on_session_lost(now, peer, &mut self.changes);

        if self.peers.membership().is_sparse() {
            self.stop_sync(now, &peer);
        } else if self.replica.roster().is_large() && self.peers.liveness(&peer) == Liveness::Alive
        {
            self.start_sync(now, peer);
        }
    }

    pub(super) fn choose_sparse(&mut self, now: Now) {
        let to_sync = self
            .peers
            .choose_sparse(now, &self.replica, &mut self.changes);
        for peer in to_sync {
            self.start_sync(now, peer);
        }
    }

    /// Runs a step of the sync machine on this node's catalog and roster.
    pub(super) fn with_sync(
        &mut self,
        now: Now,
        step: impl FnOnce(&mut Sync, &mut Stores<'_>, &mut Vec<SyncEvent>),
    ) {
        let mut stores = Stores {
            time: self.time(now),
            clock: self.clocks.own(now),
            catalog: &mut self.replica.catalog,
            roster: &mut self.replica.meta.roster,
        };
        step(&mut self.sync, &mut stores, &mut self.sync_events);
    }

    /// Starts to exchange records with a peer.
    pub(super) fn start_sync(&mut self, now: Now, peer: NodeId) {
        self.with_sync(now, |sync, stores, out| {
            sync.on_peer_up(now, peer, stores, out)
        });
    }

    /// Forgets a peer that sends no more digests, and its clock.
    pub(super) fn stop_sync(&mut self, now: Now, peer: &NodeId) {
        self.sync.on_peer_down(peer);
        self.clocks.forget(now, peer);
    }

    fn on_message(&mut self, now: Now, peer: NodeId, message: Message, out: &mut Vec<Output>) {
        match message {
            Message::Membership(bytes) => {
                self.peers
                    .handle_gossip(now, peer, &bytes, &mut self.changes);
            }
            Message::Sync(bytes) => {
                self.with_sync(now, |sync, stores, out| {
                    sync.handle(now, peer, &bytes, stores, out)
                });
            }
            Message::Request { id, body } => {
                self.end_pause(now, out);
                self.on_request(now, Caller { node: peer, id }, &body, out);
            }
            Message::Answer { id, body } => {
                self.end_pause(now, out);
                self.on_answer(now, peer, id, &body, out);
            }
            Message::Carrier(message) => self.peers.on_carrier_message(now, peer, &message),
            Message::Bye => self.peers.close_session(&peer),
        }
    }

    fn on_membership(&mut self, now: Now, event: MembershipEvent, out: &mut Vec<Output>) {
        match event {
            MembershipEvent::Send { to, bytes } => self.send(now, &to, &Message::Membership(bytes)),
            MembershipEvent::Seek { to, bytes } => {
                let hello = Message::Membership(bytes);
                self.peers.seek(now, &to, &hello, self.replica.roster());
            }
            MembershipEvent::Up { id, was_down, .. } => {
                self.changes.mark_view();
                let is_first = self.peers.on_alive(&id);
                self.space.wake(now);

                if !self.peers.membership().is_sparse() {
                    self.start_sync(now, id);
                }
                if was_down && !is_first {
                    let must_confirm = self.peers.on_returned(now, id, &self.replica.catalog);
                    if must_confirm {
                        self.request_routes(now, id);
                    }
                }
                self.retry_early_requests(out);
            }
            MembershipEvent::Restarted { id } => self.peers.renew_session(now, &id),
            MembershipEvent::Neighbours(neighbours) => self.sync.set_neighbours(neighbours),
            MembershipEvent::Down { id } => {
                self.changes.mark_view();
                self.space.wake(now);
                self.peers.on_down(now, id);
                self.stop_sync(now, &id);

                #[cfg(feature = "mutations")]
                if mutation::is_on(Mutation::EraseDown) {
                    self.replica.catalog.erase_all_of(&id);
                }
            }
        }
    }

    fn on_sync(&mut self, now: Now, event: SyncEvent, out: &mut Vec<Output>) {
        match event {
            SyncEvent::Send { to, bytes } => self.send(now, &to, &Message::Sync(bytes)),
            SyncEvent::Persist(batch) => self.writing.store(batch, out),
            SyncEvent::Changed => {
                self.repair(now, out);
                self.on_records(now, out);
            }
            SyncEvent::Clock { of, reads } => {
                let is_doubtful = may_have_queued(reads, self.time(now))
                    && self.peers.membership().is_behind(now);
                if !is_doubtful {
                    self.changes
                        .mark_view_if(self.clocks.set_peer(now, of, reads));
                }
            }
            // Without removals, an admission changes nothing about other members.
            SyncEvent::RosterChanged {
                admitted,
                admissions_only: true,
                ..
            } if !self.removals.has_seen_any() => self.add_peers(now, admitted, out),
            SyncEvent::RosterChanged { .. } => self.on_members_changed(now, out),
            SyncEvent::ClusterWarning(warning) => out.push(Output::ClusterWarning(warning)),
        }
    }
}
