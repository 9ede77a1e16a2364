//! Removals that wait. A member's next revocation counts only once a majority has approved its
//! previous one, so until then it records the request ([`PendingRemoval`]) and signs nothing. That
//! can be cancelled, and the revocation that follows knows all hosts that the node has admitted
//! meanwhile.
//!
//! Other members act only on their own observation that a node is down: they approve its removal,
//! or remove it themselves if the requesting member can't. So a mistake on one host removes only
//! one running node. Dead and stolen nodes don't depend on their help (`exempt.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::majority::{live_voters, sees_majority};
use crate::node::io::CommandError;
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::roster::{Rights, Roster};
use weft_model::objects::PendingRemoval;
use weft_model::waits::{PendingCause, Wait, WaitingRemoval};
use weft_model::{NodeId, Now};

/// How long a removal waits for its requester, and then for each other member in turn.
pub(in crate::node) const TURN: Duration = Duration::from_secs(2);

/// Interval between the approvals that a majority doesn't seem to need.
pub(in crate::node) const APPROVAL_STEP: Duration = Duration::from_millis(200);

/// Another member's pending removal.
pub(in crate::node) struct Requested {
    pub(in crate::node) by: NodeId,
    pub(in crate::node) removal: PendingRemoval,
    /// When this node first saw the request.
    pub(in crate::node) since: Now,
    /// Some member has requested the removal of the same node with `--force`.
    pub(in crate::node) is_forced: bool,
}

impl Requested {
    /// Returns when this node may approve the requester's previous removal, that of `previous`.
    /// Members that a majority doesn't need approve one after the other, because each approval
    /// stays in the roster.
    pub(in crate::node) fn turn_to_approve(
        &self,
        previous: &NodeId,
        replica: &Replica,
        peers: &Peers,
    ) -> Now {
        let voters = live_voters(previous, replica.roster(), peers);
        let live = replica
            .roster()
            .voters()
            .filter(|id| *id != self.by && !peers.is_down(id));
        let before_me = live.take_while(|id| *id != replica.id()).count() as u32;
        let spares_before_me = (before_me + 1).saturating_sub((voters / 2).max(1));
        self.since
            .plus((APPROVAL_STEP * spares_before_me).min(TURN / 2))
    }

    /// Returns when this node should remove the subject in place of the requester, if at all.
    pub(in crate::node) fn turn_to_step_in(&self, replica: &Replica, peers: &Peers) -> Option<Now> {
        let me = replica.id();
        let roster = replica.roster();
        let subject = &self.removal.subject;
        if self.removal.is_for_other
            || roster.has_revoked(&self.by, subject)
            || !peers.seems_dead(subject)
            || !roster.is_member(subject)
            || !sees_majority(subject, self.removal.is_forced, roster, peers)
        {
            return None;
        }

        let has_requested = pending_removals(replica)
            .iter()
            .any(|(by, other)| *by == me && other.subject == *subject);
        if has_requested {
            return None;
        }

        let rank = roster
            .voters()
            .filter(|id| *id != self.by && !peers.is_down(id))
            .filter(|id| roster.rights_of(id).has(Rights::REVOKE))
            .position(|id| id == me)?;
        Some(self.since.plus(TURN * (rank as u32 + 1)))
    }
}

/// Pending removals of members, by members that may remove others.
pub(super) fn pending_removals(replica: &Replica) -> Vec<(NodeId, PendingRemoval)> {
    let roster = replica.roster();
    let able = roster.members().filter(|by| by.rights.has(Rights::REVOKE));
    let all = able.flat_map(|by| {
        replica
            .catalog
            .pending_removals(&by.id)
            .map(|removal| (by.id, removal))
    });
    all.filter(|(_, removal)| roster.is_member(&removal.subject))
        .collect()
}

/// Pending removals of `subject`, without the ones that a member has taken on for another.
fn original_requests(subject: &NodeId, replica: &Replica) -> Vec<(NodeId, PendingRemoval)> {
    let mut removals = pending_removals(replica);
    removals.retain(|(_, removal)| removal.subject == *subject && !removal.is_for_other);
    removals
}

/// Whether a signed revocation of `subject` waits for approvals.
pub(super) fn is_signed(subject: &NodeId, roster: &Roster) -> bool {
    roster
        .pending()
        .iter()
        .any(|pending| pending.subject == *subject)
}

/// Whether this node has requested the removal of `subject` with `--force`.
pub(in crate::node) fn was_forced_here(subject: &NodeId, replica: &Replica) -> bool {
    original_requests(subject, replica)
        .iter()
        .any(|(by, removal)| *by == replica.id() && removal.is_forced)
}

/// Whether one of this node's pending removals is still to be carried out.
pub(in crate::node) fn is_still_wanted(
    removal: &PendingRemoval,
    replica: &Replica,
    peers: &Peers,
) -> bool {
    let subject = &removal.subject;
    let is_wanted = !removal.is_for_other
        || (peers.seems_dead(subject) && !original_requests(subject, replica).is_empty());
    is_wanted && replica.roster().is_member(subject)
}

/// Fails unless this node can withdraw the removal of `subject`.
pub(in crate::node) fn check_cancellable(
    subject: &NodeId,
    name: &str,
    replica: &Replica,
) -> Result<(), CommandError> {
    let requests = original_requests(subject, replica);
    let text = if is_signed(subject, replica.roster()) {
        format!("the removal of {name} is signed, and can't be cancelled")
    } else if requests.iter().any(|(by, _)| *by == replica.id()) {
        return Ok(());
    } else if let Some((by, _)) = requests.first() {
        format!(
            "{0} has requested this removal; cancel it on {0}",
            replica.name_of(by)
        )
    } else {
        format!("no removal of {name} is pending; see: weft status")
    };
    Err(CommandError::conflict(text))
}

/// Whether all members that `by` waits to remove meet the condition.
pub(super) fn waits_only_for(
    by: &NodeId,
    replica: &Replica,
    condition: impl Fn(&NodeId) -> bool,
) -> bool {
    let roster = replica.roster();
    let signed = roster
        .pending()
        .iter()
        .filter(|pending| pending.issuer == *by);
    let requested = replica
        .catalog
        .pending_removals(by)
        .map(|removal| removal.subject);

    let subjects = requested.chain(signed.map(|pending| pending.subject));
    let members: Vec<NodeId> = subjects.filter(|id| roster.is_member(id)).collect();
    !members.is_empty() && members.iter().all(condition)
}

/// Error of a command whose subject is still a member.
pub(in crate::node) fn still_pending(
    subject: &NodeId,
    name: &str,
    replica: &Replica,
    peers: &Peers,
) -> CommandError {
    let wait = removal_waits(replica, peers)
        .into_iter()
        .find(|wait| matches!(wait, Wait::RemovalPending(removal) if removal.node.id == *subject));
    match wait {
        Some(
            wait @ Wait::RemovalPending(WaitingRemoval {
                is_stolen: true, ..
            }),
        ) if replica.rights().has(Rights::PUBLISH) => CommandError::conflict(format!(
            "{name} still has access, and the secret is replaced only after its removal: {wait}"
        )),
        Some(wait) => CommandError::conflict(wait),
        None => CommandError::conflict(format!("{name} is not removed: its removal was cancelled")),
    }
}

pub(in crate::node) fn removal_waits(replica: &Replica, peers: &Peers) -> Vec<Wait> {
    let roster = replica.roster();
    let mut requesters = BTreeMap::new();
    for (by, removal) in pending_removals(replica) {
        if !removal.is_for_other {
            requesters.insert(removal.subject, by);
        }
    }
    for signed in roster.pending() {
        if roster.is_member(&signed.subject) {
            requesters.insert(signed.subject, signed.issuer);
        }
    }
    if requesters.is_empty() {
        return Vec::new();
    }

    let (silent, mut live): (Vec<NodeId>, Vec<NodeId>) =
        roster.voters().partition(|id| peers.is_down(id));
    live.retain(|id| roster.rights_of(id).has(Rights::REVOKE));
    // A host's first removal takes effect at once.
    live.sort_by_key(|id| roster.last_revocation(id).is_some());
    let silent = replica.unique_names(&silent);
    let stolen: Vec<NodeId> = replica
        .member_ids()
        .filter(|id| roster.is_administrator(id))
        .flat_map(|id| replica.catalog.pending_rekeys(&id))
        .collect();
    // A host whose own request waits can help only by `--force`, for a node that is down.
    let can_help = |id: &NodeId, subject: &NodeId| {
        peers.seems_dead(subject) || replica.catalog.pending_removals(id).next().is_none()
    };

    requesters
        .into_iter()
        .map(|(subject, by)| WaitingRemoval {
            node: replica.unique_name(&subject),
            by: replica.unique_name(&by),
            is_down: peers.seems_dead(&subject),
            others: replica.unique_names(
                live.iter()
                    .filter(|id| ![by, subject].contains(id) && can_help(id, &subject))
                    .take(3),
            ),
            silent: silent.clone(),
            is_signed: is_signed(&subject, roster),
            is_stolen: stolen.contains(&subject),
            cause: pending_cause(&subject, peers),
        })
        .map(Wait::RemovalPending)
        .collect()
}

fn pending_cause(subject: &NodeId, peers: &Peers) -> PendingCause {
    if !peers.seems_dead(subject) {
        PendingCause::Running
    } else if peers.alive().is_empty() {
        PendingCause::Alone
    } else {
        PendingCause::Down
    }
}
