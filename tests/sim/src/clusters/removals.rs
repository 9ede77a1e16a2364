//! Administrators who remove nodes permanently: dead ones, ones whose host returned with an empty
//! disk and a new identity, and unwanted ones.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_core::catalog::Catalog;
use weft_core::node::{Command, CommandError};
use weft_core::roster::{Roster, Status};
use weft_model::{ErrorKind, NodeId, Now};

use super::Cluster;
use super::commands::Subject;
use crate::faults::Action;
use crate::nodes::{Shell, identity_of};

/// Pause before a failed removal is tried again, on another host.
const TRY_AGAIN: Duration = Duration::from_secs(12);
/// Maximum time until an empty disk is noticed.
const NOTICED_MILLIS: u64 = 8_000;

/// A node to remove.
pub(super) struct Removal {
    id: NodeId,
    at: Now,
    /// Number of administrators who remove it at the same time.
    people: usize,
    force: bool,
    /// Hosts on which it failed: the error says to try others.
    tried: BTreeSet<usize>,
}

impl Removal {
    fn new(id: NodeId, at: Now, people: usize, force: bool) -> Self {
        Self {
            id,
            at,
            people,
            force,
            tried: BTreeSet::new(),
        }
    }
}

impl Cluster {
    /// A host has lost its disk: its old identity never returns, and is removed.
    pub(super) fn on_wiped(&mut self, host: usize) {
        self.ledger.forget(host, |_| false);
        self.ledger.evicted.remove(&host);
        self.ledger.lying.remove(&host);
        let (of, lost) = self.world.hosts[host].key();
        let id = identity_of(self.seed, (of, lost.saturating_sub(1))).id();
        let noticed = Duration::from_millis(self.random.range(NOTICED_MILLIS));
        let at = self.world.now.plus(noticed);
        match self.removals.iter_mut().find(|removal| removal.id == id) {
            Some(removal) => removal.force = true,
            None => self.removals.push(Removal::new(id, at, 1, true)),
        }
    }

    /// Removes the node on this host.
    pub(super) fn on_removal(&mut self, host: usize, people: usize, force: bool) {
        let id = identity_of(self.seed, self.world.hosts[host].key()).id();
        self.ledger.forget(host, |_| false);
        self.ledger.evicted.insert(host);
        self.removals
            .push(Removal::new(id, self.world.now, people, force));
    }

    /// Schedules the removal of a node.
    pub(super) fn remove_soon(&mut self, id: NodeId) {
        let at = self.world.now.plus(TRY_AGAIN);
        self.removals.push(Removal::new(id, at, 1, true));
    }

    /// Members that this host has heard of may have been removed.
    pub(super) fn look_whom_that_voids(&mut self, host: usize) {
        let shell = self.world.hosts[host].machine.as_ref();
        let roster = shell.and_then(|shell| shell.node().roster());
        let may_be_void = self.may_divide() || self.ledger.divided;
        let Some(digest) = roster.map(Roster::digest).filter(|_| may_be_void) else {
            return;
        };
        if self.rosters.insert(host, digest) != Some(digest) {
            (0..self.world.hosts.len()).for_each(|host| self.look_who_let_in(host));
        }
    }

    /// A host admitted by a removed member that did not know of its removal is no member, and its
    /// records are void: space that it was granted, or granted itself, belongs to the grantor
    /// again.
    pub(super) fn look_who_let_in(&mut self, host: usize) {
        self.leave_out_if_void(host, false);
    }

    pub(super) fn leave_out_if_void(&mut self, host: usize, for_any: bool) {
        if self.ledger.evicted.contains(&host) || !self.is_void(host, for_any) {
            return;
        }
        if let Some(id) = self.world.hosts[host].machine.as_ref().map(Shell::id) {
            let parts = self.space_of(&id);
            let gifts = self.gifts_of(&id);
            self.ledger.dispute(parts.into_iter().chain(gifts));
        }
        self.ledger.forget(host, |_| false);
        self.ledger.evicted.insert(host);
    }

    /// All space that a node granted, according to any host.
    fn gifts_of(&self, id: &NodeId) -> Vec<(u32, u32)> {
        let catalogs = self
            .world
            .running()
            .filter_map(|(_, shell)| shell.node().catalog());
        let grants = catalogs.flat_map(Catalog::grants);
        let gifts = grants.filter(|(by, _)| by == id);
        gifts.map(|(_, grant)| (grant.start, grant.last)).collect()
    }

    /// Do other hosts, whether removed themselves or not, consider this one no member?
    fn is_void(&self, host: usize, for_any: bool) -> bool {
        let shell = self.world.hosts[host].machine.as_ref();
        let Some((shell, roster)) = shell.and_then(|shell| Some((shell, shell.node().roster()?)))
        else {
            return false;
        };
        // It may be the first to hear of it.
        let above = roster.removed_above(&shell.id());
        if !roster.is_member(&shell.id()) && (above.is_some() || !roster.forks().is_empty()) {
            return true;
        }
        let mut at = shell.id();
        while let Some(keys) = roster.member(&at).filter(|keys| keys.depth > 0) {
            let (issuer, index) = keys.admitted_by;
            let mut others = self
                .world
                .running()
                .filter(|(other, _)| for_any || !self.ledger.evicted.contains(other));
            let void = others.any(|(_, other)| {
                let roster = other.node().roster();
                let revoked =
                    roster.and_then(|roster| Some((roster, roster.revoked().get(&issuer)?)));
                // It may have been admitted by the other branch of a forked chain. A host that has
                // not heard of the fork reports nothing.
                revoked.is_some_and(|(roster, revoked)| {
                    let mut stored = roster.records_from(&issuer, index);
                    let is_other = roster.status(&at) == Status::Unknown;
                    revoked.valid_links <= index || (stored.next().is_some() && is_other)
                })
            });
            if void {
                return true;
            }
            at = issuer;
        }
        false
    }

    /// A host reports that its admission is void: its administrator starts again from scratch.
    pub(super) fn is_told_to_begin_anew(&mut self, host: usize) -> bool {
        // The host that reported it may be about to be removed.
        self.leave_out_if_void(host, true);
        let void = self.ledger.evicted.contains(&host);
        if void {
            let at = self.world.now.plus(TRY_AGAIN);
            self.world.schedule(at, Action::Wipe(host));
            self.world.schedule(at, Action::Boot(host));
        }
        void
    }

    /// At the end, administrators no longer wait for a majority.
    pub(super) fn remove_by_force(&mut self) {
        for removal in &mut self.removals {
            removal.force = true;
            removal.people = 1;
        }
    }

    /// Retries failed removals.
    pub(super) fn remove_again(&mut self) {
        self.see_what_blocks();
        let now = self.world.now;
        let due = self.removals.iter_mut().filter(|removal| removal.at <= now);
        let due: Vec<(NodeId, usize, bool)> = due
            .map(|removal| {
                removal.at = now.plus(TRY_AGAIN);
                (removal.id, removal.people, removal.force)
            })
            .collect();
        for (id, people, force) in due {
            for _ in 0..people {
                let Some(host) = self.untried(&id) else {
                    break;
                };
                if force {
                    let parts = self.space_of(&id);
                    self.ledger.dispute(parts);
                }
                let node = id.to_string();
                self.ask(
                    host,
                    Subject::Remove(id),
                    Command::RemoveNode { node, force },
                );
            }
        }
    }

    /// Space that a host took over is blocked again if that host is removed by a member that had
    /// not heard of it, or if it ran twice and its other copy is believed. Administrators see that.
    fn see_what_blocks(&mut self) {
        if !self.calm {
            return;
        }
        let at = self.world.now.plus(TRY_AGAIN);
        let views =
            (0..self.hosts).filter_map(|host| self.world.hosts[host].machine.as_mut()?.view());
        let blocked: BTreeSet<NodeId> = views.flat_map(|view| view.blocked).map(|b| b.id).collect();
        for id in blocked {
            if self.removals.iter().all(|removal| removal.id != id) {
                self.removals.push(Removal::new(id, at, 1, true));
            }
        }
    }

    /// A host on which removing this node was not tried yet, or any host once all were.
    fn untried(&mut self, id: &NodeId) -> Option<usize> {
        let able = self.able();
        let at = self.removals.iter().position(|removal| removal.id == *id)?;
        let tried = &self.removals[at].tried;
        let mut fresh = able.clone();
        fresh.retain(|host| !tried.contains(host));
        if fresh.is_empty() {
            self.removals[at].tried.clear();
            fresh = able;
        }
        let host = self.one_of(&fresh)?;
        self.removals[at].tried.insert(host);
        Some(host)
    }

    /// There may be nothing to remove: the node never joined, or is gone already.
    pub(super) fn on_not_removed(&mut self, id: &NodeId, error: &CommandError) {
        let rosters = || {
            self.world
                .running()
                .filter_map(|(_, shell)| shell.node().roster())
        };
        let nobody = !rosters().any(|roster| roster.is_member(id));
        if error.kind == ErrorKind::NotFound && nobody {
            self.on_removed(id);
        }
    }

    /// The node is removed, and all its space has a new owner.
    pub(super) fn on_removed(&mut self, id: &NodeId) {
        self.removals.retain(|removal| removal.id != *id);
    }
}
