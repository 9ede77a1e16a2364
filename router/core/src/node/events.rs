//! Passes on the events of the state machines until all buffers are empty.

use super::cluster::{Cluster, Events};
use super::io::Output;
use crate::membership::MembershipEvent;
#[cfg(feature = "mutations")]
use crate::mutation::{self, Mutation};
use crate::session::SessionEvent;
use crate::sync::{Stores, Sync, SyncEvent};
use weft_model::warning::ClusterWarning;
use weft_model::wire::Message;
use weft_model::{NodeId, Now};

impl Cluster {
    /// Passes on events until there are none.
    pub(super) fn pump(&mut self, now: Now, out: &mut Vec<Output>) {
        loop {
            while !self.events.is_empty() {
                let events = std::mem::take(&mut self.events);
                self.dispatch(now, events, out);
            }
            // Sessions or paths changed, so the carriers may have new events.
            if !self.peers.carriers.is_on() || !self.changes.show_tunnels(out) {
                break;
            }
            self.update_carriers(now);
        }
        self.become_ready(now, out);
        self.show_changes(out);
    }

    fn dispatch(&mut self, now: Now, events: Events, out: &mut Vec<Output>) {
        for event in events.sessions {
            self.on_session(now, event, out);
        }
        for event in events.joins {
            self.end_pause(now, out);
            self.on_join(now, event, out);
        }
        for event in events.membership {
            self.on_membership(now, event, out);
        }
        for event in events.sync {
            self.on_sync(now, event, out);
        }
        for event in events.carriers {
            self.on_carrier(now, event, out);
        }
    }

    pub(super) fn on_session(&mut self, now: Now, event: SessionEvent, out: &mut Vec<Output>) {
        match event {
            SessionEvent::Send { to, datagram } => out.push(Output::Send { to, datagram }),
            SessionEvent::Relay { by, to, datagram } => {
                self.sessions
                    .relay(now, &by, &to, &datagram, &mut self.events.sessions);
            }
            SessionEvent::SeenAt { peer, addr } => self.on_seen_at(now, peer, addr, out),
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
                self.life.on_session();
                if !self.roster().is_member(&peer) || !self.roster().is_large() {
                    self.on_roster(now, out);
                }
                self.peers
                    .membership
                    .on_proven(now, peer, generation, &mut self.events.membership);
                self.start_sync(now, peer);
            }
            SessionEvent::Retired { local_index } => {
                self.peers.remove_receiver(local_index);
                self.changes.mark_tunnels();
            }
            SessionEvent::Mtu { .. } => self.changes.mark_tunnels(),
            SessionEvent::Path { peer, path } => {
                self.changes.mark_tunnels();
                self.on_path(now, peer, path, out);
            }
            SessionEvent::Lost { peer } => {
                self.forget_seen(&peer);
                self.sessions
                    .lose_relay(now, &peer, &mut self.events.sessions);
                // Without a session nothing shows whether the peer answers. Membership goes on
                // checking it.
                self.changes
                    .mark_view_if(self.peers.set_silent(peer, false));
                self.changes.mark_tunnels();
                self.update_rtts();
                self.on_session_ended(now, peer);
            }
            SessionEvent::Unreached { peer } => self.find_introducers(now, peer),
            SessionEvent::Frame { peer, message } => self.on_message(now, peer, message, out),
            // Only a shell without a carrier receives packets here.
            SessionEvent::Packet { .. } => {}
            SessionEvent::Heard { peer } => {
                self.peers
                    .membership
                    .on_seen(now, peer, &mut self.events.membership)
            }
            SessionEvent::Rtt { .. } => self.update_rtts(),
            SessionEvent::Deaf { .. } => self.changes.mark_view(),
            SessionEvent::Silent { peer } => {
                self.changes.mark_view_if(self.peers.set_silent(peer, true))
            }
            SessionEvent::Answering { peer } => self
                .changes
                .mark_view_if(self.peers.set_silent(peer, false)),
            SessionEvent::Refused { peer, refusal } => self.on_refused(now, peer, &refusal, out),
            SessionEvent::CloneSuspected { peer } => {
                let node = peer.into();
                self.warn_once(ClusterWarning::CloneSuspected { node }, out);
            }
        }
    }

    /// Runs a step of the sync machine on this node's catalog and roster.
    pub(super) fn with_sync(
        &mut self,
        now: Now,
        step: impl FnOnce(&mut Sync, &mut Stores<'_>, &mut Vec<SyncEvent>),
    ) {
        let (time, clock) = (self.time(now), self.clocks.own(now));
        let mut stores = Stores {
            catalog: &mut self.catalog,
            roster: &mut self.meta.roster,
            time,
            clock,
        };
        step(&mut self.sync, &mut stores, &mut self.events.sync);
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

    pub(super) fn on_message(
        &mut self,
        now: Now,
        peer: NodeId,
        message: Message,
        out: &mut Vec<Output>,
    ) {
        match message {
            Message::Membership(bytes) => {
                self.changes.mark_view_if(self.peers.outages.on_gossip(now));
                self.peers
                    .membership
                    .handle(now, peer, &bytes, &mut self.events.membership);
            }
            Message::Sync(bytes) => {
                self.with_sync(now, |sync, stores, out| {
                    sync.handle(now, peer, &bytes, stores, out)
                });
            }
            Message::Request { id, body } => {
                self.end_pause(now, out);
                self.on_request(now, peer, id, &body, out);
            }
            Message::Answer { id, body } => {
                self.end_pause(now, out);
                self.on_answer(now, peer, id, &body, out);
            }
            Message::Carrier(message) => self.on_carrier_message(now, peer, &message),
            Message::Bye => self
                .sessions
                .close_session(&peer, &mut self.events.sessions),
        }
    }

    pub(super) fn on_membership(
        &mut self,
        now: Now,
        event: MembershipEvent,
        out: &mut Vec<Output>,
    ) {
        match event {
            MembershipEvent::Send { to, bytes } => self.send(now, &to, &Message::Membership(bytes)),
            MembershipEvent::Seek { to, bytes } => {
                let hello = Message::Membership(bytes);
                self.sessions.seek(
                    now,
                    &to,
                    &hello,
                    &self.meta.roster,
                    &mut self.events.sessions,
                );
            }
            MembershipEvent::Up { id, was_down, .. } => {
                self.changes.mark_view();
                let is_first = self.peers.on_alive(&id);
                self.space.wake(now);
                if !self.peers.membership.is_sparse() {
                    self.start_sync(now, id);
                }
                if was_down && !is_first {
                    self.on_returned(now, id);
                }
                self.retry_early_requests(out);
            }
            MembershipEvent::Restarted { id } => self.sessions.renew(now, &id),
            MembershipEvent::Neighbours(neighbours) => self.sync.set_neighbours(neighbours),
            MembershipEvent::Down { id } => {
                self.changes.mark_view();
                self.space.wake(now);
                self.peers.set_silent(id, false);
                self.peers.outages.on_down(now, id);
                self.stop_sync(now, &id);
                if self.peers.membership.is_sparse() {
                    self.sessions.give_up(&id, &mut self.events.sessions);
                }
                #[cfg(feature = "mutations")]
                if mutation::is_on(Mutation::EraseDown) {
                    self.catalog.erase_all_of(&id);
                }
            }
        }
    }

    pub(super) fn on_sync(&mut self, now: Now, event: SyncEvent, out: &mut Vec<Output>) {
        match event {
            SyncEvent::Send { to, bytes } => self.send(now, &to, &Message::Sync(bytes)),
            SyncEvent::Persist(batch) => self.persist(now, batch, Vec::new(), out),
            SyncEvent::Changed => {
                self.repair(now, out);
                self.on_records(now, out);
            }
            SyncEvent::Clock { of, reads } => self.on_peer_clock(now, of, reads),
            // Without removals, an admission changes nothing about other members.
            SyncEvent::RosterChanged {
                admitted,
                admissions_only: true,
                ..
            } if self.removals.seen.is_empty() => self.add_peers(now, admitted, out),
            SyncEvent::RosterChanged { .. } => self.on_members_changed(now, out),
            SyncEvent::ClusterWarning(warning) => out.push(Output::ClusterWarning(warning)),
        }
    }
}
