//! Names the policies that decide about a connection, for `weft why`. No I/O.

use std::net::IpAddr;

use weft_model::isolation::{Direction, Port};
use weft_model::objects::Endpoint;
use weft_model::view::View;

use crate::cluster::Cluster;
use crate::compile::{Compiler, isolating};

/// The effect of the policies on one end of a connection. Pods and policies are named
/// `NAMESPACE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// No policy isolates the pod in this direction.
    Open,
    Allowed {
        pod: String,
        policy: String,
    },
    /// These policies isolate the pod, and none of them allows the connection.
    Refused {
        pod: String,
        policies: Vec<String>,
    },
    /// The API server has no such pod, so it gets no connections.
    UnknownPod,
}

/// Decides about the connection between the endpoint of a pod, on any host, and an address.
pub(crate) fn explain(
    cluster: &Cluster,
    view: &View,
    endpoint: &Endpoint,
    direction: Direction,
    peer: IpAddr,
    port: Option<Port>,
) -> Decision {
    let mut compiler = Compiler::new(cluster, view);
    let id = compiler.isolation.pod_of(endpoint);
    let Some(pod) = id.and_then(|id| cluster.pods.get(&id)) else {
        return Decision::UnknownPod;
    };
    let peer = compiler.isolation.peer_at(view, peer);
    let qualified = |name: &str| format!("{}/{name}", pod.namespace);

    let mut policies = Vec::new();
    for (name, policy) in isolating(cluster, pod, direction) {
        let mut permits = compiler.permits(policy, pod, direction).into_iter();
        if permits.any(|permit| compiler.isolation.matches(&permit, &peer, port)) {
            return Decision::Allowed {
                pod: qualified(&pod.name),
                policy: qualified(name),
            };
        }
        policies.push(qualified(name));
    }

    if policies.is_empty() {
        return Decision::Open;
    }
    Decision::Refused {
        pod: qualified(&pod.name),
        policies,
    }
}
