//! Carries out admissions and removals, and passes changes of the roster on to the other parts.

use super::Cluster;
use crate::catalog::names_of;
use crate::mutation;
use crate::mutation::Mutation;
use crate::node::admission::{Attempt, UseError, roster_refusal};
use crate::node::durable::Then;
use crate::node::io::{CommandError, Output, Reply, Request, fail};
use crate::node::purpose::Purpose;
use crate::node::removal::ephemeral::{is_ephemeral, vanished_members};
use crate::node::removal::lookup::find_node;
use crate::node::removal::majority::{live_voters, sees_majority};
use crate::node::removal::pending::{
    APPROVAL_STEP, Requested, TURN, check_cancellable, is_still_wanted, still_pending,
    was_forced_here,
};
use crate::node::removal::{Cause, removal_warning, unconfirmed_farewell};
use crate::roster::{Issued, Note, Removal, Rights, RosterError};
use crate::session::handshake::Refusal;
use crate::session::join::{JoinEvent, JoinRequest, Verdict};
use crate::store::Batch;
use weft_model::digest::sha256;
use weft_model::objects::{Kind, Object, PendingRemoval, Vote};
use weft_model::warning::ClusterWarning;
use weft_model::{ErrorKind, NodeId, Now};

/// Limit of the objects that a warning names.
const MAX_NAMED_OBJECTS: usize = 20;
/// The year 2106. Repeated refusals could otherwise raise a node's generation so far that its
/// backup can't follow.
const MAX_GENERATION_BY_WORKER: u64 = 1 << 32;

impl Cluster {
    /// Handles a change of the roster: adds new members as peers, and disconnects removed ones.
    pub(super) fn on_roster(&mut self, now: Now, out: &mut Vec<Output>) {
        self.add_peers(now, self.replica.member_ids().collect(), out);
        self.update_level(now, out);
        self.classify_removals(out);
        self.disconnect_removed(now, out);
        self.update_secret(now, out);
    }

    /// Makes these members peers, unless they are already.
    pub(super) fn add_peers(&mut self, now: Now, members: Vec<NodeId>, out: &mut Vec<Output>) {
        let me = self.replica.id();
        for id in members.into_iter().filter(|id| *id != me) {
            if let Some(batch) = self.peers.add(id, self.replica.roster(), out) {
                self.writing.store(batch, out);
                self.changes.mark_tunnels();
                self.changes.mark_view();
            }
        }

        self.choose_sparse(now);
    }

    /// Handles a change of the roster by records of other members.
    pub(super) fn on_members_changed(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.lifecycle.is_ready() {
            let me = self.replica.id();
            for id in self.removals.undone(me, self.replica.roster()) {
                // Without the right to remove nodes, leave it to other members.
                let _ = self.revoke(now, &id, out);
            }
        }

        self.update_members(now, out);
    }

    /// Updates everything that depends on who is a member.
    fn update_members(&mut self, now: Now, out: &mut Vec<Output>) {
        self.on_roster(now, out);
        self.changes.mark_view();
        self.changes.mark_tunnels();
    }

    /// Applies a roster record that did not arrive by anti-entropy.
    pub(super) fn apply_roster_record(&mut self, now: Now, from: NodeId, record: &[u8]) {
        self.with_sync(now, |sync, stores, out| {
            sync.apply_roster_record(from, record, stores, out)
        });
    }

    pub(super) fn on_join(&mut self, now: Now, event: JoinEvent, out: &mut Vec<Output>) {
        match event {
            JoinEvent::Send { to, datagram } => out.push(Output::Send { to, datagram }),
            JoinEvent::Request(request) => self.on_join_request(now, &request, out),
            JoinEvent::Confirmed(request) => self.admit(now, &request, out),
            // The core decrypts joining nodes' datagrams itself, but the carrier must know their
            // session indices.
            JoinEvent::Accepting { .. } | JoinEvent::Retired { .. } => out.push(Output::Tunnels),
            JoinEvent::Done { .. } => {}
        }
    }

    fn on_join_request(&mut self, now: Now, request: &JoinRequest, out: &mut Vec<Output>) {
        let handle = request.handle;
        let refusal = if self.lifecycle.is_leaving() || !self.lifecycle.is_ready() {
            Some("this member is starting or stopping; try again in a moment")
        } else if self.writing.refusal().is_some() {
            Some("this member's disk is full or broken; run there: weft status")
        } else {
            self.join_refusal(request)
        };
        if let Some(why) = refusal {
            return self.admissions.refuse(handle, why);
        }

        let token = &request.token;
        if token.is_reusable() {
            return self.admissions.answer(handle, Verdict::Accepted);
        }

        if token.issuer == self.replica.id() {
            let attempt = Attempt {
                token: token.id,
                expiry: token.expires_at,
                uses: token.uses,
                joiner: request.id,
            };
            return match self.count_use(now, attempt, out) {
                Ok(_) if mutation::is_on(Mutation::ForgetTokenUses) => {
                    self.admissions.answer(handle, Verdict::Accepted);
                }
                Ok(batch) => self.persist(now, batch, vec![Then::AcceptJoin(handle)], out),
                Err(error) => self.admissions.answer(handle, error.verdict()),
            };
        }

        let count_use = Request::CountUse {
            token: token.id,
            expiry: token.expires_at,
            joiner: request.id,
            uses: token.uses,
        };
        let sent = self.send_request(
            now,
            [token.issuer],
            &count_use,
            Purpose::CountUse { handle },
        );
        if sent.is_err() {
            let why = "too many hosts are joining; try again in a moment";
            self.admissions.refuse(handle, why);
        }
    }

    fn join_refusal(&self, request: &JoinRequest) -> Option<&'static str> {
        if request.level < self.peers.levels().started() {
            return Some("this weft is too old for the cluster; install the version of its hosts");
        }
        roster_refusal(request, &self.replica.id(), self.replica.roster())
    }

    /// Counts a use of one of this node's own tokens. The batch must be durable before the joining
    /// node is accepted.
    pub(super) fn count_use(
        &mut self,
        now: Now,
        attempt: Attempt,
        out: &mut Vec<Output>,
    ) -> Result<Batch, UseError> {
        let counted =
            self.admissions
                .count_use(attempt, self.trusted_seconds(now), &self.replica)?;
        let Some((batch, shared)) = counted else {
            return Ok(Batch::new());
        };

        // If the log is full, only this node's disk has the count.
        let _ = self.put(now, &Object::TokenUses(shared), Vec::new(), out);
        Ok(batch)
    }

    fn admit(&mut self, now: Now, request: &JoinRequest, out: &mut Vec<Output>) {
        // The joining node decides when it confirms, and the issuer may have been removed since.
        if let Some(why) = self.join_refusal(request) {
            return self.admissions.refuse(request.handle, why);
        }
        if self.replica.roster().is_member(&request.id) {
            return self.persist(now, Batch::new(), vec![Then::Welcome(request.handle)], out);
        }

        if !request.token.may_invite() {
            self.restrict_workers(now, out);
        }
        if request.token.issuer != self.replica.id() {
            self.publish_note(now, Note::invited(&request.id, &request.token.issuer), out);
        }
        let Some(issued) = self.admissions.admit(request, &mut self.replica) else {
            return;
        };

        // If the log is full, the new node gets no part of the range now and requests one later.
        let mut donations = Vec::new();
        for grant in self.space.donate_to_newcomer(request.id) {
            if let Ok(written) = self.replica.write(&Object::Grant(grant), self.time(now)) {
                donations.push(written);
            }
        }

        self.publish_admission(now, issued, donations, Then::Welcome(request.handle), out);
        self.on_roster(now, out);
    }

    /// Admits members again whose chain of admissions is too long: a handshake has room for three
    /// links.
    pub(super) fn shorten_chains(&mut self, now: Now, out: &mut Vec<Output>) {
        let roster = self.replica.roster();
        let is_near_founder = roster
            .member(&self.replica.id())
            .is_some_and(|me| me.depth < 2);
        if !is_near_founder {
            return;
        }

        let deep: Vec<_> = roster.too_deep().into_iter().cloned().collect();
        for member in deep {
            let issued = self.replica.meta.roster.admit(
                &self.replica.me,
                member.id,
                member.noise,
                member.name.clone(),
                member.rights,
            );
            if let Ok(issued) = issued {
                self.publish_roster(now, issued, Vec::new(), out);
            }
        }
    }

    /// Handles `weft node rm`.
    pub(super) fn remove_node(
        &mut self,
        now: Now,
        command: u64,
        node: &str,
        force: bool,
        cause: Cause,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let (subject, name) = find_node(node, cause, &self.replica, &self.space)?;
        self.removals.check_room()?;

        let removal = PendingRemoval {
            subject,
            is_forced: force,
            is_for_other: false,
        };
        if self.replica.roster().is_member(&subject)
            && let Err(error) = self.request_removal(now, removal, out)
        {
            let text = format!("{name} can't be removed from here: {error}");
            return Err(CommandError::conflict(text));
        }

        if cause == Cause::Stolen {
            self.put(now, &Object::PendingRekey(subject), Vec::new(), out)
                .map_err(|error| {
                    CommandError::conflict(format!(
                        "the secret can't be replaced from here: {error}"
                    ))
                })?;
            let exempt = self.removals.take_exempt(now, &self.replica, &self.peers);
            self.remove_exempt(now, exempt, out);
            self.rekey_after_thefts(now, out);
        }

        let roster = self.replica.roster();
        if !roster.is_member(&subject) {
            self.confirm(now, &removal, out);
            if force {
                self.declare_destroyed(now, &subject, out);
            }
        } else if roster.has_revoked(&self.replica.id(), &subject) {
            return Err(still_pending(&subject, &name, &self.replica, &self.peers));
        }

        self.removals
            .add_command(now, command, subject, name, cause);
        self.after_removal(now, out);
        Ok(())
    }

    /// Handles `weft node rm --cancel`.
    pub(super) fn cancel_removal(
        &mut self,
        now: Now,
        command: u64,
        node: &str,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let (subject, name) = find_node(node, Cause::Unwanted, &self.replica, &self.space)?;
        check_cancellable(&subject, &name, &self.replica)?;

        let reply = Reply::Removed {
            node: subject,
            name,
        };
        let then = vec![Then::Reply(command, reply)];
        self.remove(now, Kind::PENDING_REKEY, &subject.0, Vec::new(), out)?;
        self.remove(now, Kind::PENDING_REMOVAL, &subject.0, then, out)?;

        self.removals.cancel_commands(now, &subject);
        self.finish_removals(now, out);
        Ok(())
    }

    /// Leaves the cluster permanently. At least one other member must learn of it.
    pub(super) fn leave_permanently(
        &mut self,
        now: Now,
        command: u64,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let me = self.replica.id();
        let last = self.replica.catalog.last_sequence(&me);
        let issued = self
            .replica
            .meta
            .roster
            .revoke(&self.replica.me, me, last)
            .map_err(|error| CommandError::new(ErrorKind::Internal, error.to_string()))?;
        self.lifecycle.leave();
        self.writing.store(issued.change.batch, out);

        if self.replica.roster().members().next().is_none() {
            let then = vec![Then::Reply(command, Reply::Done)];
            self.persist(now, Batch::new(), then, out);
            return Ok(());
        }

        let farewell = Request::Farewell(issued.bytes);
        let purpose = Purpose::Farewell { command };
        self.send_request(now, self.peers.alive(), &farewell, purpose)
            .map_err(|_| unconfirmed_farewell(&self.config.name))
    }

    pub(super) fn remove_vanished(&mut self, now: Now, out: &mut Vec<Output>) {
        for subject in vanished_members(now, &self.replica, &self.peers) {
            if !is_ephemeral(&subject, &self.replica) || !self.replica.roster().is_member(&subject)
            {
                continue;
            }

            let removal = PendingRemoval {
                subject,
                is_forced: false,
                is_for_other: false,
            };
            // After an error, the next check tries again.
            let requested = self.request_removal(now, removal, out);
            if requested.is_ok() {
                self.after_removal(now, out);
            }
        }
    }

    /// Revokes a member, or records that it is to be revoked.
    fn request_removal(
        &mut self,
        now: Now,
        mut removal: PendingRemoval,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let me = self.replica.id();
        let subject = removal.subject;
        let current = self.replica.roster().check_current();
        current.map_err(CommandError::conflict)?;

        // A repeated request keeps `--force`.
        removal.is_forced |= was_forced_here(&subject, &self.replica);

        let roster = self.replica.roster();
        if !roster.has_revoked(&me, &subject) && self.removals.may_revoke_now(&me, &subject, roster)
        {
            self.revoke(now, &subject, out)
                .map_err(CommandError::conflict)?;
        }

        // A signed revocation that waits needs the request too, for `--force` and for its exemption.
        let roster = self.replica.roster();
        let waits = !removal.is_for_other && roster.is_member(&subject);
        if roster.has_revoked(&me, &subject) && !waits {
            return Ok(());
        }
        self.removals.exemptions.on_request(now, subject);
        self.put(now, &Object::PendingRemoval(removal), Vec::new(), out)
    }

    /// Carries out own pending removals, and helps with those of others.
    pub(super) fn advance_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        // Until then, dead hosts would count as voters.
        if let Some(end) = self.peers.unheard_until() {
            return self.space.wake(end.max(now).plus(APPROVAL_STEP));
        }

        self.approve_dead_removals(now, out);
        let exempt = self.removals.take_exempt(now, &self.replica, &self.peers);
        // A host that was away may not know yet whom the nodes have admitted.
        if self.has_caught_up() {
            self.remove_exempt(now, exempt, out);
        }
        let own: Vec<_> = self
            .replica
            .catalog
            .pending_removals(&self.replica.id())
            .collect();
        for removal in own {
            self.advance_own(now, removal, out);
        }

        for requested in self.removals.track_others(now, &self.replica) {
            self.approve_previous(now, &requested, out);
            self.step_in(now, &requested, out);
        }
    }

    /// Puts the removals in force that need no approvals.
    fn remove_exempt(&mut self, now: Now, exempt: Vec<NodeId>, out: &mut Vec<Output>) {
        let me = self.replica.id();
        for subject in exempt {
            if !self.replica.roster().has_revoked(&me, &subject) {
                // If this node's chain is full, the removal keeps waiting.
                let _ = self.revoke(now, &subject, out);
            }
            if let Some(seal) = self.replica.roster().seal_of_waiting(&me, &subject) {
                self.writing.store(self.removals.exemptions.note_use(), out);
                self.publish_note(now, seal, out);
            }
            if !self.replica.roster().is_member(&subject) {
                self.space.wake(now);
            }
        }
    }

    fn advance_own(&mut self, now: Now, removal: PendingRemoval, out: &mut Vec<Output>) {
        let subject = removal.subject;
        if is_still_wanted(&removal, &self.replica, &self.peers) {
            let me = self.replica.id();
            let roster = self.replica.roster();
            if roster.has_revoked(&me, &subject)
                || !self.has_caught_up()
                || !self.removals.may_revoke_now(&me, &subject, roster)
            {
                return self.space.wake(now.plus(TURN));
            }

            if self.revoke(now, &subject, out).is_err() {
                return;
            }
            self.space.wake(now);
        }

        if removal.is_forced
            && !removal.is_for_other
            && self.replica.roster().revoked().contains_key(&subject)
        {
            self.declare_destroyed(now, &subject, out);
        }
        // If the log is full, the next check tries again.
        let _ = self.remove(now, Kind::PENDING_REMOVAL, &subject.0, Vec::new(), out);
    }

    /// Approves the requester's previous removal, if this node saw that node down.
    fn approve_previous(&mut self, now: Now, requested: &Requested, out: &mut Vec<Output>) {
        let Some((record, subject)) = self.replica.roster().last_revocation(&requested.by) else {
            return;
        };
        let turn = requested.turn_to_approve(&subject, &self.replica, &self.peers);
        if now < turn {
            return self.space.wake(turn);
        }

        if self
            .removals
            .accepts(&requested.by, &subject, &self.replica, &self.peers)
        {
            self.approve_removal(now, record, &subject, requested.is_forced, out);
        }
    }

    /// Removes a node that is down for a requester that can't, once it is this node's turn.
    fn step_in(&mut self, now: Now, requested: &Requested, out: &mut Vec<Output>) {
        let Some(turn) = requested.turn_to_step_in(&self.replica, &self.peers) else {
            return;
        };
        if now < turn {
            return self.space.wake(turn);
        }

        let own = PendingRemoval {
            is_for_other: true,
            ..requested.removal
        };
        if self.request_removal(now, own, out).is_ok() {
            self.space.wake(now.plus(TURN));
        }
    }

    /// Approves removals of nodes that this node saw down by itself. A member's first removal takes
    /// effect at once; its next one waits until a majority approves the first.
    fn approve_dead_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        let pending = self.replica.roster().pending().iter();
        let records: Vec<_> = pending
            .map(|pending| (pending.issuer, pending.waits_for))
            .collect();

        for (by, record) in records {
            let mut revoked = self.replica.roster().revoked().iter();
            let subject = revoked.find_map(|(id, end)| (end.record == record).then_some(*id));
            if let Some(subject) = subject
                && self
                    .removals
                    .accepts(&by, &subject, &self.replica, &self.peers)
            {
                self.approve_removal(now, record, &subject, false, out);
            }
        }
    }

    /// Approves another member's removal of the node, because an administrator here requested it,
    /// too.
    fn confirm(&mut self, now: Now, removal: &PendingRemoval, out: &mut Vec<Output>) {
        if let Some(revoked) = self.replica.roster().revoked().get(&removal.subject)
            && revoked.by != self.replica.id()
        {
            let record = revoked.record;
            self.approve_removal(now, record, &removal.subject, removal.is_forced, out);
        }
    }

    /// Approves another member's removal of a node if a majority is up, so that the member may
    /// remove further nodes.
    fn approve_removal(
        &mut self,
        now: Now,
        record: [u8; 32],
        subject: &NodeId,
        is_forced: bool,
        out: &mut Vec<Output>,
    ) {
        let roster = self.replica.roster();
        if !sees_majority(subject, is_forced, roster, &self.peers)
            || roster.has_approved(&self.replica.id(), &record)
        {
            return;
        }

        let voters = live_voters(subject, roster, &self.peers);
        let roster = &mut self.replica.meta.roster;
        if let Ok(issued) = roster.approve_among(&self.replica.me, record, voters) {
            self.publish_removal(now, issued, out);
            // The approval may complete the majority.
            self.on_roster(now, out);
        }
    }

    pub(super) fn revoke(
        &mut self,
        now: Now,
        subject: &NodeId,
        out: &mut Vec<Output>,
    ) -> Result<(), RosterError> {
        // Name the last record that this node can send to others, so that all members can come to
        // know them all.
        let last = self.replica.catalog.last_to_keep(subject);
        let voters = live_voters(subject, self.replica.roster(), &self.peers);
        let roster = &mut self.replica.meta.roster;
        let issued = roster.revoke_among(&self.replica.me, *subject, last, voters)?;

        self.adopt_objects(now, subject, last, out);
        let seal = Note::seal(&sha256(&issued.bytes));
        self.publish_removal(now, issued, out);
        if !self.replica.roster().is_member(subject) && Self::may_seal() {
            self.publish_note(now, seal, out);
        }
        Ok(())
    }

    /// Keeps the services, rules, names and networks that a removal after record `last` would void,
    /// or warns of them.
    fn adopt_objects(&mut self, now: Now, subject: &NodeId, last: u64, out: &mut Vec<Output>) {
        let mut lost = self.replica.catalog.objects_after(subject, last);
        if !lost.is_empty() && self.may_write() && self.replica.rights().has(Rights::PUBLISH) {
            let wall = self.time(now);
            let adopted = self.replica.catalog.adopt(lost, &self.replica.me, wall);
            self.publish(now, adopted.written, Vec::new(), out);
            lost = adopted.left_out;
        }

        if !lost.is_empty() {
            let mut objects = names_of(&lost);
            objects.truncate(MAX_NAMED_OBJECTS);
            out.push(Output::ClusterWarning(ClusterWarning::ObjectsLost {
                node: self.replica.describe_node(subject),
                records: lost.len(),
                objects,
            }));
        }
    }

    pub(super) fn publish_removal(&mut self, now: Now, mut issued: Issued, out: &mut Vec<Output>) {
        issued.change.batch.append(self.replica.prune());
        let change = &issued.change;
        let is_new = !change.admitted.is_empty() || !change.revoked.is_empty();

        self.publish_roster(now, issued, Vec::new(), out);
        // This record may complete a majority, and so make another one valid.
        if is_new {
            self.update_members(now, out);
        }
    }

    pub(super) fn classify_removals(&mut self, out: &mut Vec<Output>) {
        let batch =
            self.removals
                .classify(self.has_caught_up(), self.replica.roster(), &self.peers);
        self.writing.store(batch, out);
    }

    pub(super) fn witness_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        let records =
            self.removals
                .take_unwitnessed(self.replica.id(), self.replica.roster(), &self.peers);
        for record in records {
            if let Ok(issued) = self.replica.meta.roster.witness(&self.replica.me, record) {
                self.publish_removal(now, issued, out);
            }
        }
    }

    fn declare_destroyed(&mut self, now: Now, subject: &NodeId, out: &mut Vec<Output>) {
        let vote = Vote {
            gone: Some(Vote::BY_FORCE),
            ..self.replica.own_vote(subject)
        };
        let _ = self.put(now, &Object::Vote(vote), Vec::new(), out);
        self.space.note_destroyed(*subject, &self.replica);
        self.take_by_force(now, subject, out);
    }

    fn after_removal(&mut self, now: Now, out: &mut Vec<Output>) {
        self.on_roster(now, out);
        self.on_catalog(now, out);
        self.finish_removals(now, out);
    }

    /// Answers commands whose removals are complete, or took too long.
    pub(super) fn finish_removals(&mut self, now: Now, out: &mut Vec<Output>) {
        self.rekey_after_thefts(now, out);
        for removing in self.removals.take_commands() {
            match removing.outcome(now, &self.replica, &self.peers, &self.space) {
                Some(Ok(reply)) => {
                    let then = vec![Then::Reply(removing.command(), reply)];
                    self.persist(now, Batch::new(), then, out);
                }
                Some(Err(error)) => fail(removing.command(), error, out),
                None => self.removals.keep_command(removing),
            }
        }
    }

    /// Ends communication with nodes that are no members any more, or with all nodes if this node
    /// is no member.
    fn disconnect_removed(&mut self, now: Now, out: &mut Vec<Output>) {
        let strangers = self.peers.strangers(self.replica.roster());
        for id in &strangers {
            self.peers.notify_removed(now, id, self.replica.roster());
        }

        if !self.lifecycle.is_leaving()
            && let Some(warning) = self.removals.take_own_removal(&self.replica)
        {
            out.push(Output::ClusterWarning(warning));
            self.peers.close_all_sessions();
            self.peers.leave();
            self.changes.mark_view();
            self.changes.mark_tunnels();
        }

        for id in strangers {
            self.peers.forget(now, id);
            self.stop_sync(now, &id);
        }
    }

    /// Handles a peer's reason for making no session with this node.
    pub(super) fn on_refused(
        &mut self,
        now: Now,
        peer: NodeId,
        refusal: &Refusal,
        out: &mut Vec<Output>,
    ) {
        match refusal {
            Refusal::Outdated(seen)
                if seen.0 > MAX_GENERATION_BY_WORKER && self.replica.roster().is_worker(&peer) => {}
            Refusal::Outdated(seen) => self.on_outdated(now, *seen, out),
            Refusal::NoMember(shown) => {
                let Some(record) = self.replica.meta.roster.read_refusal(shown) else {
                    return;
                };
                match self.replica.roster().removal_in(&record) {
                    Some(removal) => self.on_removed(now, removal, &record, out),
                    // The issuer forked its chain: it wrote two records under the number that
                    // admitted this node. Adding the record to the roster reports the fork.
                    None => self.apply_roster_record(now, peer, &record),
                }
            }
        }
    }

    /// This node was removed while it was off, or the member that admitted it had been removed
    /// before.
    fn on_removed(&mut self, now: Now, removal: Removal, record: &[u8], out: &mut Vec<Output>) {
        self.apply_roster_record(now, removal.by, record);

        // The removal may be that of another node: its issuer wrote it in place of the record that
        // admitted this node. Earlier records may be missing here, and nobody sends them to a
        // removed node.
        let me = self.replica.id();
        if self.replica.is_member() && self.replica.roster().would_exclude(&removal, &me) {
            let warning = removal_warning(removal.subject, removal.by, &self.replica);
            self.upkeep.warn_once(warning, out);
        }
    }
}
