//! Timers and results of a member's periodic work.

use std::collections::BTreeSet;
use std::time::Duration;

use super::io::Output;
use super::replica::Replica;
use crate::catalog::{Duplicate, Written};
use crate::clocks::{Clocks, TOLERANCE};
use weft_model::Now;
use weft_model::warning::{ClusterWarning, Named};

/// How often checks of the whole catalog run while it changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(60);
/// Most different warnings that are sent once.
pub(super) const MAX_WARNINGS: usize = 256;

pub(super) struct Upkeep {
    next_housekeeping: Now,
    next_check: Option<Now>,
    /// Stamps were checked since the last housekeeping.
    stamps_corrected: bool,
    /// No two services shared a virtual IP at the last check.
    vips_are_unique: bool,
    /// Warnings that were sent and are not repeated.
    sent: BTreeSet<ClusterWarning>,
}

impl Upkeep {
    pub(super) fn new(now: Now) -> Self {
        Self {
            next_housekeeping: now.plus(HOUSEKEEPING_INTERVAL),
            next_check: None,
            stamps_corrected: false,
            vips_are_unique: false,
            sent: BTreeSet::new(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        self.next_check
    }

    pub(super) fn is_housekeeping_due(&self, now: Now) -> bool {
        now >= self.next_housekeeping
    }

    pub(super) fn begin_housekeeping(&mut self, now: Now) {
        self.next_housekeeping = now.plus(HOUSEKEEPING_INTERVAL);
        self.stamps_corrected = false;
    }

    /// Schedules the checks that need the whole catalog.
    pub(super) fn schedule_check(&mut self, now: Now) {
        self.next_check.get_or_insert(now.plus(CHECK_INTERVAL));
    }

    pub(super) fn begin_catalog_check(&mut self) {
        self.next_check = None;
    }

    /// Corrects own stamps that lie in the future, once most clocks agree on the time. Returns the
    /// records to publish.
    pub(super) fn correct_stamps(
        &mut self,
        now: Now,
        clocks: &mut Clocks,
        replica: &mut Replica,
    ) -> Option<Written> {
        let is_due = !self.stamps_corrected || clocks.excess(now) > TOLERANCE;
        if !is_due || !clocks.agree() {
            return None;
        }
        self.stamps_corrected = true;

        let time = clocks.time(now);
        let excess = clocks.take_excess(now);
        // If the log is full, the records keep their stamps, and stay valid.
        let written = replica
            .catalog
            .correct_stamps(excess, &replica.me, time)
            .ok()?;
        (!written.records.is_empty()).then_some(written)
    }

    pub(super) fn are_vips_unique(&self) -> bool {
        self.vips_are_unique
    }

    pub(super) fn set_vips_unique(&mut self, are_unique: bool) {
        self.vips_are_unique = are_unique;
    }

    pub(super) fn warning_count(&self) -> usize {
        self.sent.len()
    }

    pub(super) fn warn_once(&mut self, warning: ClusterWarning, out: &mut Vec<Output>) {
        if self.sent.len() < MAX_WARNINGS && !self.sent.contains(&warning) {
            self.sent.insert(warning.clone());
            out.push(Output::ClusterWarning(warning));
        }
    }

    /// Warns of objects that were created twice under one name during a split. One of the two stays
    /// in force.
    pub(super) fn report_duplicates(
        &mut self,
        all: Vec<Duplicate>,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        for duplicate in all {
            // Of two secrets, one is used. A user has nothing to resolve.
            let Some(object) = Named::of(&duplicate.object) else {
                continue;
            };
            let warning = ClusterWarning::CreatedTwice {
                object,
                kept: replica.describe_node(&duplicate.winner),
                lost: replica.describe_node(&duplicate.lost),
            };
            self.warn_once(warning, out);
        }
    }

    /// Warns of services with an impossible virtual IP, such as that of the name servers. Only a
    /// misbehaving member writes them, and the view hides them.
    pub(super) fn report_impossible_vips(&mut self, replica: &mut Replica, out: &mut Vec<Output>) {
        for service in replica.catalog.services() {
            let vip = service.vip;
            if !replica.plan.is_vip(vip) {
                let service = service.spec.name.clone();
                self.warn_once(ClusterWarning::ImpossibleVip { service, vip }, out);
            }
        }
    }
}
