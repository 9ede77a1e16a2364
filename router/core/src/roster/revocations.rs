//! Issues revocations, and the approvals and witness statements that refer to them.

use std::collections::{BTreeMap, BTreeSet};

use super::link::{Approval, Body, Link, Revocation};
use super::verdict::Verdict;
use super::{Issued, Note, Rights, Roster, RosterError, Tip};
use crate::identity::Identity;
use weft_model::NodeId;

impl Roster {
    /// Revokes a node. Its records up to `last_sequence` and its roster records that this node has
    /// still count. The revocation takes effect at once, unless this node's previous one still
    /// waits for a majority.
    pub fn revoke(
        &mut self,
        identity: &Identity,
        id: NodeId,
        last_sequence: u64,
    ) -> Result<Issued, RosterError> {
        self.revoke_among(identity, id, last_sequence, self.voters_besides(&id))
    }

    /// [`Self::revoke`] with the number of other voters that this node counts.
    pub(crate) fn revoke_among(
        &mut self,
        identity: &Identity,
        id: NodeId,
        last_sequence: u64,
        voters: u32,
    ) -> Result<Issued, RosterError> {
        if !self.is_member(&id) && !self.has_open_end(&id) {
            return Err(RosterError::NoMember(id));
        }
        if !self.rights_of(&identity.id()).has(Rights::REVOKE) && id != identity.id() {
            return Err(RosterError::NoRight);
        }

        let revocation = Revocation {
            id,
            last_sequence,
            tip: self.tip_of(&id),
            voters,
        };
        self.issue(identity, Body::Revoke(revocation))
    }

    /// Approves another member's revocation ([`super::PendingRevocation::waits_for`]).
    pub fn approve(
        &mut self,
        identity: &Identity,
        revocation: [u8; 32],
    ) -> Result<Issued, RosterError> {
        self.check_voter(identity)?;
        let subject = self.subject_of(&revocation).ok_or(RosterError::Bad)?;
        self.approve_among(identity, revocation, self.voters_besides(&subject))
    }

    /// [`Self::approve`] with the number of voters besides the revoked node that this node counts.
    pub(crate) fn approve_among(
        &mut self,
        identity: &Identity,
        revocation: [u8; 32],
        voters: u32,
    ) -> Result<Issued, RosterError> {
        self.check_voter(identity)?;
        self.issue(identity, Body::Approve(Approval { revocation, voters }))
    }

    pub(crate) fn voters_besides(&self, subject: &NodeId) -> u32 {
        self.voters().filter(|id| id != subject).count() as u32
    }

    /// Members that count in majorities, in the order of their ids.
    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.members()
            .filter(|m| m.rights.has(Rights::VOTE))
            .map(|m| m.id)
    }

    /// Hash and subject of an issuer's last revocation in force.
    pub(crate) fn last_revocation(&self, issuer: &NodeId) -> Option<([u8; 32], NodeId)> {
        let mut chain = self.chains.get(issuer)?.iter().rev();
        chain.find_map(|link| {
            let subject = link.revoked()?;
            (!self.verdict.is_pending(issuer, &subject)).then_some((link.hash, subject))
        })
    }

    /// Nodes that have left or were revoked, even if that revocation is not in force.
    pub(crate) fn subjects_of_revocations(&self) -> BTreeSet<NodeId> {
        self.chains
            .keys()
            .flat_map(|issuer| self.revoked_by(issuer))
            .collect()
    }

    /// Subjects of an issuer's revocations, the last one first. A worker can only leave.
    fn revoked_by(&self, issuer: &NodeId) -> impl Iterator<Item = NodeId> {
        let chain = self.chains.get(issuer).into_iter().flatten().rev();
        chain
            .filter_map(Link::revoked)
            .filter(move |id| id == issuer || !self.is_worker(issuer))
    }

    /// Whether the record with this hash revokes the node.
    pub(crate) fn has_revocation(&self, subject: &NodeId, hash: &[u8; 32]) -> bool {
        // The search takes long in an old cluster.
        self.revoked()
            .get(subject)
            .is_some_and(|end| end.record == *hash)
            || (self.verdict.sealed.contains(hash) && self.subject_of(hash) == Some(*subject))
    }

    /// Removed nodes. Removals have no time, so each member's last removal comes
    /// first, then each member's last but one, and so on. Those by former members come last.
    pub(crate) fn latest_removed(&self) -> impl Iterator<Item = NodeId> {
        let mut removals = BTreeSet::new();
        for issuer in self.chains.keys() {
            let removed = self
                .revoked_by(issuer)
                .filter(|id| self.revoked().contains_key(id));
            let is_former = !self.is_member(issuer);
            removals.extend(removed.enumerate().map(|(age, id)| (is_former, age, id)));
        }
        removals.into_iter().map(|(_, _, id)| id)
    }

    /// Whether a revocation of `subject` that `issuer` signed now would not wait for a majority.
    pub(crate) fn may_revoke_now(&self, issuer: &NodeId, subject: &NodeId) -> bool {
        if self.last_revocation(issuer).is_none() {
            return true;
        }

        let revocation = Body::Revoke(Revocation {
            id: *subject,
            last_sequence: 0,
            tip: self.tip_of(subject),
            voters: self.voters_besides(subject),
        });
        !self
            .verdict_with(issuer, revocation)
            .is_pending(issuer, subject)
    }

    /// Whether nothing that the node signs can undo its removal.
    pub fn is_sealed(&self, id: &NodeId) -> bool {
        self.revoked()
            .get(id)
            .is_some_and(|end| self.verdict.sealed.contains(&end.record))
    }

    /// Whether the node's removal lets more of its records count than there are. A thief can remove
    /// itself in this way.
    pub(crate) fn has_open_end(&self, id: &NodeId) -> bool {
        self.revoked()
            .get(id)
            .is_some_and(|end| self.chain_len(id) < end.valid_links)
    }

    /// Returns the seal that `issuer` can add to the removal of `id`, if that needs one.
    pub(crate) fn missing_seal(&self, issuer: &NodeId, id: &NodeId) -> Option<Note> {
        if self.is_sealed(id) {
            return None;
        }

        let end = self.revoked().get(id)?;
        self.unsigned_seal(issuer, &end.record)
    }

    /// Returns the seal that puts a waiting revocation by `issuer` in force.
    pub(crate) fn seal_of_waiting(&self, issuer: &NodeId, subject: &NodeId) -> Option<Note> {
        let mut own = self.chains.get(issuer)?.iter();
        let revocation = own.rfind(|link| link.revoked() == Some(*subject))?;
        self.unsigned_seal(issuer, &revocation.hash)
    }

    fn unsigned_seal(&self, issuer: &NodeId, revocation: &[u8; 32]) -> Option<Note> {
        let seal = Note::seal(revocation);
        let mut own = self.chains.get(issuer).into_iter().flatten();
        (!own.any(|link| link.body == Body::Note(seal))).then_some(seal)
    }

    /// Whether the seal of an earlier removal would void later records of the node that count now.
    pub(crate) fn would_change_members(&self, issuer: &NodeId, seal: Note) -> bool {
        let after = self.verdict_with(issuer, Body::Note(seal));
        after.members != self.verdict.members || after.revoked != self.verdict.revoked
    }

    /// The verdict if `issuer` signed this record now.
    fn verdict_with(&self, issuer: &NodeId, body: Body) -> Verdict {
        let unsigned = Link {
            bytes: Vec::new(),
            hash: [0; 32],
            issuer: *issuer,
            index: self.chain_len(issuer),
            previous: [0; 32],
            body,
        };

        self.verdict_of(self.valid_links().chain([&unsigned]))
    }

    pub(super) fn tip_of(&self, id: &NodeId) -> Tip {
        let last = self.chains.get(id).and_then(|chain| chain.last());
        Tip {
            length: self.chain_len(id),
            hash: last.map_or([0; 32], |link| link.hash),
        }
    }

    /// Whether it is a member that counts in majorities.
    pub fn may_vote(&self, id: &NodeId) -> bool {
        self.rights_of(id).has(Rights::VOTE)
    }

    /// Whether `by` has approved this revocation.
    pub fn has_approved(&self, by: &NodeId, revocation: &[u8; 32]) -> bool {
        let mut chain = self.chains.get(by).into_iter().flatten().rev();
        chain.any(|link| matches!(&link.body, Body::Approve(a) if a.revocation == *revocation))
    }

    /// Records that another member's revocation was in force when this node received it. That keeps
    /// it in force, even if its issuer is removed by a member that did not know of it.
    pub fn witness(
        &mut self,
        identity: &Identity,
        revocation: [u8; 32],
    ) -> Result<Issued, RosterError> {
        self.check_voter(identity)?;
        self.issue(identity, Body::Witness(revocation))
    }

    fn check_voter(&self, identity: &Identity) -> Result<(), RosterError> {
        if self.may_vote(&identity.id()) {
            Ok(())
        } else {
            Err(RosterError::NoRight)
        }
    }

    /// Voters that have witnessed or approved each revocation. A removed one counts if its remover
    /// knew the statement.
    pub fn witnesses(&self) -> BTreeMap<[u8; 32], BTreeSet<NodeId>> {
        let mut all: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (issuer, chain) in &self.chains {
            let keys = self.verdict.admitted.get(issuer);
            if !keys.is_some_and(|keys| keys.rights.has(Rights::VOTE)) {
                continue;
            }

            let revoked = self.verdict.revoked.get(issuer);
            let known = revoked.map_or(u32::MAX, |end| end.known_links) as usize;
            for revocation in chain.iter().take(known).filter_map(Link::witnessed) {
                all.entry(*revocation).or_default().insert(*issuer);
            }
        }
        all
    }

    /// Number of members that have approved an issuer's last revocation.
    pub(crate) fn approvals_for(&self, issuer: &NodeId) -> usize {
        self.last_revocation(issuer).map_or(0, |(last, _)| {
            self.voters()
                .filter(|id| self.has_approved(id, &last))
                .count()
        })
    }
}
