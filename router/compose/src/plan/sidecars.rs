//! Keeps a sidecar on the host of its companions: the services whose namespaces or volumes it
//! shares.

use std::collections::BTreeSet;

use weft_model::NodeName;
use weft_model::homes::HostCopy;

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
        let homes = step.other_homes();
        let left = homes.filter(|home| step.replaces(home) || self.have_stranded(home));
        left.map(|home| home.node.clone()).collect()
    }

    fn are_followed_by(&self, sidecar: &Step) -> bool {
        let is_in_use = |one: &&Step| one.decision.starts_here() && one.decision != Decision::Spare;
        let runs_twice = sidecar.is_single && sidecar.other_homes().any(HostCopy::is_active);

        !self.0.is_empty()
            && !sidecar.has_data
            && !runs_twice
            && self.0.iter().all(is_in_use)
            && sidecar.other_homes().all(|home| self.have_stranded(home))
    }

    /// Whether a sidecar's home is of no more use, because a companion is here instead.
    fn have_stranded(&self, home: &HostCopy) -> bool {
        self.0.iter().any(|companion| {
            if companion.other_homes().any(|one| one.node == home.node) {
                companion.left.contains(&home.node)
            } else {
                // The file may have got this companion later, so a running copy works without it.
                companion.belongs_here() && home.copy.is_stopped()
            }
        })
    }
}

impl Step {
    fn belongs_here(&self) -> bool {
        match self.decision {
            Decision::First => true,
            Decision::AtHome => self.own_home().is_some_and(|own| self.allows(&own.node)),
            _ => false,
        }
    }

    /// Whether this host has taken the place of another home, by a command or by a constraint.
    fn replaces(&self, home: &HostCopy) -> bool {
        let own = self.own_home();
        let is_earlier = own.is_some_and(|own| home.copy.rank < own.copy.rank);
        let is_displaced = self.belongs_here() && !self.allows(&home.node);
        (home.copy.is_stopped() || !home.is_alive) && (is_earlier || is_displaced)
    }
}
