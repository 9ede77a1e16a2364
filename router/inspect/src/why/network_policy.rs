//! Applies Kubernetes' NetworkPolicy to a trace.

use std::net::IpAddr;

use weft_host::address_owner::host_endpoint;
use weft_kubernetes::{Controller, Decision};
use weft_model::diagnostics::Step;
use weft_model::isolation::{Direction, Port};
use weft_model::nftables::Family;
use weft_model::objects::Endpoint;
use weft_model::reach::Traffic;
use weft_model::view::{View, node_name};

use super::fault::Fault;
use super::parties::{self, Sender};
use super::stage::Stage;
use super::trace::{CLUSTER, Destination, Trace, port_text};

/// One end of a connection, at which the policies of a pod decide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PodEnd {
    pod: Endpoint,
    direction: Direction,
    /// The other end, as the pod's host sees it.
    peer: IpAddr,
    traffic: Traffic,
}

impl PodEnd {
    pub(super) fn ingress(pod: &Endpoint, peer: IpAddr, traffic: Traffic) -> Self {
        Self {
            pod: pod.clone(),
            direction: Direction::Ingress,
            peer,
            traffic,
        }
    }
}

/// Returns the ends that are pods, as `weft_kernel::filter::netns_isolation` checks them. `to` and
/// `traffic` are those that the client uses.
pub(super) fn pod_ends(
    view: &View,
    sender: &Sender<'_>,
    to: IpAddr,
    traffic: Traffic,
    destination: &Destination<'_>,
) -> Vec<PodEnd> {
    let family = Family::of(to);
    let (from, mut client) = match *sender {
        Sender::Endpoint(from) => (Some(from), family.address(&view.plan, from.ip)),
        Sender::Outside(ip) => (None, ip),
    };
    let mut servers = destination.to.clone();
    if from.is_some_and(|from| family.address(&view.plan, from.ip) == to) {
        return Vec::new();
    }
    servers.retain(|server| from.is_none_or(|from| from.id != server.id));

    // The client's host forwards a connection to another host's port, with its own address.
    let leaves_by = from.filter(|from| destination.by.is_some_and(|by| by != from.node));
    if let Some(host) = leaves_by.and_then(|from| view.member(&from.node)) {
        let mut own = host.host_addrs.iter();
        client = *own.find(|ip| Family::of(**ip) == family).unwrap_or(&client);
    }

    let mut ends = Vec::new();
    if let Some(pod) = from.filter(|from| from.is_pod()) {
        let egress = |peer, traffic| PodEnd {
            pod: pod.clone(),
            direction: Direction::Egress,
            peer,
            traffic,
        };
        if destination.service.is_some() && leaves_by.is_none() {
            let backends = servers.iter().map(|to| family.address(&view.plan, to.ip));
            ends.extend(backends.map(|backend| egress(backend, destination.traffic)));
        } else {
            ends.push(egress(to, traffic));
        }
    }

    for server in servers.into_iter().filter(|server| server.is_pod()) {
        let is_from_its_node = from.is_some_and(|from| from.is_host() && from.node == server.node);
        if !is_from_its_node || destination.service.is_some() {
            ends.push(PodEnd::ingress(server, client, destination.traffic));
        }
    }
    ends
}

/// Adds a step for each end that a policy decides about. After a refusal no host is queried.
pub(super) async fn apply(kubernetes: Option<&Controller>, view: &View, trace: &mut Trace) {
    for end in std::mem::take(&mut trace.pod_ends) {
        if !is_enforced(view, &end.pod) {
            let host = node_name(view, &end.pod.node);
            let step = Stage::Reach.fine(host.as_str(), "it enforces no NetworkPolicy");
            add_once(&mut trace.steps, step);
            continue;
        }

        let decision = match kubernetes {
            Some(kubernetes) => {
                let port = Port::of(end.traffic);
                let decided = kubernetes.explain(view, &end.pod, end.direction, end.peer, port);
                decided.await
            }
            None => None,
        };
        let Some(step) = step(view, &end, decision) else {
            continue;
        };

        if !step.ok {
            trace.queries.clear();
        }
        add_once(&mut trace.steps, step);
    }
}

/// Whether a pod's host enforces policies.
fn is_enforced(view: &View, pod: &Endpoint) -> bool {
    let host = view
        .member(&pod.node)
        .and_then(|host| host_endpoint(view, host));
    host.is_some_and(|host| host.host_settings().has_network_policy)
}

/// An `ipBlock` has one IP version, and a rule names the port behind a service.
fn traffic_in_words(end: &PodEnd) -> String {
    let port = port_text(end.traffic).map_or("ping".to_owned(), |port| format!("port {port}"));
    match end.peer {
        IpAddr::V4(_) => port,
        IpAddr::V6(_) => format!("{port} over IPv6"),
    }
}

fn add_once(steps: &mut Vec<Step>, step: Step) {
    if !steps.contains(&step) {
        steps.push(step);
    }
}

fn step(view: &View, end: &PodEnd, decision: Option<Decision>) -> Option<Step> {
    let direction = end.direction;
    let place = parties::place(view, &end.pod);
    Some(match decision {
        Some(Decision::Open) => return None,
        Some(Decision::Allowed { pod, policy }) => {
            let text = format!("NetworkPolicy {policy} allows this {direction} of {pod}");
            Stage::Reach.fine(place, text)
        }
        Some(Decision::Refused { pod, policies }) => {
            let fault = Fault::NetworkPolicy {
                pod,
                direction: direction.to_string(),
                traffic: traffic_in_words(end),
                peer: parties::address_in_words(view, end.peer),
                policies,
            };
            fault.at(Stage::Reach, place)
        }
        Some(Decision::UnknownPod) => Fault::PodUnknown.at(Stage::Reach, place),
        None => {
            let text = "unknown whether a NetworkPolicy applies: only nodes can read them";
            Stage::Reach.fine(CLUSTER, text)
        }
    })
}
