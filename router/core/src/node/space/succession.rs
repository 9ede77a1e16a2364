//! Decides when the addresses of a removed node may be used again, and which member inherits them.
//! These are the rules of [`crate::voters`], applied to what this node knows.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::intervals::intersect;
use crate::catalog::Catalog;
use crate::ipam::{Interval, Ring};
use crate::roster::Roster;
use crate::voters::Electorate;
use weft_model::NodeId;
use weft_model::objects::Vote;

/// A snapshot of the facts that the rules depend on.
pub(in crate::node) struct Succession<'a> {
    roster: &'a Roster,
    catalog: &'a Catalog,
    ring: &'a Ring,
    /// Removed nodes that a member has declared destroyed.
    destroyed: Cow<'a, BTreeSet<NodeId>>,
}

/// Votes that are still missing before a removed node's addresses can be used again.
pub(in crate::node) struct MissingVotes {
    pub(in crate::node) voters: Vec<NodeId>,
    /// How many of them must still vote.
    pub(in crate::node) needed: usize,
}

impl<'a> Succession<'a> {
    pub(in crate::node) fn new(
        roster: &'a Roster,
        catalog: &'a Catalog,
        ring: &'a Ring,
        destroyed: Cow<'a, BTreeSet<NodeId>>,
    ) -> Self {
        Self {
            roster,
            catalog,
            ring,
            destroyed,
        }
    }

    /// Voters in any set of any owner.
    pub(super) fn all_voters(&self) -> BTreeSet<NodeId> {
        self.ring
            .owners()
            .into_iter()
            .flat_map(|owner| self.catalog.sets_of(&owner))
            .flat_map(|set| &set.voters)
            .copied()
            .collect()
    }

    /// The voters of an owner's part of the range.
    pub(in crate::node) fn electorate(&self, owner: &NodeId) -> Option<Electorate<'a>> {
        self.catalog.electorate(owner, &self.destroyed)
    }

    /// The voters of an owner's set in force; empty if it has none.
    pub(in crate::node) fn voters(&self, owner: &NodeId) -> Vec<NodeId> {
        self.electorate(owner)
            .map(|all| all.current(self.votes_on(*owner)).voters.clone())
            .unwrap_or_default()
    }

    /// Nodes whose sets and votes may still decide about addresses: members, owners, their voters,
    /// and the voters of those, which confirm that an heir is removed.
    pub(in crate::node) fn deciding(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.ring.owners();
        nodes.extend(self.roster.members().map(|member| member.id));

        for _ in 0..2 {
            let electorates: Vec<_> = nodes.iter().filter_map(|id| self.electorate(id)).collect();
            nodes.extend(
                electorates
                    .iter()
                    .flat_map(Electorate::sets)
                    .flat_map(|set| &set.voters),
            );
        }
        nodes
    }

    /// Addresses that an owner must not grant.
    pub(in crate::node) fn locked(&self, owner: &NodeId) -> Vec<Interval> {
        self.electorate(owner)
            .map(|all| all.locked(self.votes_on(*owner)))
            .unwrap_or_default()
    }

    /// Returns a function from a voter to its vote on `owner`.
    pub(super) fn votes_on(&self, owner: NodeId) -> impl Fn(&NodeId) -> Option<Vote> + use<'a> {
        let catalog = self.catalog;
        move |voter| catalog.vote(voter, &owner)
    }

    pub(super) fn is_destroyed(&self, id: &NodeId) -> bool {
        self.destroyed.contains(id)
    }

    fn left_by_itself(&self, owner: &NodeId) -> bool {
        let revoked = self.roster.revoked().get(owner);
        revoked.is_some_and(|revoked| revoked.by == *owner)
    }

    /// Whether the owner's latest set has enough promises with those of the voters that have left.
    /// A voter that left without noting the owner's removal never will, which is all that a promise
    /// says. Otherwise the remaining one of two hosts could never choose other voters.
    pub(super) fn is_settled_by_leavers(&self, owner: &NodeId) -> bool {
        let Some(electorate) = self.electorate(owner) else {
            return false;
        };
        let promise = Vote {
            subject: *owner,
            seen: electorate.newest().version,
            gone: None,
            upto: 0,
        };

        electorate.is_settled(|voter| {
            let vote = self.catalog.vote(voter, owner);
            let never_votes = self.left_by_itself(voter)
                && self.has_final_log(voter)
                && vote.is_none_or(|vote| vote.gone.is_none());
            if never_votes { Some(promise) } else { vote }
        })
    }

    /// Whether the node is removed, and all of its valid records have arrived.
    fn has_final_log(&self, node: &NodeId) -> bool {
        let revoked = self.roster.revoked().get(node);
        revoked.is_some_and(|revoked| self.catalog.state_of(node).complete >= revoked.last_sequence)
    }

    /// Whether `node` inherits the part of the removed node `subject`.
    pub(super) fn is_heir(&self, node: &NodeId, subject: &NodeId) -> bool {
        let Some(electorate) = self.electorate(subject) else {
            return false;
        };
        let votes = self.votes_on(*subject);
        let Some(set) = electorate.decided(votes, self.left_by_itself(subject)) else {
            return false;
        };

        let removed = self.roster.revoked();
        // The first voter inherits, unless it was removed itself and its own voters have confirmed
        // that.
        let first = electorate
            .heirs(set)
            .find(|heir| !(removed.contains_key(heir) && self.is_decided(heir)));
        first.as_ref() == Some(node)
    }

    /// Whether a majority of its voters, or every member, has noted the removal of `subject`.
    fn is_decided(&self, subject: &NodeId) -> bool {
        let by_itself = self.left_by_itself(subject);
        let by_majority = self.electorate(subject).is_some_and(|electorate| {
            let votes = self.votes_on(*subject);
            electorate.decided(votes, by_itself).is_some()
        });
        by_majority || self.without_note_of(subject).next().is_none()
    }

    /// The parts of a removed node that may be used now. The locked intervals are free once a
    /// majority of the voters has noted the removal. The removed node may have granted the rest to
    /// any member, so the rest is free once every member has noted the removal.
    pub(super) fn free_parts(&self, subject: &NodeId) -> Option<Vec<Interval>> {
        let electorate = self.electorate(subject)?;
        let votes = self.votes_on(*subject);
        let set = electorate.decided(&votes, self.left_by_itself(subject))?;

        let parts = self.ring.parts(subject);
        if self.without_note_of(subject).next().is_none() {
            Some(parts)
        } else {
            Some(intersect(&parts, &set.locked))
        }
    }

    /// Members that have not confirmed yet that they have all valid records of a removed node. If
    /// the node was removed twice, the removal that knew more of its records counts: a member that
    /// knows only the other one may not know yet which records it must keep.
    pub(super) fn without_note_of(&self, subject: &NodeId) -> impl Iterator<Item = NodeId> {
        let members = self.roster.members().map(|member| member.id);
        members.filter(|member| self.lacks_note(member, subject))
    }

    fn lacks_note(&self, member: &NodeId, subject: &NodeId) -> bool {
        self.roster.revoked().get(subject).is_some_and(|revoked| {
            let vote = self.catalog.vote(member, subject);
            vote.is_none_or(|vote| !vote.notes(revoked.last_sequence))
        })
    }

    /// Whether a member's note would decide nothing now: the member is no voter of `subject`, and
    /// the note of a `silent` member is missing as well. Otherwise one forgotten host would make
    /// each new host write a note for every later removal.
    pub(super) fn can_note_later(
        &self,
        member: &NodeId,
        subject: &NodeId,
        silent: &[NodeId],
    ) -> bool {
        let electorate = self.electorate(subject);
        !electorate.is_some_and(|all| all.sets().any(|set| set.voters.contains(member)))
            && self.waits_for_any(silent, subject)
    }

    /// Whether one of these members has not noted the removal of `subject`.
    pub(super) fn waits_for_any(&self, members: &[NodeId], subject: &NodeId) -> bool {
        members.iter().any(|id| self.lacks_note(id, subject))
    }

    /// Whether one of the owner's sets locks any of these addresses.
    pub(super) fn may_be_locked(&self, owner: &NodeId, parts: &[Interval]) -> bool {
        self.electorate(owner).is_some_and(|all| {
            all.sets()
                .any(|set| !intersect(parts, &set.locked).is_empty())
        })
    }

    pub(super) fn missing_votes(&self, subject: &NodeId) -> MissingVotes {
        let Some(electorate) = self.electorate(subject) else {
            return MissingVotes {
                voters: Vec::new(),
                needed: 1,
            };
        };

        let vote = self.votes_on(*subject);
        let set = electorate.current(&vote);
        let (have, need) = electorate.tally(set, &vote, self.left_by_itself(subject));
        let voters = electorate
            .heirs(set)
            .filter(|voter| vote(voter).is_none_or(|vote| vote.gone.is_none()));
        MissingVotes {
            voters: voters.collect(),
            needed: need.saturating_sub(have),
        }
    }
}
