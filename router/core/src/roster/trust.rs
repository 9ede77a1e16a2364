//! Information about members for sessions, and the chains of admissions in handshakes.

use super::link::{Body, Link};
use super::{MAX_CHAIN, Rights, Roster, Status, Tip};
use crate::session::Trust;
use crate::store::Batch;
use weft_model::NodeId;

/// Content of a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    pub subject: NodeId,
    pub by: NodeId,
    /// Last roster record of the subject that counts.
    pub tip: Tip,
}

/// Limit of the admissions that are known from handshakes only.
const MAX_LOOSE: usize = 64;

impl Roster {
    /// Whether `id`, which got addresses from `giver`, was never validly admitted, and never can
    /// be. A missing admission proves nothing: it may be known from handshakes only, which a
    /// restart forgets. So either its admission is here and void, or `giver` was removed and all of
    /// its valid admissions are known.
    pub fn was_never_admitted(&self, id: &NodeId, giver: &NodeId) -> bool {
        if self.status(id) != Status::Unknown {
            return false;
        }
        self.admitter_of(id).is_some()
            || (self.verdict.revoked.contains_key(giver) && self.knows_admissions_of(giver))
    }

    /// Notes the X25519 key that a node has signed. Returns whether another key counted so far.
    pub(crate) fn set_signed_key(&mut self, id: NodeId, key: [u8; 32]) -> bool {
        let before = self.noise_key(&id);
        self.signed_keys.insert(id, key);
        before.is_some_and(|before| before != key)
    }

    /// Reads the record in a refusal ([`Trust::why_no_member`]). The chain in front of it may
    /// introduce its issuer.
    pub fn read_refusal(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let record = split_records(bytes, MAX_CHAIN + 1)?.pop()?;
        let before = bytes.len().checked_sub(record.len() + 2)?;
        self.learn_chain(&bytes[..before]);
        Some(record.to_vec())
    }

    /// A record together with the chain of its issuer, which the recipient may not know.
    fn with_issuer_chain(&self, record: &[u8]) -> Vec<u8> {
        let issuer = Link::parse(record).map(|link| link.issuer);
        let mut bytes = issuer.map_or_else(Vec::new, |issuer| self.admit_chain(&issuer));
        put_record(&mut bytes, record);
        bytes
    }

    /// Content of a revocation by a member. The record may be impossible to add, because earlier
    /// ones of its issuer are missing.
    pub fn removal_in(&self, record: &[u8]) -> Option<Removal> {
        let link = Link::parse(record)?;
        let Body::Revoke(revocation) = &link.body else {
            return None;
        };

        let subject = revocation.id;
        let by = link.issuer;
        let has_right = self.rights_of(&by).has(Rights::REVOKE) || subject == by;
        (has_right && link.verify(&self.cluster)).then_some(Removal {
            subject,
            by,
            tip: revocation.tip,
        })
    }

    /// Whether a node is no member if this revocation counts: it is the revoked one, or was
    /// admitted, directly or through others, by the revoked one without the remover's knowledge.
    pub fn would_exclude(&self, removal: &Removal, id: &NodeId) -> bool {
        let end = self.common_with(&removal.subject, removal.tip);
        let mut at = *id;
        while let Some(member) = self.verdict.admitted.get(&at).filter(|m| m.depth > 0) {
            let (by, index) = member.admitted_by;
            if by == removal.subject && index >= end {
                return true;
            }
            at = by;
        }
        *id == removal.subject
    }

    /// The node that admitted `id`, the one that admitted that node, and so on, even if their
    /// admissions are void.
    pub(super) fn admitters_of(&self, id: &NodeId) -> Vec<NodeId> {
        let mut admitters = Vec::new();
        let mut at = *id;
        while let Some(admitter) = self.admitter_of(&at).filter(|a| !admitters.contains(a)) {
            admitters.push(admitter);
            at = admitter;
        }
        admitters
    }

    /// The removed node that causes `id` to be no member: itself, or the nearest of those that
    /// admitted it.
    pub fn removed_above(&self, id: &NodeId) -> Option<NodeId> {
        let mut all = std::iter::once(*id).chain(self.admitters_of(id));
        all.find(|id| self.verdict.revoked.contains_key(id))
    }

    pub(crate) fn admitter_of(&self, id: &NodeId) -> Option<NodeId> {
        self.admissions_of(id).next().map(|link| link.issuer)
    }

    /// Admissions from the founder to `id`, or the last [`MAX_CHAIN`] if there are more. A node
    /// that knows the first issuer can verify from them whether `id` is a member. Empty for the
    /// founder.
    pub fn chain_of(&self, id: &NodeId) -> Vec<&[u8]> {
        let mut chain = Vec::new();
        let mut at = *id;
        while chain.len() < MAX_CHAIN {
            // Nodes that a removed node had admitted before are still members.
            let Some(member) = self.verdict.admitted.get(&at).filter(|m| m.depth > 0) else {
                break;
            };
            let (issuer, index) = member.admitted_by;
            let Some(link) = self.link(&issuer, index) else {
                return Vec::new();
            };
            chain.push(link.bytes.as_slice());
            at = issuer;
        }

        chain.reverse();
        chain
    }

    /// Whether this is a chain of signed admissions that begins with one by a known node, which may
    /// be a removed one.
    fn is_rooted(&self, links: &[Link]) -> bool {
        let mut issuer = links[0].issuer;
        if !self.verdict.admitted.contains_key(&issuer) {
            return false;
        }

        for link in links {
            let Body::Admit(admission) = &link.body else {
                return false;
            };
            if link.issuer != issuer
                || !link.verify(&self.cluster)
                || self.has_other_keys(admission)
            {
                return false;
            }
            issuer = admission.id;
        }
        true
    }

    /// Whether the removal of the record's issuer has made it void.
    fn is_voided_by_removal(&self, link: &Link) -> bool {
        let revoked = self.verdict.revoked.get(&link.issuer);
        revoked.is_some_and(|end| end.valid_links <= link.index || self.branch_off(link).is_some())
    }

    pub(super) fn remember(&mut self, links: Vec<Link>) {
        for link in links {
            if self.link(&link.issuer, link.index).is_none() && self.loose.len() < MAX_LOOSE {
                self.loose.insert((link.issuer, link.index), link);
            }
        }
        self.judge();
    }

    /// Returns the changes to write if a chain from a handshake has changed the members since the
    /// last call. Such a chain may also admit nodes whose revocations count now, or show that
    /// another branch of a fork is valid.
    pub fn take_updates(&mut self) -> Option<Batch> {
        if !self.is_new && !self.is_astray() {
            return None;
        }
        self.is_new = false;
        Some(self.update_removers())
    }
}

impl Trust for Roster {
    fn is_large(&self) -> bool {
        Roster::is_large(self)
    }

    fn is_member(&self, id: &NodeId) -> bool {
        self.member(id).is_some()
    }

    fn may_relay(&self, id: &NodeId) -> bool {
        self.rights_of(id).has(Rights::RELAY)
    }

    fn admit_chain(&self, id: &NodeId) -> Vec<u8> {
        let mut bytes = Vec::new();
        for link in self.chain_of(id) {
            put_record(&mut bytes, link);
        }
        bytes
    }

    fn noise_key(&self, id: &NodeId) -> Option<[u8; 32]> {
        let admitted = self.member(id)?.noise;
        match self.signed_keys.get(id) {
            // The key needs an admission, too. A node could otherwise sign another node's key.
            Some(signed) if *signed != admitted => self
                .admissions_of(id)
                .filter(|link| self.is_administrator(&link.issuer))
                .filter_map(|link| Some(link.admission()?.noise))
                .find(|key| key == signed),
            _ => Some(admitted),
        }
    }

    /// Remembers the records until they arrive in order.
    fn learn_chain(&mut self, bytes: &[u8]) -> Option<NodeId> {
        let links = split_chain(bytes)?;
        let subject = links.last()?.admission()?.id;
        if self.is_member(&subject) {
            return Some(subject);
        }
        if !self.is_rooted(&links) {
            return None;
        }

        let forked: Vec<&Link> = links
            .iter()
            .filter(|l| self.branch_off(l).is_some())
            .collect();
        let old_verdict = self.verdict.clone();
        if !forked.is_empty() {
            for link in forked {
                self.check_fork(link);
            }
            self.is_new |= self.verdict != old_verdict;
            return None;
        }

        let old_loose = self.loose.clone();
        self.remember(links);
        if self.is_member(&subject) {
            self.is_new |= self.verdict != old_verdict;
            return Some(subject);
        }

        self.loose = old_loose;
        self.verdict = old_verdict;
        None
    }

    fn note_stranger(&mut self, caller: &NodeId) {
        self.has_unknown_callers |= self.status(caller) == Status::Unknown;
    }

    fn why_no_member(&self, caller: &NodeId, noise: &[u8; 32], chain: &[u8]) -> Option<Vec<u8>> {
        let known = self.verdict.admitted.get(caller);
        if known.is_some_and(|keys| keys.noise == *noise) {
            return Some(self.with_issuer_chain(self.revocation(caller)?));
        }

        let links = split_chain(chain)?;
        let subject = links.last()?.admission()?;
        if subject.id != *caller || subject.noise != *noise || !self.is_rooted(&links) {
            return None;
        }

        // Several issuers of the chain may have been removed, most of them after their admission of
        // the next node.
        if let Some(void) = links.iter().find(|link| self.is_voided_by_removal(link)) {
            return Some(self.with_issuer_chain(self.revocation(&void.issuer)?));
        }

        let other = links.iter().find_map(|link| self.branch_off(link));
        other.map(|link| self.with_issuer_chain(&link.bytes))
    }
}

fn put_record(bytes: &mut Vec<u8>, record: &[u8]) {
    bytes.extend_from_slice(&(record.len() as u16).to_be_bytes());
    bytes.extend_from_slice(record);
}

fn split_chain(bytes: &[u8]) -> Option<Vec<Link>> {
    split_records(bytes, MAX_CHAIN)?
        .into_iter()
        .map(Link::parse)
        .collect()
}

fn split_records(mut bytes: &[u8], max: usize) -> Option<Vec<&[u8]>> {
    let mut records = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<2>() {
        let (record, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
        if records.len() == max {
            return None;
        }
        records.push(record);
        bytes = rest;
    }
    (bytes.is_empty() && !records.is_empty()).then_some(records)
}
