//! The space of a removed node goes to a host that a majority of its voters accepts. This module
//! verifies each takeover by counting again, in the simplest way and only from the records.

use std::collections::BTreeSet;

use weft_core::catalog::Catalog;
use weft_core::ipam::Ring;
use weft_core::roster::Roster;
use weft_model::NodeId;
use weft_model::objects::{Grant, Kind, Object, Vote, Voters};

use super::{Known, history};
use crate::promises::Ledger;

/// Checks the records that a node has written since sequence `seen`.
pub(super) fn inherits_by_right(
    known: Known<'_>,
    ledger: &Ledger,
    had: [&[(u32, u32)]; 2],
    seen: &mut Option<u64>,
    lines: &mut Vec<String>,
) {
    let Known {
        host,
        me,
        node,
        catalog,
        roster,
        ..
    } = known;
    let last = catalog.last_sequence(&me);
    let Some(before) = seen.replace(last).filter(|before| *before < last) else {
        return;
    };
    // A lying member may grant a removed node's space to any host, which then keeps it.
    if !ledger.liars.is_empty() || ledger.cloned.contains(&me) {
        return;
    }
    let mut written = catalog.records_after(&me, before);
    // The records before a checkpoint repeat earlier decisions.
    if let Some(checkpoint) = written.iter().rposition(|r| r.kind() == Kind::CHECKPOINT) {
        written.drain(..checkpoint);
    }
    for record in written
        .iter()
        .filter(|r| r.kind() == Kind::VOTE && r.generation() == node.generation())
    {
        if let Some(Object::Vote(vote)) = catalog.own_object(&me, Kind::VOTE, record.key())
            && is_premature(known, &vote)
        {
            lines.push(format!(
                "{host} votes on {} under a set that is not in force",
                vote.subject
            ));
        }
    }
    let written = written.into_iter();
    let written =
        written.filter(|r| r.kind() == Kind::GRANT && r.generation() == node.generation());
    for record in written {
        let Some(Object::Grant(grant)) = catalog.own_object(&me, Kind::GRANT, record.key()) else {
            continue;
        };
        // A set can still list addresses that were granted just before it. Its voters know that
        // grant, so the lock is void when the node passes them on for a destroyed owner.
        if grant.to != me && is_locked(known, &grant) && !is_passed_on(known, &grant) {
            let (first, last) = grant.addresses();
            lines.push(format!(
                "{host} gave {first}-{last} away, which its voters have locked"
            ));
        }
        if grant.to != me || had.iter().any(|parts| covers(parts, &grant)) {
            continue;
        }
        let Some(owner) = ring_before(known, &grant).owner(grant.start.into()) else {
            continue;
        };
        // Space that a live node owns by another member's grant, which was written after this
        // record.
        let was_removed = roster.revoked().contains_key(&owner);
        if was_removed && !may_inherit(&me, &owner, catalog, roster) {
            let (first, last) = grant.addresses();
            let grants = history(catalog, grant.start);
            lines.push(format!(
                "{host} took {first}-{last} of {owner}, and no majority let it: {grants}"
            ));
        }
    }
}

/// Whether a node's first note of a removal names a set of voters that no majority has accepted.
fn is_premature(known: Known<'_>, vote: &Vote) -> bool {
    let Some(version) = vote
        .gone
        .filter(|version| *version != Vote::BY_FORCE && *version > vote.seen)
    else {
        return false;
    };
    let Known {
        catalog, roster, ..
    } = known;
    // Voters withdraw their promises once all is taken over. A restored host can then write a vote
    // again that it cast while the set was in force.
    if known.ring.parts(&vote.subject).is_empty() {
        return false;
    }

    // Voters that are removed themselves may take their promises with them.
    let in_force = set_that_holds(&vote.subject, catalog, &BTreeSet::new());
    roster.revoked().len() == 1 && in_force.is_some_and(|set| set.version < version)
}

/// Whether the node's voters could take these addresses over without asking anybody else.
fn is_locked(known: Known<'_>, grant: &Grant) -> bool {
    let mut destroyed = known.catalog.destroyed();
    destroyed.retain(|id| *id != known.me && known.roster.revoked().contains_key(id));
    let locks = |set: Voters| {
        set.locked
            .iter()
            .any(|(first, last)| *first <= grant.last && grant.start <= *last)
    };
    set_that_holds(&known.me, known.catalog, &destroyed).is_some_and(locks)
}

/// A member loses addresses only by its own grants, as long as no node is removed or runs twice.
pub(super) fn keeps_its_space(
    known: Known<'_>,
    ledger: &Ledger,
    had: &[(u32, u32)],
    lines: &mut Vec<String>,
) {
    let Known {
        host, me, roster, ..
    } = known;
    if !roster.revoked().is_empty()
        || !roster.forks().is_empty()
        || !ledger.is_quiet()
        || ledger.liars.contains(&me)
    {
        return;
    }
    for (start, _) in had
        .iter()
        .filter(|(start, _)| known.ring.owner((*start).into()) != Some(me))
    {
        let mut grants = known.catalog.grants();
        grants.retain(|(_, grant)| (grant.start..=grant.last).contains(start));
        grants.sort_by_key(|(_, grant)| (grant.epoch, grant.version));

        // Grants arrive in any order, and the last one is void while one before it is missing.
        let is_incomplete = grants.last().is_some_and(|(_, last)| {
            last.to == me
                && !grants
                    .iter()
                    .any(|(_, grant)| grant.version + 1 == last.version)
        });
        if !is_incomplete && !grants.iter().any(|(by, _)| *by == me) {
            lines.push(format!(
                "{host} lost addresses: {}",
                history(known.catalog, *start)
            ));
        }
    }
}

/// Whether all addresses of a grant belonged to a node that its writer has declared destroyed.
fn is_passed_on(known: Known<'_>, grant: &Grant) -> bool {
    let before = ring_before(known, grant);
    known.roster.revoked().keys().any(|owner| {
        is_forced(&known.me, owner, known.catalog) && covers(&before.parts(owner), grant)
    })
}

/// Whether one of the parts has all addresses of the grant.
fn covers(parts: &[(u32, u32)], grant: &Grant) -> bool {
    parts
        .iter()
        .any(|(start, last)| *start <= grant.start && grant.last <= *last)
}

fn is_forced(remover: &NodeId, owner: &NodeId, catalog: &Catalog) -> bool {
    let vote = catalog.vote(remover, owner);
    vote.is_some_and(|vote| vote.gone == Some(Vote::BY_FORCE))
}

/// Owners of the space without this grant.
fn ring_before(known: Known<'_>, grant: &Grant) -> Ring {
    let Known { ring, roster, .. } = known;
    let mut grants = known.catalog.grants();
    grants.retain(|(by, other)| *by != known.me || other != grant);
    // A host admitted last by a removed node owns nothing.
    grants.retain(|(giver, other)| !roster.was_never_admitted(&other.to, giver));
    let removed = roster.revoked().keys().copied().collect();
    Ring::compute(roster.founder(), ring.range(), &grants, &removed)
}

fn may_inherit(me: &NodeId, owner: &NodeId, catalog: &Catalog, roster: &Roster) -> bool {
    let vote = |voter: &NodeId| catalog.vote(voter, owner);
    let left = roster
        .revoked()
        .get(owner)
        .is_some_and(|revoked| revoked.by == *owner);
    let agree = |set: &Voters| {
        is_majority(set, |voter| match voter {
            voter if voter == owner => left,
            // A voter withdraws its vote once nothing is left to take over, which may be the case
            // by now.
            voter if voter == me => true,
            voter => vote(voter).is_some_and(|vote| vote.gone == Some(set.version)),
        })
    };
    let mut destroyed: BTreeSet<NodeId> = catalog.destroyed();
    destroyed.retain(|id| id != owner && roster.revoked().contains_key(id));
    // A host that was suspended receives several changes at once: it may learn that a voter was
    // removed after taking over the rest.
    let sets = [&destroyed, &BTreeSet::new()].map(|gone| set_that_holds(owner, catalog, gone));
    is_forced(me, owner, catalog) || sets.iter().flatten().any(agree)
}

/// Newest set of voters that a majority of the previous set accepts, without those in `destroyed`.
fn set_that_holds(
    owner: &NodeId,
    catalog: &Catalog,
    destroyed: &BTreeSet<NodeId>,
) -> Option<Voters> {
    let set = |key: u8| match catalog.own_object(owner, Kind::VOTERS, &[key]) {
        Some(Object::Voters(mut set)) => {
            set.voters.retain(|voter| !destroyed.contains(voter));
            Some(set)
        }
        _ => None,
    };
    let (even, odd) = (set(0), set(1));
    let version = |set: &Option<Voters>| set.as_ref().map(|set| set.version);
    let (newest, before) = match version(&even) > version(&odd) {
        true => (even?, odd),
        false => (odd?, even),
    };
    let Some(before) = before.filter(|before| before.version == newest.base) else {
        return (newest.base == 0).then_some(newest);
    };
    let honours = |voter: &NodeId| {
        let has_voted = || catalog.vote(voter, owner);
        voter == owner || has_voted().is_some_and(|vote| vote.seen >= newest.version)
    };
    match is_majority(&before, honours) {
        true => Some(newest),
        false => Some(before),
    }
}

fn is_majority(set: &Voters, vote: impl Fn(&NodeId) -> bool) -> bool {
    let voters: BTreeSet<&NodeId> = set.voters.iter().collect();
    voters.iter().filter(|voter| vote(voter)).count() * 2 > voters.len()
}
