//! Failure detection in large clusters. SWIM sends datagrams to random members, so each node would
//! need a session with every other one. Here a node probes only its *neighbours*, and gossips only
//! with them.
//!
//! The live members are sorted into several rings, each in another random order. The neighbours of
//! a node are the members before and after it in each ring. So both ends choose each other without
//! a message, news reaches all nodes in a few steps, and the rings close when members fail.

use std::time::Duration;

use foca::{Member, Message};

use weft_model::{Generation, NodeId, Now};

use super::engine::Task;
use super::ident::Ident;
use super::wire::Body;
use super::{Membership, MembershipEvent};

/// Number of rings. If half of a cluster fails, one of a thousand failed nodes has no live
/// neighbour, and is detected once the rings have closed.
const RINGS: u64 = 5;
/// How long a report of a new start waits for the signed record that proves it. Earlier versions
/// write no such record, so the node itself is asked then.
const PROOF_WAIT: Duration = Duration::from_secs(10);

/// State of a node that talks only to its neighbours.
#[derive(Debug, Default)]
pub(super) struct Neighbours {
    ids: Vec<NodeId>,
    /// Digest of the live members from which `ids` were chosen.
    chosen_at: Option<u64>,
    /// Number of probes so far. The neighbours take turns.
    probes: usize,
}

/// Returns the neighbours of `node` among these members, sorted.
fn neighbours_among(node: &NodeId, members: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
    let others: Vec<(u64, NodeId)> = members
        .filter(|id| id != node)
        .map(|id| (seed(&id), id))
        .collect();

    let mut chosen = Vec::new();
    for ring in 0..RINGS {
        let own = position(seed(node), ring);
        let distances = others
            .iter()
            .map(|(seed, id)| (position(*seed, ring).wrapping_sub(own), id));
        let ends = [distances.clone().min(), distances.max()];
        chosen.extend(ends.into_iter().flatten().map(|(_, id)| *id));
    }

    chosen.sort_unstable();
    chosen.dedup();
    chosen
}

fn seed(id: &NodeId) -> u64 {
    let (words, _) = id.0.as_chunks();
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    words.fold(0, |seed, word| seed ^ word)
}

/// Position in a ring: the output function of SplitMix64. All versions must compute the same.
fn position(seed: u64, ring: u64) -> u64 {
    let mut x = seed.wrapping_add((ring + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

impl Membership {
    /// Sets whether this node talks only to its neighbours, instead of all members.
    pub fn set_sparse(&mut self, now: Now, is_sparse: bool, out: &mut Vec<MembershipEvent>) {
        if is_sparse == self.is_sparse() || self.left {
            return;
        }

        self.neighbours = is_sparse.then(Neighbours::default);
        self.timers
            .retain(|_, task| !matches!(task, Task::ProbeNeighbour));
        if is_sparse {
            self.arm(now.plus(self.pace.probe_period()), Task::ProbeNeighbour);
        } else {
            out.push(MembershipEvent::Neighbours(Vec::new()));
        }

        // Starts or ends foca's own probes.
        self.rebuild(now, out);
    }

    pub fn is_sparse(&self) -> bool {
        self.neighbours.is_some()
    }

    /// Returns the neighbours of another member, as far as this node knows the live members.
    pub fn neighbours_of(&self, id: &NodeId) -> Vec<NodeId> {
        neighbours_among(id, self.visible.keys().copied())
    }

    /// Whether this node saves work, because it is short of CPU time in a large cluster.
    pub(super) fn is_thrifty(&self, now: Now) -> bool {
        self.is_sparse() && self.health.was_late_recently(now)
    }

    /// Whether this node regularly talks to `id`.
    pub(super) fn is_near(&self, id: &NodeId) -> bool {
        let neighbours = self.neighbours.as_ref();
        neighbours.is_none_or(|neighbours| neighbours.ids.contains(id))
    }

    /// Chooses the neighbours again if the live members have changed.
    pub(super) fn update_neighbours(&mut self, out: &mut Vec<MembershipEvent>) {
        let Some(neighbours) = &mut self.neighbours else {
            return;
        };
        if neighbours.chosen_at == Some(self.digest) {
            return;
        }
        neighbours.chosen_at = Some(self.digest);

        let ids = neighbours_among(&self.me.id, self.visible.keys().copied());
        if ids != neighbours.ids {
            out.push(MembershipEvent::Neighbours(ids.clone()));
            neighbours.ids = ids;
        }
    }

    /// Returns a random neighbour, or `None` if this node talks to all members.
    pub(super) fn any_neighbour(&mut self) -> Option<Ident> {
        let ids = &self.neighbours.as_ref()?.ids;
        let id = ids.get(self.random.range(ids.len() as u64) as usize)?;
        Some(*self.active(id)?.id())
    }

    /// Suspects the neighbour that did not answer the last probe, and probes the next one.
    pub(super) fn probe_neighbour(&mut self, now: Now, out: &mut Vec<MembershipEvent>) {
        self.arm(now.plus(self.pace.probe_period()), Task::ProbeNeighbour);
        if let Some(silent) = self.take_failed_probe() {
            self.suspect(now, *silent.id(), silent.incarnation());
        }

        self.update_neighbours(out);
        let Some(Neighbours { ids, probes, .. }) = &mut self.neighbours else {
            return;
        };
        *probes += 1;
        let next = probes.checked_rem(ids.len()).map(|turn| ids[turn]);
        if let Some(target) = next.and_then(|id| self.active(&id)) {
            let ping = Body::Gossip {
                to: target.id().life,
                message: Message::Ping(0),
                members: Vec::new(),
            };
            self.send_probe(now, *target.id(), 0, ping, out);
        }
    }

    /// Keeps a report of a start until a record proves it.
    pub(super) fn await_proof(
        &mut self,
        now: Now,
        member: Member<Ident>,
        out: &mut Vec<MembershipEvent>,
    ) {
        let id = member.id().id;
        let since = self.unproven.get(&id).map(|(since, _)| *since);
        if since.is_none() {
            out.push(MembershipEvent::Restarted { id });
        }
        self.unproven.insert(id, (since.unwrap_or(now), member));
    }

    /// Handles a signed record of this start of `id`.
    pub fn on_record(
        &mut self,
        now: Now,
        id: NodeId,
        generation: Generation,
        out: &mut Vec<MembershipEvent>,
    ) {
        if self.left {
            return;
        }
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.proven = peer.proven.max(Some(generation));

        let reported = self.unproven.get(&id).map(|(_, member)| member.id());
        if reported.is_some_and(|ident| ident.life.generation <= generation)
            && let Some((_, member)) = self.unproven.remove(&id)
        {
            self.on_update(now, self.me, vec![member], out);
        }
    }

    /// Sends hellos to nodes whose reported start no record has proven in time.
    pub(super) fn ask_unproven(&mut self, now: Now, out: &mut Vec<MembershipEvent>) {
        let overdue: Vec<NodeId> = self
            .unproven
            .iter()
            .filter(|(_, (since, _))| now.since(*since) >= PROOF_WAIT)
            .map(|(id, _)| *id)
            .take(super::HELLOS_PER_DATAGRAM)
            .collect();

        for id in overdue {
            let reported = self.unproven.remove(&id);
            if reported.is_some_and(|(_, member)| self.check_plausible(&member).is_err()) {
                self.hello_if_due(now, id, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::crypto::Random;

    fn graph(count: usize) -> BTreeMap<NodeId, Vec<NodeId>> {
        let mut random = Random::from_seed([7; 32]);
        let ids: Vec<NodeId> = (0..count).map(|_| NodeId(random.bytes())).collect();
        let of = |id: &NodeId| (*id, neighbours_among(id, ids.iter().copied()));
        ids.iter().map(of).collect()
    }

    #[test]
    fn neighbours_choose_each_other() {
        for count in [1, 2, 3, 40] {
            let graph = graph(count);
            for (id, neighbours) in &graph {
                assert!(neighbours.len() >= (count - 1).min(2) && neighbours.len() <= 10);
                assert!(neighbours.iter().all(|other| graph[other].contains(id)));
            }
        }
    }

    #[test]
    fn news_reaches_a_thousand_nodes_in_five_steps() {
        let graph = graph(1000);
        let mut reached: BTreeSet<NodeId> = graph.keys().take(1).copied().collect();
        for _ in 0..5 {
            let next: Vec<NodeId> = reached.iter().flat_map(|id| graph[id].clone()).collect();
            reached.extend(next);
        }
        assert_eq!(reached.len(), 1000);
    }
}
