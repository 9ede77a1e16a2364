//! Permanent removal of nodes, by an administrator on another node or by the node itself. The
//! node's key is void at once. Its part of the address range is free once its voters have noted the
//! removal ([`super::space`]), or at once if an administrator declares the node destroyed.

mod ephemeral;
mod observed;
mod pending;
pub(super) mod refused;

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::Cluster;
use super::durable::Then;
use super::io::{Output, Reply, Request};
use super::requests::{Purpose, fail};
use crate::mutation;
use crate::mutation::Mutation;
use crate::roster::{Issued, RosterError};
use crate::store::{Batch, Stored};
use crate::sync::roster_frame;
use observed::{Observations, Observed};
use weft_model::objects::{Object, PendingRemoval, Vote};
use weft_model::waits::Wait;
use weft_model::warning::ClusterWarning;
use weft_model::wire::Message;
use weft_model::{ErrorKind, NodeId, Now};

/// How long a command waits for the voters.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of members that record that they know of a removal.
const WITNESSES: usize = 2;
/// Most commands that may wait at a time.
const MAX_WAITING: usize = 64;

/// A command that waits for the addresses of a removed node.
#[derive(Debug)]
struct Removing {
    command: u64,
    subject: NodeId,
    name: String,
    deadline: Now,
}

/// State of removals.
#[derive(Debug, Default)]
pub(super) struct Removals {
    waiting: Vec<Removing>,
    /// The alarm that this node is no member any more was sent.
    alarm_sent: bool,
    /// Revision of the roster for which this node has witnessed enough removals.
    witnessed: Option<u64>,
    /// Removed nodes that this start knows of.
    pub(super) seen: BTreeSet<NodeId>,
    /// Revision of the roster for which `seen` is complete.
    classified: u64,
    observations: Observations,
    first_seen: pending::FirstSeen,
    /// Number of approvals, and revision of the roster, for which this node's next revocation would
    /// wait.
    waits_at: Option<(usize, u64)>,
}

impl Removals {
    pub(super) fn restore(stored: &Stored) -> Self {
        Self {
            observations: Observations::restore(stored),
            ..Self::default()
        }
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        self.waiting.iter().map(|removing| removing.deadline).min()
    }

    /// Checks again which removals need witnesses: members that were to witness them may be gone.
    pub(super) fn recheck_witnesses(&mut self) {
        self.witnessed = None;
    }
}

impl Cluster {
    /// Handles `weft node rm`.
    pub(super) fn remove_node(
        &mut self,
        now: Now,
        command: u64,
        node: &str,
        force: bool,
        out: &mut Vec<Output>,
    ) {
        let (subject, name) = match self.find_node(node) {
            Ok(found) => found,
            Err((kind, text)) => return fail(command, kind, text, out),
        };
        if self.removals.waiting.len() >= MAX_WAITING {
            let text = "too many removals wait already; try again in a moment";
            return fail(command, ErrorKind::Unavailable, text.to_owned(), out);
        }
        let removal = PendingRemoval {
            subject,
            is_forced: force,
            is_for_other: false,
        };
        if self.roster().is_member(&subject)
            && let Err(error) = self.request_removal(now, removal, out)
        {
            let text = format!("{name} can't be removed from here: {error}");
            return fail(command, ErrorKind::Conflict, text, out);
        }
        if self.roster().has_revoked(&self.me.id(), &subject) && self.roster().is_member(&subject) {
            return fail(
                command,
                ErrorKind::Conflict,
                self.pending_text(&subject, &name),
                out,
            );
        }
        if !self.roster().is_member(&subject) {
            self.confirm(now, &removal, out);
            if force {
                self.declare_destroyed(now, &subject, out);
            }
        }
        self.removals.waiting.push(Removing {
            command,
            subject,
            name,
            deadline: now.plus(TIMEOUT),
        });
        self.after_removal(now, out);
    }

    /// Leaves the cluster permanently. At least one other member must learn of it.
    pub(super) fn leave_permanently(&mut self, now: Now, command: u64, out: &mut Vec<Output>) {
        let peers = self.peers.alive();
        let me = self.me.id();
        let last = self.catalog.last_sequence(&me);
        let issued = match self.meta.roster.revoke(&self.me, me, last) {
            Ok(issued) => issued,
            Err(error) => return fail(command, ErrorKind::Internal, error.to_string(), out),
        };
        self.life.leave();
        self.persist(now, issued.change.batch, Vec::new(), out);
        if self.roster().members().next().is_none() {
            return self.persist(
                now,
                Batch::new(),
                vec![Then::Reply(command, Reply::Done)],
                out,
            );
        }
        let farewell = Request::Farewell(issued.bytes);
        if self
            .send_request(now, peers, &farewell, Purpose::Farewell { command })
            .is_err()
        {
            self.fail_farewell(command, out);
        }
    }

    /// Handles another member's permanent departure.
    pub(super) fn on_farewell(&mut self, now: Now, from: NodeId, id: u64, record: &[u8]) {
        // Answer first: afterwards there is no session.
        self.answer(now, &from, id, &super::io::Answer::Granted);
        self.apply_roster_record(now, from, record);
    }

    /// Applies a roster record that did not arrive by anti-entropy.
    pub(super) fn apply_roster_record(&mut self, now: Now, from: NodeId, record: &[u8]) {
        self.with_sync(now, |sync, stores, out| {
            sync.apply_roster_record(from, record, stores, out)
        });
    }

    /// Fails the command because no member confirmed the departure.
    pub(super) fn fail_farewell(&self, command: u64, out: &mut Vec<Output>) {
        let text = format!(
            "no other node confirmed that this one leaves; run on another node: weft node rm {}",
            self.config.name
        );
        fail(command, ErrorKind::Unavailable, text, out);
    }

    /// Answers commands whose removals are complete, or took too long.
    pub(super) fn finish_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        let waiting = std::mem::take(&mut self.removals.waiting);
        for removing in waiting {
            let left = self.space.ring.parts(&removing.subject);
            let is_member = self.roster().is_member(&removing.subject);
            if is_member && removing.deadline <= now {
                let text = self.pending_text(&removing.subject, &removing.name);
                fail(removing.command, ErrorKind::Conflict, text, out);
            } else if left.is_empty() && !is_member {
                let reply = Reply::Removed {
                    node: removing.subject,
                    name: removing.name,
                };
                self.persist(
                    now,
                    Batch::new(),
                    vec![Then::Reply(removing.command, reply)],
                    out,
                );
            } else if removing.deadline <= now {
                let text = self.blocked_text(&removing);
                fail(removing.command, ErrorKind::Unavailable, text, out);
            } else {
                self.removals.waiting.push(removing);
            }
        }
    }

    /// Notes which of the newly removed nodes are down.
    pub(super) fn classify_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        let revision = self.roster().revision();
        if std::mem::replace(&mut self.removals.classified, revision) == revision {
            return;
        }

        let has_caught_up =
            self.sync.agreed().is_some() || mutation::is_on(Mutation::ForgetRunning);
        let mut batch = Batch::new();
        for id in self.removed() {
            if self.removals.seen.insert(id) {
                let observed = Observed::of(self.peers.shown_liveness(&id), has_caught_up);
                self.removals.observations.note(id, observed, &mut batch);
            }
        }
        self.persist(now, batch, Vec::new(), out);
    }

    /// Whether this node approves a member's removal of `removed` without an administrator.
    fn accepts_removal(&self, by: &NodeId, removed: &NodeId) -> bool {
        match self.removals.observations.get(removed) {
            Observed::Down => true,
            Observed::Running => false,
            // All witnesses may have been replaced since, and dead hosts must remain removable.
            Observed::Unknown => self.waits_only_for_dead(by),
        }
    }

    /// Whether all members that `by` waits to remove are down.
    fn waits_only_for_dead(&self, by: &NodeId) -> bool {
        let roster = self.roster();
        let signed = roster
            .pending()
            .iter()
            .filter(|pending| pending.issuer == *by);
        let requested = self
            .catalog
            .pending_removals(by)
            .map(|removal| removal.subject);
        let subjects = requested.chain(signed.map(|pending| pending.subject));
        let members: Vec<NodeId> = subjects.filter(|id| roster.is_member(id)).collect();
        !members.is_empty() && members.iter().all(|id| self.is_down(id))
    }

    /// Approves removals of nodes that this node saw down by itself. A member's first removal takes
    /// effect at once; its next one waits until a majority approves the first.
    fn approve_dead_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        let pending = self.roster().pending().iter();
        let records: Vec<_> = pending
            .map(|pending| (pending.issuer, pending.waits_for))
            .collect();
        for (by, record) in records {
            let mut revoked = self.roster().revoked().iter();
            let subject = revoked.find_map(|(id, end)| (end.record == record).then_some(*id));
            if let Some(subject) = subject.filter(|id| self.accepts_removal(&by, id))
                && self.sees_majority(&subject, false)
            {
                self.approve_removal(now, record, &subject, out);
            }
        }
    }

    /// Approves another member's removal of a node, so that it may remove further nodes.
    fn approve_removal(
        &mut self,
        now: Now,
        record: [u8; 32],
        subject: &NodeId,
        out: &mut Vec<Output>,
    ) {
        if self.roster().has_approved(&self.me.id(), &record) {
            return;
        }
        let voters = self.live_voters(subject);
        if let Ok(issued) = self.meta.roster.approve_among(&self.me, record, voters) {
            self.publish_removal(now, issued, out);
            // The approval may complete the majority.
            self.on_roster(now, out);
        }
    }

    /// Ends communication with nodes that are no members any more: removed nodes, and nodes whose
    /// admission is void.
    pub(super) fn disconnect_removed(&mut self, now: Now, out: &mut Vec<Output>) {
        let linked = self.sessions.linked().chain(self.peers.membership.known());
        let strangers: BTreeSet<NodeId> = linked
            .filter(|id| *id != self.me.id() && !self.roster().is_member(id))
            .collect();
        self.notify_removed(now, &strangers, out);
        for id in strangers {
            self.peers
                .membership
                .remove(now, id, &mut self.events.membership);
            self.sync.on_peer_down(&id);
            if !mutation::is_on(Mutation::KeepSessions) {
                self.sessions.forget_peer(&id, &mut self.events.sessions);
            }
        }
    }

    /// Notifies nodes that were just removed, over sessions that end now. Raises an alarm if this
    /// node is one of them.
    fn notify_removed(&mut self, now: Now, removed: &BTreeSet<NodeId>, out: &mut Vec<Output>) {
        for id in removed {
            if !self.sessions.peers().any(|session| session.peer == *id) {
                continue;
            }
            let above = self.roster().removed_above(id);
            let record = above.and_then(|above| self.roster().revocation(&above));
            let record = record.map(<[u8]>::to_vec);
            if let Some(bytes) = record.map(|record| roster_frame(&record)) {
                self.sessions.send(
                    now,
                    id,
                    &Message::Sync(bytes),
                    &self.meta.roster,
                    &mut self.events.sessions,
                );
            }
        }
        if !self.is_member()
            && !self.life.is_leaving()
            && !std::mem::replace(&mut self.removals.alarm_sent, true)
        {
            let above = self.roster().removed_above(&self.me.id());
            let removed = above.and_then(|id| Some((id, self.roster().revoked().get(&id)?.by)));
            let warning = match removed {
                Some((above, by)) => self.removal_warning(above, by),
                // The record that admitted this node is on a void branch of a forked chain.
                None => ClusterWarning::LeftOut,
            };
            out.push(Output::ClusterWarning(warning));
            let peers: Vec<NodeId> = self.sessions.peers().map(|session| session.peer).collect();
            for peer in peers {
                self.sessions
                    .close_session(&peer, &mut self.events.sessions);
            }
            self.peers.membership.leave(&mut self.events.membership);
            self.changes.mark_view();
            self.changes.mark_tunnels();
        }
    }

    fn revoke(
        &mut self,
        now: Now,
        subject: &NodeId,
        out: &mut Vec<Output>,
    ) -> Result<(), RosterError> {
        // Name the last record that this node can send to others, so that all members can come to
        // know them all.
        let last = self.catalog.state_of(subject).complete;
        let voters = self.live_voters(subject);
        let issued = self
            .meta
            .roster
            .revoke_among(&self.me, *subject, last, voters)?;
        self.publish_removal(now, issued, out);
        Ok(())
    }

    fn publish_removal(&mut self, now: Now, mut issued: Issued, out: &mut Vec<Output>) {
        let pruned = self.catalog.prune(&self.meta.roster);
        issued.change.batch.append(pruned);
        let change = &issued.change;
        let is_new = !change.admitted.is_empty() || !change.revoked.is_empty();
        self.publish_roster(now, issued, Vec::new(), out);
        // This record may complete a majority, and so make another one valid.
        if is_new {
            self.update_members(now, out);
        }
    }

    /// Records that this node knows of removals by other members, unless enough members do so. A
    /// removal must survive the loss of the member that issued it.
    pub(super) fn witness_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        let revision = Some(self.roster().revision());
        if std::mem::replace(&mut self.removals.witnessed, revision) == revision
            || self.roster().revoked().is_empty()
        {
            return;
        }
        let mut present = self.peers.alive();
        present.insert(self.me.id());
        let mut witnesses = self.roster().witnesses();
        let revoked = self.roster().revoked().iter();
        let unseen: Vec<[u8; 32]> = revoked
            .filter(|(id, revoked)| revoked.by != self.me.id() && revoked.by != **id)
            .filter(|(_, revoked)| {
                let seen = witnesses.remove(&revoked.record).unwrap_or_default();
                let others = present.iter().filter(|id| **id != revoked.by);
                let unheard = others.filter(|id| !seen.contains(*id));
                let mut next = unheard.take(WITNESSES.saturating_sub(seen.len()));
                next.any(|id| *id == self.me.id())
            })
            .map(|(_, revoked)| revoked.record)
            .collect();
        for record in unseen {
            if let Ok(issued) = self.meta.roster.witness(&self.me, record) {
                self.publish_removal(now, issued, out);
            }
        }
    }

    /// Removes nodes again whose removal was on a void branch of a forked chain. Removing them
    /// twice would have no effect.
    pub(super) fn restore_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.life.is_ready() || !self.is_member() || mutation::is_on(Mutation::ForgetWitnesses)
        {
            return;
        }
        let waits = |id: &NodeId| self.roster().pending().iter().any(|p| p.subject == *id);
        let members = self.roster().members().map(|member| &member.id);
        let back: Vec<NodeId> = members
            .filter(|id| **id != self.me.id() && self.removals.seen.contains(id) && !waits(id))
            .filter(|id| !self.roster().has_revoked(&self.me.id(), id))
            .copied()
            .collect();
        for id in back {
            // Without the right to remove nodes, leave it to other members.
            let _ = self.revoke(now, &id, out);
        }
    }

    /// Approves another member's removal of the node, because an administrator here requested it,
    /// too.
    fn confirm(&mut self, now: Now, removal: &PendingRemoval, out: &mut Vec<Output>) {
        let record = self
            .roster()
            .revoked()
            .get(&removal.subject)
            .filter(|revoked| revoked.by != self.me.id())
            .map(|revoked| revoked.record);
        if let Some(record) = record
            && self.sees_majority(&removal.subject, removal.is_forced)
        {
            self.approve_removal(now, record, &removal.subject, out);
        }
    }

    fn declare_destroyed(&mut self, now: Now, subject: &NodeId, out: &mut Vec<Output>) {
        let vote = Vote {
            gone: Some(Vote::BY_FORCE),
            ..self.own_vote(subject)
        };
        let _ = self.put(now, &Object::Vote(vote), Vec::new(), out);
        self.take_by_force(now, subject, out);
    }

    fn after_removal(&mut self, now: Now, out: &mut Vec<Output>) {
        self.on_roster(now, out);
        self.on_catalog(now, out);
        self.finish_removals(now, out);
    }

    /// Finds a member by its name or id, or else a removed node that still matters: it owns
    /// addresses, is a voter, or its removal is the last one of another member.
    fn find_node(&self, text: &str) -> Result<(NodeId, String), (ErrorKind, String)> {
        let roster = self.roster();
        let is_meant =
            |id: &NodeId| self.name_of(id) == text || id.to_string() == text || id.short() == text;
        let mut meant = Vec::from_iter(roster.members().map(|member| member.id).filter(is_meant));
        if meant.is_empty() {
            let succession = self.succession();
            let is_voter = |id: &NodeId| {
                roster
                    .members()
                    .any(|m| succession.voters(&m.id).contains(id))
            };
            let holds_up = |id: &NodeId| {
                let removals = self.pending_removals().into_iter().map(|(by, _)| by);
                let mut requesters = removals.chain(roster.pending().iter().map(|p| p.issuer));
                requesters.any(|by| {
                    roster
                        .last_revocation(&by)
                        .is_some_and(|(_, last)| last == *id)
                })
            };
            let removed = roster.revoked().keys().copied().filter(is_meant);
            meant.extend(
                removed.filter(|id| self.space.ring.has_parts(id) || is_voter(id) || holds_up(id)),
            );
        }
        match meant.as_slice() {
            [] => Err((
                ErrorKind::NotFound,
                format!("there is no node \"{text}\"; see: weft node ls"),
            )),
            [id] if *id == self.me.id() => Err((
                ErrorKind::Invalid,
                "this is the local node; to remove it run here: weft reset".to_owned(),
            )),
            [id] => Ok((*id, self.name_of(id))),
            several => {
                let ids: Vec<String> = several.iter().map(NodeId::short).collect();
                let text = format!(
                    "{} nodes are called \"{text}\"; use one of these ids: {}",
                    several.len(),
                    ids.join(", ")
                );
                Err((ErrorKind::Conflict, text))
            }
        }
    }

    fn pending_text(&self, subject: &NodeId, name: &str) -> String {
        let is_meant =
            |wait: &Wait| matches!(wait, Wait::RemovalPending { node, .. } if node.id == *subject);
        match self.removal_waits().into_iter().find(is_meant) {
            Some(wait) => wait.to_string(),
            None => format!("{name} is not removed: its removal was cancelled"),
        }
    }

    fn blocked_text(&self, removing: &Removing) -> String {
        let succession = self.succession();
        let missing = succession.missing_votes(&removing.subject);
        let names_of =
            |ids: Vec<NodeId>| -> Vec<String> { ids.iter().map(|id| self.name_of(id)).collect() };
        let name = &removing.name;
        if missing.needed == 0 {
            let mut unheard = Vec::from_iter(succession.without_note_of(&removing.subject));
            // Live members may postpone their notes until these are back.
            if unheard.iter().any(|id| self.is_down(id)) {
                unheard.retain(|id| self.is_down(id));
            }
            let unheard = names_of(unheard).join(", ");
            return format!(
                "{name} is removed and most of its addresses are free; the rest are free once these nodes know of the removal: \
                 {unheard}. If {name} is destroyed, free them now: weft node rm {name} --force"
            );
        }
        let names = names_of(missing.voters);
        let reason = if names.is_empty() {
            "no other node knows which addresses it granted".to_owned()
        } else {
            format!(
                "{} of these nodes must agree and did not answer: {}",
                missing.needed,
                names.join(", ")
            )
        };
        format!(
            "{name} is removed and its key is void, but its addresses are still blocked: {reason}. They are free once those nodes \
             are back. If {name} is destroyed, free them now: weft node rm {name} --force"
        )
    }
}
