//! Notes removals, and takes over the parts of removed nodes. These steps run after each vote, so
//! they skip the removals that are finished or wait for a member that is down. An old cluster has
//! hundreds of these.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use super::ring_of;
use crate::ipam::Interval;
use crate::node::cluster::Cluster;
use crate::node::io::Output;
use weft_model::objects::{Kind, Liveness, Object, Vote};
use weft_model::{NodeId, Now};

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

impl Cluster {
    pub(super) fn inherit(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.roster().revoked().is_empty() {
            return;
        }
        let roster_revision = self.roster().revision();
        let mut silent = Vec::from_iter(self.roster().members().map(|member| member.id));
        silent.retain(|id| *id != self.me.id() && self.peers.liveness(id) == Liveness::Down);
        let all = match self.space.unfinished.take() {
            Some(last) if last.roster_revision == roster_revision && last.silent == silent => {
                last.removals
            }
            _ => self.all_removals(),
        };
        // A vote from before a backup was restored says nothing about what this node knows now.
        let (known, unknown): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|removal| self.knows_all_of(removal));
        self.note_removals(now, &known, &silent, out);
        let mut removals = self.take_over(now, known, &silent, out);
        // The missing records of an owner may name other removed nodes as its voters.
        if unknown.iter().all(|removal| removal.parts.is_empty()) {
            removals.extend(unknown);
            self.space.unfinished = Some(Unfinished {
                roster_revision,
                silent,
                removals,
            });
        }
    }

    /// Takes over all parts of a removed node by force. The ring is computed again, because the
    /// removal may have made earlier takeovers valid.
    pub(in crate::node) fn take_by_force(
        &mut self,
        now: Now,
        subject: &NodeId,
        out: &mut Vec<Output>,
    ) {
        let ring = ring_of(&self.meta, &self.catalog);
        for (start, last) in ring.parts(subject) {
            // Otherwise short-lived hosts would pass more and more pieces on to each other, with a
            // permanent grant each time.
            let donor = self
                .last_live_donor(start)
                .filter(|_| self.roster().is_old());
            let grant = ring.takeover(start, last, donor.unwrap_or(self.me.id()), true);
            let _ = self.put(now, &Object::Grant(grant), Vec::new(), out);
        }
    }

    /// Returns the last live member that granted this address to another node.
    fn last_live_donor(&self, ip: u32) -> Option<NodeId> {
        let grants = self.catalog.grants().into_iter().filter(|(by, grant)| {
            (grant.start..=grant.last).contains(&ip)
                && grant.to != *by
                && self.roster().is_member(by)
                && self.peers.liveness(by) == Liveness::Alive
        });
        grants
            .max_by_key(|(_, grant)| (grant.epoch, grant.version))
            .map(|(by, _)| by)
    }

    fn all_removals(&self) -> Vec<Removal> {
        let mut parts = self.space.ring.parts_by_owner();
        let others = self
            .roster()
            .revoked()
            .iter()
            .filter(|(id, _)| **id != self.me.id());
        let removals = others.map(|(id, revoked)| Removal {
            subject: *id,
            last_sequence: revoked.last_sequence,
            parts: parts.remove(id).unwrap_or_default(),
        });
        removals.collect()
    }

    /// Whether this node has all valid records of a removed node, including its roster records.
    fn knows_all_of(&self, removal: &Removal) -> bool {
        self.catalog.state_of(&removal.subject).complete >= removal.last_sequence
            && self.roster().knows_admissions_of(&removal.subject)
    }

    /// Records removals, and deletes the notes that no member needs any more. This node must have
    /// claimed everything that the removed nodes granted to it.
    fn note_removals(
        &mut self,
        now: Now,
        removals: &[Removal],
        silent: &[NodeId],
        out: &mut Vec<Output>,
    ) {
        let (catalog, ring, succession) = (&self.catalog, &self.space.ring, self.succession());
        // Others may still wait for votes on a removed node that is a voter.
        let voters = LazyCell::new(|| {
            let sets = ring
                .owners()
                .into_iter()
                .flat_map(|owner| catalog.sets_of(&owner));
            BTreeSet::from_iter(sets.flat_map(|set| &set.voters))
        });
        let (mut notes, mut obsolete) = (Vec::new(), Vec::new());
        for Removal {
            subject,
            last_sequence,
            parts,
        } in removals
        {
            let vote = self.own_vote(subject);
            if parts.is_empty() && self.roster().is_old() && succession.is_destroyed(subject) {
                // It is no voter any more, and promises to it are void.
                if vote
                    .gone
                    .map_or(vote.seen > 0, |version| version != Vote::BY_FORCE)
                {
                    obsolete.push(subject);
                }
            } else if parts.is_empty() && !voters.contains(subject) {
                if vote.gone.is_some_and(|version| version != Vote::BY_FORCE) {
                    obsolete.push(subject);
                }
            } else if !vote.notes(*last_sequence)
                && !succession.can_note_later(&self.me.id(), subject, silent)
            {
                let version = succession.electorate(subject).map_or(0, |electorate| {
                    electorate.current(succession.votes_on(*subject)).version
                });
                notes.push(Vote {
                    gone: vote.gone.or(Some(version.max(vote.seen))),
                    upto: *last_sequence,
                    ..vote
                });
            }
        }
        for subject in obsolete {
            let _ = self.remove(now, Kind::VOTE, &subject.0, Vec::new(), out);
        }
        for note in notes {
            let _ = self.put(now, &Object::Vote(note), Vec::new(), out);
        }
    }

    /// Takes over the parts that this node inherits. Returns the removals whose parts may pass on
    /// without the `silent` members.
    fn take_over(
        &mut self,
        now: Now,
        mut removals: Vec<Removal>,
        silent: &[NodeId],
        out: &mut Vec<Output>,
    ) -> Vec<Removal> {
        let succession = self.succession();
        let (mut destroyed, mut inherited) = (Vec::new(), Vec::new());
        removals.retain(
            |Removal {
                 subject,
                 last_sequence,
                 parts,
             }| {
                if parts.is_empty() {
                    return false;
                }
                let vote = self.own_vote(subject);
                // Another member may have granted it addresses after it was declared destroyed.
                if vote.gone == Some(Vote::BY_FORCE) {
                    destroyed.push(*subject);
                } else if succession.waits_for_any(silent, subject)
                    && !succession.may_be_locked(subject, parts)
                {
                    return false;
                } else if vote.notes(*last_sequence) && succession.is_heir(&self.me.id(), subject) {
                    inherited.extend(succession.free_parts(subject).unwrap_or_default());
                }
                true
            },
        );
        for subject in destroyed {
            self.take_by_force(now, &subject, out);
        }
        self.claim(now, inherited, out);
        removals
    }
}
