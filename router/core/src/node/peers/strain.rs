//! Passes this host's own slowness on to the sessions, and reports it and peers that can't hear it.

use crate::node::cluster::Cluster;
use weft_model::Now;
use weft_model::warning::ClusterWarning;

impl Cluster {
    pub(in crate::node) fn expire_membership(&mut self, now: Now) {
        let membership = &mut self.peers.membership;
        let was_overloaded = membership.is_overloaded();
        membership.expire(now, &mut self.events.membership);

        self.sessions.set_isolated(membership.is_isolated(now));
        self.sessions.set_stretch(membership.stretch());
        self.changes
            .mark_view_if(membership.is_overloaded() != was_overloaded);
    }

    pub(in crate::node) fn update_rtts(&mut self) {
        let rtts = self.sessions.peers().filter_map(|peer| peer.rtt);
        self.peers.membership.set_rtts(rtts.collect());
    }

    pub(in crate::node) fn strains(&self) -> Vec<ClusterWarning> {
        // An overloaded host can't judge its peers.
        if self.peers.membership.is_overloaded() {
            return vec![ClusterWarning::Overloaded];
        }

        let deaf = self.sessions.peers().filter(|session| session.is_deaf);
        deaf.map(|session| ClusterWarning::PeerDeaf {
            node: self.describe_node(&session.peer),
        })
        .collect()
    }
}
