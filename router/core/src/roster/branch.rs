//! Handles forked chains: an issuer signed two different records with the same index.
//!
//! Each node keeps the branch that it received first, so the cluster may have both. The issuer's
//! removal names the last record that its remover knew, and with it the valid branch. Nodes with
//! another branch then switch to that one, and all agree again. A branch may be forked, too: of the
//! forks along the present chain the last one is tried first.
//!
//! INVARIANT: for the same removal a node never returns to a branch that it left. It leaves a
//! branch that is only too short when it has the records that lead from another branch to the end
//! that the removal names.

use std::collections::{BTreeMap, BTreeSet};

use super::link::{Body, Link, Tip};
use super::verdict::{Ends, common_with};
use super::{Roster, RosterError};
use crate::mutation;
use crate::mutation::Mutation;
use crate::store::{Batch, Stored, Table};
use weft_model::NodeId;

const MAX_FORKS: usize = 64;
/// Limit of the forks per issuer. The first ones are kept.
const MAX_FORKS_OF_ONE: usize = 4;
/// Limit of the records of branches that are not in use: as many as a chain may have.
const MAX_ASTRAY: usize = 4096;
/// Replaces the index in the keys of void records.
const VOID: [u8; 4] = u32::MAX.to_be_bytes();

/// Two different records of one issuer with the same index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork {
    pub issuer: NodeId,
    pub index: u32,
    /// The record that is not in the chain. Together with the one in the chain it proves the fork.
    void: Link,
    /// Ends of chains for which this node has left the branch that it had.
    left_for: BTreeSet<Tip>,
    /// Number of forks that this roster had noted before this one.
    serial: u64,
}

/// The forks of a roster at one moment, from which later changes are found. The default is a
/// roster without forks.
#[derive(Debug, Default)]
pub struct KnownForks {
    noted: u64,
    /// Keys on disk, by the serial of the fork.
    rows: BTreeMap<u64, Vec<u8>>,
}

impl Fork {
    /// The record that is void on this node.
    pub fn void(&self) -> &[u8] {
        &self.void.bytes
    }
}

impl Roster {
    /// All known forks.
    pub fn forks(&self) -> &[Fork] {
        &self.forks
    }

    pub fn known_forks(&self) -> KnownForks {
        let rows = self.forks.iter().map(|fork| (fork.serial, void_row(fork)));
        KnownForks {
            noted: self.forks_noted,
            rows: rows.collect(),
        }
    }

    /// Forks that were noted after `known`.
    pub(crate) fn forks_since(&self, known: &KnownForks) -> impl Iterator<Item = &Fork> {
        self.forks.iter().filter(|fork| fork.serial >= known.noted)
    }

    /// Changes to be written for the forks noted after `known`: their proofs, and the deletion of
    /// the forks that they displaced.
    pub(crate) fn fork_rows(&self, known: &KnownForks) -> Batch {
        let mut batch = Batch::new();
        if self.forks_noted == known.noted {
            return batch;
        }

        for (serial, row) in &known.rows {
            if self.forks.iter().all(|fork| fork.serial != *serial) {
                batch.delete(row.clone());
            }
        }
        for fork in self.forks_since(known) {
            batch.put(void_row(fork), fork.void());
        }
        batch
    }

    /// The first fork of an issuer's chain.
    pub(super) fn fork_of(&self, issuer: &NodeId) -> Option<&Fork> {
        self.forks_of(*issuer).min_by_key(|fork| fork.index)
    }

    fn forks_of(&self, issuer: NodeId) -> impl Iterator<Item = &Fork> {
        self.forks.iter().filter(move |fork| fork.issuer == issuer)
    }

    /// Removes forks from the list and from the digest, and returns them.
    fn remove_forks(&mut self, is_obsolete: impl Fn(&Fork) -> bool) -> Vec<Fork> {
        let removed: Vec<Fork> = self
            .forks
            .extract_if(.., |fork| is_obsolete(fork))
            .collect();
        for fork in &removed {
            self.digest ^= fork.void.short_hash();
        }
        removed
    }

    /// Loads forks from disk.
    pub(super) fn restore_forks(&mut self, stored: &Stored) {
        let rows = stored.rows(Table::Roster);
        for (_, bytes) in rows.filter(|(key, _)| is_void(key)) {
            if let Some(link) = Link::parse(bytes).filter(|l| self.branch_off(l).is_some()) {
                self.check_fork(&link);
            }
        }
    }

    /// Both records of a fork. The valid one comes first.
    pub(crate) fn proof_of<'a>(&'a self, fork: &'a Fork) -> impl Iterator<Item = &'a [u8]> {
        let valid = self.records_from(&fork.issuer, fork.index).take(1);
        valid.chain(std::iter::once(fork.void()))
    }

    /// Handles a record whose index is taken by another one: checks whether this is a fork.
    pub(super) fn check_fork(&mut self, link: &Link) -> RosterError {
        if self
            .link(&link.issuer, link.index)
            .is_some_and(|l| l.hash == link.hash)
        {
            return RosterError::Bad;
        }
        if !link.verify(&self.signed_for(link)) {
            return RosterError::Bad;
        }

        self.note_fork(link);
        RosterError::Forked {
            issuer: link.issuer,
            index: link.index,
        }
    }

    /// Remembers a fork. Of each issuer the first forks along its chain are kept. Other forks begin
    /// behind those, on another branch.
    pub(super) fn note_fork(&mut self, link: &Link) {
        let is_full = self.forks.len() >= MAX_FORKS && self.fork_of(&link.issuer).is_none();
        let is_known = self
            .forks_of(link.issuer)
            .any(|fork| fork.void.hash == link.hash);
        if is_full || is_known {
            return;
        }

        self.forks.push(Fork {
            issuer: link.issuer,
            index: link.index,
            void: link.clone(),
            left_for: BTreeSet::new(),
            serial: self.forks_noted,
        });
        self.forks_noted += 1;
        self.digest ^= link.short_hash();
        self.prune_forks(&link.issuer);
        self.judge();
    }

    /// Keeps an issuer's first fork and the forks that branch off its current chain, up to the
    /// limit. Forgets its other forks.
    fn prune_forks(&mut self, issuer: &NodeId) {
        let all: BTreeMap<(u32, [u8; 32]), bool> = self
            .forks_of(*issuer)
            .map(|fork| ((fork.index, fork.void.hash), self.is_along(fork)))
            .collect();
        let first = all.keys().next().copied();
        let relevant: BTreeSet<[u8; 32]> = all
            .into_iter()
            .filter(|(place, is_along)| *is_along || Some(*place) == first)
            .map(|((_, hash), _)| hash)
            .take(MAX_FORKS_OF_ONE)
            .collect();

        self.remove_forks(|fork| fork.issuer == *issuer && !relevant.contains(&fork.void.hash));
    }

    /// Whether both records of the fork continue the same record of the current chain.
    fn is_along(&self, fork: &Fork) -> bool {
        let stored = self.branch_off(&fork.void);
        stored.is_some_and(|stored| stored.previous == fork.void.previous)
    }

    /// The record of the current chain with the same index, if it is another one.
    pub(super) fn branch_off(&self, link: &Link) -> Option<&Link> {
        let chain = self.chains.get(&link.issuer)?;
        let stored = chain.get(link.index as usize)?;
        (stored.hash != link.hash).then_some(stored)
    }

    /// Whether the record begins a branch that is void here.
    pub(super) fn is_void_branch(&self, link: &Link) -> bool {
        self.forks.iter().any(|fork| fork.void.hash == link.hash)
    }

    /// Handles a record that doesn't continue the current chain. If the chain was forked, the
    /// record may belong to another branch, which the issuer's remover may have known.
    pub(super) fn keep_astray(&mut self, link: &Link) {
        let has_room = self.astray.len() < MAX_ASTRAY;
        if has_room && self.may_be_valid_branch(link) && link.verify(&self.cluster) {
            self.astray.insert(link.hash, link.clone());
        }
    }

    /// Whether the record may belong to the branch that the issuer's remover knew, while this node
    /// has another one.
    fn may_be_valid_branch(&self, link: &Link) -> bool {
        let Some(revoked) = self.verdict.revoked.get(&link.issuer) else {
            return false;
        };
        link.index < revoked.tip.length
            && !self.leads_to(&link.issuer, revoked.tip)
            && self.fork_of(&link.issuer).is_some()
    }

    /// Forgets records of branches whose issuer's valid branch is in use, which makes room for
    /// others.
    fn forget_astray(&mut self) {
        let mut astray = std::mem::take(&mut self.astray);
        astray.retain(|_, link| self.may_be_valid_branch(link));
        self.astray = astray;
    }

    /// Whether this node has records that lead to this end from another branch, while the current
    /// one is too short.
    fn is_too_short(&self, issuer: &NodeId, tip: Tip) -> bool {
        let length = self.chain_len(issuer);
        let mut next = tip.hash;
        while let Some(link) = self.astray.get(&next).filter(|l| l.issuer == *issuer) {
            if link.index <= length {
                let before = link.index.checked_sub(1);
                let stored = before.and_then(|before| self.link(issuer, before));
                return stored.is_none_or(|stored| stored.hash != link.previous);
            }
            next = link.previous;
        }
        false
    }

    /// Index of the first fork per chain.
    pub(super) fn forked(&self) -> Ends {
        let mut first = Ends::new();
        for fork in &self.forks {
            let index = first.entry(fork.issuer).or_insert(fork.index);
            *index = (*index).min(fork.index);
        }
        first
    }

    /// Whether some chain is on the wrong branch.
    pub(super) fn is_astray(&self) -> bool {
        self.forks.iter().any(|fork| self.is_wrong(fork))
    }

    /// Number of records that the current chain has, or may have, in common with a chain that has
    /// this end.
    pub(super) fn common_with(&self, issuer: &NodeId, tip: Tip) -> u32 {
        common_with(
            tip,
            |index| self.chains.get(issuer)?.get(index as usize),
            self.fork_of(issuer).map(|fork| fork.index),
        )
    }

    /// Switches to the branches that the issuers' removers knew. Returns the changes to be written.
    pub(super) fn update_removers(&mut self) -> Batch {
        let mut batch = Batch::new();
        while let Some(at) = self.last_wrong() {
            let gone = self.change_branch(at, &mut batch);
            self.drop_admitted_by(gone, &mut batch);
            self.judge();
        }

        let void = self.drop_void_loose();
        if !void.is_empty() {
            self.drop_admitted_by(void, &mut batch);
            self.judge();
        }

        self.forget_astray();
        batch
    }

    /// Index of the last fork along its chain where the wrong branch is in use.
    fn last_wrong(&self) -> Option<usize> {
        self.forks
            .iter()
            .enumerate()
            .filter(|(_, fork)| self.is_wrong(fork))
            .max_by_key(|(_, fork)| fork.index)
            .map(|(position, _)| position)
    }

    /// Drops admissions known from handshakes whose issuer was removed, if its chain is completely
    /// known and doesn't contain them.
    fn drop_void_loose(&mut self) -> BTreeSet<[u8; 32]> {
        let void: Vec<(NodeId, u32)> = self
            .loose
            .keys()
            .filter(|(issuer, _)| {
                self.verdict.revoked.contains_key(issuer) && self.knows_admissions_of(issuer)
            })
            .copied()
            .collect();

        let mut hashes = BTreeSet::new();
        for place in void {
            if let Some(link) = self.loose.remove(&place) {
                hashes.insert(link.hash);
            }
        }
        hashes
    }

    /// Whether the branch in use from this fork on is not the one that the issuer's remover knew,
    /// as far as this node can tell.
    fn is_wrong(&self, fork: &Fork) -> bool {
        let revoked = self.verdict.revoked.get(&fork.issuer);
        let (Some(revoked), Some(stored)) = (revoked, self.branch_off(&fork.void)) else {
            return false;
        };
        let stays = fork.left_for.contains(&revoked.tip) || mutation::is_on(Mutation::KeepBranch);
        if stays || stored.previous != fork.void.previous {
            return false;
        }

        // Both branches are void here. All nodes still choose the same one.
        if revoked.tip.length <= fork.index {
            return fork.void.hash < stored.hash;
        }

        let is_short = self.chain_len(&fork.issuer) < revoked.tip.length;
        if is_short {
            self.is_too_short(&fork.issuer, revoked.tip)
        } else {
            !self.leads_to(&fork.issuer, revoked.tip)
        }
    }

    /// Whether the current chain has this end.
    pub(super) fn leads_to(&self, issuer: &NodeId, tip: Tip) -> bool {
        let Some(last) = tip.length.checked_sub(1) else {
            return true;
        };

        let chain = self.chains.get(issuer);
        let last = chain.and_then(|chain| chain.get(last as usize));
        last.is_some_and(|link| link.hash == tip.hash)
    }

    /// Replaces the current branch from a fork on with the void record. Returns the hashes of the
    /// removed records. The chain is long enough, because [`Self::is_wrong`] has checked both
    /// records.
    fn change_branch(&mut self, at: usize, batch: &mut Batch) -> BTreeSet<[u8; 32]> {
        let fork = &mut self.forks[at];
        let tip = self.verdict.revoked.get(&fork.issuer).map(|end| end.tip);

        let chain = self.chains.entry(fork.issuer).or_default();
        let abandoned = chain.split_off(fork.index as usize);
        for link in &abandoned {
            batch.delete(row_of(link));
            self.digest ^= link.short_hash();
        }

        // Both records that prove the fork stay in the digest.
        self.digest ^= abandoned[0].short_hash();
        batch.delete(void_row(fork));
        let valid = std::mem::replace(&mut fork.void, abandoned[0].clone());
        fork.left_for.extend(tip);
        batch.put(row_of(&valid), valid.bytes.clone());
        batch.put(void_row(fork), fork.void());

        let Fork { issuer, index, .. } = *fork;
        self.push(valid);
        for fork in self.remove_forks(|fork| fork.issuer == issuer && fork.index > index) {
            batch.delete(void_row(&fork));
        }

        self.astray.retain(|_, link| link.issuer != issuer);
        abandoned.iter().map(|link| link.hash).collect()
    }

    /// Handles a chain record that differs from one that a handshake has shown.
    pub(super) fn forget_branch(&mut self, other: &Link) -> Batch {
        let mut batch = Batch::new();
        self.note_fork(other);
        self.drop_admitted_by(BTreeSet::from([other.hash]), &mut batch);
        batch
    }

    /// Drops chains that continue only records from handshakes, which are not kept on disk. The
    /// chains arrive again with those records.
    pub(super) fn drop_unrooted(&mut self) {
        loop {
            let known: BTreeSet<[u8; 32]> =
                self.chains.values().flatten().map(|l| l.hash).collect();
            let unrooted = self.chains.iter().find_map(|(issuer, chain)| {
                let first = chain.first()?;
                let is_root = first.is_founding(&self.cluster);
                (!is_root && !known.contains(&first.previous)).then_some(*issuer)
            });
            let Some(issuer) = unrooted else {
                return;
            };
            self.drop_chain(&issuer);
        }
    }

    /// Drops the chains of nodes that were admitted by removed records, and those of the nodes that
    /// they admitted.
    fn drop_admitted_by(&mut self, mut gone: BTreeSet<[u8; 32]>, batch: &mut Batch) {
        loop {
            let orphan = self.chains.iter().find_map(|(issuer, chain)| {
                let first = chain.first()?;
                gone.contains(&first.previous).then_some(*issuer)
            });
            let Some(orphan) = orphan else {
                return;
            };

            for fork in self.forks_of(orphan) {
                batch.delete(void_row(fork));
            }
            for link in self.drop_chain(&orphan) {
                batch.delete(row_of(&link));
                gone.insert(link.hash);
            }
        }
    }

    fn drop_chain(&mut self, issuer: &NodeId) -> Vec<Link> {
        let chain = self.chains.remove(issuer).unwrap_or_default();
        for link in &chain {
            self.digest ^= link.short_hash();
        }
        self.remove_forks(|fork| fork.issuer == *issuer);
        chain
    }

    /// Admissions from handshakes that may count. If the issuer was removed, only the one that the
    /// removal names: others may be later.
    pub(super) fn valid_loose(&self) -> impl Iterator<Item = &Link> {
        let mut tips: BTreeMap<NodeId, BTreeSet<Tip>> = BTreeMap::new();
        if !self.loose.is_empty() {
            for link in self.chains.values().flatten() {
                if let Body::Revoke(revocation) = &link.body {
                    let named = tips.entry(revocation.id).or_default();
                    named.insert(revocation.tip);
                }
            }
        }

        self.loose.values().filter(move |link| {
            let tip = Tip {
                length: link.index.saturating_add(1),
                hash: link.hash,
            };
            let named = tips.get(&link.issuer);
            named.is_none_or(|named| named.contains(&tip))
        })
    }
}

/// Key of a chain's record on disk.
pub(super) fn row_of(link: &Link) -> Vec<u8> {
    Table::Roster.key(&[&link.issuer.0, &link.index.to_be_bytes()])
}

/// Key of a fork's void record. It sorts after its issuer's chain, which never gets so long.
fn void_row(fork: &Fork) -> Vec<u8> {
    let Fork {
        issuer,
        index,
        void,
        ..
    } = fork;
    Table::Roster.key(&[&issuer.0, &VOID, &index.to_be_bytes(), &void.hash[..8]])
}

/// Whether this is the key of a void record, without the table's byte. Earlier versions kept only
/// one per issuer, with a shorter key.
pub(super) fn is_void(key: &[u8]) -> bool {
    key.get(size_of::<NodeId>()..)
        .is_some_and(|rest| rest.starts_with(&VOID))
}
