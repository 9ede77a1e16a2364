//! Whole nodes in the world, run like by the daemon: a key, a disk, and a slightly inaccurate wall
//! clock.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use ipnet::Ipv4Net;
use weft_core::crypto::{Cipher, Random};
use weft_core::identity::Identity;
use weft_core::node::{
    Command, CommandError, Deviation, Input, JoinFailure, Named, Node, NodeConfig, Output, Reply,
    Start, cluster_of,
};
use weft_core::store::{Batch, Stored};
use weft_core::sync::Past;
use weft_core::token::Token;
use weft_core::vm::VmGeneration;
use weft_model::objects::Level;
use weft_model::view::View;
use weft_model::warning::ClusterWarning;
use weft_model::{Label, NodeId, Now, Secret, WallMicros};

use crate::net::address_of;
use crate::strange;
use crate::world::{Boot, Effects, Key, Machine, Strange, World};

/// Interval at which the node gets the wall-clock time.
const WALL_INTERVAL: Duration = Duration::from_secs(2);
/// A larger change of the wall clock makes the daemon ask for new session keys.
const CLOCK_JUMP: Duration = Duration::from_secs(5);
/// Maximum error of wall clocks, in either direction.
const WALL_SKEW: u64 = 2_000_000;

/// Invitations for hosts that are not members yet.
#[derive(Default)]
pub struct Invitations {
    /// For all hosts,
    pub common: Option<String>,
    /// except these.
    pub special: BTreeMap<usize, String>,
}

/// All hosts share them, like users in a chat.
pub type Invitation = Rc<RefCell<Invitations>>;

/// Key of a host in the world of `seed`, after it lost its disk this many times.
pub fn identity_of(seed: u64, (host, lost): Key) -> Identity {
    let mut bytes = [0x1d; 32];
    bytes[..8].copy_from_slice(&seed.to_be_bytes());
    bytes[8..16].copy_from_slice(&(host as u64).to_be_bytes());
    bytes[16..24].copy_from_slice(&lost.to_be_bytes());
    let mut random = Random::from_seed(bytes);
    Identity::from_bytes(&Secret::new(random.bytes()))
}

/// Level of a host, by its number and its number of earlier starts.
pub type Versions = Box<dyn Fn(usize, u64) -> Level>;

/// In half of all restarts with an unchanged disk only the daemon had ended, and it knows that.
/// After a power failure it can't know.
fn past_of(boot: &Boot<'_, Batch>) -> Past {
    match boot.is_as_left && (boot.host as u64 + boot.boots).is_multiple_of(2) {
        true => Past::Whole,
        false => Past::Unsure,
    }
}

/// A node and the surrounding daemon.
pub struct Shell {
    node: Node,
    /// Wall clock at the start of the world.
    epoch: WallMicros,
    started: bool,
    tell_wall: Now,
    /// It accepts commands.
    pub ready: bool,
    /// Its join failed, and it does nothing any more.
    pub failed: Option<JoinFailure>,
    /// Alarms that a user would see.
    pub warnings: Vec<ClusterWarning>,
    replies: BTreeMap<u64, Result<Reply, CommandError>>,
    random: Random,
    /// Visible state changed since the last check.
    changed: bool,
    /// Time of its start.
    pub since: Now,
}

impl Shell {
    fn boot(
        boot: Boot<'_, Batch>,
        seed: u64,
        range: Ipv4Net,
        invitation: &Invitation,
        level: Level,
    ) -> Self {
        let mut stored = Stored::default();
        boot.disk.iter().for_each(|batch| stored.apply(batch));
        let token = {
            let invitations = invitation.borrow();
            let special = invitations.special.get(&boot.host);
            special
                .or(invitations.common.as_ref())
                .map(|text| Token::parse(text))
        };
        let start = match token {
            _ if !matches!(cluster_of(&stored), Ok(None)) => Start::Resume(past_of(&boot)),
            Some(Ok(token)) => Start::Join {
                token: Box::new(token),
                in_use: Vec::new(),
                key_is_new: boot.disk.is_empty(),
            },
            _ => Start::Found { range },
        };
        let address = address_of(boot.host);
        let name =
            Label::parse(&format!("host-{}", boot.key.0)).expect("letters, digits and a hyphen");
        let config = NodeConfig {
            name,
            named: Named::ByPerson,
            level,
            cipher: Cipher::ChaCha20Poly1305,
            host_addrs: vec![address.ip()],
            underlay: vec![address],
            names: Vec::new(),
            tcp_port: None,
            relay: true,
            detours: true,
            // The simulator has no carrier that would send the parity.
            repair: false,
            trusted_subnets: Vec::new(),
            esp: weft_core::carriers::Esp::Unasked,
            vm: VmGeneration::default(),
        };
        let mut random = boot.random;
        let skew = random.range(2 * WALL_SKEW);
        let passed = u64::try_from(boot.now.0.as_micros()).unwrap_or(u64::MAX);
        let epoch = WallMicros((boot.wall.0 + skew).saturating_sub(WALL_SKEW + passed));
        let identity = identity_of(seed, boot.key);
        let own = random.fork();
        Self {
            node: Node::new(identity, config, start, stored, own),
            epoch,
            started: false,
            tell_wall: boot.now.plus(WALL_INTERVAL),
            ready: false,
            failed: None,
            warnings: Vec::new(),
            replies: BTreeMap::new(),
            random,
            changed: true,
            since: boot.now,
        }
    }

    pub fn wall(&self, now: Now) -> WallMicros {
        let passed = u64::try_from(now.0.as_micros()).unwrap_or(u64::MAX);
        WallMicros(self.epoch.0.saturating_add(passed))
    }

    pub fn input(&mut self, now: Now, input: Input<'_>, fx: &mut Effects<Batch>) {
        let mut out = Vec::new();
        self.node.handle(now, input, &mut out);
        self.carry_out(now, out, fx);
    }

    fn carry_out(&mut self, now: Now, outputs: Vec<Output>, fx: &mut Effects<Batch>) {
        for output in outputs {
            match output {
                Output::Send { to, datagram } => {
                    // No host here listens for connections, but a liar can claim to.
                    fx.sends.extend(to.udp().map(|to| (to, datagram)));
                }
                Output::Persist(id, batch) => {
                    fx.notes
                        .push(format!("persist {id}, {} rows", batch.0.len()));
                    fx.persists.push((id, batch));
                }
                // No host here is configured for plain VXLAN.
                Output::Tunnels | Output::VxlanProbe { .. } => {}
                Output::View => self.changed = true,
                Output::Reply(id, reply) => {
                    let line = match &reply {
                        Ok(Reply::Attached(endpoint)) => {
                            format!("has {} at {}", endpoint.id, endpoint.ip)
                        }
                        // Replies may contain secrets, and traces are pasted into reports.
                        Ok(_) => "done".to_owned(),
                        Err(error) => error.text.clone(),
                    };
                    fx.notes.push(format!("reply {id}: {line}"));
                    self.replies.insert(id, reply);
                }
                Output::CheckPublish { request, .. } => {
                    let input = Input::PublishChecked {
                        request,
                        owner: None,
                    };
                    self.input(now, input, fx);
                }
                Output::CheckInForce { request } | Output::Drain { request, .. } => {
                    self.input(
                        now,
                        Input::InForce {
                            request,
                            refusal: None,
                        },
                        fx,
                    );
                }
                Output::Query {
                    request, question, ..
                } => {
                    let answer = Ok(question);
                    self.input(now, Input::Queried { request, answer }, fx);
                }
                Output::Ready => {
                    fx.notes.push("ready".to_owned());
                    self.ready = true;
                }
                Output::JoinFailed(failure) => {
                    fx.notes.push(format!("could not join: {failure:?}"));
                    self.failed = Some(failure);
                }
                Output::ClusterWarning(warning) => {
                    fx.notes.push(format!("alarm: {warning}"));
                    self.warnings.push(warning);
                }
                Output::Left => fx.notes.push("left".to_owned()),
            }
        }
    }

    /// Sends a command. The answer is stored under `id`.
    pub fn command(&mut self, now: Now, id: u64, command: Command, fx: &mut Effects<Batch>) {
        self.input(now, Input::Command(id, command), fx);
    }

    pub fn misbehave(&mut self, now: Now, deviation: Deviation, fx: &mut Effects<Batch>) {
        let mut out = Vec::new();
        self.node.deviate(now, deviation, &mut out);
        self.carry_out(now, out, fx);
    }

    /// Takes the answer to a command.
    pub fn take_reply(&mut self, id: u64) -> Option<Result<Reply, CommandError>> {
        self.replies.remove(&id)
    }

    /// Are there answers that were not taken?
    pub fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    /// Has visible state changed since the last call?
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Visible state.
    pub fn view(&mut self) -> Option<View> {
        self.node.view()
    }

    /// Digest of the replicated state.
    pub fn digest(&self) -> Option<u64> {
        self.node.digest()
    }

    /// Length of `writer`'s log as far as the node knows it.
    pub fn log_length_of(&self, writer: &NodeId) -> u64 {
        self.node.log_length_of(writer)
    }

    pub fn id(&self) -> NodeId {
        self.node.id()
    }
}

impl Machine for Shell {
    type Batch = Batch;

    fn deliver(&mut self, now: Now, from: SocketAddr, bytes: &mut [u8], fx: &mut Effects<Batch>) {
        let from = from.into();
        let shed = self.node.shed_handshakes();
        self.input(now, Input::Datagram { from, bytes }, fx);
        fx.is_shed = self.node.shed_handshakes() > shed;
    }

    fn persisted(&mut self, now: Now, id: u64, fx: &mut Effects<Batch>) {
        self.input(now, Input::Persisted(id), fx);
    }

    fn disk_refuses(&mut self, now: Now, refuses: bool, fx: &mut Effects<Batch>) {
        let why = refuses.then(|| "the disk is full".to_owned());
        self.input(now, Input::DiskRefuses(why), fx);
    }

    fn expire(&mut self, now: Now, fx: &mut Effects<Batch>) {
        let mut out = Vec::new();
        if !self.started {
            self.started = true;
            let wall = self.wall(now);
            self.node.start(now, wall, &mut out);
        }
        if now >= self.tell_wall {
            self.tell_wall = now.plus(WALL_INTERVAL);
            let wall = self.wall(now);
            self.node.handle(now, Input::Wall(wall), &mut out);
        }
        self.node.expire(now, &mut out);
        self.carry_out(now, out, fx);
    }

    fn set_clock(&mut self, now: Now, micros: i64, fx: &mut Effects<Batch>) {
        self.epoch = WallMicros(self.epoch.0.saturating_add_signed(micros));
        self.input(now, Input::Wall(self.wall(now)), fx);
        // Like the daemon: this process may be a copy of a machine that continues elsewhere.
        if Duration::from_micros(micros.unsigned_abs()) > CLOCK_JUMP {
            let random = self.random.fork();
            self.input(now, Input::Snapshot(random, VmGeneration::default()), fx);
        }
    }

    fn leave(&mut self, now: Now, fx: &mut Effects<Batch>) {
        self.input(now, Input::Leave, fx);
    }

    fn deviate(&mut self, now: Now, what: Strange, fx: &mut Effects<Batch>) {
        for deviation in strange::deviations(&mut self.node, what) {
            self.misbehave(now, deviation, fx);
        }
    }

    fn knows_its_past(&self) -> bool {
        self.ready
    }

    fn deadline(&self) -> Option<Now> {
        let node = self.node.deadline().unwrap_or(self.tell_wall);
        Some(node.min(self.tell_wall))
    }
}

/// A world of whole nodes, all off. A host that starts without an invitation founds a cluster with
/// this range.
pub fn world(
    seed: u64,
    hosts: usize,
    range: Ipv4Net,
    invitation: Invitation,
    keep_trace: bool,
) -> World<Shell> {
    let today: Versions = Box::new(|_, _| Level::OURS);
    mixed_world(seed, hosts, range, invitation, keep_trace, today)
}

/// The same with hosts of several versions.
pub fn mixed_world(
    seed: u64,
    hosts: usize,
    range: Ipv4Net,
    invitation: Invitation,
    keep_trace: bool,
    versions: Versions,
) -> World<Shell> {
    let maker = move |boot: Boot<'_, Batch>| {
        let level = versions(boot.host, boot.boots);
        Shell::boot(boot, seed, range, &invitation, level)
    };
    World::new(seed, hosts, keep_trace, Box::new(maker))
}

/// An address of a host, for names.
pub fn some_address(number: u64) -> IpAddr {
    let [high, low] = ((number % 65_536) as u16).to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(198, 18, high, low))
}
