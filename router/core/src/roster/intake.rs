//! Checks records of other issuers before they are added.

use super::link::{Admission, Body, Link};
use super::{Intake, Roster, RosterError};
use weft_model::{ClusterId, NodeId, WallMicros};

/// Limits of a worker's records: in any case, and for each node on whose removal it may vote.
const WORKER_LINKS: usize = 64;
const WORKER_LINKS_PER_REMOVAL: usize = 4;
/// Limit of one issuer's records.
pub(crate) const MAX_LINKS: u32 = 65_536;
/// Limit of the new nodes per hour that one other issuer may admit, or the number of members if
/// that is larger. So a stolen key can't flood the cluster with members before somebody notices.
const ADMITS_PER_HOUR: usize = 64;
pub(super) const HOUR_MICROS: u64 = 3_600_000_000;

impl Roster {
    /// Checks whether this record may continue its issuer's chain.
    pub(super) fn check(&mut self, link: &Link) -> Result<(), RosterError> {
        if matches!(link.body, Body::Found(..)) {
            return Err(RosterError::NotFounding);
        }

        let length = self.chain_len(&link.issuer);
        if link.index < length {
            return Err(self.check_fork(link));
        }
        if self.is_void_branch(link) {
            return Err(RosterError::Forked {
                issuer: link.issuer,
                index: link.index,
            });
        }
        if link.index > length || !self.follows(link) {
            self.keep_astray(link);
            return Err(RosterError::Gap);
        }
        if !link.verify(&self.cluster) {
            return Err(RosterError::Bad);
        }

        // A revoked issuer has no lower limit. Any of its late records may revoke its remover, and
        // the remover decides how many are late.
        if length >= MAX_LINKS {
            return Err(RosterError::TooMany(link.issuer));
        }

        match &link.body {
            Body::Admit(a) if self.has_other_keys(a) => Err(RosterError::OtherKeys {
                issuer: link.issuer,
                subject: a.id,
            }),
            _ => Ok(()),
        }
    }

    /// Whether the record names the last one of its issuer's chain as its predecessor, or the
    /// issuer's admission if the chain is empty.
    pub(super) fn follows(&self, link: &Link) -> bool {
        if let Some(last) = self.chains.get(&link.issuer).and_then(|c| c.last()) {
            return last.hash == link.previous;
        }

        let mut known = self.admissions_of(&link.issuer).chain(self.loose.values());
        known.any(|l| l.hash == link.previous && l.admission().is_some_and(|a| a.id == link.issuer))
    }

    /// Returns the records in the chains that admit a node, including void ones.
    pub(super) fn admissions_of(&self, id: &NodeId) -> impl Iterator<Item = &Link> {
        let places = self.admissions.get(id).into_iter().flatten();
        let links =
            places.filter_map(|(issuer, index)| self.chains.get(issuer)?.get(*index as usize));
        links.filter(move |link| link.admission().is_some_and(|a| a.id == *id))
    }

    /// Adds a record to the end of its issuer's chain.
    pub(super) fn push(&mut self, link: Link) {
        if let Some(admission) = link.admission() {
            self.admissions
                .entry(admission.id)
                .or_default()
                .insert((link.issuer, link.index));
        }
        self.chains.entry(link.issuer).or_default().push(link);
    }

    pub(super) fn has_other_keys(&self, admission: &Admission) -> bool {
        let known = self.verdict.admitted.get(&admission.id);
        known.is_some_and(|m| m.noise != admission.noise)
            && self.signed_keys.get(&admission.id) != Some(&admission.noise)
    }

    pub(super) fn check_intake(
        &mut self,
        link: &Link,
        wall: WallMicros,
    ) -> Result<(), RosterError> {
        if self.restricts_workers() && self.is_flood_of_worker(link) {
            return Err(RosterError::TooMany(link.issuer));
        }

        let Some(admission) = link.admission() else {
            return Ok(());
        };
        if self.verdict.admitted.contains_key(&admission.id) {
            return Ok(());
        }

        let fresh = Intake {
            since: wall,
            left: ADMITS_PER_HOUR.max(self.verdict.admitted.len()),
        };
        let intake = self.intake.entry(link.issuer).or_insert(fresh);
        if wall.0.abs_diff(intake.since.0) > HOUR_MICROS {
            *intake = fresh;
        }

        intake.left = intake
            .left
            .checked_sub(1)
            .ok_or(RosterError::TooMany(link.issuer))?;
        Ok(())
    }

    /// Whether no honest worker causes this record. Records are permanent, so a worker could
    /// otherwise fill the roster, with its own chain or with those of invented nodes.
    fn is_flood_of_worker(&self, link: &Link) -> bool {
        if !self.is_worker(&link.issuer) {
            let mut admissions = self.admissions_of(&link.issuer);
            return admissions.any(|by| by.hash == link.previous && self.is_worker(&by.issuer));
        }

        let revocations = self.subjects_of_revocations().len();
        link.index as usize >= WORKER_LINKS + WORKER_LINKS_PER_REMOVAL * revocations
    }

    pub(super) fn signed_for(&self, link: &Link) -> ClusterId {
        if link.is_founding(&self.cluster) {
            ClusterId([0; 16])
        } else {
            self.cluster
        }
    }
}
