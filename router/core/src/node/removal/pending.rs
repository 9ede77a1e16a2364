//! Removals that wait. A member's next revocation counts only once a majority has approved its
//! previous one, so until then it records the request ([`PendingRemoval`]) and signs nothing. That
//! can be cancelled, and the revocation that follows knows all hosts that the node has admitted
//! meanwhile.
//!
//! Other members act only on their own observation that a node is down: they approve its removal,
//! or remove it themselves if the requesting member can't. So a stolen key still removes only one
//! running node.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::mutation;
use crate::mutation::Mutation;
use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::io::{CommandError, Output, Reply};
use crate::node::requests::fail;
use crate::roster::Rights;
use weft_model::objects::{Kind, Object, PendingRemoval};
use weft_model::waits::Wait;
use weft_model::{ErrorKind, NodeId, Now};

/// How long a removal waits for its requester, and then for each other member in turn.
const TURN: Duration = Duration::from_secs(2);

/// Interval between the approvals that a majority doesn't seem to need.
const APPROVAL_STEP: Duration = Duration::from_millis(200);

/// When this node first saw each pending removal, by requester and subject.
pub(super) type FirstSeen = BTreeMap<(NodeId, NodeId), Now>;

impl Cluster {
    /// Revokes a member, or records that it is to be revoked.
    pub(super) fn request_removal(
        &mut self,
        now: Now,
        mut removal: PendingRemoval,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let (me, subject) = (self.me.id(), removal.subject);
        // A repeated request keeps `--force`.
        removal.is_forced |= self.pending_removals().iter().any(|(by, earlier)| {
            *by == me && earlier.subject == subject && earlier.is_forced && !earlier.is_for_other
        });
        // Older members approve only when they see a signed revocation that waits.
        if !self.roster().has_revoked(&me, &subject)
            && (self.roster().has_older_members() || self.may_revoke_now(&subject))
        {
            self.revoke(now, &subject, out)
                .map_err(|error| CommandError::new(ErrorKind::Conflict, error.to_string()))?;
        }
        // A revocation has no field for `--force`, so the request is recorded while a forced one
        // waits.
        let waits_forced =
            removal.is_forced && !removal.is_for_other && self.roster().is_member(&subject);
        if self.roster().has_revoked(&me, &subject) && !waits_forced {
            return Ok(());
        }
        self.put(now, &Object::PendingRemoval(removal), Vec::new(), out)
    }

    /// Whether a revocation would take effect at once. The answer takes long, so a refusal is kept
    /// until the verdict or the approvals change. It holds for all subjects, because each would
    /// wait for the same previous revocation.
    fn may_revoke_now(&mut self, subject: &NodeId) -> bool {
        let state = Some((
            self.roster().approvals_for(&self.me.id()),
            self.roster().revision(),
        ));
        if self.removals.waits_at != state && !self.roster().may_revoke_now(&self.me.id(), subject)
        {
            self.removals.waits_at = state;
        }
        self.removals.waits_at != state
    }

    /// Number of voters besides the subject that are up, which this node's votes state. A vote
    /// can't be repeated, so one that counted dead hosts might never get its majority, and its
    /// issuer could never remove another node.
    pub(super) fn live_voters(&self, subject: &NodeId) -> u32 {
        let is_up = |id: &NodeId| id != subject && !self.is_down(id);
        self.roster().voters().filter(is_up).count() as u32
    }

    /// Whether a majority of the voters besides the subject is up. Hosts that have been down for
    /// long, or with `--force` all that are down, don't count: forgotten hosts would outnumber the
    /// live ones some day.
    pub(super) fn sees_majority(&self, subject: &NodeId, is_forced: bool) -> bool {
        let counts = |id: &NodeId| match is_forced {
            _ if mutation::is_on(Mutation::CountTheDead) => true,
            true => !self.is_down(id),
            false => !self.peers.is_absent(id),
        };
        let voters = self.roster().voters().filter(|id| id != subject);
        self.live_voters(subject) * 2 > voters.filter(counts).count() as u32
    }

    /// Handles `weft node rm --cancel`.
    pub(in crate::node) fn cancel_removal(
        &mut self,
        now: Now,
        command: u64,
        node: &str,
        out: &mut Vec<Output>,
    ) {
        let (subject, name) = match self.find_node(node) {
            Ok(found) => found,
            Err((kind, text)) => return fail(command, kind, text, out),
        };
        let removals = self.pending_removals().into_iter();
        let removals =
            removals.filter(|(_, removal)| removal.subject == subject && !removal.is_for_other);
        let requesters = Vec::from_iter(removals.map(|(by, _)| by));
        let is_signed = self.roster().pending().iter().any(|p| p.subject == subject);
        let text = match requesters.first() {
            _ if is_signed => format!("the removal of {name} is signed, and can't be cancelled"),
            _ if requesters.contains(&self.me.id()) => {
                let reply = Reply::Removed {
                    node: subject,
                    name,
                };
                let then = vec![Then::Reply(command, reply)];
                if let Err(error) = self.remove(now, Kind::PENDING_REMOVAL, &subject.0, then, out) {
                    return fail(command, error.kind, error.text, out);
                }
                let waiting = self.removals.waiting.iter_mut();
                for removing in waiting.filter(|removing| removing.subject == subject) {
                    removing.deadline = now;
                }
                return self.finish_removals(now, out);
            }
            Some(by) => format!(
                "{0} has requested this removal; cancel it on {0}",
                self.name_of(by)
            ),
            None => format!("no removal of {name} is pending; see: weft status"),
        };
        fail(command, ErrorKind::Conflict, text, out);
    }

    /// Pending removals of members, by members that may remove others.
    pub(super) fn pending_removals(&self) -> Vec<(NodeId, PendingRemoval)> {
        let roster = self.roster();
        let able = roster.members().filter(|by| by.rights.has(Rights::REVOKE));
        let all = able.flat_map(|by| {
            self.catalog
                .pending_removals(&by.id)
                .map(|removal| (by.id, removal))
        });
        all.filter(|(_, removal)| roster.is_member(&removal.subject))
            .collect()
    }

    /// Whether this node knows that it is about to be removed. Hosts that it admitted now might be
    /// removed with it.
    pub(in crate::node) fn is_being_removed(&self) -> bool {
        let mut signed = self.roster().pending().iter();
        signed.any(|pending| pending.subject == self.me.id())
    }

    /// Carries out own pending removals, and helps with those of others.
    pub(in crate::node) fn advance_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        // Until then, dead hosts would count as voters.
        if let Some(end) = self.peers.unheard_until() {
            return self.space.wake(end.max(now).plus(APPROVAL_STEP));
        }
        self.approve_dead_removals(now, out);
        let me = self.me.id();
        for removal in Vec::from_iter(self.catalog.pending_removals(&me)) {
            self.advance_own(now, removal, out);
        }
        let before = std::mem::take(&mut self.removals.first_seen);
        let all = self.pending_removals();
        for (by, removal) in all.iter().copied().filter(|(by, _)| *by != me) {
            let since = before.get(&(by, removal.subject)).copied().unwrap_or(now);
            self.removals
                .first_seen
                .insert((by, removal.subject), since);
            // `--force` on one host also ends the wait of another one.
            let is_forced = all
                .iter()
                .any(|(_, any)| any.subject == removal.subject && any.is_forced);
            self.approve_previous(now, by, is_forced, since, out);
            if !removal.is_for_other && !self.roster().has_revoked(&by, &removal.subject) {
                self.step_in(now, (by, removal), since, out);
            }
        }
    }

    fn advance_own(&mut self, now: Now, removal: PendingRemoval, out: &mut Vec<Output>) {
        let subject = removal.subject;
        let is_original =
            |(_, other): &(NodeId, PendingRemoval)| other.subject == subject && !other.is_for_other;
        let is_wanted = !removal.is_for_other
            || (self.is_down(&subject) && self.pending_removals().iter().any(is_original));
        if is_wanted && self.roster().is_member(&subject) {
            if self.roster().has_revoked(&self.me.id(), &subject) {
                return;
            }
            // A host that was away may not know yet whom the node has admitted.
            if self.sync.agreed().is_none() || !self.may_revoke_now(&subject) {
                return self.space.wake(now.plus(TURN));
            }
            if self.revoke(now, &subject, out).is_err() {
                return;
            }
            self.space.wake(now);
        }
        if removal.is_forced
            && !removal.is_for_other
            && self.roster().revoked().contains_key(&subject)
        {
            self.declare_destroyed(now, &subject, out);
        }
        // If the log is full, the next check tries again.
        let _ = self.remove(now, Kind::PENDING_REMOVAL, &subject.0, Vec::new(), out);
    }

    /// Approves the requester's previous removal, if this node saw that node down. Members that a
    /// majority doesn't need approve one after the other, because each approval stays in the
    /// roster.
    fn approve_previous(
        &mut self,
        now: Now,
        by: NodeId,
        is_forced: bool,
        since: Now,
        out: &mut Vec<Output>,
    ) {
        let Some((previous, subject)) = self.roster().last_revocation(&by) else {
            return;
        };
        let voters = self.live_voters(&subject);
        let live = self
            .roster()
            .voters()
            .filter(|id| *id != by && !self.is_down(id));
        let before_me = live.take_while(|id| *id != self.me.id()).count() as u32;
        let spares_before_me = (before_me + 1).saturating_sub((voters / 2).max(1));
        let turn = since.plus((APPROVAL_STEP * spares_before_me).min(TURN / 2));
        if now < turn {
            return self.space.wake(turn);
        }
        if self.accepts_removal(&by, &subject) && self.sees_majority(&subject, is_forced) {
            self.approve_removal(now, previous, &subject, out);
        }
    }

    /// Removes a node that is down for a requester that can't, once it is this node's turn.
    fn step_in(
        &mut self,
        now: Now,
        (by, removal): (NodeId, PendingRemoval),
        since: Now,
        out: &mut Vec<Output>,
    ) {
        let roster = self.roster();
        let live = Vec::from_iter(roster.voters().filter(|id| !self.is_down(id)));
        let is_own = |(by, other): &(NodeId, PendingRemoval)| {
            *by == self.me.id() && other.subject == removal.subject
        };
        if !self.is_down(&removal.subject)
            || !roster.is_member(&removal.subject)
            || !self.sees_majority(&removal.subject, removal.is_forced)
            || self.pending_removals().iter().any(is_own)
        {
            return;
        }
        let mut able = live
            .iter()
            .filter(|id| **id != by && roster.rights_of(id).has(Rights::REVOKE));
        let Some(rank) = able.position(|id| *id == self.me.id()) else {
            return;
        };
        let turn = since.plus(TURN * (rank as u32 + 1));
        if now < turn {
            return self.space.wake(turn);
        }
        let own = PendingRemoval {
            is_for_other: true,
            ..removal
        };
        if self.request_removal(now, own, out).is_ok() {
            self.space.wake(now.plus(TURN));
        }
    }

    pub(in crate::node) fn removal_waits(&self) -> Vec<Wait> {
        let roster = self.roster();
        let signed = roster
            .pending()
            .iter()
            .filter(|p| roster.is_member(&p.subject));
        let signed = signed.map(|pending| (pending.subject, (pending.issuer, true)));
        let removals = self
            .pending_removals()
            .into_iter()
            .filter(|(_, removal)| !removal.is_for_other);
        let all = BTreeMap::from_iter(
            removals
                .map(|(by, removal)| (removal.subject, (by, false)))
                .chain(signed),
        );
        if all.is_empty() {
            return Vec::new();
        }
        let (silent, mut live): (Vec<NodeId>, Vec<NodeId>) =
            roster.voters().partition(|id| self.is_down(id));
        live.retain(|id| roster.rights_of(id).has(Rights::REVOKE));
        // A host's first removal takes effect at once.
        live.sort_by_key(|id| roster.last_revocation(id).is_some());
        let silent = self.unique_names(&silent);
        let wait = |(subject, (by, is_signed)): (NodeId, (NodeId, bool))| Wait::RemovalPending {
            node: self.unique_name(&subject),
            by: self.unique_name(&by),
            is_down: self.is_down(&subject),
            others: self.unique_names(live.iter().filter(|id| ![by, subject].contains(id)).take(3)),
            silent: silent.clone(),
            is_signed,
        };
        all.into_iter().map(wait).collect()
    }
}
