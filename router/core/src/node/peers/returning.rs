//! Members that are alive again after an outage. Gossip can report that before a session with the
//! member exists, and before the member has routes for its replies. So it counts as silent, and its
//! containers get no new connections, until it has confirmed both.

use super::Peers;
use crate::catalog::Catalog;
use crate::node::changes::Changes;
use weft_model::objects::{Endpoint, Liveness};
use weft_model::{NodeId, Now};

impl Peers {
    /// Handles a member that was down or unknown until now. Returns whether it must confirm its
    /// routes. In a large cluster it need not, because all members would establish a session with
    /// it at once.
    pub(in crate::node) fn on_returned(
        &mut self,
        now: Now,
        peer: NodeId,
        catalog: &Catalog,
    ) -> bool {
        self.outages.on_returned(now);

        let has_containers = catalog.endpoints_of(&peer).any(Endpoint::is_workload);
        let must_confirm = has_containers && !self.membership.is_sparse();
        if must_confirm {
            self.returning.insert(peer);
        }
        must_confirm
    }

    /// Whether a member has yet to confirm its routes. A moment of silence must not end the wait.
    pub(in crate::node) fn awaits_routes(&self, peer: &NodeId) -> bool {
        self.returning.contains(peer) && self.liveness(peer) != Liveness::Down
    }

    /// Lets a member get connections again. A refusal also ends the wait, because it may be about
    /// any other part of that host's state, and may last.
    pub(in crate::node) fn end_return(&mut self, peer: &NodeId, changes: &mut Changes) {
        changes.mark_view_if(self.returning.remove(peer));
    }
}
