//! Keeps a new secret of the cluster from removed nodes.
//!
//! A member that does not know of a removal would pass the secret on to the removed node. So the
//! secret's record names the latest removals, and a member accepts it only after them. They are
//! entries of [`Lineage::covers`] with the sequence 0, which mean nothing to older versions.

use std::collections::BTreeSet;

use super::order::{is_covered, short};
use super::read::decode;
use super::{Catalog, Written};
use crate::identity::Identity;
use crate::record::Record;
use crate::roster::Roster;
use weft_model::objects::{Kind, Lineage, Object, WriteError};
use weft_model::{Secret, WallMicros};

/// Most removals that the record has room for.
const MAX_REMOVALS: usize = 64;

impl Catalog {
    pub(crate) fn put_secret(
        &mut self,
        secret: Secret<32>,
        roster: &Roster,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let slot = (Kind::SECRET, Vec::new());
        let mut lineage = self.lineage(&slot, wall);
        let removed = roster.latest_removed().take(MAX_REMOVALS);
        lineage.covers.extend(removed.map(|id| (short(&id), 0)));

        let value = Object::Secret(secret).encode(lineage);
        self.write(&slot, Some(&value), 0, identity, wall)
    }

    pub(crate) fn record_of_secret(&self, secret: &Secret<32>) -> Option<&Record> {
        let slot = (Kind::SECRET, Vec::new());
        let mut records = self.logs.values().filter_map(|log| log.record(&slot));
        records
            .find(|record| matches!(decode(record), Some((Object::Secret(of), _)) if of == secret))
    }

    /// The record of the secret in force.
    pub(crate) fn secret_record(&self) -> Option<&Record> {
        self.winner(&(Kind::SECRET, Vec::new()))
    }
}

/// Whether the `present` secret lets in a node or an invitation that the `earlier` one kept out.
pub(crate) fn is_step_back(earlier: &Record, present: &Record, roster: &Roster) -> bool {
    let (Some((_, before)), Some((_, now))) = (decode(earlier), decode(present)) else {
        return false;
    };

    let writer = present.writer();
    if writer == earlier.writer() {
        return false;
    }

    let has_returned = is_covered(present, before);
    let is_of_thief = removed(before).contains(&short(&writer)) && !roster.is_member(&writer);
    // A successor need not name the removals: older versions name none.
    let is_of_other_side = !is_covered(earlier, now) && !removed(before).is_subset(&removed(now));
    has_returned || is_of_thief || is_of_other_side
}

/// Whether the record is a secret that follows a removal which the roster lacks.
pub(super) fn awaits_removal(record: &Record, roster: &Roster) -> bool {
    let Some((Object::Secret(_), lineage)) = decode(record) else {
        return false;
    };

    let mut missing = removed(lineage);
    for id in roster.subjects_of_revocations() {
        missing.remove(&short(&id));
    }
    if roster.forks().is_empty() {
        return !missing.is_empty();
    }

    // A node and its removal may both be on a void branch, and never arrive.
    roster
        .members()
        .any(|member| missing.contains(&short(&member.id)))
}

fn removed(lineage: &Lineage) -> BTreeSet<[u8; 8]> {
    let entries = lineage.covers.iter().filter(|(_, sequence)| *sequence == 0);
    entries.map(|(id, _)| *id).collect()
}
