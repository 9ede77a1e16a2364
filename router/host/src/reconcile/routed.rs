//! Delays balancing to hosts without routes. Balancing rules are applied before routes, so a
//! returning host would get connections while the kernel still answers "no route to host".

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_model::NodeId;
use weft_model::objects::Liveness;
use weft_model::view::View;

/// Hosts that had routes after the last pass.
#[derive(Default)]
pub(super) struct Routed(Option<BTreeSet<NodeId>>);

impl Routed {
    /// Returns the view for the balancer, in which hosts without routes get no new connections. The
    /// first pass changes nothing, because an earlier daemon may have added the routes.
    pub(super) fn reachable(&self, view: &Arc<View>) -> Arc<View> {
        let Some(routed) = &self.0 else {
            return view.clone();
        };
        let lacks_routes = |id: &NodeId| *id != view.me && !routed.contains(id);
        if !hosts_to_route(view).any(|id| lacks_routes(&id)) {
            return view.clone();
        }

        let mut reachable = View::clone(view);
        for member in &mut reachable.members {
            if lacks_routes(&member.id) && member.liveness == Liveness::Alive {
                member.liveness = Liveness::Silent;
            }
        }
        Arc::new(reachable)
    }

    /// Called when the routes of this view are in force. Returns whether hosts were waiting for
    /// them.
    pub(super) fn update(&mut self, view: &View) -> bool {
        let now: BTreeSet<NodeId> = hosts_to_route(view).collect();
        let before = self.0.replace(now.clone());
        before.is_some_and(|before| !now.is_subset(&before))
    }
}

fn hosts_to_route(view: &View) -> impl Iterator<Item = NodeId> {
    let members = view.members.iter();
    let members = members.filter(|member| member.liveness != Liveness::Down);
    members.map(|member| member.id)
}

#[cfg(test)]
mod tests {
    use weft_model::objects::Member;
    use weft_model::{AddressPlan, ClusterId, Label};

    use super::*;

    const NODES: [NodeId; 2] = [NodeId([1; 32]), NodeId([2; 32])];

    fn view(other: Liveness) -> Arc<View> {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(NODES[0], cluster, plan);
        let name = Label::parse("node").unwrap();
        view.members = NODES.map(|id| Member::new(id, name.clone())).into();
        view.members[1].liveness = other;
        Arc::new(view)
    }

    fn balanced(routed: &Routed, view: &Arc<View>) -> Liveness {
        routed.reachable(view).members[1].liveness
    }

    #[test]
    fn returning_host_gets_connections_once_it_has_routes() {
        let (down, alive) = (view(Liveness::Down), view(Liveness::Alive));
        let mut routed = Routed::default();
        assert!(!routed.update(&down));
        assert_eq!(balanced(&routed, &alive), Liveness::Silent);
        assert!(routed.update(&alive), "needs another pass");
        assert_eq!(balanced(&routed, &alive), Liveness::Alive);
        assert!(!routed.update(&alive));
    }

    #[test]
    fn first_pass_excludes_no_host() {
        assert_eq!(
            balanced(&Routed::default(), &view(Liveness::Alive)),
            Liveness::Alive
        );
    }
}
