//! Connections that were permitted when they began and no longer are.

use crate::host::Tracked;
use crate::objects::Endpoint;
use crate::outside::Outside;
use crate::owner::{Addresses, Owner, Via};
use crate::reach::{Closed, Traffic, reach_with, to_container};
use crate::view::View;

/// Connections that the policies of a view refuse.
pub struct Refusals<'a> {
    all: Addresses<'a>,
    outside: &'a Outside,
}

impl<'a> Refusals<'a> {
    /// `outside` must have all addresses that clients may have connected to by name, also former
    /// ones.
    pub fn new(view: &'a View, outside: &'a Outside) -> Self {
        let all = Addresses::of(view);
        Self { all, outside }
    }

    /// Whether a policy refuses this connection of a container or a host.
    pub fn contains(&self, flow: &Tracked) -> bool {
        let view = self.all.view;
        let Some(from) = self.client_of(flow) else {
            return false;
        };

        let to = flow.translated_to.ip();
        let traffic = Traffic::Port(flow.proto, flow.translated_to.port());
        let server = self.all.owner(to, Via::Host).server();
        if let Some(to) = server.filter(|server| server.is_workload()) {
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
            && from.is_workload()
            && matches!(
                reach_with(view, self.outside, from.ip.into(), to, traffic),
                Err(Closed::Policy { .. } | Closed::Internal { .. })
            )
    }

    /// Returns the client, if this host can decide about its connection.
    fn client_of(&self, flow: &Tracked) -> Option<&'a Endpoint> {
        let view = self.all.view;
        match self.all.owner(flow.client.ip(), flow.via) {
            Owner::Endpoint(client) => Some(client),
            // Other hosts can't tell a LAN's machine from a client of a published port. For the
            // virtual IP of a published service, the gateway's host filters each packet.
            Owner::Lan(lan) if lan.node == view.me => {
                let vip = view.overlay_ip(flow.to.ip());
                let is_published = view.publishing().any(|service| Some(service.vip) == vip);
                (!is_published).then_some(lan)
            }
            _ => None,
        }
    }
}
