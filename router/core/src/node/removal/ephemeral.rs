//! Removes ephemeral members that vanished. They were invited with `weft token --ephemeral`, as
//! hosts that are created and destroyed automatically.

use std::time::Duration;

use crate::node::cluster::Cluster;
use crate::node::io::Output;
use crate::roster::{MemberKeys, Rights};
use weft_model::objects::PendingRemoval;
use weft_model::{NodeId, Now};

/// How long such a member may be down.
const TIMEOUT: Duration = Duration::from_secs(3600);

impl Cluster {
    pub(in crate::node) fn remove_vanished(&mut self, now: Now, out: &mut Vec<Output>) {
        let is_down = |id: &NodeId| self.is_down(id);
        // One member is enough. If it does not act, it is down itself soon.
        let is_able = |member: &&MemberKeys| {
            let is_up = member.id == self.me.id() || !is_down(&member.id);
            is_up && member.rights.has(Rights::REVOKE)
        };
        let first = self.roster().members().find(is_able);
        if first.map(|member| member.id) != Some(self.me.id()) {
            return;
        }
        // The smaller side of a split must not remove the other one.
        let permanent = self.roster().voters().filter(|id| !self.is_ephemeral(id));
        let (down, up): (Vec<NodeId>, Vec<NodeId>) = permanent.partition(is_down);
        if up.len() <= down.len() && self.peers.alive().len() * 2 < self.roster().members().count()
        {
            return;
        }
        for subject in self.peers.down_for(now, TIMEOUT) {
            let removal = PendingRemoval {
                subject,
                is_forced: false,
                is_for_other: false,
            };
            // After an error, the next check tries again.
            if self.is_ephemeral(&subject)
                && self.roster().is_member(&subject)
                && self.request_removal(now, removal, out).is_ok()
            {
                self.after_removal(now, out);
            }
        }
    }

    fn is_ephemeral(&self, id: &NodeId) -> bool {
        let mut endpoints = self.catalog.endpoints_of(id);
        let host = endpoints.find(|endpoint| endpoint.is_host());
        host.is_some_and(|host| host.is_ephemeral())
    }
}
