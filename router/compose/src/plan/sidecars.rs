//! Keeps a sidecar on the host of its companions: the services whose namespaces or volumes it
//! shares.

use std::collections::BTreeSet;

use weft_model::NodeName;
use weft_model::homes::HostCopy;
use weft_model::objects::CopyRole;

use super::{Decision, Step};

/// The companions of one service, which are decided before it.
pub(super) struct Companions<'a>(pub Vec<&'a Step>);

impl Companions<'_> {
    /// Returns the decision for their sidecar, given the one that it would have without them.
    pub(super) fn decide(&self, sidecar: &Step, is_named: bool) -> Decision {
        let are_here = self.0.iter().all(|one| one.decision.starts_here());
        match sidecar.decision {
            Decision::Elsewhere if self.are_followed_by(sidecar) => Decision::Replica,
            _ if are_here || is_named => sidecar.decision,
            Decision::First | Decision::Replica | Decision::Spare => Decision::Separated,
            Decision::AtHome if !sidecar.has_data => Decision::Separated,
            decision => decision,
        }
    }

    /// Returns the hosts that a service has left for this one, by itself or behind its companions.
    pub(super) fn hosts_left_by(&self, step: &Step) -> BTreeSet<NodeName> {
        let copies = step.other_copies();
        let left = copies.filter(|one| step.replaces(one) || self.have_stranded(one));
        left.map(|one| one.node.clone()).collect()
    }

    fn are_followed_by(&self, sidecar: &Step) -> bool {
        let is_in_use = |one: &&Step| one.decision.starts_here() && one.decision != Decision::Spare;
        // A host that doesn't answer can still run its copy.
        let may_run = |home: &HostCopy| home.copy.state.is_active();
        let runs_twice = sidecar.is_single && sidecar.other_homes().any(may_run);

        !self.0.is_empty()
            && !sidecar.has_data
            && !runs_twice
            && self.0.iter().all(is_in_use)
            && sidecar.other_homes().all(|home| self.have_stranded(home))
    }

    /// Whether a sidecar's home is of no more use, because a companion is here instead.
    fn have_stranded(&self, home: &HostCopy) -> bool {
        self.0.iter().any(|companion| {
            let is_at_home_there = companion.other_homes().any(|one| one.node == home.node);
            // The file may have got this companion later, so a running copy works without it.
            let is_abandoned = !is_at_home_there && home.copy.is_stopped();
            companion.left.contains(&home.node) || (is_abandoned && companion.belongs_here())
        })
    }
}

impl Step {
    fn other_copies(&self) -> impl Iterator<Item = &HostCopy> {
        self.copies.all.iter().filter(|one| !one.local)
    }

    fn belongs_here(&self) -> bool {
        match self.decision {
            Decision::First => true,
            Decision::AtHome => self.own_home().is_some_and(|own| self.allows(&own.node)),
            _ => false,
        }
    }

    /// Whether this host has taken the place of another copy, by a command or by a constraint.
    fn replaces(&self, other: &HostCopy) -> bool {
        let own = self.own_home();
        let is_earlier = own.is_some_and(|own| other.copy.rank < own.copy.rank);
        // A move of data makes the old copy a spare.
        let is_due_there = other.copy.role != CopyRole::Spare && self.allows(&other.node);
        let is_displaced = self.belongs_here() && !is_due_there;
        (other.copy.is_stopped() || !other.is_alive) && (is_earlier || is_displaced)
    }
}
