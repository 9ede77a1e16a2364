//! Periodic work of a member: it publishes its node record, keeps records and roster tidy, and
//! raises alarms for conditions that only an administrator can resolve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::cleanup::Cleanup;
use super::cluster::Cluster;
use super::commands::networks::Networks;
use super::derived::Pause;
use super::io::Output;
use super::repair::Repairs;
use crate::catalog::Duplicate;
use weft_model::objects::{
    Abilities, Kind, NodeInfo, Object, OccupiedPort, PublishConflict, conflict_key,
};
use weft_model::warning::ClusterWarning;
use weft_model::{Now, Proto};

/// How often checks of the whole catalog run while it changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const HOUSEKEEPING: Duration = Duration::from_secs(60);
/// Most different alarms that are sent once.
pub(super) const MAX_WARNINGS: usize = 256;

/// Timers and results of periodic work, and alarms sent so far.
pub(super) struct Upkeep {
    housekeeping: Now,
    next_check: Option<Now>,
    pub(super) pause: Pause,
    pub(super) repairs: Repairs,
    pub(super) cleanup: Cleanup,
    /// Stamps were checked since the last housekeeping.
    pub(super) stamps_corrected: bool,
    /// No two services shared a virtual IP at the last check.
    pub(super) vips_are_unique: bool,
    pub(super) networks: Networks,
    /// Alarms that were sent and are not repeated.
    sent: BTreeSet<ClusterWarning>,
    /// Published ports that this host can't serve.
    conflicts: Vec<OccupiedPort>,
}

impl Upkeep {
    pub(super) fn new(now: Now) -> Self {
        Self {
            housekeeping: now.plus(HOUSEKEEPING),
            next_check: None,
            pause: Pause::default(),
            repairs: Repairs::default(),
            cleanup: Cleanup::default(),
            stamps_corrected: false,
            vips_are_unique: false,
            networks: Networks::default(),
            sent: BTreeSet::new(),
            conflicts: Vec::new(),
        }
    }

    pub(super) fn alarm_count(&self) -> usize {
        self.sent.len()
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        self.next_check
    }
}

impl Cluster {
    /// Periodic work: deletes tombstones that all members have, and shortens long chains of
    /// admissions.
    pub(super) fn run_housekeeping(&mut self, now: Now, out: &mut Vec<Output>) {
        if now < self.upkeep.housekeeping || !self.life.is_ready() {
            return;
        }
        self.upkeep.housekeeping = now.plus(HOUSEKEEPING);
        self.end_pause(now, out);
        self.clean_up(now, out);
        self.settle_distant_members(now);
        let members = Vec::from_iter(self.roster().members().map(|member| member.id));
        self.changes
            .mark_view_if(self.peers.count_absence(now, members));
        self.request_shares(now);
        self.shorten_chains(now, out);
        self.separate_services(now, out);
        self.upkeep.stamps_corrected = false;
        self.removals.recheck_witnesses();
        self.space.unfinished = None;
        self.remove_vanished(now, out);
        // Endpoints come and go, and with them the addresses that voters should lock.
        self.space.wake(now);
    }

    /// Schedules the checks that need the whole catalog.
    pub(super) fn schedule_check(&mut self, now: Now) {
        self.upkeep
            .next_check
            .get_or_insert(now.plus(CHECK_INTERVAL));
    }

    /// Runs the checks that need the whole catalog.
    pub(super) fn check_catalog(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.life.is_ready() || self.upkeep.next_check.is_none_or(|at| now < at) {
            return;
        }
        self.upkeep.next_check = None;
        self.end_pause(now, out);
        // A copy of this node, or its own old log, may have replaced the record.
        self.write_node_info(now, out);
        self.update_secret(now, out);
        self.check_space(out);
        self.clean_up_removed(now, out);
        self.request_shares(now);
    }

    /// Admits members again whose chain of admissions is too long: a handshake has room for three
    /// links.
    pub(super) fn shorten_chains(&mut self, now: Now, out: &mut Vec<Output>) {
        let near = self
            .meta
            .roster
            .member(&self.me.id())
            .is_some_and(|me| me.depth < 2);
        let deep: Vec<_> = if near {
            self.meta.roster.too_deep().into_iter().cloned().collect()
        } else {
            Vec::new()
        };
        for member in deep {
            let issued = self.meta.roster.admit(
                &self.me,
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

    /// Raises alarms for objects that were created twice under one name during a split. One of the
    /// two stays in force.
    pub(super) fn report_duplicates(&mut self, all: Vec<Duplicate>, out: &mut Vec<Output>) {
        for duplicate in all {
            let warning = ClusterWarning::CreatedTwice {
                object: (&duplicate.object).into(),
                retained: self.describe_node(&duplicate.winner),
                lost: self.describe_node(&duplicate.lost),
            };
            self.warn_once(warning, out);
        }
    }

    pub(super) fn warn_once(&mut self, warning: ClusterWarning, out: &mut Vec<Output>) {
        if self.upkeep.sent.len() < MAX_WARNINGS && self.upkeep.sent.insert(warning.clone()) {
            out.push(Output::ClusterWarning(warning));
        }
    }

    pub(super) fn write_node_info(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.life.is_ready() || self.life.is_leaving() {
            return;
        }
        let info = NodeInfo {
            name: self.config.name.clone(),
            host_addrs: self.config.host_addrs.iter().copied().take(8).collect(),
            underlay: self.own_addresses(),
            tcp_port: self.config.tcp_port,
            caps: Abilities::announced().0,
        };
        // The record always fits: eight addresses of each kind, two that peers see, and one name.
        let _ = self.put(now, &Object::NodeInfo(info), Vec::new(), out);
        if self.roster().is_large()
            && self.writing.refusal().is_none()
            && let Ok(written) = self.catalog.record_start(&self.me, self.time(now))
        {
            self.publish(now, written, Vec::new(), out);
        }
    }

    pub(super) fn set_conflicts(
        &mut self,
        now: Now,
        list: Vec<OccupiedPort>,
        out: &mut Vec<Output>,
    ) {
        if list != self.upkeep.conflicts {
            self.upkeep.conflicts = list;
            self.write_conflicts(now, out);
        }
    }

    pub(super) fn write_conflicts(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.life.is_ready() {
            return;
        }
        let conflicts = self.upkeep.conflicts.iter();
        let wanted = conflicts.map(|taken| ((taken.proto, taken.port), taken.owner.clone()));
        let wanted: BTreeMap<(Proto, u16), String> = wanted.collect();
        let none = BTreeSet::new();
        let stale: Vec<Vec<u8>> = self
            .catalog
            .conflicts(&none)
            .into_iter()
            .filter(|conflict| {
                conflict.node == self.me.id()
                    && !wanted.contains_key(&(conflict.proto, conflict.port))
            })
            .map(|conflict| conflict_key(conflict.proto, conflict.port))
            .collect();
        for key in stale {
            let _ = self.remove(now, Kind::PUBLISH_CONFLICT, &key, Vec::new(), out);
        }
        for ((proto, port), owner) in wanted {
            let conflict = PublishConflict {
                node: self.me.id(),
                proto,
                port,
                owner,
            };
            // Ignore a full log: `weft service ls` on this host still shows the conflicts.
            let _ = self.put(now, &Object::PublishConflict(conflict), Vec::new(), out);
        }
    }
}
