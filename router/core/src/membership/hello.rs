//! Discovery of members, also after a split: hellos to all known nodes that are no members, a
//! digest in each datagram, and lists of live members where the digests differ.

use std::time::Duration;

use foca::{Member, State};

use weft_model::{NodeId, Now};

use super::engine::Task;
use super::ident::Ident;
use super::wire::{Body, LIST, ReportedState};
use super::{Membership, MembershipEvent};

/// Interval at which a node considers sending a hello. CPU quotas have a period of 100 ms, and
/// would never make a multiple of it late.
const TICK: Duration = Duration::from_millis(230);
/// The same in a large cluster without lost nodes.
const CALM_TICK: Duration = Duration::from_secs(2);
/// Each lost node gets a hello from some node of the cluster once in so many ticks, that is every
/// 0.9 s. With three nodes this decides how long a split lasts after its cause is gone.
const TICKS_PER_HELLO: u64 = 4;
/// How long after its start a node without members sends two hellos per tick.
const EAGER: Duration = Duration::from_secs(3);
/// Up to this many lost nodes, random hellos find the live ones in that time.
const FEW_LOST: usize = 8;
/// How long hellos to a node that went down may cause handshakes, which last for half a minute.
pub(super) const SOUGHT_FOR: Duration = Duration::from_secs(60);
/// Shortest time between hellos to one node, apart from those of ticks.
pub(super) const HELLO_GAP: Duration = Duration::from_millis(200);
/// Shortest time between lists to one node because of different digests. It grows while the lists
/// don't help.
pub(super) const LIST_GAP: Duration = Duration::from_millis(400);
/// Limit of that time.
const LIST_GAP_MAX: Duration = Duration::from_secs(5);
/// With more members, lists to all nodes together also keep a distance of `CROWD_GAP`. When a large
/// cluster starts or heals, all digests differ, and gossip does most of the work anyway.
const CROWD: usize = 16;
const CROWD_GAP: Duration = Duration::from_millis(50);
/// Shortest time between lists that one node requests.
const REPLY_GAP: Duration = Duration::from_millis(100);
/// Most datagrams of one list, for 80 members. In larger clusters each list has another part.
const LIST_PARTS: usize = 4;
/// Most members that get a farewell. The others learn of it from these.
pub(super) const FAREWELLS: usize = 64;

/// One member's part of the digest, which is the XOR of all parts. FNV-1a with a final mix: it
/// protects against accidents, not against attacks, because members are authenticated.
pub(super) fn digest_of(ident: &Ident) -> u64 {
    let numbers = [
        ident.life.generation.0.to_be_bytes(),
        ident.life.renewals.to_be_bytes(),
    ];
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in ident.id.0.iter().chain(numbers.as_flattened()) {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash ^= hash >> 32;
    hash.wrapping_mul(0xd6e8_feb8_6659_fd93) ^ (hash >> 29)
}

impl Membership {
    /// Sends hellos to lost nodes. All members share this work.
    pub(super) fn send_due_hellos(&mut self, now: Now, out: &mut Vec<MembershipEvent>) {
        // Visible nodes are known, too.
        let lost = self.peers.len().saturating_sub(self.visible.len()) as u64;
        let is_calm = lost == 0 && self.is_sparse();
        self.arm(
            now.plus(if is_calm { CALM_TICK } else { TICK }),
            Task::Hello,
        );

        let senders = (self.visible.len() as u64 + 1) * u64::from(self.pace.local);
        let is_eager = self.visible.is_empty() && now.since(self.started) < EAGER;
        if lost == 0 || (!is_eager && self.random.range(TICKS_PER_HELLO * senders) >= lost) {
            return;
        }

        let (lost, long_lost): (Vec<NodeId>, Vec<NodeId>) = self
            .known()
            .filter(|id| !self.visible.contains_key(id))
            .partition(|id| self.may_return_soon(now, id));
        if let Some(to) = self.one_of(&long_lost) {
            let bytes = self.encode(Body::Hello(self.state_for(&to)));
            out.push(MembershipEvent::Seek { to, bytes });
        }

        let Some(first) = self.one_of(&lost) else {
            return;
        };
        self.send_hello(first, out);
        if !is_eager {
            return;
        }

        let second = if lost.len() > FEW_LOST && !self.likely.is_empty() {
            self.one_of(&self.likely.clone())
        } else {
            self.one_of(&lost)
        };
        if let Some(second) = second.filter(|second| *second != first) {
            self.send_hello(second, out);
        }
    }

    /// Whether a node went down lately, or this start can't know that yet.
    fn may_return_soon(&self, now: Now, id: &NodeId) -> bool {
        let has_few_lost = self.peers.len() <= self.visible.len() + FEW_LOST;
        let is_starting = now.since(self.started) < SOUGHT_FOR;
        now < self.peers[id].sought_until
            || (is_starting && (has_few_lost || self.visible.is_empty()))
    }

    fn one_of(&mut self, ids: &[NodeId]) -> Option<NodeId> {
        let index = self.random.range(ids.len() as u64) as usize;
        ids.get(index).copied()
    }

    fn send_hello(&mut self, id: NodeId, out: &mut Vec<MembershipEvent>) {
        let reported = self.state_for(&id);
        self.send(id, Body::Hello(reported), out);
    }

    /// Sends a hello to `id`, unless that was done a moment ago.
    pub(super) fn hello_if_due(&mut self, now: Now, id: NodeId, out: &mut Vec<MembershipEvent>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if now >= peer.next_hello {
            peer.next_hello = now.plus(HELLO_GAP * self.pace.local);
            self.send_hello(id, out);
        }
    }

    /// Tells a node its state at this node.
    pub(super) fn answer(&mut self, to: NodeId, out: &mut Vec<MembershipEvent>) {
        let reported = self.state_for(&to);
        self.send(to, Body::Answer(reported), out);
    }

    pub(super) fn on_hello(
        &mut self,
        now: Now,
        from: NodeId,
        reported: ReportedState,
        out: &mut Vec<MembershipEvent>,
    ) {
        self.on_reported(now, reported, out);
        self.answer(from, out);
    }

    pub(super) fn on_answer(
        &mut self,
        now: Now,
        from: NodeId,
        admitted: bool,
        reported: ReportedState,
        out: &mut Vec<MembershipEvent>,
    ) {
        if self.on_reported(now, reported, out) {
            self.send_hello(from, out);
        } else if !admitted {
            self.hello_if_due(now, from, out);
        }
    }

    /// Handles this node's state at another one. Returns whether this node renewed its identity
    /// because it counts as dead there.
    fn on_reported(
        &mut self,
        now: Now,
        reported: ReportedState,
        out: &mut Vec<MembershipEvent>,
    ) -> bool {
        let (life, is_dead_there) = match reported {
            ReportedState::Unknown => return false,
            ReportedState::Active(life) => (life, life > self.me.life),
            ReportedState::Down(life) => (life, life >= self.me.life),
            ReportedState::Contested(life) => (life, life == self.me.life),
        };
        // Renewing does not help against a later start. The next start of this node will replace
        // both.
        if !is_dead_there || life.generation != self.me.life.generation {
            return false;
        }

        self.renew(now, life.renewals, out)
    }

    /// Compares the sender's digest, after the rest of its datagram was processed.
    pub(super) fn compare(
        &mut self,
        now: Now,
        from: NodeId,
        digest: u64,
        out: &mut Vec<MembershipEvent>,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        if digest == self.digest {
            peer.list_gap = LIST_GAP;
        } else {
            self.offer_list(now, from, out);
        }
    }

    /// Sends the list of live members and requests the other one's, unless that was done a moment
    /// ago.
    pub(super) fn offer_list(&mut self, now: Now, to: NodeId, out: &mut Vec<MembershipEvent>) {
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        let crowded = (self.visible.len() > CROWD || self.pace.local > 1) && now < self.next_list;
        if now < peer.next_list || crowded {
            return;
        }

        self.next_list = now.plus(CROWD_GAP * self.pace.local.pow(2));
        peer.next_list = now.plus(peer.list_gap);
        peer.list_gap = (peer.list_gap * 3 / 2).min(LIST_GAP_MAX);
        self.send_list(to, true, LIST * LIST_PARTS, out);
    }

    /// Sends at most `max` members.
    fn send_list(&mut self, to: NodeId, want: bool, max: usize, out: &mut Vec<MembershipEvent>) {
        let mut members: Vec<Member<Ident>> = self
            .members
            .values()
            .filter(|member| member.state() != State::Down && member.id().id != to)
            .cloned()
            .collect();
        if members.len() > max {
            let start = self.random.range(members.len() as u64) as usize;
            members.rotate_left(start);
            members.truncate(max);
        }

        if members.is_empty() {
            self.send(to, Body::List { want, members }, out);
            return;
        }
        for (index, part) in members.chunks(LIST).enumerate() {
            // Request the other list only once.
            let want = want && index == 0;
            self.send(
                to,
                Body::List {
                    want,
                    members: part.to_vec(),
                },
                out,
            );
        }
    }

    /// Returns the members that are alive in another node's list, but dead here.
    fn dead_among(&self, listed: &[Member<Ident>]) -> Vec<Member<Ident>> {
        if self.members.len() <= self.visible.len() {
            return Vec::new();
        }

        listed
            .iter()
            .filter(|member| member.state() != State::Down)
            .filter_map(|member| {
                self.stored(&member.id().id)
                    .filter(|stored| stored.id() == member.id())
            })
            .filter(|stored| stored.state() == State::Down)
            .cloned()
            .collect()
    }

    pub(super) fn on_list(
        &mut self,
        now: Now,
        source: Ident,
        want: bool,
        members: Vec<Member<Ident>>,
        out: &mut Vec<MembershipEvent>,
    ) {
        let dead_here = self.dead_among(&members);
        if !dead_here.is_empty() {
            self.send(
                source.id,
                Body::List {
                    want: false,
                    members: dead_here,
                },
                out,
            );
        }

        // A node that knows hardly any member has just started, and gets all of them at once.
        let max = match members.len() {
            ..LIST => usize::MAX,
            _ => LIST * LIST_PARTS,
        };
        self.on_update(now, source, members, out);

        let Some(peer) = self.peers.get_mut(&source.id) else {
            return;
        };
        if want && now >= peer.next_reply {
            peer.next_reply = now.plus(REPLY_GAP);
            self.send_list(source.id, false, max, out);
        }
    }
}
