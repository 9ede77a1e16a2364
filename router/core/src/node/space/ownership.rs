//! Computes the owners of the address range from roster and catalog.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::Catalog;
use crate::ipam::ranking::{Claim, resolve};
use crate::ipam::{Ring, size};
use crate::node::entry::meta::Meta;
use crate::node::replica::Replica;
use crate::roster::{Roster, Status};
use weft_model::NodeId;
use weft_model::objects::{Confirmation, Grant};

/// Limits of the confirmations for one worker, and by one administrator. They are permanent, and
/// must not fill the administrator's log.
const MAX_PER_WORKER: usize = 2000;
const MAX_PER_ADMINISTRATOR: usize = 4000;

pub(in crate::node) struct Ownership {
    pub(in crate::node) ring: Ring,
    /// Effects of workers' grants that no administrator has confirmed.
    pub(in crate::node) unconfirmed: Vec<Confirmation>,
    /// Number of addresses that each grant of a worker has changed.
    changed: BTreeMap<(NodeId, Grant), u64>,
}

impl Ownership {
    pub(in crate::node) fn of(meta: &Meta, catalog: &Catalog) -> Self {
        let roster = &meta.roster;
        let grants = catalog.grants();
        let mut claims = claims(&grants, roster, catalog);
        // If a removed node admitted another one too late, the addresses still belong to the giver.
        claims.retain(|claim| !roster.was_never_admitted(&claim.grant.to, &claim.writer));

        let mut removed: BTreeSet<NodeId> = roster.revoked().keys().copied().collect();
        // A grant to a node that the roster no longer knows returns to the giver.
        let recipients = claims.iter().map(|claim| claim.grant.to);
        removed.extend(recipients.filter(|id| roster.status(id) == Status::Unknown));

        let mut unconfirmed = Vec::new();
        let mut changed = BTreeMap::new();
        let ring = resolve(
            roster.founder(),
            meta.range,
            claims,
            &removed,
            |claim, effect| {
                if roster.is_administrator(&claim.writer) {
                    return;
                }
                *changed.entry((claim.writer, claim.grant)).or_default() += size(effect.addresses);

                if !claim.is_confirmed() {
                    unconfirmed.push(claim.confirmation(effect));
                }
            },
        );
        Self {
            ring,
            unconfirmed,
            changed,
        }
    }

    /// Whether a worker's grant has its full effect, or has one that no confirmation preserves.
    pub(in crate::node) fn needs(&self, worker: &NodeId, grant: &Grant) -> bool {
        self.changed.get(&(*worker, *grant)) == Some(&size((grant.start, grant.last)))
            || self
                .unconfirmed
                .iter()
                .any(|of| of.worker == *worker && of.grant == *grant)
    }
}

fn claims(grants: &[(NodeId, Grant)], roster: &Roster, catalog: &Catalog) -> Vec<Claim> {
    let is_restricted = roster.restricts_workers();
    let is_known = |id: &NodeId| roster.status(id) != Status::Unknown;

    let mut claims = Vec::new();
    for (writer, grant) in grants {
        if !is_restricted || roster.is_administrator(writer) {
            claims.push(Claim::trusted(*writer, *grant));
        } else if is_known(&grant.to) {
            // With an invented recipient, the worker could switch a confirmed grant off and on.
            claims.push(Claim::unconfirmed(*writer, *grant));
        }
    }

    if is_restricted {
        let confirmations = valid_confirmations(roster, catalog).map(|(_, confirmed)| confirmed);
        claims.extend(
            confirmations
                .filter(|of| is_known(&of.worker))
                .map(Claim::confirmed),
        );
    }
    claims
}

fn valid_confirmations<'a>(
    roster: &Roster,
    catalog: &'a Catalog,
) -> impl Iterator<Item = (NodeId, &'a Confirmation)> {
    catalog
        .confirmations()
        .filter(|(by, _)| roster.is_administrator(by))
}

/// Room for further confirmations.
#[derive(Default)]
pub(in crate::node) struct Room {
    /// Confirmations by each administrator, and for each worker.
    counts: BTreeMap<NodeId, usize>,
    last_rank: u64,
}

impl Room {
    pub(in crate::node) fn of(replica: &Replica) -> Self {
        let mut room = Self::default();
        for (by, confirmation) in valid_confirmations(replica.roster(), &replica.catalog) {
            room.add(by, confirmation.worker);
            room.last_rank = room.last_rank.max(confirmation.rank);
        }
        room
    }

    /// Returns a rank after all known ones. The time puts it after unknown ones, too.
    pub(in crate::node) fn next_rank(&self, seconds: u64) -> u64 {
        seconds
            .saturating_mul(1000)
            .max(self.last_rank.saturating_add(1))
    }

    pub(in crate::node) fn has_any(&self, administrator: &NodeId) -> bool {
        self.count(administrator) < MAX_PER_ADMINISTRATOR
    }

    /// Counts another confirmation. Returns false if there is no room for it.
    pub(in crate::node) fn take(&mut self, administrator: NodeId, worker: NodeId) -> bool {
        let has_room = self.has_any(&administrator) && self.count(&worker) < MAX_PER_WORKER;
        if has_room {
            self.add(administrator, worker);
        }
        has_room
    }

    fn add(&mut self, administrator: NodeId, worker: NodeId) {
        for id in [administrator, worker] {
            *self.counts.entry(id).or_default() += 1;
        }
    }

    fn count(&self, id: &NodeId) -> usize {
        self.counts.get(id).copied().unwrap_or(0)
    }
}
