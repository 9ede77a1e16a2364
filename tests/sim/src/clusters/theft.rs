//! One key removes one running host, also if the voters restart between its removals. But it
//! removes any number of dead and stolen ones.

use std::time::Duration;

use weft_core::node::Command;

use super::Cluster;
use crate::faults::Action;
use crate::lockout::Operator;

/// Longer than a start, and than each member's turn to approve.
const APPROVED_WITHIN: Duration = Duration::from_secs(8);

impl Cluster {
    /// Checks that some member can still invite and remove. The ledger does not follow that.
    pub(super) fn check_administrator(&mut self) {
        let mut hosts = self.able();
        hosts.retain(|host| {
            let mut rosters = self
                .world
                .running()
                .filter_map(|(_, shell)| shell.node().roster());
            !rosters.any(|roster| roster.revoked().contains_key(&self.id_of(*host)))
        });
        let Some(host) = self.one_of(&hosts) else {
            return;
        };

        let mut operator = Operator {
            world: &mut self.world,
            invitation: self.invitation.clone(),
            next: &mut self.next,
            host,
        };
        let Some(&stolen) = operator.peers().first() else {
            return;
        };
        if let Err(error) = operator.check(Some(stolen), stolen) {
            self.violation(format!("{host} is locked out: {error}"));
        }
    }

    /// In a third of the runs, one host tries to remove two running ones. This ends the run,
    /// because the ledger does not follow it.
    pub(super) fn remove_two_with_one_key(&mut self) {
        let mut hosts = self.able();
        if hosts.len() < 4 || self.random.range(3) != 0 {
            return;
        }
        let first = self.random.range(hosts.len() as u64) as usize;
        hosts.rotate_left(first);
        let thief = hosts[0];
        let victims = [hosts[1], hosts[2]].map(|host| self.id_of(host));
        let voters = &hosts[3..];

        for victim in victims {
            let command = Command::RemoveNode {
                node: victim.to_string(),
                force: false,
            };
            let id = self.next;
            self.next += 1;
            self.world
                .with(thief, |shell, now, fx| shell.command(now, id, command, fx));

            let pause = Duration::from_millis(self.random.range(1_000));
            self.world.run_for(pause);
            for voter in voters {
                if self.random.range(2) == 0 {
                    self.world.act(Action::Crash(*voter));
                    self.world.act(Action::Boot(*voter));
                }
            }
            self.world.run_for(APPROVED_WITHIN);
        }

        let shell = self.world.hosts[thief].machine.as_ref();
        let roster = shell.and_then(|shell| shell.node().roster());
        if roster.is_some_and(|roster| victims.iter().all(|id| roster.revoked().contains_key(id))) {
            self.violation(format!("{thief} alone has removed two running hosts"));
        }
    }
}
