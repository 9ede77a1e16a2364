//! A member of a cluster. It connects the state machines: each appends its events to a buffer of
//! its own, and [`Cluster::pump`] passes them on until all buffers are empty. So no machine calls
//! another one.

use std::net::{IpAddr, SocketAddr};

use super::durable::Writing;
use super::entry::admission::Admissions;
use super::entry::meta::{Meta, MetaError};
use super::io::{Input, NodeConfig, Output, TableSize};
use super::lifecycle::Life;
use super::naming::{Named, own_name};
use super::peers::Peers;
use super::removal::Removals;
use super::requests::{MAX_CHECKS, MAX_WAITING, Requests};
use super::space::{Space, ring_of};
use super::upkeep::{MAX_WARNINGS, Upkeep};
use super::view::Changes;
use crate::carriers;
use crate::carriers::{Carriers, Esp};
use crate::catalog::Catalog;
use crate::clocks::{Clocks, Wall};
use crate::crypto::Random;
use crate::identity::Identity;
use crate::ipam::Allocator;
use crate::membership::{Membership, MembershipEvent};
use crate::roster::Roster;
use crate::session::join::{JoinEvent, is_join_index};
use crate::session::{MAX_HALF_OPEN, MAX_SESSIONS, SessionConfig, SessionEvent, Sessions};
use crate::store::Stored;
use crate::sync::{MAX_JOBS, Sync, SyncEvent};
use crate::vm::VmGeneration;
use weft_model::path::Path;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire::{DataHeader, DatagramType, Message};
use weft_model::{AddressPlan, Generation, NodeId, Now};

/// Events of the state machines that [`Cluster::pump`] has not passed on yet.
#[derive(Default)]
pub(super) struct Events {
    pub(super) sessions: Vec<SessionEvent>,
    pub(super) membership: Vec<MembershipEvent>,
    pub(super) sync: Vec<SyncEvent>,
    pub(super) joins: Vec<JoinEvent>,
    pub(super) carriers: Vec<carriers::Event>,
}

impl Events {
    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
            && self.membership.is_empty()
            && self.sync.is_empty()
            && self.joins.is_empty()
            && self.carriers.is_empty()
    }
}

/// The state of a member. Each part's file documents it; methods that need several parts are
/// methods of `Cluster`.
pub(super) struct Cluster {
    // This node.
    pub(super) me: Identity,
    pub(super) config: NodeConfig,
    pub(super) life: Life,
    // Shared by all members.
    pub(super) meta: Meta,
    pub(super) catalog: Catalog,
    pub(super) clocks: Clocks,
    pub(super) space: Space,
    // Other nodes.
    pub(super) sessions: Sessions,
    pub(super) peers: Peers,
    pub(super) sync: Sync,
    pub(super) admissions: Admissions,
    // Work that is not finished.
    pub(super) events: Events,
    pub(super) writing: Writing,
    pub(super) requests: Requests,
    pub(super) removals: Removals,
    pub(super) upkeep: Upkeep,
    pub(super) changes: Changes,
    pub(super) random: Random,
}

impl Cluster {
    #[expect(
        clippy::too_many_arguments,
        reason = "called once, by the node that passes on all of its state"
    )]
    pub(super) fn new(
        me: Identity,
        config: NodeConfig,
        generation: Generation,
        meta: Meta,
        stored: &Stored,
        mut random: Random,
        wall: Wall,
        next_persist: u64,
        now: Now,
        out: &mut Vec<Output>,
    ) -> Result<Self, MetaError> {
        let id = me.id();
        let plan = AddressPlan::new(meta.range, &meta.cluster).map_err(|_| MetaError::Damaged)?;
        let mut catalog = Catalog::new(id, meta.cluster, plan, generation);
        catalog.restore(stored, wall.micros(now));
        let (name, naming) = own_name(&config, &catalog, &meta, stored, &id);
        let config = NodeConfig {
            // From now on `named` says whether the node follows the machine's name.
            named: match config.named {
                Named::ByMachine if name == config.name => Named::ByMachine,
                _ => Named::ByPerson,
            },
            name,
            ..config
        };
        let session_config = SessionConfig {
            cluster: meta.cluster,
            secrets: meta.secrets.clone(),
            cipher: config.cipher,
            generation,
            relay: config.relay,
            trusted_subnets: config.trusted_subnets.clone(),
            esp: config.esp == Esp::Ready,
            vm: config.vm,
        };
        let mut sessions = Sessions::new(me.clone(), session_config, random.fork(), now);
        sessions.set_own_addresses(&config.host_addrs);
        let admissions = Admissions::new(&me, &config, &meta, stored, random.fork(), now);
        let carriers = Carriers::new(
            id,
            config.trusted_subnets.clone(),
            config.esp.clone(),
            carriers_random(&config, &mut random),
        );
        let membership = Membership::new(id, generation, random.fork(), now);
        let sync = Sync::new(id, random.fork(), now);
        let ring = ring_of(&meta, &catalog);
        let allocator = Allocator::new(id, plan, ring.clone(), stored, now);
        let others = meta.roster.members().map(|member| member.id);
        let others = others.filter(|other| *other != id).collect();
        let mut cluster = Self {
            space: Space::new(plan, ring, allocator),
            clocks: Clocks::new(id, wall, now),
            peers: Peers::new(membership, carriers, others, stored, now),
            me,
            config,
            life: Life::new(generation),
            meta,
            catalog,
            sessions,
            sync,
            admissions,
            events: Events::default(),
            writing: Writing::new(next_persist),
            requests: Requests::default(),
            removals: Removals::restore(stored),
            upkeep: Upkeep::new(now),
            changes: Changes::default(),
            random,
        };
        for peer in cluster.meta.remembered_peers() {
            cluster.update_addresses(now, peer);
        }
        cluster.persist(now, naming, Vec::new(), out);
        let pruned = cluster.catalog.prune(&cluster.meta.roster);
        cluster.persist(now, pruned, Vec::new(), out);
        cluster.on_roster(now, out);
        cluster.on_catalog(now, out);
        let likely = cluster.likely_peers();
        cluster.peers.membership.set_likely(likely);
        Ok(cluster)
    }

    pub(super) fn digest(&self) -> u64 {
        self.catalog.digest() ^ self.meta.roster.digest().rotate_left(17)
    }

    pub(super) fn roster(&self) -> &Roster {
        &self.meta.roster
    }

    pub(super) fn sizes(&self) -> Vec<TableSize> {
        let members = self.roster().members().count();
        let (waiting, checks) = self.requests.sizes();
        let (links, half_open) = self.sessions.sizes();
        let size = |what, size, limit| TableSize { what, size, limit };
        vec![
            size("requests waiting for answers", waiting, MAX_WAITING),
            size("requests waiting for the shell", checks, MAX_CHECKS),
            size("links", links, members),
            size("handshakes in progress", half_open, MAX_HALF_OPEN),
            size(
                "sessions that accept packets",
                self.peers.receiver_count(),
                members * MAX_SESSIONS,
            ),
            size("alarms sent once", self.upkeep.alarm_count(), MAX_WARNINGS),
            size("peers known to sync", self.sync.peers_known(), members),
            size(
                "sync jobs queued for peers",
                self.sync.queued(),
                members * MAX_JOBS,
            ),
        ]
    }

    pub(super) fn handle(&mut self, now: Now, input: Input<'_>, out: &mut Vec<Output>) {
        self.clocks.now = now;
        match input {
            Input::Datagram { from, bytes } => self.on_datagram(now, from, bytes, out),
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
                    (kind, body),
                    &mut self.meta.roster,
                    &mut self.events.sessions,
                );
            }
            Input::WantedForOther(number) => {
                if let Some(peer) = self.peers.numbers.peer(number) {
                    let (trust, events) = (&self.meta.roster, &mut self.events.sessions);
                    self.sessions.dial_for_other(now, &peer, trust, events);
                }
            }
            Input::Wanted(number) => {
                if let Some(peer) = self.peers.numbers.peer(number) {
                    self.sessions.on_wanted(
                        now,
                        &peer,
                        &self.meta.roster,
                        &mut self.events.sessions,
                    );
                }
            }
            Input::Moved { local_index, from } => {
                self.sessions.handle_moved(
                    now,
                    local_index,
                    from,
                    &self.meta.roster,
                    &mut self.events.sessions,
                );
            }
            Input::Persisted(id) => self.on_persisted(now, id, out),
            Input::DiskRefuses(why) => self.on_disk(why, out),
            Input::DiskLags => self.on_records(now, out),
            Input::PathMtu { addr, mtu } => {
                self.sessions
                    .limit_mtu(addr, mtu, &mut self.events.sessions);
            }
            Input::ConnectionLost(with) => {
                self.sessions
                    .lose_connection(now, with, &mut self.events.sessions)
            }
            Input::MachineName(name) => self.on_machine_name(now, name, out),
            Input::Found { peer, at } => self.on_found(now, peer, &at),
            Input::Probe(peer) => self.sessions.probe(now, &peer, &mut self.events.sessions),
            Input::Seek(links) => self.search(now, &links),
            Input::PathSource { addr, source } => self.set_path_source(addr, source),
            Input::VxlanDevices(devices) => {
                self.peers
                    .carriers
                    .set_devices(now, devices, &mut self.events.carriers)
            }
            Input::Esp(state) => self
                .peers
                .carriers
                .set_esp(now, state, &mut self.events.carriers),
            Input::EspPort { peer, from } => {
                self.peers
                    .carriers
                    .set_esp_port(now, peer, from, &mut self.events.carriers)
            }
            Input::VxlanProbe { from, nonce } => {
                self.peers
                    .carriers
                    .on_probe(now, from, nonce, &mut self.events.carriers);
            }
            Input::Command(id, command) => {
                self.end_pause(now, out);
                self.on_command(now, id, command, out);
            }
            Input::PublishChecked { request, owner } => {
                self.on_publish_checked(now, request, owner)
            }
            Input::InForce { request, refusal } => self.on_in_force(now, request, refusal),
            Input::Queried { request, answer } => self.on_queried(now, request, answer),
            Input::Conflicts(list) => self.set_conflicts(now, list, out),
            Input::Leave => self.leave(now, out),
            Input::Snapshot(seed, vm) => {
                self.rekey(now, seed, vm);
                self.spare_records_after_snapshot(now, out);
            }
            Input::Wall(_) | Input::HostAddrs { .. } => {}
        }
        self.pump(now, out);
    }

    pub(super) fn expire(&mut self, now: Now, out: &mut Vec<Output>) {
        self.clocks.now = now;
        self.sessions
            .expire(now, &self.meta.roster, &mut self.events.sessions);
        self.admissions
            .responder
            .expire(now, &mut self.events.joins);
        self.expire_membership(now);
        self.peers.carriers.expire(now, &mut self.events.carriers);
        self.with_sync(now, |sync, stores, out| sync.expire(now, stores, out));
        if self.upkeep.pause.deadline().is_some_and(|at| at <= now) {
            self.end_pause(now, out);
        }
        self.expire_space(now, out);
        self.finish_removals(now, out);
        let rested = self.space.allocator.expire(now);
        self.persist(now, rested, Vec::new(), out);
        self.expire_requests(now, out);
        self.catalog.exclude_old_tombstones(self.time(now));
        self.correct_stamps(now, out);
        self.changes.mark_view_if(self.peers.expire(now));
        self.run_housekeeping(now, out);
        self.repair(now, out);
        self.check_catalog(now, out);
        self.pump(now, out);
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        [
            self.sessions.deadline(),
            self.admissions.responder.deadline(),
            self.sync.deadline(),
            self.requests.deadline(),
            self.space.deadline(),
            self.removals.deadline(),
            self.peers.deadline(),
            self.upkeep.deadline().filter(|_| self.life.is_ready()),
            self.upkeep.pause.deadline(),
            self.repair_deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub(super) fn set_host_addrs(
        &mut self,
        now: Now,
        host: Vec<IpAddr>,
        underlay: Vec<SocketAddr>,
        out: &mut Vec<Output>,
    ) {
        self.sessions.set_own_addresses(&host);
        self.config.host_addrs = host;
        if std::mem::replace(&mut self.config.underlay, underlay) != self.config.underlay {
            self.sessions.on_moved(now, &mut self.events.sessions);
        }
        self.write_node_info(now, out);
        self.pump(now, out);
    }

    fn on_datagram(&mut self, now: Now, from: Path, bytes: &mut [u8], out: &mut Vec<Output>) {
        match (DatagramType::of(bytes), from) {
            (Some(DatagramType::JoinInit), Path::Direct(addr)) => {
                self.on_join_datagram(now, addr, bytes)
            }
            (Some(DatagramType::Data), Path::Direct(addr))
                if DataHeader::parse(bytes).is_some_and(|h| is_join_index(h.receiver)) =>
            {
                self.on_join_datagram(now, addr, bytes);
            }
            _ => self.on_session_datagram(now, from, bytes, out),
        }
    }

    /// Handles a datagram of a session. A handshake may carry a chain of roster records that admits
    /// a node, or that forks a chain known here.
    fn on_session_datagram(
        &mut self,
        now: Now,
        from: Path,
        bytes: &mut [u8],
        out: &mut Vec<Output>,
    ) {
        if self.peers.membership.is_backlogged(now) && self.sessions.shed_handshake(bytes) {
            return;
        }

        let known = self.meta.roster.forks().len();
        self.sessions.handle_datagram(
            now,
            from,
            bytes,
            &mut self.meta.roster,
            &mut self.events.sessions,
        );
        self.sync
            .report_forks(known, &self.meta.roster, &mut self.events.sync);
        if let Some(mut batch) = self.meta.roster.take_updates() {
            batch.append(self.catalog.prune(&self.meta.roster));
            self.persist(now, batch, Vec::new(), out);
            self.on_members_changed(now, out);
            self.on_catalog(now, out);
        }
    }

    fn rekey(&mut self, now: Now, seed: [u8; 32], vm: VmGeneration) {
        self.random = Random::from_seed(seed);
        let fresh = (self.random.fork(), vm);
        self.admissions.responder.renew(self.random.fork(), vm);
        self.sessions
            .rekey_all(now, fresh, &self.meta.roster, &mut self.events.sessions);
    }

    fn on_join_datagram(&mut self, now: Now, from: UnderlayAddr, bytes: &mut [u8]) {
        let seconds = self.time(now).0 / 1_000_000;
        self.admissions.responder.handle(
            now,
            seconds,
            from,
            bytes,
            &self.meta.secrets,
            &mut self.events.joins,
        );
    }

    pub(super) fn send(&mut self, now: Now, to: &NodeId, message: &Message) {
        if self.meta.roster.is_member(to) {
            self.sessions.send(
                now,
                to,
                message,
                &self.meta.roster,
                &mut self.events.sessions,
            );
        }
    }

    fn leave(&mut self, now: Now, out: &mut Vec<Output>) {
        self.life.leave();
        self.peers.membership.leave(&mut self.events.membership);
        self.pump(now, out);
        out.push(Output::Left);
    }
}

/// Random generator of the carriers. Forked only where a carrier uses it, so that all other random
/// draws stay the same.
fn carriers_random(config: &NodeConfig, random: &mut Random) -> Random {
    if config.trusted_subnets.is_empty() && config.esp != Esp::Ready {
        Random::from_seed([0; 32])
    } else {
        random.fork()
    }
}
