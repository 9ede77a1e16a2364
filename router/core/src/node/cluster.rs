//! A member of a cluster. [`Cluster`] owns the member's parts and routes between them. No part
//! knows it: a part gets the state that it reads, and returns what is to be written or sent.
//!
//! Each state machine appends its events to a buffer, and [`Cluster::pump`] passes them on until
//! all buffers are empty. So no machine calls another one.

mod addresses;
mod calls;
mod commands;
mod containment;
#[cfg(feature = "deviations")]
pub(super) mod deviate;
mod events;
mod levels;
mod members;
mod rehearsal;
mod requests;
mod secret;
mod upkeep;
mod writes;

use std::net::{IpAddr, SocketAddr};

use super::admission::Admissions;
use super::admission::calls::Calls;
use super::changes::Changes;
use super::cleanup::{Cleanup, spare_lost_records};
use super::commands::occupancy::Occupancy;
use super::durable::Writing;
use super::entry::meta::{Meta, MetaError};
use super::io::{Answer, Input, NodeConfig, Output, TableSize, fail};
use super::lifecycle::Lifecycle;
use super::naming::{choose_name, follow_machine_name};
use super::pause::Pause;
use super::peers::Peers;
use super::removal::Removals;
use super::repair::Repairs;
use super::replica::Replica;
use super::requests::{MAX_CHECKS, MAX_WAITING, Requests};
use super::space::Space;
use super::time::clock_warnings;
use super::upkeep::{MAX_WARNINGS, Upkeep};
use super::view;
use super::waits::{all_waits, usage_of_limits};
use crate::carriers::{Carriers, Esp};
use crate::catalog::Catalog;
use crate::clocks::{Clocks, Wall};
use crate::crypto::Random;
use crate::identity::Identity;
use crate::ipam::Ring;
use crate::membership::Membership;
use crate::record::Record;
use crate::session::join::is_join_index;
use crate::session::{MAX_HALF_OPEN, MAX_SESSIONS, SessionConfig, Sessions, Trust};
use crate::store::Stored;
use crate::sync::{MAX_JOBS, Past, Sync, SyncEvent};
use crate::vm::VmGeneration;
use weft_model::objects::Endpoint;
use weft_model::path::Path;
use weft_model::view::{Selection, View, drained_nodes};
use weft_model::wire::{DataHeader, DatagramType, Message};
use weft_model::{AddressPlan, Generation, NodeId, Now, WallMicros};

pub(super) struct Cluster {
    // This node.
    config: NodeConfig,
    lifecycle: Lifecycle,
    random: Random,

    // Shared by all members.
    replica: Replica,
    clocks: Clocks,
    space: Space,
    /// Record of the last secret that this node has accepted or written.
    secret: Option<Record>,

    // Other nodes.
    peers: Peers,
    sync: Sync,
    sync_events: Vec<SyncEvent>,
    admissions: Admissions,
    calls: Calls,
    removals: Removals,

    // Work that is not finished.
    writing: Writing,
    requests: Requests,
    changes: Changes,
    pause: Pause,

    // Periodic work.
    upkeep: Upkeep,
    cleanup: Cleanup,
    repairs: Repairs,
    occupancy: Occupancy,
}

impl Cluster {
    #[expect(
        clippy::too_many_arguments,
        reason = "called once, by the node that passes on all of its state"
    )]
    pub(super) fn new(
        me: Identity,
        mut config: NodeConfig,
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

        let naming = choose_name(&mut config, &catalog, &meta, stored, &id);

        let session_config = SessionConfig {
            cluster: meta.cluster,
            secrets: meta.secrets.clone(),
            cipher: config.cipher,
            generation,
            level: config.level,
            relay: config.relay,
            detours: config.detours,
            repair: config.repair,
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
        let replica = Replica {
            me,
            meta,
            catalog,
            plan,
        };

        let mut cluster = Self {
            space: Space::restore(&replica, stored, now),
            secret: replica
                .catalog
                .record_of_secret(replica.meta.secrets.latest())
                .cloned(),
            clocks: Clocks::new(id, wall, now),
            peers: Peers::new(sessions, membership, carriers, &replica, stored, now),
            config,
            lifecycle: Lifecycle::new(generation),
            replica,
            sync,
            sync_events: Vec::new(),
            admissions,
            calls: Calls::default(),
            writing: Writing::new(next_persist),
            requests: Requests::default(),
            removals: Removals::restore(stored),
            upkeep: Upkeep::new(now),
            changes: Changes::default(),
            pause: Pause::default(),
            cleanup: Cleanup::default(),
            repairs: Repairs::default(),
            occupancy: Occupancy::default(),
            random,
        };
        cluster.writing.store(naming, out);
        cluster.apply_stored(now, out);
        Ok(cluster)
    }

    /// Brings all parts up to date with the records on disk.
    fn apply_stored(&mut self, now: Now, out: &mut Vec<Output>) {
        for peer in self.replica.meta.remembered_peers() {
            self.peers.update_addresses(now, peer, &self.replica);
        }

        self.writing.store(self.replica.prune(), out);
        self.on_roster(now, out);
        self.on_catalog(now, out);

        let electorate = self
            .space
            .succession(&self.replica)
            .electorate(&self.replica.id());
        let voters = electorate.map(|all| all.newest().voters.clone());
        self.peers.set_likely(voters, self.replica.roster());
    }

    /// Sets how much this node knows of its own log, and the containers that it brings from a
    /// former cluster.
    pub(super) fn set_past(&mut self, past: Past, brought_along: Vec<Endpoint>) {
        self.sync.know_own_log(past);
        if past == Past::Unsure {
            self.replica.catalog.await_own_log();
        }
        self.lifecycle.bring_along(brought_along);
    }

    pub(super) fn replica(&self) -> &Replica {
        &self.replica
    }

    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(super) fn admissions(&self) -> &Admissions {
        &self.admissions
    }

    pub(super) fn ring(&self) -> &Ring {
        self.space.ring()
    }

    pub(super) fn generation(&self) -> Generation {
        self.lifecycle.generation()
    }

    pub(super) fn relays(&self) -> bool {
        self.config.relay && self.replica.roster().may_relay(&self.replica.id())
    }

    pub(super) fn view(&mut self) -> View {
        let services = self.replica.services();
        self.peers.measure_distances_for(&services);

        let Self {
            replica,
            peers,
            space,
            lifecycle,
            ..
        } = &*self;
        let ring = space.ring();

        let hidden = view::hidden(replica, peers);
        let endpoints = replica.catalog.endpoints(&hidden);
        let endpoints = view::validated(endpoints, replica, ring, lifecycle);
        let awaited = view::awaited(&hidden, replica, peers);
        let members = replica.member_ids().collect();
        let reservations = replica.catalog.reservations(&members);

        let mut view = View {
            revision: self.changes.revision(),
            me: replica.id(),
            cluster: replica.meta.cluster,
            starting: (!lifecycle.is_ready()).then(|| self.sync.ready_by()),
            plan: replica.plan,
            members: view::members(lifecycle.generation(), replica, peers, ring),
            container_ports: Vec::new(),
            unrouted_ports: Vec::new(),
            remote_ports: Vec::new(),
            away: view::away(&hidden, replica, ring, lifecycle),
            awaited: view::validated(awaited, replica, ring, lifecycle),
            may_be_cut_off: peers.outages().may_be_cut_off(),
            draining: drained_nodes(&endpoints),
            endpoints,
            services,
            names: replica.catalog.names(),
            closed_ports: view::closed_ports(replica, &hidden),
            reservations,
            projects: replica.catalog.projects(&members),
            homes: replica.catalog.homes(&members),
            files: replica.catalog.files(&members),
            placements: replica.catalog.placements(&members),
            turns: replica.catalog.turns(&members),
            instances: replica.catalog.instances(&members),
            networks: self.occupancy.networks(replica, space),
            rules: replica.catalog.rules(),
            unstored_bindings: Vec::new(),
            revoked_keys: replica.catalog.revoked_keys(),
            policy_writers: replica.catalog.policy_writers(),
            advertised: view::advertised(replica),
            distances: peers.sessions().distances().collect(),
            lossy: view::lossy(peers),
            nearby: view::nearby(replica, peers),
            admissions: view::admissions(replica),
            blocked: view::blocked(replica, ring),
            vxlan: peers.carriers().view(),
            level: peers.levels().started(),
            behind: peers.levels().behind(replica),
            clocks: clock_warnings(&self.clocks, replica),
            strains: peers.strains(replica),
            waits: all_waits(replica, peers, space),
            usage: usage_of_limits(replica, space),
            selection: Selection::stored(),
        };
        view.mark_spares();
        view.bind_names();
        view.derive_ports();
        view
    }

    pub(super) fn sizes(&self) -> Vec<TableSize> {
        let members = self.replica.roster().members().count();
        let (waiting, checks) = self.requests.sizes();
        let (links, half_open) = self.peers.sessions().sizes();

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
            size(
                "alarms sent once",
                self.upkeep.warning_count(),
                MAX_WARNINGS,
            ),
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
            Input::Opened { .. }
            | Input::Wanted(_)
            | Input::WantedForOther(_)
            | Input::KernelTraffic { .. }
            | Input::Moved { .. }
            | Input::PathMtu { .. }
            | Input::ConnectionLost(_)
            | Input::Probe(_)
            | Input::VxlanDevices(_)
            | Input::Esp(_)
            | Input::EspPort { .. }
            | Input::VxlanProbe { .. } => {
                self.peers.handle(now, input, &mut self.replica.meta.roster)
            }
            Input::Found { peer, at } => self.peers.on_found(now, peer, &at, &self.replica),
            Input::Seek(links) => self
                .peers
                .search(now, &links, &self.replica, &mut self.random),
            Input::PathSource { addr, source } => {
                self.peers.set_path_source(addr, source, &mut self.changes)
            }
            Input::Persisted(id) => {
                let steps = self.writing.on_persisted(id);
                self.perform(now, steps, out);
            }
            Input::DiskRefuses(why) => self.writing.on_disk(why, out),
            Input::DiskLags => self.on_records(now, out),
            Input::MachineName(name) => {
                if let Some(batch) = follow_machine_name(&mut self.config, name) {
                    self.writing.store(batch, out);
                    self.write_node_info(now, out);
                }
            }
            Input::Command(id, command) => {
                self.end_pause(now, out);
                if let Err(error) = self.on_command(now, id, command, out) {
                    fail(id, error, out);
                }
            }
            Input::PublishChecked { request, owner } => {
                let answer = owner.map_or(Answer::Granted, |owner| {
                    Answer::Held(owner.chars().take(120).collect())
                });
                self.on_checked(now, request, &answer);
            }
            Input::InForce { request, refusal } => {
                self.on_checked(now, request, &refusal.map_or(Answer::Granted, Answer::No));
            }
            Input::Queried { request, answer } => {
                self.on_checked(now, request, &answer.map_or_else(Answer::No, Answer::Data));
            }
            Input::Leave => self.leave(now, out),
            Input::Snapshot(random, vm) => self.on_snapshot(now, random, vm, out),
            Input::Wall(_) | Input::HostAddrs { .. } => {}
        }

        self.pump(now, out);
    }

    pub(super) fn expire(&mut self, now: Now, out: &mut Vec<Output>) {
        self.clocks.now = now;
        self.peers
            .expire(now, self.replica.roster(), &mut self.changes);
        self.admissions.expire(now);
        self.expire_calls(now, out);
        self.sync.set_stretch(self.peers.membership().stretch());
        self.with_sync(now, |sync, stores, out| sync.expire(now, stores, out));

        if self.pause.deadline().is_some_and(|at| at <= now) {
            self.end_pause(now, out);
        }
        self.expire_space(now, out);
        self.finish_removals(now, out);
        self.writing.store(self.space.expire_rests(now), out);
        self.expire_requests(now, out);

        self.replica.catalog.exclude_old_tombstones(self.time(now));
        self.correct_stamps(now, out);
        self.peers.expire_grace_periods(now, &mut self.changes);
        self.run_housekeeping(now, out);
        self.repair(now, out);
        self.check_catalog(now, out);

        self.pump(now, out);
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        let catalog_check = if self.lifecycle.is_ready() {
            self.upkeep.deadline()
        } else {
            None
        };

        [
            self.admissions.deadline(),
            self.calls.deadline(),
            self.sync.deadline(),
            self.requests.deadline(),
            self.space.deadline(),
            self.removals.deadline(),
            self.peers.deadline(),
            catalog_check,
            self.pause.deadline(),
            self.repairs.deadline(&self.replica.catalog),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub(super) fn set_clock(&mut self, now: Now, own: Wall) {
        self.changes.mark_view_if(self.clocks.set_own(now, own));
    }

    pub(super) fn set_host_addrs(
        &mut self,
        now: Now,
        host: Vec<IpAddr>,
        underlay: Vec<SocketAddr>,
        out: &mut Vec<Output>,
    ) {
        self.peers.set_host_addrs(&host);
        if underlay != self.config.underlay {
            self.peers.on_moved(now);
        }
        self.config.host_addrs = host;
        self.config.underlay = underlay;

        self.write_node_info(now, out);
        self.pump(now, out);
    }

    /// The cluster's time.
    fn time(&self, now: Now) -> WallMicros {
        self.clocks.time(now)
    }

    /// The cluster's time, in seconds since 1970.
    fn seconds(&self, now: Now) -> u64 {
        self.time(now).0 / 1_000_000
    }

    /// The time by the administrators' clocks, in seconds since 1970. Workers could otherwise make
    /// expired invitations valid.
    fn trusted_seconds(&self, now: Now) -> u64 {
        let roster = self.replica.roster();
        let time = self
            .clocks
            .time_among(now, |id| roster.is_administrator(id));
        time.0 / 1_000_000
    }

    /// Whether this start has had the same records as a peer at some time.
    fn has_caught_up(&self) -> bool {
        self.sync.agreed().is_some()
    }

    /// Whether the node may write records by itself.
    fn may_write(&self) -> bool {
        self.lifecycle.is_ready() && !self.lifecycle.is_leaving() && self.replica.is_member()
    }

    fn send(&mut self, now: Now, to: &NodeId, message: &Message) {
        self.peers.send(now, to, message, self.replica.roster());
    }

    fn on_datagram(&mut self, now: Now, from: Path, bytes: &mut [u8], out: &mut Vec<Output>) {
        if let Path::Direct(addr) = from
            && is_of_joiner(bytes)
        {
            self.admissions.handle_datagram(
                now,
                self.trusted_seconds(now),
                addr,
                bytes,
                &self.replica.meta.secrets,
            );
            return;
        }

        let is_dropped = self.peers.shed_handshake(now, bytes);
        if is_dropped {
            return;
        }

        // A handshake may carry a chain of roster records that admits a node, or that forks a chain
        // known here.
        let known_forks = self.replica.roster().known_forks();
        self.peers
            .handle_datagram(now, from, bytes, &mut self.replica.meta.roster);
        self.sync
            .report_forks(&known_forks, self.replica.roster(), &mut self.sync_events);

        if let Some(mut batch) = self.replica.meta.roster.take_updates() {
            batch.append(self.replica.prune());
            self.writing.store(batch, out);
            self.on_members_changed(now, out);
            self.on_catalog(now, out);
        }
    }

    fn on_snapshot(&mut self, now: Now, random: Random, vm: VmGeneration, out: &mut Vec<Output>) {
        self.random = random;
        self.peers
            .rekey(now, self.random.fork(), vm, self.replica.roster());
        self.admissions.rekey(self.random.fork(), vm);

        let batch = spare_lost_records(self.time(now), &mut self.replica);
        self.writing.store(batch, out);
    }

    fn leave(&mut self, now: Now, out: &mut Vec<Output>) {
        self.lifecycle.leave();
        self.peers.leave();
        self.pump(now, out);
        out.push(Output::Left);
    }
}

fn is_of_joiner(datagram: &[u8]) -> bool {
    match DatagramType::of(datagram) {
        Some(DatagramType::JoinInit) => true,
        Some(DatagramType::Data) => {
            DataHeader::parse(datagram).is_some_and(|header| is_join_index(header.receiver))
        }
        _ => false,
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
