//! Finds the UDP flows that NetworkPolicy refuses, as `weft_kernel::filter::netns_isolation` and
//! `host_isolation` do. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use weft_model::host::Tracked;
use weft_model::isolation::{Direction, Isolation, Port};
use weft_model::objects::Endpoint;
use weft_model::owner::{Addresses, Owner, Via};
use weft_model::view::View;

pub(super) struct RefusedFlows<'a> {
    all: Addresses<'a>,
    isolation: &'a Isolation,
    /// A decision searches all endpoints, and most flows differ only in their source ports.
    decided: BTreeMap<(Ipv4Addr, Direction, IpAddr, Port), bool>,
}

impl<'a> RefusedFlows<'a> {
    pub(super) fn new(view: &'a View, isolation: &'a Isolation) -> Self {
        Self {
            all: Addresses::of(view),
            isolation,
            decided: BTreeMap::new(),
        }
    }

    /// Decides for weft's namespace.
    pub(super) fn contains(&mut self, flow: &Tracked) -> bool {
        let client = self.all.owner(flow.client.ip(), flow.via);
        let server = self.all.owner(flow.translated_to.ip(), Via::Host);
        let is_from_node = matches!(client, Owner::Endpoint(e) if e.is_host() && self.is_own(e));
        if client == server || (is_from_node && flow.to == flow.translated_to) {
            return false;
        }

        // The host and the name server decide about other destinations.
        let is_to_endpoint = server.server().is_some();
        self.refuses(server, Direction::Ingress, flow)
            || (is_to_endpoint && self.refuses(client, Direction::Egress, flow))
    }

    /// Decides for the host, which checks only flows with the outside.
    pub(super) fn contains_on_host(&mut self, flow: &Tracked) -> bool {
        let view = self.all.view;
        let client = self.all.owner(flow.client.ip(), Via::Host);
        let server = self.all.owner(flow.translated_to.ip(), Via::Host);
        let is_outside = |ip| view.overlay_ip(ip).is_none();

        let own = view.me().map(|me| &me.host_addrs);
        let is_from_node = own.is_some_and(|own| own.contains(&flow.client.ip()));
        let enters = is_outside(flow.client.ip()) && !is_from_node;
        (enters && self.refuses(server, Direction::Ingress, flow))
            || (is_outside(flow.translated_to.ip())
                && self.refuses(client, Direction::Egress, flow))
    }

    fn is_own(&self, endpoint: &Endpoint) -> bool {
        endpoint.node == self.all.view.me
    }

    /// Whether this end of the flow is a pod of this host, and its rules refuse the flow.
    fn refuses(&mut self, end: Owner<'_>, direction: Direction, flow: &Tracked) -> bool {
        let pod = match end {
            Owner::Endpoint(pod) if self.is_own(pod) => pod,
            _ => return false,
        };
        let peer = match direction {
            Direction::Ingress => flow.client.ip(),
            Direction::Egress => flow.translated_to.ip(),
        };
        let port = Port {
            transport: flow.proto.into(),
            number: flow.translated_to.port(),
        };

        let view = self.all.view;
        let decision = self.decided.entry((pod.ip, direction, peer, port));
        !*decision.or_insert_with(|| {
            self.isolation
                .allows(view, pod, direction, peer, Some(port))
        })
    }
}
