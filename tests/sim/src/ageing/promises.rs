//! What must hold once the faults have ended.
//!
//! Progress: a new host joins, a container starts on each host in each network, and each accepted
//! command has taken effect. A wait must be reported, and its printed command must end it. The
//! daily commands and joins must succeed anyway.
//!
//! Bounded state: once the dead hosts are removed, the records depend on what exists, plus a
//! limited rest per former host.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_core::node::Command;
use weft_model::objects::Liveness;

use super::deployments::SIZE;
use super::{DAY, Year};
use crate::faults::Action;

/// Time limit for accepted commands to take effect, and for waits to end after their commands.
const EFFECT_WITHIN: Duration = Duration::from_secs(60);
/// Records of objects that all members together may have per existing deployment: a service has
/// two.
const PER_DEPLOYMENT: usize = 4 * SIZE;
/// Further records of later kinds per member: its secret, sweep and uses of invitations.
const PER_MEMBER: usize = 12;
/// Own records per removed host, once more than so many are removed.
const PER_FORMER: usize = 4;
const YOUNG: usize = 32;
/// Bytes of the roster per host that ever was a member.
const ROSTER_PER_HOST: usize = 2000;

impl Year {
    pub(super) fn check_progress(&mut self) {
        self.cluster.world.run_for(EFFECT_WITHIN);
        self.apply_advice();
        self.cluster.world.run_for(EFFECT_WITHIN);
        let worker = self.options.permanent;
        self.cluster.world.act(Action::Wipe(worker));
        self.join(worker);
        self.attach_everywhere();
        self.cluster.world.run_for(EFFECT_WITHIN);
        self.apply_advice();
        let deployed = self
            .deployments
            .iter()
            .flat_map(|deployment| deployment.names.clone());
        let expected = BTreeSet::from_iter(deployed);
        for host in self.live() {
            for warning in self.warnings(host) {
                self.violation(format!("{host} still reports: {warning}"));
            }
            let Some(view) = self.view(host) else {
                continue;
            };
            if let Some(member) = view
                .members
                .iter()
                .find(|member| self.removed.contains(&member.id))
            {
                self.violation(format!("{host} still has the removed member {}", member.id));
            }
            let shown: [BTreeSet<String>; 3] = [
                view.services
                    .iter()
                    .map(|service| service.spec.name.to_string())
                    .collect(),
                view.rules
                    .iter()
                    .map(|rule| rule.from.to_string())
                    .collect(),
                view.names
                    .iter()
                    .map(|bound| bound.name.as_str().replace("www.", ""))
                    .collect(),
            ];
            for names in shown.iter().filter(|names| **names != expected) {
                let differing = Vec::from_iter(names.symmetric_difference(&expected));
                self.violation(format!("{host} is wrong about {differing:?}"));
            }
        }
    }

    pub(super) fn check_state(&mut self) {
        let members = self.view(0).map(|view| view.members).unwrap_or_default();
        for dead in members
            .iter()
            .filter(|member| member.liveness == Liveness::Down)
        {
            let (node, force) = (dead.id.to_string(), true);
            self.cluster.ask(0, Command::RemoveNode { node, force });
        }
        self.cluster.world.run_for(4 * DAY);
        if self
            .cluster
            .until(EFFECT_WITHIN, |cluster| cluster.agrees())
            .is_none()
        {
            self.violation("the hosts know different things".to_owned());
        }
        let Some((_, shell)) = self.cluster.world.running().next() else {
            return;
        };
        let (Some(catalog), Some(roster)) = (shell.node().catalog(), shell.node().roster()) else {
            return;
        };
        let members = roster.members().count();
        let records = roster
            .members()
            .flat_map(|member| catalog.records_after(&member.id, 0));
        let lasting = records
            .filter(|record| !record.kind().is_voidable())
            .count();
        let removed = roster.revoked().len();
        let former = roster
            .revoked()
            .keys()
            .flat_map(|id| catalog.records_after(id, 0));
        let former = former.filter(|record| record.kind().is_voidable()).count();
        let (size, hosts) = (roster.size(), members + removed);
        if members != self.live().len() {
            self.violation(format!(
                "{members} members are left for {} hosts",
                self.live().len()
            ));
        }
        if lasting > self.deployments.len() * PER_DEPLOYMENT + members * PER_MEMBER {
            self.violation(format!("the members have {lasting} records of objects"));
        }
        if removed > YOUNG && former > removed * PER_FORMER {
            self.violation(format!(
                "{removed} removed hosts have left {former} records"
            ));
        }
        if size > hosts * ROSTER_PER_HOST {
            self.violation(format!("the roster has {size} bytes for {hosts} hosts"));
        }
    }
}
