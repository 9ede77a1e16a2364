//! Encrypted sessions with all peers: handshakes, encrypted datagrams, keepalives, roaming and
//! rekeying.
//!
//! [`Sessions`] holds the links to all peers and does no I/O. Its inputs are datagrams, frames that
//! the carrier decrypted, and time; its outputs are [`SessionEvent`]s. Inner packets don't pass
//! through it: the carrier encrypts and decrypts them with the [`Transport`](transport::Transport)
//! from [`SessionEvent::Established`].
//!
//! A datagram is checked in this order, and nothing is answered or changed before its turn: length
//! and type; mac1, so that senders without the cluster's secret get no answer; rate and cookie;
//! Diffie-Hellman; roster; (generation, counter). `handshake.rs` and `hybrid.rs` describe the
//! exchange, `initiation.rs` when a node starts one, and `link.rs` what happens over time.

mod budget;
mod cookie;
pub mod drops;
mod events;
mod extra;
pub mod guard;
#[cfg(feature = "fuzz")]
pub(crate) mod half;
pub mod handshake;
mod hybrid;
mod initiation;
pub mod join;
mod knock;
mod link;
mod links;
mod noise;
mod receipt;
mod refusal;
mod registry;
mod relay;
pub mod replay;
mod starts;
mod timers;
pub mod transport;

#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::crypto::Random;
use crate::identity::Identity;
use crate::secrets::Secrets;
use crate::vm::VmGeneration;
use cookie::{Gate, Keyring};
use drops::{DropReason, Drops};
use handshake::{Capabilities, Context, PARITY, RECEIPTS};
use hybrid::EarlyShares;
use knock::Knocks;
use link::{Action, Link};
use links::Links;
use refusal::Refused;
use registry::Registry;
use timers::{KEEPALIVE_UNANSWERED, POLL, keepalive_idle};
use weft_model::objects::Level;
use weft_model::path::{Path, PathInfo};
use weft_model::repair::LinkLoss;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire;
use weft_model::wire::{DataHeader, DatagramType, FrameKind, MAX_CONTROL, Message};
use weft_model::{Generation, NodeId, Now};

pub(crate) use events::Probe;
pub use events::{Frame, SessionConfig, SessionEvent, SessionInfo, Trust};
pub(crate) use link::MAX_SESSIONS;
pub(crate) use receipt::ReceiptMessage;

/// Most handshakes in progress, in both directions.
pub const MAX_HALF_OPEN: usize = 1024;

/// The links to all peers of a node.
///
/// The caller must process `out` in order, call [`Self::expire`] when [`Self::deadline`] is due
/// (early, late or twice is harmless), read the deadline again after each call, and pass a `now`
/// that never goes backwards. All datagrams go to [`Self::handle_datagram`], unless the carrier
/// decrypted them. Then their control and probe frames go to [`Self::handle_opened`].
pub struct Sessions {
    context: Context,
    config: SessionConfig,
    /// Random number of this start, by which peers recognize a copy of this node.
    instance: u64,
    /// Number of handshakes that this node has begun. Peers ignore replayed ones.
    counter: u64,
    registry: Registry,
    gate: Gate,
    links: Links,
    early: EarlyShares,
    refused: Refused,
    knocks: Knocks,
    next_poll: Now,
    /// Number of polls so far. Each begins with another link, so that all share the budget.
    polls: usize,
    /// Sessions that only control messages have used end early.
    is_on_demand: bool,
    /// Peers below this level get no session.
    lowest_level: Level,
}

impl Sessions {
    pub fn new(identity: Identity, config: SessionConfig, mut random: Random, now: Now) -> Self {
        let macs = Keyring::new(&config.secrets);
        let me = identity.id();
        Self {
            context: Context::new(identity, &config.cluster, macs),
            gate: Gate::new(&mut random, now),
            instance: random.u64(),
            counter: 0,
            registry: Registry::new(me, random, &config),
            links: Links::default(),
            early: EarlyShares::default(),
            refused: Refused::default(),
            knocks: Knocks::default(),
            next_poll: now,
            polls: 0,
            is_on_demand: false,
            lowest_level: Level::PREVIOUS,
            config,
        }
    }

    /// Replaces the known addresses of `peer`, best first. During a handshake, returns the
    /// addresses that it has not tried yet.
    pub fn set_addresses(
        &mut self,
        now: Now,
        peer: NodeId,
        candidates: &[UnderlayAddr],
    ) -> Vec<UnderlayAddr> {
        let mut untried = Vec::new();
        if let Some(link) = self.link(now, peer) {
            if link.dial.is_some() {
                let tried = link.paths.to_try();
                untried.extend(
                    candidates
                        .iter()
                        .filter(|addr| !tried.contains(&Path::Direct(**addr))),
                );
            }
            link.paths.set_recorded(candidates);
        }

        self.links.tidy();
        untried
    }

    /// Handles a datagram, and decrypts it if it carries data.
    pub fn handle_datagram(
        &mut self,
        now: Now,
        from: Path,
        bytes: &mut [u8],
        trust: &mut impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        if !self.is_permitted_path(from, trust) {
            return;
        }

        let result = match DatagramType::of(bytes) {
            Some(DatagramType::Init) => self.on_init(now, from, bytes, trust, out),
            Some(DatagramType::Response) => self.on_response(now, from, bytes, trust, out),
            Some(DatagramType::Cookie) => self.on_cookie(now, bytes, trust, out),
            Some(DatagramType::Data) => self.on_data(now, from, bytes, trust, out),
            _ => Err(DropReason::Malformed),
        };
        if let Err(reason) = result {
            self.registry.drops.count(reason);
        }
    }

    /// Drops a datagram that has waited in a long queue, if it belongs to a handshake, and returns
    /// whether it did. Its sender has given up, and the cryptography would keep the queue long.
    pub(crate) fn shed_handshake(&mut self, bytes: &[u8]) -> bool {
        let is_handshake = matches!(
            DatagramType::of(bytes),
            Some(DatagramType::Init | DatagramType::Response)
        );
        if is_handshake {
            self.registry.drops.count(DropReason::Overdue);
        }
        is_handshake
    }

    /// Handles a control or probe frame that the carrier decrypted for `local_index`.
    pub fn handle_opened(
        &mut self,
        now: Now,
        local_index: u32,
        from: Path,
        frame: Frame<'_>,
        trust: &mut impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        if !self.is_permitted_path(from, trust) {
            return;
        }
        if let Err(reason) = self.on_frame(now, local_index, from, frame, trust, out) {
            self.registry.drops.count(reason);
        }
    }

    /// Handles a datagram for `local_index` that the carrier decrypted and that came along another
    /// path than the link's.
    pub fn handle_moved(
        &mut self,
        now: Now,
        local_index: u32,
        from: Path,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.is_permitted_path(from, trust)
            && let Some(peer) = self.registry.peer(local_index)
            && let Some(link) = self.links.get_mut(&peer)
        {
            link.challenge(now, from, &mut self.registry, out);
        }
    }

    /// Sends a control message. Without a session, queues it and starts a handshake.
    pub fn send(
        &mut self,
        now: Now,
        to: &NodeId,
        message: &Message,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        let body = wire::encode(message);
        if body.len() > MAX_CONTROL {
            self.registry.drops.count(DropReason::Oversized);
            return;
        }
        let Some(link) = self.links.open(*to, &self.registry, now) else {
            self.registry.drops.count(DropReason::Full);
            return;
        };

        let is_sent = link.send(now, body, &mut self.registry, out);
        if !is_sent {
            self.dial(now, to, trust, out);
        }
    }

    /// Starts a handshake, because the carrier has packets for this peer and no session.
    pub fn on_wanted(
        &mut self,
        now: Now,
        peer: &NodeId,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        let Some(link) = self.link(now, *peer) else {
            self.registry.drops.count(DropReason::Full);
            return;
        };
        link.on_wanted(now);
        if link.current.is_none() {
            self.dial(now, peer, trust, out);
        }
    }

    /// Counts inner packets that did not pass through the session.
    pub(crate) fn on_traffic(&mut self, peer: &NodeId, packets: u64, bytes: u64) {
        if let Some(link) = self.links.get_mut(peer) {
            link.paths.on_traffic(packets, bytes);
            link.repair.on_kernel_traffic(bytes);
        }
    }

    pub(crate) fn set_needs_distances(&mut self, needs_distances: bool) {
        self.registry.needs_distances = needs_distances;
    }

    /// Steady round-trip times of the peers that were measured, also in earlier sessions.
    pub(crate) fn distances(&self) -> impl Iterator<Item = (NodeId, Duration)> + '_ {
        self.linked()
            .filter_map(|peer| Some((peer, self.links.get(&peer)?.distance.rtt()?)))
    }

    /// Prefers this address of a peer to equally good ones.
    pub(crate) fn follow(&mut self, peer: &NodeId, address: Option<IpAddr>) {
        if let Some(link) = self.links.get_mut(peer) {
            link.paths.follow(address);
        }
    }

    /// Replaces the keys of a session soon: the kernel's ESP keys are used up or lost, or the peer
    /// has restarted.
    pub fn renew(&mut self, now: Now, peer: &NodeId) {
        if let Some(link) = self.links.get_mut(peer)
            && link.current.is_some()
        {
            link.start_dial(now);
        }
    }

    /// Handles the departure of a peer: deletes all its keys. Keeps its addresses and handshake
    /// counters, so that the peer can be reached if it returns, and no old handshake can be
    /// replayed.
    pub fn close_session(&mut self, peer: &NodeId, out: &mut Vec<SessionEvent>) {
        let Some(link) = self.links.get_mut(peer) else {
            return;
        };

        let was_open = link.close(&mut self.registry, out);
        if was_open {
            out.push(SessionEvent::Lost { peer: *peer });
        }
    }

    pub(crate) fn level(&self) -> Level {
        self.config.level
    }

    pub(crate) fn set_lowest_level(&mut self, level: Level) {
        self.lowest_level = level;
    }

    /// Sets whether sessions end early if only control messages have used them.
    pub(crate) fn set_on_demand(&mut self, is_on_demand: bool) {
        self.is_on_demand = is_on_demand;
    }

    /// Sets the factor by which this host slows down because it is overloaded.
    pub(crate) fn set_stretch(&mut self, stretch: u32) {
        self.registry.stretch = stretch.max(1);
    }

    /// Sets whether all peers fell silent a few seconds ago.
    pub(crate) fn set_isolated(&mut self, is_isolated: bool) {
        self.registry.is_isolated = is_isolated;
    }

    /// Sends an echo request to a peer with a session, to measure the current path.
    pub(crate) fn probe(&mut self, now: Now, peer: &NodeId, out: &mut Vec<SessionEvent>) {
        if let Some(link) = self.links.get_mut(peer)
            && link.current.is_some()
        {
            link.probe(now, &mut self.registry, out);
        }
    }

    /// Stops trying to establish a session with a peer that is down.
    pub(crate) fn give_up(&mut self, peer: &NodeId, out: &mut Vec<SessionEvent>) {
        if let Some(link) = self.links.get(peer)
            && link.current.is_none()
            && link.pending.is_empty()
        {
            self.close_session(peer, out);
        }
    }

    /// Deletes everything about a former member. If the node becomes a member again, a recorded
    /// handshake is still harmless: a session counts only after its first data.
    pub fn forget_peer(&mut self, peer: &NodeId, out: &mut Vec<SessionEvent>) {
        self.close_session(peer, out);
        self.links.remove(peer);
    }

    /// Peers with a link, which may have no session.
    pub fn linked(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.links.peers()
    }

    /// Replaces all keys and the random generator, because this machine may be a copy of a running
    /// one. Keys and random numbers from before must not be used again. Sessions are established
    /// again with new randomness.
    pub fn rekey_all(
        &mut self,
        now: Now,
        random: Random,
        vm: VmGeneration,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        self.config.vm = vm;
        self.registry.random = random;
        self.gate = Gate::new(&mut self.registry.random, now);
        self.instance = self.registry.random.u64();

        let peers: Vec<NodeId> = self.links.active().map(|link| link.peer).collect();
        for peer in peers {
            let Some(link) = self.links.get_mut(&peer) else {
                continue;
            };
            let was_open = link.close(&mut self.registry, out);
            if was_open {
                out.push(SessionEvent::Lost { peer });
                self.dial(now, &peer, trust, out);
            }
        }
    }

    /// Sets the secrets that handshakes may be protected with. Sessions continue.
    pub(crate) fn set_secrets(&mut self, secrets: &Secrets) {
        self.context.macs = Keyring::new(secrets);
    }

    /// Sets this node's generation, and replaces all sessions.
    pub fn set_generation(
        &mut self,
        now: Now,
        generation: Generation,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        self.config.generation = generation;
        let random = self.registry.random.fork();
        self.rekey_all(now, random, self.config.vm, trust, out);
    }

    pub fn expire(&mut self, now: Now, trust: &impl Trust, out: &mut Vec<SessionEvent>) {
        if now >= self.next_poll {
            self.poll(now, out);
            let is_in_doubt = self.links.active().any(|link| link.is_in_doubt(now));
            self.next_poll = now.plus(if is_in_doubt {
                KEEPALIVE_UNANSWERED
            } else {
                POLL
            });

            self.call_back(now, trust, out);
            self.offer_relays(now, trust, out);
            self.measure_relayed(out);
        }

        let due: Vec<NodeId> = self
            .links
            .active()
            .filter(|link| link.dial.is_some_and(|dial| dial.next <= now))
            .map(|link| link.peer)
            .collect();
        for peer in due {
            self.initiate(now, &peer, None, trust, out);
        }
    }

    /// When to call [`Self::expire`] next.
    pub fn deadline(&self) -> Option<Now> {
        let poll = self
            .links
            .active()
            .any(|link| !link.is_at_rest())
            .then_some(self.next_poll);
        let dials = self.links.active().filter_map(|link| Some(link.dial?.next));
        dials.chain(poll).min()
    }

    /// All links with a session.
    pub fn peers(&self) -> impl Iterator<Item = SessionInfo> + '_ {
        self.links.active().filter_map(|link| {
            let live = link.current.as_ref()?;
            Some(SessionInfo {
                peer: link.peer,
                path: link.paths.current(),
                transit: link.paths.transit(),
                lasting_loss: link.lasting_loss(),
                protection: link.repair.protection(),
                repair: link.repair.state(),
                needs_udp: link.repair.needs_udp(),
                rtt: link.paths.rtt().smoothed(),
                mtu: link.inner_mtu(),
                path_mtu: link.paths.mtu(),
                established: live.since,
                generation: live.generation,
                capabilities: live.capabilities,
                transport: live.transport.clone(),
                silent: link.silent,
                is_deaf: link.reported_deaf,
            })
        })
    }

    /// Whether there is neither a session with `peer`, nor a handshake.
    pub(crate) fn is_at_rest(&self, peer: &NodeId) -> bool {
        self.links.get(peer).is_none_or(Link::is_at_rest)
    }

    /// Smoothed round-trip time to `peer`; zero if it is unknown.
    pub(crate) fn rtt(&self, peer: &NodeId) -> Duration {
        self.links.get(peer).map(Link::rtt).unwrap_or_default()
    }

    /// Known paths to `peer`.
    pub fn paths(&self, now: Now, peer: &NodeId) -> Vec<PathInfo> {
        let link = self.links.get(peer);
        link.map(|link| link.paths.list(now)).unwrap_or_default()
    }

    /// Loss of the recent datagrams to `peer`.
    pub(crate) fn link_loss(&self, now: Now, peer: &NodeId) -> Option<LinkLoss> {
        self.links.get(peer)?.repair.losses().shown(now)
    }

    /// Ends all paths through a relay that has no session any more.
    pub fn lose_relay(&mut self, now: Now, relay: &NodeId, out: &mut Vec<SessionEvent>) {
        for link in self.links.active_mut() {
            link.lose_relay(now, relay, &mut self.registry, out);
        }
    }

    /// Handles the end of a TCP connection.
    pub fn lose_connection(&mut self, now: Now, with: SocketAddr, out: &mut Vec<SessionEvent>) {
        let path = Path::Direct(UnderlayAddr::Tcp(with));
        for link in self.links.active_mut() {
            link.lose_connection(now, path, &mut self.registry, out);
        }
    }

    /// Sets the largest IP packet, in bytes, that the kernel sends to `addr` unfragmented.
    pub fn limit_mtu(&mut self, addr: UnderlayAddr, mtu: u16, out: &mut Vec<SessionEvent>) {
        for link in self.links.active_mut() {
            link.set_ceiling(addr.into(), mtu, out);
        }
    }

    /// Sets this host's global addresses. Handshakes are sent from each of them if the kernel's
    /// choice gets no answer.
    pub fn set_own_addresses(&mut self, own: &[IpAddr]) {
        self.registry.own = own.to_vec();
    }

    /// Handles a change of this host's addresses.
    pub fn on_moved(&mut self, now: Now, out: &mut Vec<SessionEvent>) {
        for link in self.links.active_mut() {
            link.on_moved(now, &mut self.registry, out);
        }
    }

    /// Sets whether the peer sees this host at an address that this host does not have.
    pub fn set_behind_nat(&mut self, peer: &NodeId, behind_nat: bool) {
        if let Some(link) = self.links.get_mut(peer) {
            link.set_behind_nat(behind_nat);
        }
    }

    /// Dropped datagrams by reason.
    pub fn drops(&self) -> &Drops {
        &self.registry.drops
    }

    fn link(&mut self, now: Now, peer: NodeId) -> Option<&mut Link> {
        self.links.open(peer, &self.registry, now)
    }

    /// Number of links, and of handshakes in progress.
    pub(crate) fn sizes(&self) -> (usize, usize) {
        (self.links.len(), self.half_open())
    }

    fn half_open(&self) -> usize {
        self.links.active().map(Link::half_open).sum()
    }

    fn capabilities(&self) -> Capabilities {
        let basic = Capabilities::new(self.config.cipher);
        let parity = if self.config.repair { PARITY } else { 0 };
        Capabilities {
            framing: basic.framing | RECEIPTS | parity,
            plain_vxlan: !self.registry.trusted.is_empty(),
            esp: self.config.esp,
            relay: self.config.relay,
            ..basic
        }
    }

    fn poll(&mut self, now: Now, out: &mut Vec<SessionEvent>) {
        let sessions = self.links.active().filter(|link| link.current.is_some());
        let idle = keepalive_idle(sessions.count());
        let trials = self.links.active().filter(|link| link.paths.is_on_trial());
        self.registry.measuring.trials = trials.count();

        let mut links: Vec<&mut Link> = self.links.active_mut().collect();
        self.registry.measuring.uplink_delay =
            link::uplink_delay(now, &mut links, &mut self.registry, out);
        self.polls = self.polls.wrapping_add(1);
        let first = self.polls % links.len().max(1);
        links.rotate_left(first);

        for link in links {
            let action = link.poll(now, idle, &mut self.registry, out);
            let is_spare = self.is_on_demand
                && link.is_spare(now)
                && !link.waits_for_network(now, &self.registry);
            if is_spare {
                link.send(now, wire::encode(&Message::Bye), &mut self.registry, out);
            }
            if is_spare || matches!(action, Action::Close) {
                link.close(&mut self.registry, out);
                out.push(SessionEvent::Lost { peer: link.peer });
            }
        }
        self.links.tidy();
    }

    fn on_data(
        &mut self,
        now: Now,
        from: Path,
        bytes: &mut [u8],
        trust: &mut impl Trust,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let header = DataHeader::parse(bytes).ok_or(DropReason::Malformed)?;
        let transport = self
            .registry
            .peer(header.receiver)
            .and_then(|peer| self.links.get(&peer)?.transport(header.receiver))
            .ok_or(DropReason::UnknownSession)?;
        let (kind, body) = transport.open(bytes)?;
        self.on_frame(now, header.receiver, from, Frame { kind, body }, trust, out)
    }

    fn on_frame(
        &mut self,
        now: Now,
        local_index: u32,
        from: Path,
        Frame { kind, body }: Frame<'_>,
        trust: &mut impl Trust,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let link = link_at(&mut self.links, &self.registry, local_index)?;
        let peer = link.peer;
        let registry = &mut self.registry;
        link.confirm(now, local_index, registry, out);
        link.on_received(now, out);
        link.challenge(now, from, registry, out);

        match FrameKind::of(kind) {
            Some(FrameKind::Probe) => match Probe::parse(body) {
                Some(probe) => link.on_probe(now, from, probe, registry, out),
                None => {
                    let message = ReceiptMessage::parse(body).ok_or(DropReason::BadFrame)?;
                    link.on_receipt_message(now, local_index, message, registry, out);
                }
            },
            // Only the carrier has the datagrams that it protects.
            Some(FrameKind::Parity) => {}
            Some(FrameKind::Control) => {
                let message = decode_control(body)?;
                link.on_used(now);
                let is_bye = message == Message::Bye;
                out.push(SessionEvent::Frame { peer, message });
                if is_bye {
                    self.close_session(&peer, out);
                }
            }
            Some(
                FrameKind::Packet
                | FrameKind::Bundle
                | FrameKind::Partial
                | FrameKind::Fragment
                | FrameKind::Group,
            ) => {
                link.on_wanted(now);
                let body = body.to_vec();
                out.push(SessionEvent::Packet { peer, kind, body });
            }
            // A relayed datagram must not contain another one: of two relays, the first forwards
            // the datagram itself.
            Some(FrameKind::Relay) if from.relay().is_some() => {
                return Err(DropReason::BadFrame);
            }
            Some(FrameKind::Relay) => {
                link.on_used(now);
                return self.on_relayed(now, peer, body, trust, out);
            }
            None => return Err(DropReason::UnknownKind),
        }
        Ok(())
    }
}

fn decode_control(body: &[u8]) -> Result<Message, DropReason> {
    if body.len() > MAX_CONTROL {
        return Err(DropReason::BadFrame);
    }
    wire::decode(body).map_err(|_| DropReason::BadFrame)
}

/// The link with this session or attempt. A free function, so that only `links` and `registry` are
/// borrowed.
fn link_at<'a>(
    links: &'a mut Links,
    registry: &Registry,
    index: u32,
) -> Result<&'a mut Link, DropReason> {
    let link = registry.peer(index).and_then(|peer| links.get_mut(&peer));
    link.ok_or(DropReason::UnknownSession)
}
