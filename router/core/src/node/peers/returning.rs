//! Members that are alive again after an outage. Gossip can report that before a session with the
//! member exists, and before the member has routes for its replies. So it counts as silent, and its
//! containers get no new connections, until it has confirmed both.

use std::collections::BTreeSet;

use crate::node::cluster::Cluster;
use crate::node::io::Request;
use crate::node::requests::Purpose;
use weft_model::objects::{Abilities, Liveness};
use weft_model::{NodeId, Now};

impl Cluster {
    /// Handles a member that was down or unknown until now. Not in a large cluster: there, all
    /// members would establish a session with it at once.
    pub(in crate::node) fn on_returned(&mut self, now: Now, peer: NodeId) {
        self.peers.outages.on_returned(now);

        let has_containers = self
            .catalog
            .endpoints_of(&peer)
            .any(|endpoint| endpoint.is_workload());
        if has_containers && !self.peers.membership.is_sparse() {
            self.peers.returning.insert(peer);
            self.request_routes(now, peer);
        }
    }

    /// Asks a returning member to answer once its kernel has routes to this host. Called again
    /// after each timeout.
    pub(in crate::node) fn request_routes(&mut self, now: Now, peer: NodeId) {
        let abilities = self.abilities().get(&peer).copied().unwrap_or_default();
        let is_needed = self.peers.returning.contains(&peer)
            && self.peers.membership.liveness(&peer) == Liveness::Alive
            && abilities.has(Abilities::HEALTH);
        let (request, purpose) = (Request::InForce { upto: 0 }, Purpose::Routes { peer });
        let peers = BTreeSet::from([peer]);
        if !is_needed || self.send_request(now, peers, &request, purpose).is_err() {
            self.end_return(&peer);
        }
    }

    /// Lets a member get connections again. A refusal also ends the wait, because it may be about
    /// any other part of that host's state, and may last.
    pub(in crate::node) fn end_return(&mut self, peer: &NodeId) {
        self.changes.mark_view_if(self.peers.returning.remove(peer));
    }
}
