//! Notes removals, and takes over the parts of removed nodes. These steps run after each vote, so
//! they skip the removals that are finished or wait for a member that is down. An old cluster has
//! hundreds of these.

use std::cell::LazyCell;

use super::succession::Succession;
use crate::ipam::{Interval, Ring};
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use weft_model::NodeId;
use weft_model::objects::{Liveness, Vote};

/// Removals that further records may advance. Valid for one ring.
#[derive(Debug)]
pub(in crate::node) struct Unfinished {
    roster_revision: u64,
    /// Members that are down.
    silent: Vec<NodeId>,
    removals: Vec<Removal>,
}

#[derive(Debug)]
struct Removal {
    subject: NodeId,
    /// Sequence of the subject's last valid record.
    last_sequence: u64,
    parts: Vec<Interval>,
}

/// One pass over the removals. The caller must write the [`Notes`] before it calls
/// [`Self::take_over`].
pub(in crate::node) struct Inheritance {
    /// Removals of nodes whose valid records have all arrived.
    known: Unfinished,
    unknown: Vec<Removal>,
}

/// Changes of this node's votes on removed nodes.
#[derive(Default)]
pub(in crate::node) struct Notes {
    /// Subjects of the votes that no member needs any more.
    pub(in crate::node) obsolete: Vec<NodeId>,
    pub(in crate::node) new: Vec<Vote>,
}

/// The addresses that pass to this node.
#[derive(Default)]
pub(in crate::node) struct Takeover {
    /// Nodes whose parts are taken by force.
    pub(in crate::node) destroyed: Vec<NodeId>,
    pub(in crate::node) inherited: Vec<Interval>,
}

impl Inheritance {
    pub(in crate::node) fn new(
        last: Option<Unfinished>,
        ring: &Ring,
        replica: &Replica,
        peers: &Peers,
    ) -> Self {
        let roster_revision = replica.roster().revision();
        let silent: Vec<NodeId> = replica
            .member_ids()
            .filter(|id| *id != replica.id() && peers.liveness(id) == Liveness::Down)
            .collect();
        let all = match last {
            Some(last) if last.roster_revision == roster_revision && last.silent == silent => {
                last.removals
            }
            _ => all_removals(ring, replica),
        };

        // A vote from before a backup was restored says nothing about what this node knows now.
        let (removals, unknown) = all
            .into_iter()
            .partition(|removal| knows_all_of(removal, replica));
        Self {
            known: Unfinished {
                roster_revision,
                silent,
                removals,
            },
            unknown,
        }
    }

    /// Returns the votes that record the removals. This node must have claimed everything that the
    /// removed nodes granted to it.
    pub(in crate::node) fn notes(&self, succession: &Succession<'_>, replica: &Replica) -> Notes {
        // Others may still wait for votes on a removed node that is a voter.
        let voters = LazyCell::new(|| succession.all_voters());
        let silent = &self.known.silent;

        let mut notes = Notes::default();
        for Removal {
            subject,
            last_sequence,
            parts,
        } in &self.known.removals
        {
            let vote = replica.own_vote(subject);
            if parts.is_empty() && replica.roster().is_old() && succession.is_destroyed(subject) {
                // It is no voter any more, and promises to it are void.
                if vote
                    .gone
                    .map_or(vote.seen > 0, |version| version != Vote::BY_FORCE)
                {
                    notes.obsolete.push(*subject);
                }
            } else if parts.is_empty() && !voters.contains(subject) {
                if vote.gone.is_some_and(|version| version != Vote::BY_FORCE) {
                    notes.obsolete.push(*subject);
                }
            } else if !vote.notes(*last_sequence)
                && !succession.can_note_later(&replica.id(), subject, silent)
            {
                let version = succession.electorate(subject).map_or(0, |electorate| {
                    electorate.current(succession.votes_on(*subject)).version
                });
                notes.new.push(Vote {
                    gone: vote.gone.or(Some(version.max(vote.seen))),
                    upto: *last_sequence,
                    ..vote
                });
            }
        }
        notes
    }

    /// Returns the parts that this node inherits. Keeps only the removals whose parts may pass on
    /// without the silent members.
    pub(in crate::node) fn take_over(
        &mut self,
        succession: &Succession<'_>,
        replica: &Replica,
    ) -> Takeover {
        let mut takeover = Takeover::default();
        for removal in std::mem::take(&mut self.known.removals) {
            let subject = &removal.subject;
            if removal.parts.is_empty() {
                continue;
            }

            let vote = replica.own_vote(subject);
            // Another member may have granted it addresses after it was declared destroyed.
            if vote.gone == Some(Vote::BY_FORCE) {
                takeover.destroyed.push(*subject);
            } else if succession.waits_for_any(&self.known.silent, subject)
                && !succession.may_be_locked(subject, &removal.parts)
            {
                continue;
            } else if vote.notes(removal.last_sequence)
                && succession.is_heir(&replica.id(), subject)
            {
                takeover
                    .inherited
                    .extend(succession.free_parts(subject).unwrap_or_default());
            }
            self.known.removals.push(removal);
        }
        takeover
    }

    /// Returns the removed nodes that own addresses, and whose records have not all arrived.
    pub(super) fn owners_with_gaps(&self) -> impl Iterator<Item = NodeId> {
        let owners = self
            .unknown
            .iter()
            .filter(|removal| !removal.parts.is_empty());
        owners.map(|removal| removal.subject)
    }

    /// Returns the removals for the next pass, or `None` if it must check all of them.
    pub(super) fn into_unfinished(mut self) -> Option<Unfinished> {
        // The missing records of an owner may name other removed nodes as its voters.
        if self.owners_with_gaps().next().is_some() {
            return None;
        }

        self.known.removals.extend(self.unknown);
        Some(self.known)
    }
}

fn all_removals(ring: &Ring, replica: &Replica) -> Vec<Removal> {
    let mut parts = ring.parts_by_owner();
    let others = replica
        .roster()
        .revoked()
        .iter()
        .filter(|(id, _)| **id != replica.id());
    let removals = others.map(|(id, revoked)| Removal {
        subject: *id,
        last_sequence: revoked.last_sequence,
        parts: parts.remove(id).unwrap_or_default(),
    });
    removals.collect()
}

/// Whether this node has all valid records of a removed node, including its roster records.
fn knows_all_of(removal: &Removal, replica: &Replica) -> bool {
    replica.catalog.state_of(&removal.subject).complete >= removal.last_sequence
        && replica.roster().knows_admissions_of(&removal.subject)
}
