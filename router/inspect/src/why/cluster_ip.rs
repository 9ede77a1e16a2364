//! Follows a connection through a service of Kubernetes to its backends.

use std::net::{IpAddr, SocketAddr};

use weft_host::address_owner::endpoint_at;
use weft_kubernetes::Controller;
use weft_kubernetes::services::{self, Frontend, Route};
use weft_model::diagnostics::PathRole;
use weft_model::explain::Facts;
use weft_model::isolation::{Port, Transport};
use weft_model::objects::Endpoint;
use weft_model::reach::Traffic;
use weft_model::view::{View, node_name};
use weft_model::{NodeId, Proto};

use super::fault::Fault;
use super::parties::{self, Receiver, Sender};
use super::stage::Stage;
use super::trace::{self, CLUSTER, Trace, port_text};

/// Most backends that are named.
const MAX_NAMED: usize = 8;

/// Returns the service that the user means, if any. Addresses are only looked up on a node.
pub(super) async fn find(
    kubernetes: Option<&Controller>,
    view: &View,
    from: &Endpoint,
    input: &str,
    traffic: Traffic,
) -> Result<Option<Route>, Fault> {
    let Some(frontend) = frontend(view, from, input) else {
        return Ok(None);
    };
    let is_name = matches!(frontend, Frontend::Name { .. });
    let unknown = |why: String| Fault::ServicesUnknown { why };

    let Some(kubernetes) = kubernetes else {
        if is_name {
            return Err(unknown("this host runs without --kubernetes".to_owned()));
        }
        return Ok(None);
    };
    match services::find(kubernetes.api(), frontend, Port::of(traffic)).await {
        Ok(None) if is_name => Err(Fault::NameUnknown {
            name: input.to_owned(),
            nearest: None,
        }),
        Ok(route) => Ok(route),
        // A pod's policy can't be applied to an address that may stand for other pods.
        Err(error) if is_name || from.is_pod() => Err(unknown(error.to_string())),
        Err(_) => Ok(None),
    }
}

fn frontend<'a>(view: &View, from: &Endpoint, input: &'a str) -> Option<Frontend<'a>> {
    let Ok(ip) = input.parse::<IpAddr>() else {
        return Frontend::named(input);
    };

    if view.member(&from.node)?.host_addrs.contains(&ip) {
        Some(Frontend::Node(ip))
    } else if view.overlay_ip(ip).is_none() {
        Some(Frontend::Address(ip))
    } else {
        None
    }
}

/// Applies the policies to all backends, and has the path to the first one examined.
pub(super) fn trace(view: &View, facts: &Facts, from: &Endpoint, route: &Route) -> Trace {
    let sender = Sender::Endpoint(from);
    let service = route.service.clone();
    let Some(traffic) = route.port.and_then(traffic_of) else {
        let ports = route.ports.iter().copied().filter_map(traffic_of);
        let ports = ports.filter_map(port_text).collect();
        return Trace::failed(Fault::NoServicePort { service, ports }.at(Stage::Service, CLUSTER));
    };
    let mut backends = route.backends.clone();
    if route.is_local {
        backends.retain(|backend| is_on_node(view, &from.node, backend.ip()));
    }
    if backends.is_empty() {
        return Trace::failed(Fault::NoEndpoints { service }.at(Stage::Service, CLUSTER));
    }

    // weft's own policy also applies to the service's address.
    let mut whole = Trace::default();
    if let Some(address) = route.address {
        let receiver = Receiver::at(address, format!("service {service} at {address}"));
        let to_service = trace::trace(view, facts, &sender, &receiver, traffic);
        if to_service.has_fault() {
            return Trace {
                pod_ends: Vec::new(),
                ..to_service
            };
        }
        whole.steps.extend(to_service.steps.into_iter().take(1));
    }

    let text = forwards_to(&format!("service {service}"), &backends);
    whole.steps.push(Stage::Service.fine(CLUSTER, text));

    for (index, backend) in backends.iter().enumerate() {
        let part = to_backend(view, facts, &sender, *backend, traffic);
        whole.pod_ends.extend(part.pod_ends);
        if index == 0 {
            let skipped = usize::from(route.address.is_some());
            whole.steps.extend(part.steps.into_iter().skip(skipped));
            whole.queries = part.queries;
        } else {
            let faults = part.steps.into_iter().filter(|step| !step.ok);
            whole.steps.extend(faults.take(1));
        }
    }

    if let Some(address) = route.address {
        test_address(view, from, address, traffic, &mut whole);
    }
    whole
}

pub(super) fn forwards_to(frontend: &str, backends: &[SocketAddr]) -> String {
    let named = backends.iter().take(MAX_NAMED);
    let named: Vec<String> = named.map(SocketAddr::to_string).collect();
    format!("{frontend} forwards to {}", named.join(", "))
}

/// Whether an address belongs to a node, or to one of its endpoints.
pub(super) fn is_on_node(view: &View, node: &NodeId, ip: IpAddr) -> bool {
    let host = view.member(node);
    endpoint_at(view, ip).is_some_and(|other| other.node == *node)
        || host.is_some_and(|host| host.host_addrs.contains(&ip))
}

pub(super) fn to_backend(
    view: &View,
    facts: &Facts,
    sender: &Sender<'_>,
    backend: SocketAddr,
    traffic: Traffic,
) -> Trace {
    let receiver = Receiver::at(backend.ip(), parties::address_in_words(view, backend.ip()));
    trace::trace(view, facts, sender, &receiver, at_port_of(backend, traffic))
}

pub(super) fn at_port_of(backend: SocketAddr, traffic: Traffic) -> Traffic {
    match traffic {
        Traffic::Port(proto, _) => Traffic::Port(proto, backend.port()),
        Traffic::Echo => traffic,
    }
}

/// Sends the test packet through kube-proxy. Other hosts send none out of weft's addresses.
fn test_address(view: &View, from: &Endpoint, address: IpAddr, port: Traffic, trace: &mut Trace) {
    if from.node != view.me {
        let host = node_name(view, &from.node);
        let text =
            format!("the backend is tested directly; to test kube-proxy, run this on {host}");
        trace.steps.push(Stage::Service.fine(host.as_str(), text));
        return;
    }

    for query in &mut trace.queries {
        if let PathRole::Begins { to, traffic, .. } = &mut query.check.part {
            *to = address;
            *traffic = port;
        }
    }
}

/// Returns `None` for SCTP, which can't be tested.
fn traffic_of(port: Port) -> Option<Traffic> {
    let proto = match port.transport {
        Transport::Tcp => Proto::Tcp,
        Transport::Udp => Proto::Udp,
        Transport::Sctp => return None,
    };
    Some(Traffic::Port(proto, port.number))
}
