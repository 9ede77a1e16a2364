//! The voters of this node's part and the addresses that they lock, and this node's promises as a
//! voter of others.

use super::{PromiseInputs, SETTLE, Space};
use crate::ipam::{Interval, size, subtract};
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::roster::Roster;
use crate::thresholds::Thresholds;
use crate::voters::Electorate;
use weft_model::objects::{Liveness, MAX_LOCKED, MAX_VOTERS, Vote, Voters};
use weft_model::{NodeId, Now};

/// Fewest voters of which one can fail.
const MIN_VOTERS: usize = 3;

impl Space {
    /// Returns the votes by which this node promises to honour the sets of voters that other nodes
    /// recorded.
    pub(in crate::node) fn missing_promises(&mut self, replica: &Replica) -> Vec<Vote> {
        let inputs = PromiseInputs {
            forced_votes: self.destroyed.revision(),
            own_votes: replica.catalog.own_votes_revision(),
            sets: replica.catalog.sets_revision(),
            roster: replica.roster().revision(),
        };
        if self.promised == Some(inputs) {
            return Vec::new();
        }

        let succession = self.succession(replica);
        let promises: Vec<Vote> = replica
            .member_ids()
            .filter_map(|owner| {
                let seen = succession
                    .electorate(&owner)?
                    .wants_promise_of(&replica.id())?;
                let vote = replica.own_vote(&owner);
                (vote.gone.is_none() && vote.seen < seen).then_some(Vote { seen, ..vote })
            })
            .collect();

        self.promised = promises.is_empty().then_some(inputs);
        promises
    }

    /// Tells the allocator which addresses it must not give away, because the voters lock them.
    pub(in crate::node) fn update_locks(&mut self, replica: &Replica, peers: &Peers) {
        let me = replica.id();
        let succession = self.succession(replica);
        let voters = succession.voters(&me);
        let locked = succession.locked(&me);
        self.allocator
            .set_locked(locked, lacks_majority(&voters, me, peers));

        let roster = replica.roster();
        let hosts = roster.members().len() + roster.revoked().len();
        let gone = hosts.saturating_sub(peers.membership().alive().len() + 1);
        let has_turnover = gone >= Thresholds::current().turnover_hosts;
        self.allocator.set_turnover(has_turnover);
    }

    /// Returns a new set of voters for this node's part, if the set should change.
    pub(in crate::node) fn next_voters(
        &mut self,
        now: Now,
        replica: &Replica,
        peers: &Peers,
    ) -> Option<Voters> {
        let me = replica.id();
        let succession = self.succession(replica);
        let own = succession.electorate(&me);
        let settled = own
            .as_ref()
            .is_none_or(|own| own.is_settled(succession.votes_on(me)));
        // Other nodes count only written promises. They accept this set once another builds on it.
        let needs_successor = !settled
            && lacks_majority(&succession.voters(&me), me, peers)
            && succession.is_settled_by_leavers(&me);
        if !settled && !needs_successor {
            return None;
        }

        let urgent = needs_successor || !self.wanted.is_empty();
        // With fewer than three voters, nobody can take over without `--force`.
        let voter_count = own.as_ref().map_or(1, |own| {
            let others = own.heirs(own.newest());
            1 + others.filter(|id| replica.roster().may_vote(id)).count()
        });
        let can_grow = voter_count < MIN_VOTERS && peers.alive().len() >= voter_count;
        if now < self.next_set && !urgent && !can_grow {
            self.wake(self.next_set);
            return None;
        }

        let before = own.as_ref().map(Electorate::newest).cloned();
        let voters = choose_voters(before.as_ref(), replica.id(), replica.roster(), peers);
        if voters.len() < 2 {
            return None;
        }

        let keeps_voters = before
            .as_ref()
            .is_some_and(|before| before.voters == voters);
        let keeps_locks = before
            .as_ref()
            .is_some_and(|before| self.are_locks_useful(&before.locked, replica));
        if keeps_voters && keeps_locks && !urgent {
            return None;
        }

        self.next_set = now.plus(SETTLE);
        let locked = self.choose_locks(replica);
        let set = Voters {
            version: before.as_ref().map_or(0, |before| before.version) + 1,
            base: before.as_ref().map_or(0, |before| before.version),
            voters,
            locked,
        };
        let is_unchanged =
            before.is_some_and(|before| before.voters == set.voters && before.locked == set.locked);
        (!is_unchanged || needs_successor).then_some(set)
    }

    /// Locks everything but the requested addresses, those that the next request would get, and the
    /// spare ones.
    fn choose_locks(&self, replica: &Replica) -> Vec<Interval> {
        let mut open: Vec<Interval> = self.wanted.iter().copied().collect();
        let networks = replica.catalog.network_blocks();
        open.extend(self.allocator.reserves(&networks));
        open.extend(self.allocator.spares(&networks));

        let mut locked = subtract(&self.ring.parts(&replica.id()), &open);
        if locked.len() > MAX_LOCKED {
            locked.sort_by_key(|(start, last)| std::cmp::Reverse(last - start));
            locked.truncate(MAX_LOCKED);
            locked.sort_unstable();
        }
        locked
    }

    /// Whether the locks are still useful: they must leave some addresses to grant, and cover most
    /// of the others.
    fn are_locks_useful(&self, locked: &[Interval], replica: &Replica) -> bool {
        let parts = self.ring.parts(&replica.id());
        let all: u64 = parts.iter().copied().map(size).sum();
        let open: u64 = subtract(&parts, locked).into_iter().map(size).sum();
        let can_grant = self
            .allocator
            .reserves(&replica.catalog.network_blocks())
            .iter()
            .all(|reserve| !subtract(&[*reserve], locked).is_empty());

        // A new set leaves half of the addresses unlocked.
        can_grant && open * 8 <= all * 5
    }
}

fn lacks_majority(voters: &[NodeId], me: NodeId, peers: &Peers) -> bool {
    let live = voters
        .iter()
        .filter(|id| **id == me || peers.liveness(id) != Liveness::Down);
    !voters.is_empty() && live.count() * 2 <= voters.len()
}

/// Chooses this node, then its present voters, then other members that are up. Absent voters
/// are dropped while a majority can still agree to that.
fn choose_voters(
    before: Option<&Voters>,
    me: NodeId,
    roster: &Roster,
    peers: &Peers,
) -> Vec<NodeId> {
    let old = before
        .into_iter()
        .flat_map(|before| before.voters.iter().copied());
    let (absent, old): (Vec<NodeId>, Vec<NodeId>) = old.partition(|id| peers.is_absent(id));

    // If the set changes anyway, members that are up take the places of those that are down.
    let must_change = old.iter().any(|id| !roster.may_vote(id));
    let has_others = roster.members().len() > MAX_VOTERS;
    let (down, old): (Vec<NodeId>, Vec<NodeId>) = old
        .into_iter()
        .partition(|id| must_change && has_others && peers.is_down(id));

    let mut voters = vec![me];
    fill_up(&mut voters, MAX_VOTERS, old, roster);
    if voters.len() < MAX_VOTERS {
        let mut live: Vec<NodeId> = peers.alive().into_iter().collect();
        live.sort_by_key(|id| roster.member(id).map(|member| member.depth));
        fill_up(&mut voters, MAX_VOTERS, live, roster);
    }
    fill_up(&mut voters, MAX_VOTERS, down, roster);
    fill_up(&mut voters, MIN_VOTERS, absent, roster);
    voters
}

fn fill_up(voters: &mut Vec<NodeId>, limit: usize, candidates: Vec<NodeId>, roster: &Roster) {
    for id in candidates {
        if voters.len() < limit && !voters.contains(&id) && roster.may_vote(&id) {
            voters.push(id);
        }
    }
}
