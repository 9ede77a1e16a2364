//! Connections that were permitted when they began and no longer are.

use std::net::IpAddr;

use crate::host::Tracked;
use crate::objects::Endpoint;
use crate::outside::Outside;
use crate::reach::{Closed, Traffic, reach_with, to_container};
use crate::view::View;

/// Connections that the policies of a view refuse.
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
        let client = self.workload_at(flow.client.ip());
        let Some(from) = client.or_else(|| self.lan_of(flow)) else {
            return false;
        };

        let to = flow.translated_to.ip();
        let traffic = Traffic::Port(flow.proto, flow.translated_to.port());
        if let Some(to) = self.workload_at(to) {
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

    fn workload_at(&self, ip: IpAddr) -> Option<&'a Endpoint> {
        let endpoint = self.view.endpoint_at(self.view.overlay_ip(ip)?);
        endpoint.filter(|endpoint| endpoint.is_workload())
    }

    /// Returns the client's LAN. `None` for the virtual IP of a published service, because the host
    /// filters each packet of a LAN to that address.
    fn lan_of(&self, flow: &Tracked) -> Option<&'a Endpoint> {
        let view = self.view;
        let lan = view.client_at(flow.client.ip()).filter(|e| e.is_lan())?;

        let vip = view.overlay_ip(flow.to.ip());
        let is_published = view.publishing().any(|service| Some(service.vip) == vip);
        if is_published { None } else { Some(lan) }
    }
}
