//! Applies a host's firewall to a client that arrives at a published port from outside.

use std::net::IpAddr;

use weft_host::address_owner::host_endpoint;
use weft_host::publish::Publisher;
use weft_model::objects::Span;
use weft_model::ports::firewall::Access;
use weft_model::reach::Traffic;
use weft_model::view::{View, node_name};
use weft_model::{EndpointId, NodeId, Proto};

use super::fault::Fault;
use super::parties::Sender;
use super::stage::Stage;
use super::trace::Trace;

#[derive(Debug)]
pub(super) struct Arrival {
    node: NodeId,
    address: IpAddr,
    port: Span,
    /// The port's host, if no member is the real client.
    tester: Option<EndpointId>,
}

impl Arrival {
    /// `by` is the host with the published port. The datagrams of other hosts arrive from outside too.
    pub(super) fn of(
        view: &View,
        sender: &Sender<'_>,
        by: Option<NodeId>,
        address: IpAddr,
        traffic: Traffic,
    ) -> Option<Self> {
        let (node, Traffic::Port(proto, port)) = (by?, traffic) else {
            return None;
        };
        let member = view.member(&node)?;
        let tester = match sender {
            Sender::Outside(_) => Some(host_endpoint(view, member)?.id),
            Sender::Endpoint(from) if from.node != node && proto == Proto::Udp => None,
            Sender::Endpoint(_) => return None,
        };

        let is_public = view.member_addresses().contains_key(&address);
        is_public.then(|| Self {
            node,
            address,
            port: Span::new(proto, port, 1),
            tester,
        })
    }
}

/// Ends the trace if the firewall closes the port. If it admits only some clients, the port's host
/// tests the rest of the path, because another host need not be among them.
pub(super) async fn apply(publisher: &Publisher, view: &View, trace: &mut Trace) {
    let Some(arrival) = trace.arrival.take() else {
        return;
    };
    let verdict = publisher.verdict_on(view, arrival.node, arrival.address, arrival.port);
    let host = node_name(view, &arrival.node).to_string();
    let Some(verdict) = verdict.await else {
        trace.limiting_host = arrival.tester.map(|_| host);
        return;
    };

    let access = match arrival.address {
        IpAddr::V4(_) => verdict.ipv4,
        IpAddr::V6(_) => verdict.ipv6,
    };
    match (access, arrival.tester, trace.queries.first_mut()) {
        (Some(Access::Closed), ..) => {
            let fault = Fault::HostFirewall {
                port: arrival.port.to_string(),
                host: host.clone(),
                advice: verdict.advice(),
            };
            trace.steps.push(fault.at(Stage::Kernel, &host));
            trace.queries.clear();
        }
        (Some(Access::Limited | Access::Unknown), Some(tester), Some(begins)) => {
            (begins.node, begins.check.endpoint) = (arrival.node, tester);
            trace.limiting_host = Some(host);
        }
        _ => {}
    }
}
