//! Follows a connection from outside through a LoadBalancer address or an external IP of a service.

use std::net::IpAddr;

use weft_host::address_owner::host_endpoint;
use weft_kubernetes::Controller;
use weft_kubernetes::services::{self, Frontend};
use weft_model::isolation::Port;
use weft_model::objects::Member;
use weft_model::reach::Traffic;
use weft_model::view::View;

use super::cluster_ip::{forwards_to, is_on_node};
use super::fault::Fault;
use super::node_port::ingress;
use super::parties::Sender;
use super::stage::Stage;
use super::trace::{CLUSTER, Trace};

/// Applies the policies of the pods behind the address, for each node at which the connection may
/// arrive. Returns `None` if no service has this address and port.
pub(super) async fn trace(
    kubernetes: Option<&Controller>,
    view: &View,
    client: IpAddr,
    to: IpAddr,
    traffic: Traffic,
) -> Option<Trace> {
    let api = kubernetes.filter(|_| view.overlay_ip(to).is_none())?.api();
    let found = services::find(api, Frontend::Address(to), Port::of(traffic)).await;
    let route = found.ok()?.filter(|route| route.is_external)?;
    let service = route.service;

    let nodes = entry_nodes(view, to);
    let forwards = |node: &Member, backend: IpAddr| {
        !route.is_local_from_outside || is_on_node(view, &node.id, backend)
    };
    let mut backends = route.backends;
    backends.retain(|backend| nodes.iter().any(|node| forwards(node, backend.ip())));
    if backends.is_empty() {
        let fault = Fault::NoEndpoints { service };
        return Some(Trace::failed(fault.at(Stage::Service, CLUSTER)));
    }

    let mut whole = Trace::default();
    let parties = format!("from {client} (outside), to service {service} at {to}");
    whole.steps.push(Stage::Name.fine(CLUSTER, parties));
    let text = forwards_to(&format!("service {service}"), &backends);
    whole.steps.push(Stage::Service.fine(CLUSTER, text));

    let sender = Sender::Outside(client);
    for backend in backends {
        let used = nodes.iter().filter(|node| forwards(node, backend.ip()));
        let ends = used.filter_map(|node| ingress(view, node, &sender, backend, traffic));
        whole.pod_ends.extend(ends);
    }
    Some(whole)
}

/// Returns the node with this address, or else all nodes: a load balancer may choose any.
fn entry_nodes(view: &View, address: IpAddr) -> Vec<&Member> {
    let is_node = |member: &&Member| {
        host_endpoint(view, member).is_some_and(|host| host.host_settings().has_network_policy)
    };
    let nodes = view.members.iter().filter(is_node);
    let (owners, others): (Vec<_>, _) = nodes.partition(|node| node.host_addrs.contains(&address));
    if owners.is_empty() { others } else { owners }
}
