//! Permanent removal of nodes, by an administrator on another node or by the node itself. The
//! node's key is void at once. Its part of the address range is free once its voters have noted the
//! removal ([`super::space`]), or at once if an administrator declares the node destroyed.
//!
//! INVARIANT: without an administrator, a member never approves the removal of a node that it saw
//! running, unless the removal of a stolen worker waits for that.

pub(super) mod ephemeral;
pub(super) mod exempt;
pub(super) mod lookup;
pub(super) mod majority;
mod observed;
pub(super) mod pending;
pub(super) mod theft;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::io::{CommandError, Reply};
use super::peers::Peers;
use super::replica::Replica;
use super::space::Space;
use crate::mutation;
use crate::mutation::Mutation;
use crate::roster::Roster;
use crate::store::{Batch, Stored};
use exempt::Exemptions;
use observed::{Observations, Observed};
use pending::{Requested, is_signed, pending_removals, still_pending, waits_only_for};
use weft_model::objects::Liveness;
use weft_model::warning::ClusterWarning;
use weft_model::{NodeId, NodeName, Now, command};

/// How long a command waits for the voters.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of members that record that they know of a removal.
const WITNESSES: usize = 2;
/// Most commands that may wait at a time.
const MAX_WAITING: usize = 64;

/// Why a user removes a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Unwanted,
    Stolen,
}

/// A command that waits for the addresses of a removed node.
#[derive(Debug)]
pub(super) struct Removing {
    command: u64,
    subject: NodeId,
    name: String,
    cause: Cause,
    deadline: Now,
}

impl Removing {
    pub(super) fn command(&self) -> u64 {
        self.command
    }

    /// Returns the answer to the command, once the removal is complete or has taken too long.
    pub(super) fn outcome(
        &self,
        now: Now,
        replica: &Replica,
        peers: &Peers,
        space: &Space,
    ) -> Option<Result<Reply, CommandError>> {
        let Self { subject, name, .. } = self;
        let is_member = replica.roster().is_member(subject);
        // After a theft, blocked addresses must not hide the risks that remain.
        let is_late = self.cause == Cause::Stolen && now >= self.deadline;
        if !is_member && (is_late || space.ring().parts(subject).is_empty()) {
            return Some(Ok(Reply::Removed {
                node: *subject,
                name: name.clone(),
            }));
        }
        if now < self.deadline {
            return None;
        }

        let error = if is_member {
            still_pending(subject, name, replica, peers)
        } else {
            CommandError::unavailable(space.still_blocked(subject, name, replica, peers))
        };
        Some(Err(error))
    }
}

/// State of removals.
#[derive(Debug, Default)]
pub(super) struct Removals {
    waiting: Vec<Removing>,
    /// The warning that this node is no member any more was sent.
    has_warned: bool,
    /// Revision of the roster for which this node has witnessed enough removals.
    witnessed: Option<u64>,
    /// Removed nodes that this start knows of.
    seen: BTreeSet<NodeId>,
    /// Revision of the roster for which `seen` is complete.
    classified: u64,
    observations: Observations,
    pub(super) exemptions: Exemptions,
    /// When this node first saw each pending removal, by requester and subject.
    first_seen: BTreeMap<(NodeId, NodeId), Now>,
    /// Number of approvals, and revision of the roster, for which this node's next revocation would
    /// wait.
    waits_at: Option<(usize, u64)>,
}

impl Removals {
    pub(super) fn restore(stored: &Stored) -> Self {
        Self {
            observations: Observations::restore(stored),
            exemptions: Exemptions::restore(stored),
            ..Self::default()
        }
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        self.waiting.iter().map(|removing| removing.deadline).min()
    }

    /// Whether this start knows of a removed node.
    pub(super) fn has_seen_any(&self) -> bool {
        !self.seen.is_empty()
    }

    /// Fails if no further command may wait.
    pub(super) fn check_room(&self) -> Result<(), CommandError> {
        if self.waiting.len() >= MAX_WAITING {
            let text = "too many removals wait already; try again in a moment";
            return Err(CommandError::unavailable(text));
        }
        Ok(())
    }

    /// Lets a command wait until the addresses of `subject` are free.
    pub(super) fn add_command(
        &mut self,
        now: Now,
        command: u64,
        subject: NodeId,
        name: String,
        cause: Cause,
    ) {
        self.waiting.push(Removing {
            command,
            subject,
            name,
            cause,
            deadline: now.plus(TIMEOUT),
        });
    }

    pub(super) fn take_commands(&mut self) -> Vec<Removing> {
        std::mem::take(&mut self.waiting)
    }

    pub(super) fn keep_command(&mut self, removing: Removing) {
        self.waiting.push(removing);
    }

    /// Makes the commands that wait for the removal of `subject` overdue.
    pub(super) fn cancel_commands(&mut self, now: Now, subject: &NodeId) {
        for removing in &mut self.waiting {
            if removing.subject == *subject {
                removing.deadline = now;
            }
        }
    }

    /// Returns the members to remove now without approvals.
    pub(super) fn take_exempt(
        &mut self,
        now: Now,
        replica: &Replica,
        peers: &Peers,
    ) -> Vec<NodeId> {
        // A user can be faster than the detection of a failure.
        for removing in &self.waiting {
            self.exemptions.on_request(now, removing.subject);
        }
        let exempt = self.exemptions.update(now, replica, peers);

        for removing in &mut self.waiting {
            if let Some(since) = self.exemptions.dead_since(&removing.subject) {
                removing.deadline = removing.deadline.max(since.plus(TIMEOUT));
            }
        }
        exempt
    }

    /// Notes which of the newly removed nodes are down.
    pub(super) fn classify(
        &mut self,
        has_caught_up: bool,
        roster: &Roster,
        peers: &Peers,
    ) -> Batch {
        let mut batch = Batch::new();
        if self.classified == roster.revision() {
            return batch;
        }
        self.classified = roster.revision();

        let has_caught_up = has_caught_up || mutation::is_on(Mutation::ForgetRunning);
        for &id in roster.revoked().keys() {
            let is_new = self.seen.insert(id);
            if is_new {
                let observed = match peers.shown_liveness(&id) {
                    Liveness::Down if !peers.seems_dead(&id) => Observed::Running,
                    liveness => Observed::of(liveness, has_caught_up),
                };
                self.observations.note(id, observed, &mut batch);
            }
        }
        batch
    }

    /// Whether this node approves a member's removal of `removed` without an administrator.
    pub(super) fn accepts(
        &self,
        by: &NodeId,
        removed: &NodeId,
        replica: &Replica,
        peers: &Peers,
    ) -> bool {
        // Without exemptions, a single administrator could remove only one worker.
        let roster = replica.roster();
        let mut stolen = replica.catalog.pending_rekeys(by);
        stolen.retain(|id| roster.is_member(id) && roster.is_worker(id));
        if !stolen.is_empty()
            && waits_only_for(by, replica, |id| {
                stolen.contains(id) || peers.seems_dead(id)
            })
        {
            return true;
        }

        match self.observations.get(removed) {
            Observed::Down => true,
            Observed::Running => false,
            // All witnesses may have been replaced since, and dead hosts must remain removable.
            Observed::Unknown => waits_only_for(by, replica, |id| peers.seems_dead(id)),
        }
    }

    /// Returns a warning, the first time that this node finds that it is no member any more.
    pub(super) fn take_own_removal(&mut self, replica: &Replica) -> Option<ClusterWarning> {
        if replica.is_member() || self.has_warned {
            return None;
        }
        self.has_warned = true;

        let above = replica.roster().removed_above(&replica.id());
        let removed = above.and_then(|id| Some((id, replica.roster().revoked().get(&id)?.by)));
        Some(match removed {
            Some((above, by)) => removal_warning(above, by, replica),
            // The record that admitted this node is on a void branch of a forked chain.
            None => ClusterWarning::LeftOut,
        })
    }

    /// Checks again which removals need witnesses: members that were to witness them may be gone.
    pub(super) fn recheck_witnesses(&mut self) {
        self.witnessed = None;
    }

    /// Returns the records of other members' removals that this node should witness, because too
    /// few members do. A removal must survive the loss of the member that issued it.
    pub(super) fn take_unwitnessed(
        &mut self,
        me: NodeId,
        roster: &Roster,
        peers: &Peers,
    ) -> Vec<[u8; 32]> {
        let checked = self.witnessed.replace(roster.revision());
        if checked == self.witnessed || roster.revoked().is_empty() {
            return Vec::new();
        }

        let mut present = peers.alive();
        present.insert(me);
        let mut witnesses_by_record = roster.witnesses();

        let mut records = Vec::new();
        for (id, revoked) in roster.revoked() {
            if revoked.by == me || revoked.by == *id {
                continue;
            }

            let witnesses = witnesses_by_record
                .remove(&revoked.record)
                .unwrap_or_default();
            let is_own_turn = present
                .iter()
                .filter(|id| **id != revoked.by && !witnesses.contains(*id))
                .take(WITNESSES.saturating_sub(witnesses.len()))
                .any(|id| *id == me);
            if is_own_turn {
                records.push(revoked.record);
            }
        }
        records
    }

    /// Returns the members to remove again, because their removal was on a void branch of a forked
    /// chain.
    pub(super) fn undone(&self, me: NodeId, roster: &Roster) -> Vec<NodeId> {
        if !roster.is_member(&me) || mutation::is_on(Mutation::ForgetWitnesses) {
            return Vec::new();
        }

        roster
            .members()
            .map(|member| member.id)
            .filter(|id| *id != me && self.seen.contains(id))
            // A second revocation would have no effect.
            .filter(|id| !is_signed(id, roster) && !roster.has_revoked(&me, id))
            .collect()
    }

    /// Whether a revocation would take effect at once. The answer takes long, so a refusal is kept
    /// until the verdict or the approvals change. It holds for all subjects, because each would
    /// wait for the same previous revocation.
    pub(super) fn may_revoke_now(
        &mut self,
        me: &NodeId,
        subject: &NodeId,
        roster: &Roster,
    ) -> bool {
        if self.exemptions.is_used() {
            return false;
        }

        let state = Some((roster.approvals_for(me), roster.revision()));
        if self.waits_at != state && !roster.may_revoke_now(me, subject) {
            self.waits_at = state;
        }
        self.waits_at != state
    }

    /// Returns the pending removals of other members, and notes when this node first saw each.
    pub(super) fn track_others(&mut self, now: Now, replica: &Replica) -> Vec<Requested> {
        let before = std::mem::take(&mut self.first_seen);
        let all = pending_removals(replica);

        let mut requested = Vec::new();
        for (by, removal) in all.iter().copied().filter(|(by, _)| *by != replica.id()) {
            let since = before.get(&(by, removal.subject)).copied().unwrap_or(now);
            self.first_seen.insert((by, removal.subject), since);

            // `--force` on one host also ends the wait of another one.
            let is_forced = all
                .iter()
                .any(|(_, any)| any.subject == removal.subject && any.is_forced);
            requested.push(Requested {
                by,
                removal,
                since,
                is_forced,
            });
        }
        requested
    }
}

/// Error of a node that leaves, if no member has confirmed its departure.
pub(super) fn unconfirmed_farewell(name: &NodeName) -> CommandError {
    CommandError::unavailable(format!(
        "no other node confirmed that this one leaves; run on another node: {}",
        command!("weft node rm {}", name)
    ))
}

/// Warning for a host that is no member any more, because `by` removed `subject`.
pub(super) fn removal_warning(subject: NodeId, by: NodeId, replica: &Replica) -> ClusterWarning {
    if subject == replica.id() {
        ClusterWarning::Removed {
            by: replica.describe_node(&by),
        }
    } else {
        ClusterWarning::LetInByRemoved {
            by: replica.describe_node(&subject),
        }
    }
}
