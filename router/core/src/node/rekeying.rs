//! Replaces the cluster's secret. A member writes the new one into the catalog. All members accept
//! both secrets until each of them has announced that it accepts the new one; then the old one is
//! void. Sessions continue, because their keys don't depend on it.
//!
//! INVARIANT: two members always accept a common secret, also if several are created at the same
//! time. A member forgets the others only for one that all members accept, and then keeps that one
//! until all accept a later one.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::cluster::Cluster;
use super::durable::Then;
use super::io::{Output, Reply};
use super::requests::fail;
use crate::secrets::fingerprint;
use weft_model::objects::{Abilities, Kind, Object};
use weft_model::{ErrorKind, NodeId, Now, Secret};

impl Cluster {
    /// Begins to replace the secret, unless that is under way.
    pub(super) fn replace_secret(&mut self, now: Now, id: u64, out: &mut Vec<Output>) {
        if self.meta.secrets.are_several() {
            return out.push(Output::Reply(id, Ok(Reply::Done)));
        }
        if let Some(why) = self.unsupported(Abilities::REKEYING) {
            return fail(id, ErrorKind::Conflict, why, out);
        }
        let secret = Object::Secret(self.random.secret());
        let then = vec![Then::Reply(id, Reply::Done)];
        if let Err(error) = self.put(now, &secret, then, out) {
            out.push(Output::Reply(id, Err(error)));
        }
    }

    /// Answers with the members that don't accept the newest secret yet.
    pub(super) fn report_rekeying(&self, id: u64, out: &mut Vec<Output>) {
        let secrets = &self.meta.secrets;
        let missing = match secrets.are_several() {
            true => self.members_without(secrets.latest()),
            false => BTreeSet::new(),
        };
        let mut names: Vec<String> = missing.iter().map(|id| self.name_of(id)).collect();
        names.sort();
        out.push(Output::Reply(id, Ok(Reply::Members(names))));
    }

    /// Accepts the newest secret, and no other one once all members accept it.
    pub(super) fn update_secret(&mut self, now: Now, out: &mut Vec<Output>) {
        let Some(Object::Secret(newest)) = self.catalog.shared_object(Kind::SECRET, &[]) else {
            return;
        };
        let mut secrets = self.meta.secrets.clone();
        secrets.add(newest.clone());
        if secrets.are_several() && self.members_without(&newest).is_empty() {
            secrets = newest.clone().into();
        }
        if secrets != self.meta.secrets {
            self.sessions.set_secrets(&secrets);
            let guard = self.admissions.guard.with_secrets(secrets.clone());
            self.admissions.guard = Arc::new(guard);
            self.changes.mark_tunnels();
            // It must be on the disk before the others learn that this member accepts it.
            let batch = self.meta.set_secrets(secrets);
            self.persist(now, batch, Vec::new(), out);
        }
        let accepted = Object::AcceptedSecret(fingerprint(&newest));
        if self.life.is_ready() && self.accepted_by(&self.me.id()) != Some(accepted.clone()) {
            // If the log is full, the old secret remains valid until it has room.
            let _ = self.put(now, &accepted, Vec::new(), out);
        }
    }

    fn members_without(&self, secret: &Secret<32>) -> BTreeSet<NodeId> {
        let accepted = Some(Object::AcceptedSecret(fingerprint(secret)));
        let members = self.roster().members().map(|member| member.id);
        members
            .filter(|id| self.accepted_by(id) != accepted)
            .collect()
    }

    fn accepted_by(&self, member: &NodeId) -> Option<Object> {
        self.catalog.own_object(member, Kind::ACCEPTED_SECRET, &[])
    }
}
