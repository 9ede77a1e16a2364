//! Decides which node takes over the addresses of a removed node. All functions depend only on
//! records.
//!
//! No votes are needed in normal operation: each node allocates from its own part of the range.
//! Only the part of a removed node needs a majority, so that two sides of a split never both take
//! it. The majority is one of the *voters that the owner itself recorded*. It may take only the
//! addresses that the owner had promised not to grant to anybody (*locked*): shortly before it
//! died, the owner may have granted others to a third node, and only that node may know.
//!
//! An owner alone writes its sets of voters, so they form a sequence: `1, 2, 3 ...`. A set is in
//! force once a majority of the previous set has promised to honour it ([`Vote::seen`]). A voter
//! with that promise will not vote under an older set, and a voter that has voted ([`Vote::gone`])
//! makes no further promises. So at most one of two sets can ever reach a majority. New members on
//! one side of a split count only after the old majority has accepted them, so no side can create a
//! majority of its own. (A new configuration that the previous one must ratify is an idea from
//! Lamport, Malkhi, Zhou, "Reconfiguring a State Machine", 2010. Here it needs no consensus,
//! because each sequence has one writer.)

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::mutation;
use crate::mutation::Mutation;
use weft_model::NodeId;
use weft_model::objects::{Vote, Voters};

/// The latest sets of voters of one owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Electorate<'a> {
    owner: NodeId,
    /// In force: it is the first set, or the owner has built on it.
    base: Cow<'a, Voters>,
    /// The successor of `base`. It is in force once a majority of `base` honours it.
    next: Option<Cow<'a, Voters>>,
}

impl<'a> Electorate<'a> {
    /// Creates it from the one or two known sets of an owner. `None` if there is none, or if the
    /// predecessor of the latest is not known yet. An administrator has declared the `destroyed`
    /// nodes lost. They don't count as voters, because otherwise a lost majority could never be
    /// replaced.
    pub fn new(
        owner: NodeId,
        sets: impl IntoIterator<Item = &'a Voters>,
        destroyed: &BTreeSet<NodeId>,
    ) -> Option<Self> {
        let mut sets: Vec<Cow<'a, Voters>> = sets
            .into_iter()
            .map(|set| without_voters(set, |voter| *voter != owner && destroyed.contains(voter)))
            .collect();
        sets.sort_by_key(|set| set.version);

        let newest = sets.pop()?;
        match sets.pop() {
            None if newest.base == 0 => Some(Self {
                owner,
                base: newest,
                next: None,
            }),
            Some(before) if before.version == newest.base => Some(Self {
                owner,
                base: before,
                next: Some(newest),
            }),
            _ => None,
        }
    }

    /// The latest set, whether it is in force or not.
    pub fn newest(&self) -> &Voters {
        self.next.as_ref().unwrap_or(&self.base)
    }

    /// The latest set and its predecessor.
    pub(crate) fn sets(&self) -> impl Iterator<Item = &Voters> {
        std::iter::once(&*self.base).chain(self.next.as_deref())
    }

    /// The version that `voter` should promise to honour, if its promise is needed.
    pub fn wants_promise_of(&self, voter: &NodeId) -> Option<u32> {
        let next = self.next.as_ref()?;
        let requested = *voter != self.owner && self.base.voters.contains(voter);
        requested.then_some(next.version)
    }

    /// Whether the latest set is in force.
    pub fn is_settled(&self, vote: impl Fn(&NodeId) -> Option<Vote>) -> bool {
        self.next
            .as_ref()
            .is_none_or(|next| self.is_ratified(next, vote))
    }

    /// The latest set in force.
    pub fn current(&self, vote: impl Fn(&NodeId) -> Option<Vote>) -> &Voters {
        match &self.next {
            Some(next) if self.is_ratified(next, vote) => next,
            Some(next) if mutation::is_on(Mutation::NewcomersVote) => next,
            _ => &self.base,
        }
    }

    /// Addresses that the owner must not grant. Until the latest set is in force, those of both
    /// sets.
    pub fn locked(&self, vote: impl Fn(&NodeId) -> Option<Vote>) -> Vec<(u32, u32)> {
        match &self.next {
            None => self.base.locked.clone(),
            Some(next) if self.is_ratified(next, vote) => next.locked.clone(),
            Some(next) => [self.base.locked.clone(), next.locked.clone()].concat(),
        }
    }

    /// The set whose majority has noted the owner's removal. If the owner left `by_itself`, that
    /// counts as its own vote.
    pub fn decided(
        &self,
        vote: impl Fn(&NodeId) -> Option<Vote>,
        by_itself: bool,
    ) -> Option<&Voters> {
        let set = self.current(&vote);
        let (have, need) = self.tally(set, vote, by_itself);
        (have >= need).then_some(set)
    }

    /// Number of votes in a set, and the number that it needs.
    pub fn tally(
        &self,
        set: &Voters,
        vote: impl Fn(&NodeId) -> Option<Vote>,
        by_itself: bool,
    ) -> (usize, usize) {
        let noted = set.voters.iter().filter(|voter| {
            if **voter == self.owner {
                by_itself
            } else {
                vote(voter).is_some_and(|vote| vote.gone == Some(set.version))
            }
        });
        (noted.count(), majority(set))
    }

    /// Voters that may inherit, in this order.
    pub fn heirs<'s>(&'s self, set: &'s Voters) -> impl Iterator<Item = NodeId> + use<'s, 'a> {
        let others = set.voters.iter().filter(|voter| **voter != self.owner);
        others.copied()
    }

    fn is_ratified(&self, next: &Voters, vote: impl Fn(&NodeId) -> Option<Vote>) -> bool {
        let promised = self.base.voters.iter().filter(|voter| {
            **voter == self.owner || vote(voter).is_some_and(|vote| vote.seen >= next.version)
        });
        promised.count() >= majority(&self.base)
    }
}

fn without_voters(set: &Voters, is_gone: impl Fn(&NodeId) -> bool) -> Cow<'_, Voters> {
    if !set.voters.iter().any(&is_gone) {
        return Cow::Borrowed(set);
    }

    let mut remaining = set.clone();
    remaining.voters.retain(|voter| !is_gone(voter));
    Cow::Owned(remaining)
}

/// More than half of all voters, including the owner: so two nodes can't remove each other, and of
/// two nodes neither can remove the other.
fn majority(set: &Voters) -> usize {
    if mutation::is_on(Mutation::SkipMajority) {
        return 1;
    }

    // The quadratic search is cheap, because there are at most thirteen voters.
    let voters = set.voters.iter().enumerate();
    let distinct = voters.filter(|(at, voter)| !set.voters[..*at].contains(voter));
    distinct.count() / 2 + 1
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    fn nobody() -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    fn set(version: u32, voters: &[u8]) -> Voters {
        Voters {
            version,
            base: version - 1,
            voters: voters.iter().map(|n| node(*n)).collect(),
            locked: vec![(u32::from(voters[0]), 100 + version)],
        }
    }

    fn says(seen: u32, gone: Option<u32>) -> Option<Vote> {
        Some(Vote {
            subject: node(1),
            seen,
            gone,
            upto: 0,
        })
    }

    #[test]
    fn a_first_set_is_in_force_at_once_and_later_ones_need_a_majority() {
        let sets = [set(2, &[1, 4]), set(1, &[1, 2, 3])];
        let two = Electorate::new(node(1), &sets[1..], &nobody()).unwrap();
        assert!(two.is_settled(|_| None));
        let three = Electorate::new(node(1), &sets, &nobody()).unwrap();
        assert!(!three.is_settled(|_| None));
        assert_eq!(three.locked(|_| None).len(), 2);
        let one_promised = |voter: &NodeId| (*voter == node(3)).then(|| says(2, None)).flatten();
        assert!(three.is_settled(one_promised), "the owner and one of three");
        assert_eq!(three.locked(one_promised), [(1, 102)]);
        // Promises of new members don't count.
        let newcomer = |voter: &NodeId| (*voter == node(4)).then(|| says(2, None)).flatten();
        assert!(!three.is_settled(newcomer));
    }

    #[test]
    fn a_set_without_its_predecessor_decides_nothing() {
        assert!(Electorate::new(node(1), &[set(3, &[1, 2])], &nobody()).is_none());
        assert!(Electorate::new(node(1), &[set(3, &[1, 2]), set(1, &[1])], &nobody()).is_none());
        assert!(Electorate::new(node(1), &[], &nobody()).is_none());
    }

    #[test]
    fn of_two_nodes_neither_removes_the_other_and_either_may_leave() {
        let sets = [set(1, &[1, 2])];
        let pair = Electorate::new(node(1), &sets, &nobody()).unwrap();
        let other = |voter: &NodeId| (*voter == node(2)).then(|| says(0, Some(1))).flatten();
        assert!(pair.decided(other, false).is_none());
        assert!(pair.decided(other, true).is_some());
    }

    #[test]
    fn destroyed_voters_are_not_waited_for() {
        let gone = BTreeSet::from([node(2), node(3)]);
        let sets = [set(2, &[1]), set(1, &[1, 2, 3])];
        let alone = Electorate::new(node(1), &sets, &gone).unwrap();
        assert!(alone.is_settled(|_| None));
    }

    proptest! {
        /// Whatever the voters know and when, at most one set of an owner is ever decided, in any
        /// two states of the votes of which one follows from the other.
        #[test]
        fn at_most_one_set_is_ever_decided(
            sets in proptest::collection::vec(proptest::collection::btree_set(2u8..9, 1..6), 2..4),
            steps in proptest::collection::vec((2u8..9, any::<bool>()), 0..40),
        ) {
            let line: Vec<Voters> = sets
                .iter()
                .enumerate()
                .map(|(at, voters)| {
                    let mut all = vec![1];
                    all.extend(voters);
                    set(at as u32 + 1, &all)
                })
                .collect();
            let mut votes: BTreeMap<NodeId, Vote> = BTreeMap::new();
            let mut published = 1usize;
            let mut decided: BTreeSet<u32> = BTreeSet::new();
            for (who, removes) in steps {
                let known = &line[published.saturating_sub(2)..published];
                let electorate = Electorate::new(node(1), known, &nobody()).unwrap();
                let vote = |voter: &NodeId| votes.get(voter).copied();
                decided.extend(electorate.decided(vote, false).map(|set| set.version));
                let settled = electorate.is_settled(vote);
                let under = electorate.current(vote).version;
                let requested = electorate.wants_promise_of(&node(who));
                let vote = votes
                    .entry(node(who))
                    .or_insert(Vote { subject: node(1), seen: 0, gone: None, upto: 0 });
                if vote.gone.is_some() {
                    continue;
                }
                if removes {
                    vote.gone = Some(vote.seen.max(under));
                } else if let Some(version) = requested {
                    vote.seen = vote.seen.max(version);
                }
                // The owner continues as long as it lives, once its latest set is in force.
                if settled && published < line.len() && !removes {
                    published += 1;
                }
            }
            prop_assert!(decided.len() <= 1, "{decided:?}");
        }
    }
}
