//! This host's peers: the sessions and carriers that reach them, their addresses, and whether they
//! are alive.
//!
//! [`Peers`] owns the state machines for sessions, membership and carriers. Their events collect in
//! [`PeerEvents`] until the caller takes them.

mod addresses;
mod carriers;
mod large;
mod levels;
mod liveness;
mod lost;
mod numbers;
mod outages;
mod reflexive;
mod returning;
mod sessions;
mod unheard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::changes::Changes;
use super::io::{Input, Output};
use super::replica::Replica;
use crate::carriers::Carriers;
use crate::crypto::Random;
use crate::membership::{Membership, MembershipEvent};
use crate::mutation;
use crate::mutation::Mutation;
use crate::roster::Roster;
use crate::session::transport::Transport;
use crate::session::{Frame, SessionEvent, Sessions};
use crate::store::{Batch, Stored};
use levels::Levels;
use numbers::Numbers;
use outages::Outages;
use reflexive::Reflexive;
pub(super) use reflexive::Sighting;
use unheard::Unheard;
use weft_model::underlay::UnderlayAddr;
use weft_model::warning::ClusterWarning;
use weft_model::{Generation, NodeId, Now};

#[derive(Default)]
pub(super) struct PeerEvents {
    pub(super) sessions: Vec<SessionEvent>,
    pub(super) membership: Vec<MembershipEvent>,
    pub(super) carriers: Vec<crate::carriers::Event>,
}

impl PeerEvents {
    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.membership.is_empty() && self.carriers.is_empty()
    }
}

pub(super) struct Peers {
    own_id: NodeId,
    sessions: Sessions,
    membership: Membership,
    carriers: Carriers,
    events: PeerEvents,
    numbers: Numbers,
    levels: Levels,
    outages: Outages,
    /// Sessions that still accept packets, by their local index.
    receivers: BTreeMap<u32, Arc<Transport>>,
    /// Peers that this host has not heard for more than a second.
    silent: BTreeSet<NodeId>,
    unheard: Unheard,
    /// Members that are down, and since when this start knows.
    down_since: BTreeMap<NodeId, Now>,
    /// Members that have been down for longer than a reboot takes.
    absent: BTreeSet<NodeId>,
    /// Peers that are alive again, but may not be able to answer connections yet.
    returning: BTreeSet<NodeId>,
    /// Source address of this host for each peer address. Only the `vxlan` carrier needs it.
    path_source: BTreeMap<SocketAddr, IpAddr>,
    /// Addresses that DNS or the user has for unreachable members.
    found: BTreeMap<NodeId, Vec<UnderlayAddr>>,
    /// Addresses at which peers see this node.
    reflexive: Reflexive,
}

impl Peers {
    pub(super) fn new(
        mut sessions: Sessions,
        membership: Membership,
        carriers: Carriers,
        replica: &Replica,
        stored: &Stored,
        now: Now,
    ) -> Self {
        let own_id = replica.id();
        let others: BTreeSet<NodeId> = replica.member_ids().filter(|id| *id != own_id).collect();
        let started = stored.started_level();
        sessions.set_lowest_level(started);

        Self {
            own_id,
            levels: Levels::new(sessions.level(), started),
            sessions,
            membership,
            carriers,
            events: PeerEvents::default(),
            numbers: Numbers::restore(stored),
            outages: Outages::new(others.iter().copied(), now),
            receivers: BTreeMap::new(),
            silent: BTreeSet::new(),
            unheard: Unheard::new(others, now),
            down_since: BTreeMap::new(),
            absent: BTreeSet::new(),
            returning: BTreeSet::new(),
            path_source: BTreeMap::new(),
            found: BTreeMap::new(),
            reflexive: Reflexive::restore(stored),
        }
    }

    pub(super) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(super) fn carriers(&self) -> &Carriers {
        &self.carriers
    }

    pub(super) fn numbers(&self) -> &Numbers {
        &self.numbers
    }

    pub(super) fn outages(&self) -> &Outages {
        &self.outages
    }

    pub(super) fn take_events(&mut self) -> PeerEvents {
        std::mem::take(&mut self.events)
    }

    /// Handles the inputs that concern only sessions and carriers, and ignores all others.
    pub(super) fn handle(&mut self, now: Now, input: Input<'_>, roster: &mut Roster) {
        let events = &mut self.events;
        match input {
            Input::Opened {
                local_index,
                from,
                kind,
                body,
            } => {
                self.sessions.handle_opened(
                    now,
                    local_index,
                    from,
                    Frame { kind, body },
                    roster,
                    &mut events.sessions,
                );
            }
            Input::WantedForOther(number) => {
                if let Some(peer) = self.numbers.peer(number) {
                    self.sessions
                        .dial_for_other(now, &peer, roster, &mut events.sessions);
                }
            }
            Input::Wanted(number) => {
                if let Some(peer) = self.numbers.peer(number) {
                    self.sessions
                        .on_wanted(now, &peer, roster, &mut events.sessions);
                }
            }
            Input::KernelTraffic {
                peer,
                packets,
                bytes,
            } => self.sessions.on_traffic(&peer, packets, bytes),
            Input::Moved { local_index, from } => {
                self.sessions
                    .handle_moved(now, local_index, from, roster, &mut events.sessions);
            }
            Input::PathMtu { addr, mtu } => {
                self.sessions.limit_mtu(addr, mtu, &mut events.sessions)
            }
            Input::ConnectionLost(with) => {
                self.sessions
                    .lose_connection(now, with, &mut events.sessions)
            }
            Input::Probe(peer) => self.sessions.probe(now, &peer, &mut events.sessions),
            Input::VxlanDevices(devices) => {
                self.carriers
                    .set_devices(now, devices, &mut events.carriers)
            }
            Input::Esp(state) => self.carriers.set_esp(now, state, &mut events.carriers),
            Input::EspPort { peer, from } => {
                self.carriers
                    .set_esp_port(now, peer, from.into(), &mut events.carriers)
            }
            Input::VxlanProbe { from, nonce } => {
                self.carriers
                    .on_probe(now, from, nonce, &mut events.carriers)
            }
            _ => {}
        }
    }

    /// Runs the timers of the state machines, and passes this host's own slowness on to the
    /// sessions.
    pub(super) fn expire(&mut self, now: Now, roster: &Roster, changes: &mut Changes) {
        self.sessions.expire(now, roster, &mut self.events.sessions);

        let membership = &mut self.membership;
        let was_overloaded = membership.is_overloaded();
        membership.expire(now, &mut self.events.membership);

        self.sessions.set_isolated(membership.is_isolated(now));
        self.sessions.set_stretch(membership.stretch());
        changes.mark_view_if(membership.is_overloaded() != was_overloaded);

        self.carriers.expire(now, &mut self.events.carriers);
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        [
            self.sessions.deadline(),
            self.membership.deadline(),
            self.carriers.deadline(),
            self.unheard.deadline(),
            self.outages.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Makes a member a peer. Returns the batch that stores its number, if the number is new.
    pub(super) fn add(
        &mut self,
        id: NodeId,
        roster: &Roster,
        out: &mut Vec<Output>,
    ) -> Option<Batch> {
        self.membership.add_seed(id);

        let assigned = self.numbers.assign(id, |holder| {
            roster.is_member(holder) || !self.sessions.is_at_rest(holder)
        });
        let Some((_, batch)) = assigned else {
            out.push(Output::ClusterWarning(ClusterWarning::TooManyPeers));
            return None;
        };
        batch
    }

    /// Peers that are no members any more: removed nodes, and nodes whose admission is void.
    pub(super) fn strangers(&self, roster: &Roster) -> BTreeSet<NodeId> {
        self.sessions
            .linked()
            .chain(self.membership.known())
            .filter(|id| *id != self.own_id && !roster.is_member(id))
            .collect()
    }

    pub(super) fn forget(&mut self, now: Now, id: NodeId) {
        self.membership.remove(now, id, &mut self.events.membership);
        self.levels.forget(&id);
        if !mutation::is_on(Mutation::KeepSessions) {
            self.sessions.forget_peer(&id, &mut self.events.sessions);
        }
    }

    /// Notifies the peers that this node stops.
    pub(super) fn leave(&mut self) {
        self.membership.leave(&mut self.events.membership);
    }

    /// Continues as a later start of this node.
    pub(super) fn become_later(
        &mut self,
        now: Now,
        later: Generation,
        random: Random,
        roster: &Roster,
    ) {
        self.membership = Membership::new(self.own_id, later, random, now);
        self.sessions
            .set_generation(now, later, roster, &mut self.events.sessions);
    }
}
