//! Carries out the decisions of [`crate::node::rekeying`].

use super::Cluster;
use crate::catalog::is_step_back;
use crate::node::durable::Then;
use crate::node::io::{CommandError, Output};
use crate::node::rekeying::{missing_acceptance, secrets_to_accept};
use crate::node::space::ownership::Ownership;
use crate::roster::Rights;
use weft_model::objects::{Grant, Kind, Object};
use weft_model::warning::ClusterWarning;
use weft_model::{NodeId, Now};

impl Cluster {
    /// Writes a new secret, also while the last one is still on its way: a node may have been
    /// removed since.
    pub(super) fn replace_secret(
        &mut self,
        now: Now,
        then: Vec<Then>,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        // The secret would reach the hosts that were removed after a backup.
        self.replica
            .roster()
            .check_current()
            .map_err(CommandError::conflict)?;
        let never_started = self.replica.never_started();
        if let Some(first) = never_started.first() {
            return Err(CommandError::conflict(format!(
                "{} has joined but never started; start weft there, or run: {}",
                never_started.join(", "),
                weft_model::command!("weft node rm {}", first)
            )));
        }

        let time = self.time(now);
        let replica = &mut self.replica;
        let written = replica.catalog.put_secret(
            self.random.secret(),
            &replica.meta.roster,
            &replica.me,
            time,
        )?;
        self.secret = self.replica.catalog.secret_record().cloned();
        self.publish(now, written, then, out);
        Ok(())
    }

    /// Completes `weft node rm --stolen` for the removals that are in force.
    pub(super) fn rekey_after_thefts(&mut self, now: Now, out: &mut Vec<Output>) {
        for subject in self.replica.catalog.pending_rekeys(&self.replica.id()) {
            if !self.may_write() || self.replica.roster().is_member(&subject) {
                continue;
            }

            // The command reports a missing right, and an error, after which the request stays.
            if self.replica.rights().has(Rights::PUBLISH) {
                if self.replace_secret(now, Vec::new(), out).is_err() {
                    continue;
                }
                self.close_log(now, &subject, out);
            }
            // A tombstone is shorter than its record, so it always fits.
            let _ = self.remove(now, Kind::PENDING_REKEY, &subject.0, Vec::new(), out);
        }
    }

    /// Voids everything that a removed node signs from now on. The command reports a failure.
    fn close_log(&mut self, now: Now, subject: &NodeId, out: &mut Vec<Output>) {
        if !Self::may_seal() || !self.has_all_records_of(subject) {
            return;
        }
        self.seal_removal(now, subject, out);
        if self.replica.roster().has_open_end(subject) {
            let _ = self.revoke(now, subject, out);
        }

        let catalog = &self.replica.catalog;
        let roster = self.replica.roster();
        // A worker's other grants could take effect with a later removal.
        let ownership = Ownership::of(&self.replica.meta, catalog);
        let wanted = |grant: &Grant| !roster.is_worker(subject) || ownership.needs(subject, grant);

        if catalog.inventory_of(subject, roster).is_empty()
            && let Some(parts) = catalog.take_inventory(subject, roster, wanted)
            && catalog.check_room(&parts, &[], self.time(now)).is_ok()
        {
            for part in parts {
                let _ = self.put(now, &part, Vec::new(), out);
            }
            self.writing.store(self.replica.prune(), out);
        }
    }

    /// Whether no valid record of a removed node is still on its way.
    fn has_all_records_of(&self, subject: &NodeId) -> bool {
        let roster = self.replica.roster();
        let complete = self.replica.catalog.state_of(subject).complete;
        let end = roster.revoked().get(subject);
        let has_named =
            !roster.has_open_end(subject) && end.is_some_and(|end| complete >= end.last_sequence);

        // A thief that removes itself can name records that don't exist.
        has_named || self.sync.has_agreed_on(roster) || roster.members().len() == 1
    }

    /// Whether a removed node may know the secret in force, and replacing it is this node's task.
    fn must_replace_exposed_secret(&self) -> bool {
        let roster = self.replica.roster();
        let Some((earlier, present)) = self
            .secret
            .as_ref()
            .zip(self.replica.catalog.secret_record())
        else {
            return false;
        };

        let writer = earlier.writer();
        let is_responsible =
            |id: &NodeId| match roster.is_member(&writer) && !self.peers.is_down(&writer) {
                true => *id == writer,
                false => roster.rights_of(id).has(Rights::PUBLISH),
            };
        is_step_back(earlier, present, roster) && self.is_first_administrator(is_responsible)
    }

    /// Accepts the newest secret, and no other one once all members accept it.
    pub(super) fn update_secret(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.must_replace_exposed_secret() {
            // Until that succeeds, the other members wait for this node to accept the secret.
            if self.may_write() && self.replace_secret(now, Vec::new(), out).is_ok() {
                out.push(Output::ClusterWarning(ClusterWarning::SecretReplaced));
            }
            return;
        }
        self.secret = self.replica.catalog.secret_record().cloned();

        let Some(Object::Secret(newest)) = self.replica.catalog.shared_object(Kind::SECRET, &[])
        else {
            return;
        };

        if newest != *self.replica.meta.secrets.latest() {
            self.writing.store(self.admissions.void_invitations(), out);
            let dropped = self
                .peers
                .drop_addresses_of_former(self.replica.roster(), true);
            self.store_addresses(now, dropped, out);
        }
        let secrets = secrets_to_accept(&newest, &self.replica);
        if secrets != self.replica.meta.secrets {
            self.peers.set_secrets(&secrets);
            self.admissions.set_secrets(&secrets);
            self.changes.mark_tunnels();
            // It must be on the disk before the others learn that this member accepts it.
            let batch = self.replica.meta.set_secrets(secrets);
            self.writing.store(batch, out);
        }

        if self.lifecycle.is_ready()
            && let Some(accepted) = missing_acceptance(&newest, &self.replica)
        {
            // If the log is full, the old secret remains valid until it has room.
            let _ = self.put(now, &accepted, Vec::new(), out);
        }
    }
}
