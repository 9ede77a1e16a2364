//! Decides which DNS queries of a container weft needs to see. The others go directly to the
//! container's own server, so that they don't depend on the daemon.

use std::collections::BTreeSet;

use weft_dns::zone::DOMAIN;
use weft_kernel::Queries;
use weft_model::EndpointId;
use weft_model::objects::{Domain, Endpoint};
use weft_model::view::View;

/// Default domain of Kubernetes' services. The names of another one count as outside names.
const KUBERNETES_DOMAIN: &str = "cluster.local";

/// The facts of a view that apply to all containers.
pub(super) struct Needed<'a> {
    view: &'a View,
    /// An outside target has a DNS name, which must resolve to its address in the cluster.
    has_named_target: bool,
    /// An outside target or a rule has a name in [`KUBERNETES_DOMAIN`].
    has_kubernetes_name: bool,
}

impl<'a> Needed<'a> {
    pub(super) fn new(view: &'a View) -> Self {
        let targets = || view.outside_targets().filter_map(Endpoint::outside_name);
        let mut of_rules = view.rules.iter().filter_map(|rule| rule.to.at.domain());
        Self {
            view,
            has_named_target: targets().next().is_some(),
            has_kubernetes_name: targets().any(overlaps_kubernetes)
                || of_rules.any(|name| overlaps_kubernetes(&name)),
        }
    }

    /// `ids` are the endpoints in the container's namespace.
    pub(super) fn queries(&self, ids: &BTreeSet<EndpointId>) -> Queries {
        let all = &self.view.endpoints;
        let own = || {
            let positions = ids.iter().map(|id| all.binary_search_by_key(id, |e| e.id));
            positions.flatten().map(|position| &all[position])
        };

        // Other containers also find weft's names without the domain.
        if !own().any(Endpoint::is_pod) {
            return Queries::All;
        }

        // If the filter rejects a query for the search path, the pod's resolver gives up.
        if own().any(|e| self.view.closed_network(e.ip).is_some()) {
            return Queries::All;
        }

        // A policy that is being watched records outside names.
        let mut networks = self.view.networks.iter();
        let has_policy = networks.any(|n| n.has_policy() && own().any(|e| n.contains(e.ip)));
        if !has_policy && !self.has_named_target {
            Queries::Only(DOMAIN)
        } else if self.has_kubernetes_name {
            Queries::All
        } else {
            Queries::Except(KUBERNETES_DOMAIN)
        }
    }
}

fn overlaps_kubernetes(name: &Domain) -> bool {
    name.matches(KUBERNETES_DOMAIN) || name.as_str().ends_with(&format!(".{KUBERNETES_DOMAIN}"))
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{Labels, NetworkView, POD_LABEL, PolicyMode, Rule};
    use weft_model::{AddressPlan, ClusterId, NodeId};

    use super::*;

    const POD: EndpointId = EndpointId([1; 8]);
    const CONTAINER: EndpointId = EndpointId([2; 8]);

    /// The pod is in the first of two networks.
    fn view(policies: [PolicyMode; 2], rule_to: &str) -> View {
        let (me, cluster) = (NodeId([1; 32]), ClusterId([1; 16]));
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(me, cluster, plan);

        let mut pod = Endpoint::new(POD, me, [10, 32, 0, 2].into());
        pod.labels = Labels::from([(POD_LABEL.to_owned(), "true".to_owned())]).into();
        view.endpoints = vec![pod, Endpoint::new(CONTAINER, me, [10, 32, 0, 3].into())];

        let networks = [("default", "10.32.0.0/16"), ("blue", "10.33.0.0/16")];
        let networks = networks.into_iter().zip(policies);
        let networks = networks.map(|((name, net), policy)| NetworkView {
            policy,
            ..NetworkView::new(name.parse().unwrap(), net.parse().unwrap())
        });
        view.networks = networks.collect();

        let (from, to) = ("web".parse().unwrap(), rule_to.parse().unwrap());
        view.rules = vec![Rule { from, to }];
        view
    }

    #[test]
    fn weft_sees_a_pod_s_queries_for_kubernetes_only_if_a_policy_concerns_them() {
        use PolicyMode::{Enforce, Off, Watch};
        let outside = Queries::Except(KUBERNETES_DOMAIN);
        for (policies, rule_to, expected) in [
            ([Off, Off], "example.com", Queries::Only(DOMAIN)),
            ([Off, Enforce], "*.cluster.local", Queries::Only(DOMAIN)),
            ([Watch, Off], "example.com", outside),
            ([Watch, Off], "mycluster.local", outside),
            ([Watch, Off], "*.cluster.local", Queries::All),
            ([Watch, Off], "db.shop.svc.cluster.local", Queries::All),
            ([Enforce, Off], "example.com", Queries::All),
        ] {
            let view = view(policies, rule_to);
            let queries = |id| Needed::new(&view).queries(&BTreeSet::from([id]));
            assert_eq!(queries(POD), expected, "{policies:?} {rule_to}");
            assert_eq!(queries(CONTAINER), Queries::All);
            assert_eq!(queries(EndpointId([9; 8])), Queries::All, "it is unknown");
        }
    }
}
