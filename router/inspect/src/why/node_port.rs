//! Follows a connection through a NodePort or `hostPort` that this host's view does not explain.

use std::net::{IpAddr, SocketAddr};

use weft_host::address_owner::{endpoint_at, host_endpoint};
use weft_kubernetes::Controller;
use weft_kubernetes::services::{self, Frontend};
use weft_model::explain::Facts;
use weft_model::isolation::Port;
use weft_model::nftables::Family;
use weft_model::objects::{Member, Span};
use weft_model::reach::Traffic;
use weft_model::view::View;

use super::cluster_ip::{at_port_of, forwards_to, is_on_node, to_backend};
use super::fault::Fault;
use super::network_policy::PodEnd;
use super::parties::{self, Receiver, Sender};
use super::stage::Stage;
use super::trace::{self, CLUSTER, Trace};

/// A port of a node that leads to pods.
pub(super) struct NodePort<'a> {
    node: &'a Member,
    /// `NAMESPACE/NAME` of the service; `None` for a `hostPort`.
    service: Option<String>,
    backends: Vec<SocketAddr>,
}

pub(super) async fn find<'a>(
    kubernetes: Option<&Controller>,
    view: &'a View,
    sender: &Sender<'_>,
    to: IpAddr,
    traffic: Traffic,
) -> Option<NodePort<'a>> {
    // Distant hosts may have the same private address.
    let owners = view.members.iter().filter(|m| m.host_addrs.contains(&to));
    let node = owners.min_by_key(|node| !is_on(sender, node))?;

    // This host's own ones are published ports.
    if let Some(backend) = behind_host_port(view, node, to, traffic) {
        return (node.id != view.me).then(|| NodePort {
            node,
            service: None,
            backends: vec![backend],
        });
    }

    let api = kubernetes.filter(|_| !is_on(sender, node))?.api();
    let found = services::find(api, Frontend::Node(to), Port::of(traffic)).await;
    let mut route = found.ok()??;
    if route.is_local_from_outside {
        let backends = &mut route.backends;
        backends.retain(|at| is_on_node(view, &node.id, at.ip()));
    }
    Some(NodePort {
        node,
        service: Some(route.service),
        backends: route.backends,
    })
}

fn is_on(sender: &Sender<'_>, node: &Member) -> bool {
    matches!(sender, Sender::Endpoint(from) if from.node == node.id)
}

fn behind_host_port(
    view: &View,
    node: &Member,
    to: IpAddr,
    traffic: Traffic,
) -> Option<SocketAddr> {
    let Traffic::Port(proto, number) = traffic else {
        return None;
    };

    let pods = view.endpoints.iter();
    let mut pods = pods.filter(|e| e.is_pod() && e.node == node.id);
    pods.find_map(|pod| {
        let ports = pod.local_ports().iter().find(|ports| {
            Span::new(ports.proto, ports.port, ports.count).has(proto, number)
                && ports.addr.is_none_or(|ip| ip == to)
        })?;
        let address = Family::of(to).address(&view.plan, pod.ip);
        Some(SocketAddr::new(
            address,
            ports.target + (number - ports.port),
        ))
    })
}

impl NodePort<'_> {
    /// Traces the way to the node, and applies the policies of the pods behind it.
    pub(super) fn trace(
        &self,
        view: &View,
        facts: &Facts,
        sender: &Sender<'_>,
        receiver: &Receiver,
        traffic: Traffic,
    ) -> Trace {
        let Some(first) = self.backends.first() else {
            let service = self.service.clone().unwrap_or_default();
            return Trace::failed(Fault::NoEndpoints { service }.at(Stage::Service, CLUSTER));
        };
        let port = match &self.service {
            Some(service) => format!("the NodePort of service {service}"),
            None => "a hostPort".to_owned(),
        };
        let step = Stage::Service.fine(self.node.name.as_str(), forwards_to(&port, &self.backends));

        if is_on(sender, self.node) {
            let mut whole = to_backend(view, facts, sender, *first, traffic);
            whole.steps.push(step);
            return whole;
        }

        let mut whole = match sender {
            Sender::Endpoint(_) => trace::trace(view, facts, sender, receiver, traffic),
            Sender::Outside(ip) => {
                let to = parties::address_in_words(view, receiver.address);
                let mut whole = Trace::default();
                let parties = format!("from {ip} (outside), to {to}");
                whole.steps.push(Stage::Name.fine(CLUSTER, parties));
                whole
            }
        };
        whole.steps.push(step);

        let ends = self.backends.iter();
        let ends = ends.filter_map(|backend| ingress(view, self.node, sender, *backend, traffic));
        whole.pod_ends.extend(ends);
        whole
    }
}

/// A pod on another node sees the `node` that the client used. A host stands for its containers.
pub(super) fn ingress(
    view: &View,
    node: &Member,
    sender: &Sender<'_>,
    backend: SocketAddr,
    traffic: Traffic,
) -> Option<PodEnd> {
    let pod = endpoint_at(view, backend.ip()).filter(|e| e.is_pod())?;
    let address_of = |host: &Member| {
        let own = host_endpoint(view, host)?;
        Some(Family::of(backend.ip()).address(&view.plan, own.ip))
    };

    let peer = match sender {
        _ if pod.node != node.id => address_of(node)?,
        Sender::Endpoint(from) => address_of(view.member(&from.node)?)?,
        Sender::Outside(ip) => *ip,
    };
    Some(PodEnd::ingress(pod, peer, at_port_of(backend, traffic)))
}
