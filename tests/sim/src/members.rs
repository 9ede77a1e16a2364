//! Membership alone in the world. Each datagram stands for one in a session, so it names its sender
//! and the sender's generation, as a handshake would have proven them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use weft_core::membership::{Membership, MembershipEvent};
use weft_model::{Generation, NodeId, Now};

use crate::faults::{Action, Kind, Plan};
use crate::net::{address_of, host_of};
use crate::world::{Boot, Effects, Machine, World};

/// Time limit for a correct view on all hosts after the last fault.
pub const WHOLE_WITHIN: Duration = Duration::from_secs(15);
/// Time for which the view must stay correct.
const STAYS_WHOLE: Duration = Duration::from_secs(10);
/// Time limit for noticing a dead host everywhere without other faults.
const DEATH_WITHIN: Duration = Duration::from_secs(12);

/// Id of the node on host `n`.
pub fn node_of(host: usize) -> NodeId {
    let mut id = [0; 32];
    id[30..].copy_from_slice(&u16::try_from(host + 1).unwrap_or(u16::MAX).to_be_bytes());
    id[0] = 0xe5;
    NodeId(id)
}

fn host_with(id: &NodeId) -> usize {
    usize::from(u16::from_be_bytes([id.0[30], id.0[31]])).saturating_sub(1)
}

/// A node with membership only.
pub struct Gossiper {
    generation: Generation,
    sessions: BTreeMap<usize, Generation>,
    membership: Membership,
    /// State according to its events.
    reported: BTreeMap<NodeId, Generation>,
    /// Hosts it declared dead.
    downs: Vec<usize>,
}

impl Gossiper {
    fn boot(boot: Boot<'_, ()>, hosts: usize) -> Self {
        // Independent of its clock: the node's disk has the last generation, and the next one is
        // greater.
        let generation = Generation(1 + boot.boots);
        let me = node_of(boot.host);
        let mut membership = Membership::new(me, generation, boot.random, boot.now);
        (0..hosts).for_each(|host| membership.add_seed(node_of(host)));
        Self {
            generation,
            sessions: BTreeMap::new(),
            membership,
            reported: BTreeMap::new(),
            downs: Vec::new(),
        }
    }

    /// Current generation.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Hosts it sees alive, with their generations.
    pub fn sees(&self) -> &BTreeMap<NodeId, Generation> {
        &self.reported
    }

    /// Hosts it declared dead since the last call.
    pub fn take_downs(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.downs)
    }

    fn carry_out(&mut self, events: Vec<MembershipEvent>, fx: &mut Effects<()>) {
        for event in events {
            match event {
                MembershipEvent::Send { to, bytes } | MembershipEvent::Seek { to, bytes } => {
                    let mut sealed = self.generation.0.to_be_bytes().to_vec();
                    sealed.extend(bytes);
                    fx.sends.push((address_of(host_with(&to)), sealed));
                }
                MembershipEvent::Up { id, generation, .. } => {
                    fx.notes
                        .push(format!("up {} start {}", host_with(&id), generation.0));
                    self.reported.insert(id, generation);
                }
                MembershipEvent::Down { id } => {
                    fx.notes.push(format!("down {}", host_with(&id)));
                    self.reported.remove(&id);
                    self.downs.push(host_with(&id));
                }
                // Only nodes with records talk to neighbours.
                MembershipEvent::Neighbours(_) | MembershipEvent::Restarted { .. } => {}
            }
        }
    }

    /// Round-trip time that the sessions would have measured.
    pub fn set_rtt(&mut self, rtt: Duration) {
        self.membership.set_rtts(vec![rtt]);
    }
}

impl Machine for Gossiper {
    type Batch = ();

    fn deliver(&mut self, now: Now, from: SocketAddr, bytes: &mut [u8], fx: &mut Effects<()>) {
        let bytes = &*bytes;
        let (Some(host), Some((start, bytes))) = (host_of(from), bytes.split_first_chunk()) else {
            return;
        };
        let start = Generation(u64::from_be_bytes(*start));
        let known = self.sessions.entry(host).or_insert(start);
        if *known > start {
            // That session ended when the next one began.
            return;
        }
        *known = start;
        let mut out = Vec::new();
        self.membership
            .on_proven(now, node_of(host), start, &mut out);
        self.membership.handle(now, node_of(host), bytes, &mut out);
        self.carry_out(out, fx);
    }

    fn persisted(&mut self, _: Now, _: u64, _: &mut Effects<()>) {}

    fn expire(&mut self, now: Now, fx: &mut Effects<()>) {
        let mut out = Vec::new();
        self.membership.expire(now, &mut out);
        self.carry_out(out, fx);
    }

    fn deadline(&self) -> Option<Now> {
        self.membership.deadline()
    }
}

/// A world of nodes with membership only, all off.
pub fn world(seed: u64, hosts: usize, keep_trace: bool) -> World<Gossiper> {
    World::new(
        seed,
        hosts,
        keep_trace,
        Box::new(move |boot| Gossiper::boot(boot, hosts)),
    )
}

/// Result of one seed.
pub struct Verdict {
    /// Violations, one per line.
    pub violations: Vec<String>,
    /// Time from the last fault to a correct view on all hosts.
    pub whole_after: Option<Duration>,
    /// Hash of all events.
    pub fingerprint: u64,
    /// All events, if they were recorded.
    pub trace: String,
}

/// Runs one seed: all hosts start within a second, faults occur and end, and one host dies.
pub fn run(seed: u64, hosts: usize, kinds: &[Kind], keep_trace: bool) -> Verdict {
    let mut world = world(seed, hosts, keep_trace);
    start_all(&mut world);
    let mut random = world.random().fork();
    let kinds: Vec<Kind> = kinds
        .iter()
        .copied()
        .filter(|kind| Kind::OF_MEMBERS.contains(kind))
        .collect();
    let plan = Plan::draw(hosts, &kinds, Now(Duration::from_secs(5)), &mut random);
    for (at, action) in &plan.actions {
        world.schedule(*at, *action);
    }
    let mut violations = Vec::new();
    world.run_until(Now(Duration::from_secs(5)).min(plan.end));
    violations.extend(
        differences(&world)
            .into_iter()
            .map(|line| format!("after start: {line}")),
    );
    world.run_until(plan.end);
    let whole_after = run_until_whole(&mut world, WHOLE_WITHIN);
    if whole_after.is_none() {
        violations.extend(differences(&world));
    }
    world.run_for(STAYS_WHOLE);
    violations.extend(
        differences(&world)
            .into_iter()
            .map(|line| format!("later: {line}")),
    );
    violations.extend(die(&mut world, &mut random));
    Verdict {
        violations,
        whole_after,
        fingerprint: world.fingerprint,
        trace: world.trace().to_owned(),
    }
}

/// All start within a second.
pub fn start_all(world: &mut World<Gossiper>) {
    for host in 0..world.hosts.len() {
        let at = Now(Duration::from_micros(world.random().range(1_000_000)));
        world.schedule(at, Action::Boot(host));
    }
}

/// One more host dies in a settled cluster: all others must notice that, and no live host may be
/// declared dead.
fn die(world: &mut World<Gossiper>, random: &mut weft_core::crypto::Random) -> Vec<String> {
    let running: Vec<usize> = world.running().map(|(host, _)| host).collect();
    let victim = running[random.range(running.len() as u64) as usize];
    world.schedule(world.now, Action::Crash(victim));
    world.run_for(DEATH_WITHIN);
    differences(world)
        .into_iter()
        .map(|line| format!("after a death: {line}"))
        .collect()
}

/// Advances the time until all hosts have a correct view. Returns how long that took, unless it
/// exceeds `limit`.
pub fn run_until_whole(world: &mut World<Gossiper>, limit: Duration) -> Option<Duration> {
    let start = world.now;
    loop {
        if differences(world).is_empty() {
            return Some(world.now.since(start));
        }
        if world.now.since(start) >= limit {
            return None;
        }
        world.run_for(Duration::from_millis(10));
    }
}

/// Differences between a host's view and reality.
pub fn differences(world: &World<Gossiper>) -> Vec<String> {
    let truth: BTreeMap<NodeId, Generation> = world
        .running()
        .map(|(host, node)| (node_of(host), node.generation))
        .collect();
    let mut lines = Vec::new();
    for (host, node) in world.running() {
        let seen: BTreeMap<NodeId, Generation> = node.membership.alive().collect();
        if seen != node.reported {
            lines.push(format!("{host}'s events don't add up to what it sees"));
        }
        for other in (0..world.hosts.len()).filter(|other| *other != host) {
            let (seen, true_start) = (seen.get(&node_of(other)), truth.get(&node_of(other)));
            if seen != true_start {
                lines.push(format!(
                    "{host} sees {other} as {seen:?}, it is {true_start:?}"
                ));
            }
        }
    }
    lines
}
