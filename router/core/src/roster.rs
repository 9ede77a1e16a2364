//! The members of the cluster: one hash chain of signed records per issuer, rooted in the founding
//! record.
//!
//! INVARIANT: the result depends only on the set of records (`verdict.rs`), so two rosters with the
//! same records agree. Records are never removed.
//!
//! INVARIANT: chains have no gaps, and each record contains the hash of the one before. A chain is
//! forked if its issuer signed two records with the same index. Then the branch that arrived first
//! stays in force, and the other one is void and reported. The issuer's revocation names the valid
//! branch (`branch.rs`).
//!
//! INVARIANT: a node's keys never change. A record that admits a known node with another Noise key
//! is refused, and with it all later records of its issuer, unless the node has signed that key.
//!
//! Records of unknown kinds are kept and passed on, but no later admission in the same chain
//! counts.

mod ballot;
mod branch;
mod error;
mod intake;
mod link;
mod note;
mod restored;
mod revocations;
mod seals;
mod tree;
mod trust;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::crypto;
use crate::crypto::{Random, memo};
use crate::identity::Identity;
use crate::mutation::{self, Mutation};
use crate::store::{Batch, Stored, Table};
use crate::thresholds::Thresholds;
use weft_model::digest::sha256;
use weft_model::wire;
use weft_model::{ClusterId, NodeId, NodeName, WallMicros};

pub use crate::rights::Rights;
pub use branch::{Fork, KnownForks};
pub use error::RosterError;
pub(crate) use intake::MAX_LINKS;
#[cfg(feature = "fuzz")]
pub(crate) use link::reencode;
use link::{Admission, Body, Link};
pub use link::{MAX_LINK, Tip};
pub(crate) use note::Note;
pub use restored::mark_restored;
pub use trust::Removal;
use verdict::{Links, Verdict};
pub use verdict::{MemberKeys, Revoked};

/// Up to this many members, all have sessions with each other.
pub(crate) const SMALL_CLUSTER: usize = 32;

/// Limit of the records of a chain in a handshake.
pub const MAX_CHAIN: usize = 3;

/// Changes caused by a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inserted {
    /// The record was known before.
    pub known: bool,
    /// To be written to disk.
    pub batch: Batch,
    /// New members.
    pub admitted: Vec<NodeId>,
    /// Former members.
    pub revoked: Vec<NodeId>,
}

/// A record that this node issued and added to its own roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// Send it once `change.batch` is durable.
    pub bytes: Vec<u8>,
    pub change: Inserted,
}

/// A revocation that is not in force yet. It waits until a majority approves its issuer's previous
/// one ([`Roster::approve`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRevocation {
    pub issuer: NodeId,
    pub subject: NodeId,
    /// Hash of the previous revocation.
    pub waits_for: [u8; 32],
}

/// The end of an issuer's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Number of records.
    pub length: u32,
    /// First bytes of the last record's hash.
    pub hash: u64,
}

/// A node's status in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The roster has no admission of the node.
    Unknown,
    Member(Rights),
    /// A former member. Its records up to this sequence still count, with the rights that it had.
    Revoked(u64, Rights),
}

/// Number of new nodes that one issuer may still admit within the hour that began at this time.
#[derive(Clone, Copy, Debug)]
struct Intake {
    since: WallMicros,
    left: usize,
}

/// The roster of one cluster.
#[derive(Clone, Debug)]
pub struct Roster {
    cluster: ClusterId,
    founder: NodeId,
    chains: BTreeMap<NodeId, Vec<Link>>,
    /// Issuer and index of the admissions of each node. After a fork, other records may be there.
    admissions: BTreeMap<NodeId, BTreeSet<(NodeId, u32)>>,
    /// Admissions that are known from handshakes only, by issuer and index.
    loose: BTreeMap<(NodeId, u32), Link>,
    forks: Vec<Fork>,
    /// Number of forks so far, including forgotten ones.
    forks_noted: u64,
    /// Records that continue another branch of a removed node's forked chain than the one in
    /// `chains`, by hash.
    astray: BTreeMap<[u8; 32], Link>,
    verdict: Arc<Verdict>,
    revision: u64,
    digest: u64,
    intake: BTreeMap<NodeId, Intake>,
    /// A chain from a handshake has changed the members, and the caller has not fetched that yet.
    is_new: bool,
    /// This node's records from this index on are not durable yet. They must not be sent: if they
    /// were lost in a crash, other records would get their indices, and the chain would be forked.
    unsynced: Option<(NodeId, u32)>,
    is_restored: bool,
    /// A node has knocked that may have joined after the backup. Knocks carry no admission.
    has_unknown_callers: bool,
    /// X25519 keys that their owners have signed, from the catalog.
    signed_keys: BTreeMap<NodeId, [u8; 32]>,
}

impl Roster {
    /// Creates a cluster with `identity` as its first member.
    pub fn found(identity: &Identity, name: NodeName, random: &mut Random) -> (Self, Batch) {
        let admission = Admission {
            id: identity.id(),
            noise: identity.noise_public(),
            rights: Rights::ALL,
            name,
        };
        let body = Body::Found(admission, random.bytes());
        let founding = Link::sign(&ClusterId([0; 16]), identity, 0, [0; 32], &body);

        let cluster = link::cluster_of(&founding);
        let mut roster = Self::empty(cluster, identity.id());
        let batch = roster.append(founding);
        roster.judge();
        (roster, batch)
    }

    /// Loads the records of a welcome ([`Self::records`]). The member that sent them is trusted
    /// only as far as the cluster id proves it: every record must lead back to the founding one.
    pub fn join<'a>(
        cluster: ClusterId,
        records: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(Self, Batch), RosterError> {
        let mut roster: Option<Self> = None;
        let mut admitted = BTreeSet::new();
        let mut batch = Batch::new();
        for bytes in records {
            let link = Link::parse(bytes).ok_or(RosterError::Bad)?;
            let Some(roster) = roster.as_mut() else {
                roster = Some(Self::rooted(cluster, link, &mut batch)?);
                continue;
            };

            // Only a repeated admission and a fork are checked against the verdict, which takes
            // long in an old cluster.
            let mut is_repeated = false;
            if let Some(admission) = link.admission() {
                is_repeated = admitted.contains(&admission.id) || admission.id == roster.founder;
                admitted.insert(admission.id);
            }
            if is_repeated || link.index < roster.chain_len(&link.issuer) {
                roster.judge();
            }

            match roster.check(&link) {
                // This is the other record of a known fork.
                Err(RosterError::Forked { .. }) => continue,
                // The sender got the records in another order, or knows the owner's signature.
                Err(RosterError::OtherKeys { .. }) => {}
                checked => checked?,
            }
            batch.append(roster.append(link));
        }

        let mut roster = roster.ok_or(RosterError::NotFounding)?;
        roster.judge();
        batch.append(roster.fork_rows(&KnownForks::default()));
        Ok((roster, batch))
    }

    /// Loads the roster from disk. A chain with a gap is an error, because this node would use an
    /// index for the second time.
    pub fn restore(cluster: ClusterId, stored: &Stored) -> Result<Self, RosterError> {
        let links: Vec<Link> = stored
            .rows(Table::Roster)
            .filter(|(key, _)| !branch::is_void(key))
            .map(|(_, bytes)| Link::parse(bytes).ok_or(RosterError::Bad))
            .collect::<Result<_, _>>()?;
        let founding = links
            .iter()
            .find(|l| l.is_founding(&cluster))
            .ok_or(RosterError::NotFounding)?;

        let mut roster = Self::empty(cluster, founding.issuer);
        for link in links {
            if !roster.is_next(&link) || !link.verify(&roster.signed_for(&link)) {
                return Err(RosterError::Bad);
            }
            roster.append(link);
        }

        roster.drop_unrooted();
        roster.judge();
        roster.restore_forks(stored);
        roster.is_restored = restored::is_marked(stored);
        Ok(roster)
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The first member.
    pub fn founder(&self) -> NodeId {
        self.founder
    }

    /// Adds a record from a peer.
    pub fn insert(&mut self, bytes: &[u8], wall: WallMicros) -> Result<Inserted, RosterError> {
        let link = Link::parse(bytes).ok_or(RosterError::Bad)?;
        let chained = self
            .chains
            .get(&link.issuer)
            .and_then(|c| c.get(link.index as usize));
        if chained.is_some_and(|l| l.hash == link.hash) {
            return Ok(Inserted {
                known: true,
                ..Inserted::default()
            });
        }

        let before = self.member_ids();
        let checked = self.check(&link);
        match checked.and_then(|()| self.check_intake(&link, wall)) {
            Ok(()) => Ok(self.accept(link, &before)),
            // The record may show that the other branch of a fork is the valid one.
            Err(_) if self.is_astray() || self.member_ids() != before => {
                let batch = self.update_removers();
                Ok(self.changed_since(&before, batch))
            }
            Err(error) => Err(error),
        }
    }

    /// Admits a node. For a known node the new admission shortens its chain to this node's plus
    /// one.
    pub fn admit(
        &mut self,
        identity: &Identity,
        id: NodeId,
        noise: [u8; 32],
        name: NodeName,
        rights: Rights,
    ) -> Result<Issued, RosterError> {
        let mine = self.rights_of(&identity.id());
        if !mine.has(Rights::INVITE) || !mine.has(rights) || self.verdict.revoked.contains_key(&id)
        {
            return Err(RosterError::NoRight);
        }
        if !crypto::is_sound_noise_key(&noise) {
            return Err(RosterError::Bad);
        }

        self.issue(
            identity,
            Body::Admit(Admission {
                id,
                noise,
                rights,
                name,
            }),
        )
    }

    /// Whether the node is admitted and not revoked.
    pub fn is_member(&self, id: &NodeId) -> bool {
        self.member(id).is_some()
    }

    /// Keys and rights of a member.
    pub fn member(&self, id: &NodeId) -> Option<&MemberKeys> {
        self.verdict.members.get(id)
    }

    /// All members in the order of their ids.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &MemberKeys> {
        self.verdict.members.values()
    }

    /// Whether the cluster is too large for sessions between all members.
    pub(crate) fn is_large(&self) -> bool {
        self.members().len() > SMALL_CLUSTER
    }

    /// Whether so many nodes were removed that their records slow down a new member.
    pub(crate) fn is_old(&self) -> bool {
        self.revoked().len() > Thresholds::current().removed_nodes
            || mutation::is_on(Mutation::OldAtOnce)
    }

    /// Status of `id`, which decides whether its records count.
    pub fn status(&self, id: &NodeId) -> Status {
        match (self.verdict.admitted.get(id), self.verdict.revoked.get(id)) {
            (None, None) => Status::Unknown,
            (None, Some(r)) => Status::Revoked(r.last_sequence, Rights(0)),
            (Some(m), None) => Status::Member(m.rights),
            (Some(m), Some(r)) => Status::Revoked(r.last_sequence, m.rights),
        }
    }

    pub fn revoked(&self) -> &BTreeMap<NodeId, Revoked> {
        &self.verdict.revoked
    }

    /// Whether `issuer` has revoked `subject`, even if that revocation is not in force.
    pub fn has_revoked(&self, issuer: &NodeId, subject: &NodeId) -> bool {
        let chain = self.chains.get(issuer).into_iter().flatten();
        let mut bodies = chain.map(|link| &link.body);
        bodies.any(|body| matches!(body, Body::Revoke(r) if r.id == *subject))
    }

    /// Whether this node has all roster records of a revoked node that count.
    pub fn knows_admissions_of(&self, revoked: &NodeId) -> bool {
        let Some(end) = self.verdict.revoked.get(revoked) else {
            return true;
        };

        // If none of them counts, the branch doesn't matter.
        let is_right = end.valid_links == 0
            || self.fork_of(revoked).is_none()
            || self.leads_to(revoked, end.tip);
        is_right && self.chain_len(revoked) >= end.valid_links
    }

    /// The record that revokes a node. Of several revocations, returns the one that keeps the
    /// fewest of the node's roster records. It also proves that the nodes admitted after these
    /// records are no members.
    pub fn revocation(&self, id: &NodeId) -> Option<&[u8]> {
        let revoked = self.verdict.revoked.get(id)?;
        let records = self.chains.values().flatten();
        let revocations = records.filter_map(|link| match &link.body {
            Body::Revoke(r) if r.id == *id && r.tip.length >= revoked.valid_links => {
                Some((r.tip.length, link.bytes.as_slice()))
            }
            _ => None,
        });
        let min = revocations.min_by_key(|(length, _)| *length);
        min.map(|(_, record)| record)
    }

    /// Node that the revocation with this hash removes.
    pub fn subject_of(&self, revocation: &[u8; 32]) -> Option<NodeId> {
        let mut links = self.chains.values().flatten();
        let link = links.find(|link| link.hash == *revocation)?;
        link.revoked()
    }

    /// Revocations that wait for a majority.
    pub fn pending(&self) -> &[PendingRevocation] {
        &self.verdict.pending
    }

    /// Members whose chain of admissions is too long for a handshake. A member closer to the
    /// founder, with the right to invite, should [`Self::admit`] them again.
    pub fn too_deep(&self) -> Vec<&MemberKeys> {
        self.members()
            .filter(|m| m.depth > MAX_CHAIN as u32)
            .collect()
    }

    /// Size of all records in bytes.
    pub fn size(&self) -> usize {
        self.chains
            .values()
            .flatten()
            .map(|link| link.bytes.len())
            .sum()
    }

    /// Digest of all records, including both records of each fork. Nodes with the same records have
    /// the same digest.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Increases with every change, except for approvals and witness statements that decide
    /// nothing.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The end of each chain.
    pub fn heads(&self) -> BTreeMap<NodeId, Head> {
        self.chains
            .iter()
            .filter_map(|(issuer, chain)| {
                let length = chain.len() as u32;
                let hash = chain.last()?.short_hash();
                Some((*issuer, Head { length, hash }))
            })
            .collect()
    }

    /// An issuer's records from an index on.
    pub fn records_from(&self, issuer: &NodeId, index: u32) -> impl Iterator<Item = &[u8]> {
        let chain = self.chains.get(issuer).map_or(&[][..], Vec::as_slice);
        chain
            .iter()
            .skip(index as usize)
            .map(|l| l.bytes.as_slice())
    }

    /// [`Self::records_from`] without the records that must not be sent yet.
    pub(crate) fn records_to_send(
        &self,
        issuer: &NodeId,
        index: u32,
    ) -> impl Iterator<Item = &[u8]> {
        let count = self.sendable_of(issuer).saturating_sub(index as usize);
        self.records_from(issuer, index).take(count)
    }

    /// Number of records of a chain that may be sent.
    fn sendable_of(&self, issuer: &NodeId) -> usize {
        let unsynced = self.unsynced.filter(|(own, _)| own == issuer);
        unsynced.map_or(usize::MAX, |(_, first)| first as usize)
    }

    /// Marks a record of this node as not durable, so that it is not sent.
    pub(crate) fn hold_back(&mut self, record: &[u8]) {
        if let Some(link) = Link::parse(record) {
            self.unsynced.get_or_insert((link.issuer, link.index));
        }
    }

    /// Marks a record of this node and all earlier ones as durable.
    pub(crate) fn on_synced(&mut self, record: &[u8]) {
        let Some(link) = Link::parse(record) else {
            return;
        };

        let length = self.chain_len(&link.issuer);
        self.unsynced = self
            .unsynced
            .map(|(own, first)| (own, first.max(link.index + 1)))
            .filter(|(_, first)| *first < length);
    }

    /// All records that a node with these `heads` lacks, in an order in which it can add them.
    pub fn records_after(&self, heads: &BTreeMap<NodeId, Head>) -> Vec<&[u8]> {
        let mut next_index: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut done: BTreeSet<[u8; 32]> = BTreeSet::from([[0; 32]]);
        let mut all = Vec::new();
        let total: usize = self.chains.values().map(Vec::len).sum();

        // Each round adds the records whose predecessors were added before.
        while all.len() < total {
            let before = all.len();
            for (issuer, chain) in &self.chains {
                let at = next_index.entry(*issuer).or_default();
                while let Some(link) = chain.get(*at).filter(|l| done.contains(&l.previous)) {
                    done.insert(link.hash);
                    all.push(link);
                    *at += 1;
                }
            }
            if all.len() == before {
                break;
            }
        }

        all.into_iter()
            .filter(|l| heads.get(&l.issuer).is_none_or(|h| h.length <= l.index))
            .filter(|l| (l.index as usize) < self.sendable_of(&l.issuer))
            .map(|l| l.bytes.as_slice())
            .collect()
    }

    /// All records for a joining node: the founding one first, and records that are void because of
    /// forks last.
    pub fn records(&self) -> Vec<&[u8]> {
        let mut all = self.records_after(&BTreeMap::new());
        let included: BTreeSet<&[u8]> = all.iter().copied().collect();

        for fork in &self.forks {
            // A chain that continues a record from a handshake can't be added by others.
            let valid = self.proof_of(fork).next();
            if valid.is_none_or(|record| included.contains(record)) {
                all.push(fork.void());
            }
        }
        all
    }

    fn empty(cluster: ClusterId, founder: NodeId) -> Self {
        Self {
            cluster,
            founder,
            chains: BTreeMap::new(),
            admissions: BTreeMap::new(),
            loose: BTreeMap::new(),
            forks: Vec::new(),
            forks_noted: 0,
            astray: BTreeMap::new(),
            is_new: false,
            verdict: Arc::default(),
            revision: 0,
            digest: 0,
            intake: BTreeMap::new(),
            unsynced: None,
            is_restored: false,
            has_unknown_callers: false,
            signed_keys: BTreeMap::new(),
        }
    }

    fn rooted(cluster: ClusterId, founding: Link, batch: &mut Batch) -> Result<Self, RosterError> {
        if !founding.is_founding(&cluster) {
            return Err(RosterError::NotFounding);
        }
        if !founding.verify(&ClusterId([0; 16])) {
            return Err(RosterError::Bad);
        }

        let mut roster = Self::empty(cluster, founding.issuer);
        batch.append(roster.append(founding));
        roster.judge();
        Ok(roster)
    }

    fn link(&self, issuer: &NodeId, index: u32) -> Option<&Link> {
        let chained = self.chains.get(issuer).and_then(|c| c.get(index as usize));
        chained.or_else(|| self.loose.get(&(*issuer, index)))
    }

    pub fn rights_of(&self, id: &NodeId) -> Rights {
        self.member(id).map_or(Rights(0), |m| m.rights)
    }

    /// Whether the node may invite others, or could before its removal.
    pub fn is_administrator(&self, id: &NodeId) -> bool {
        let keys = self.verdict.admitted.get(id);
        keys.is_some_and(|keys| keys.rights.has(Rights::INVITE))
    }

    /// Whether the node was admitted without the right to invite.
    pub fn is_worker(&self, id: &NodeId) -> bool {
        self.verdict.admitted.contains_key(id) && !self.is_administrator(id)
    }

    /// Whether the record continues its issuer's chain.
    fn is_next(&self, link: &Link) -> bool {
        let last = self.chains.get(&link.issuer).and_then(|c| c.last());
        link.index == self.chain_len(&link.issuer)
            && last.is_none_or(|last| last.hash == link.previous)
    }

    pub(crate) fn chain_len(&self, issuer: &NodeId) -> u32 {
        self.chains.get(issuer).map_or(0, |c| c.len() as u32)
    }

    fn issue(&mut self, identity: &Identity, body: Body) -> Result<Issued, RosterError> {
        let me = identity.id();
        if self.chain_len(&me) >= MAX_LINKS {
            return Err(RosterError::Full);
        }

        let last = self.chains.get(&me).and_then(|c| c.last()).map(|l| l.hash);
        let previous = last.or_else(|| {
            let (issuer, index) = self.verdict.admitted.get(&me)?.admitted_by;
            self.link(&issuer, index).map(|l| l.hash)
        });
        let previous = previous.ok_or(RosterError::NoRight)?;

        let link = Link::sign(
            &self.cluster,
            identity,
            self.chain_len(&me),
            previous,
            &body,
        );
        self.check_current()?;
        self.check(&link)?;

        let bytes = link.bytes.clone();
        let before = self.member_ids();
        Ok(Issued {
            bytes,
            change: self.accept(link, &before),
        })
    }

    /// Adds a checked record. `before` has the members before the check.
    fn accept(&mut self, link: Link, before: &BTreeSet<NodeId>) -> Inserted {
        // A vote at the end of a member's chain can only make further revocations count. Most
        // records are such votes.
        let decides_nothing = link.witnessed().is_some()
            && self.verdict.do_all_count
            && self.is_member(&link.issuer)
            && self.loose.keys().all(|(issuer, _)| *issuer != link.issuer);
        let mut batch = self.append(link);
        if decides_nothing {
            debug_assert_eq!(self.verdict, self.evaluate());
        } else {
            self.judge();
        }

        batch.append(self.update_removers());
        self.changed_since(before, batch)
    }

    fn member_ids(&self) -> BTreeSet<NodeId> {
        self.members().map(|m| m.id).collect()
    }

    fn changed_since(&self, before: &BTreeSet<NodeId>, batch: Batch) -> Inserted {
        let after = self.member_ids();
        Inserted {
            known: false,
            batch,
            admitted: after.difference(before).copied().collect(),
            revoked: before.difference(&after).copied().collect(),
        }
    }

    fn append(&mut self, link: Link) -> Batch {
        let mut batch = Batch::new();
        batch.put(branch::row_of(&link), link.bytes.clone());
        self.digest ^= link.short_hash();

        let from_handshake = self.loose.remove(&(link.issuer, link.index));
        let conflicting = from_handshake.filter(|other| other.hash != link.hash);
        self.push(link);
        if let Some(other) = conflicting {
            batch.append(self.forget_branch(&other));
        }
        batch
    }

    fn judge(&mut self) {
        self.revision += 1;
        self.verdict = self.evaluate();
    }

    /// Hash of everything that the verdict depends on.
    fn verdict_key(&self, forked: &verdict::Ends) -> [u8; 32] {
        // The hash of a chain's last record covers the whole chain.
        let heads = self.chains.values().filter_map(|chain| chain.last());
        let heads: Vec<_> = heads.map(|link| link.hash).collect();
        let loose: Vec<_> = self.loose.values().map(|link| link.hash).collect();
        sha256(&wire::encode(&(self.founder, heads, loose, forked)))
    }

    fn evaluate(&self) -> Arc<Verdict> {
        memo::share(
            || self.verdict_key(&self.forked()),
            || self.verdict_of(self.valid_links()),
        )
    }

    fn valid_links(&self) -> impl Iterator<Item = &Link> {
        self.chains.values().flatten().chain(self.valid_loose())
    }

    fn verdict_of<'a>(&self, links: impl Iterator<Item = &'a Link>) -> Verdict {
        let links: Links<'_> = links.map(|l| ((l.issuer, l.index), l)).collect();
        verdict::judge(&self.founder, &links, &self.forked())
    }
}

#[cfg(test)]
mod tests;
