//! Connections that were permitted when they began and no longer are.

use std::net::IpAddr;

use crate::host::Tracked;
use crate::outside::Outside;
use crate::reach::{Closed, Traffic, reach_with, to_container};
use crate::view::View;

/// What the policies of a view refuse.
pub struct Refusals<'a> {
    view: &'a View,
    outside: &'a Outside,
}

impl<'a> Refusals<'a> {
    /// `outside` must have all addresses that clients may have connected to by name, also former
    /// ones.
    pub fn new(view: &'a View, outside: &'a Outside) -> Self {
        Self { view, outside }
    }

    /// Whether a policy refuses this connection of a container.
    pub fn contains(&self, flow: &Tracked) -> bool {
        let view = self.view;
        let container = |ip: IpAddr| {
            let endpoint = view.endpoint_at(view.overlay_ip(ip)?);
            endpoint.filter(|e| e.is_workload())
        };
        // The host filters each packet of a LAN to the virtual IP of a published service.
        let is_published = || {
            view.publishing()
                .any(|service| Some(service.vip) == view.overlay_ip(flow.to.ip()))
        };
        let lan = || {
            view.client_at(flow.client.ip())
                .filter(|e| e.is_lan() && !is_published())
        };
        let Some(from) = container(flow.client.ip()).or_else(lan) else {
            return false;
        };
        let (to, port) = (flow.translated_to.ip(), flow.translated_to.port());
        let traffic = Traffic::Port(flow.proto, port);
        if let Some(to) = container(to) {
            return match to_container(view, from, to, traffic) {
                // Services connect open networks.
                Err(Closed::OtherNetwork { .. }) => {
                    flow.to == flow.translated_to
                        || view
                            .outside_targets()
                            .any(|e| Some(e.ip) == view.overlay_ip(flow.to.ip()))
                }
                decision => decision.is_err(),
            };
        }
        let is_concerned = view.closed_network(from.ip).is_some() || view.is_member_address(to);
        is_concerned
            && matches!(
                reach_with(view, self.outside, from.ip.into(), to, traffic),
                Err(Closed::Policy { .. } | Closed::Internal { .. })
            )
    }
}
