//! Finds tracked flows that outlive a change of outside targets or LANs. As with services, UDP
//! flows move at once, and TCP connections stay until their endpoint is gone. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::Proto;
use weft_model::host::Tracked;
use weft_model::nftables::Family;
use weft_model::view::View;

#[derive(Default, PartialEq, Eq)]
pub(super) struct ExternalRules {
    /// For each cluster address of an outside target, the one that new connections go to.
    gateways: BTreeMap<IpAddr, IpAddr>,
    translations: BTreeMap<IpAddr, IpAddr>,
    /// Subnets of this host's LANs, and the cluster's ranges.
    subnets: Vec<(IpNet, IpNet)>,
}

impl ExternalRules {
    pub(super) fn of(view: &View) -> Self {
        let failovers = view.failovers();
        let gateways = view.outside_targets().flat_map(|from| {
            let to = failovers.get(&from.ip).unwrap_or(&from);
            Family::BOTH.map(|family| {
                (
                    family.address(&view.plan, from.ip),
                    family.address(&view.plan, to.ip),
                )
            })
        });

        let mut subnets = Vec::new();
        for &subnet in view.own_externals().flat_map(|e| e.subnets()) {
            let range = match subnet {
                IpNet::V4(_) => view.plan.range.into(),
                IpNet::V6(_) => view.plan.range6().into(),
            };
            subnets.push((subnet, range));
        }

        Self {
            gateways: gateways.collect(),
            translations: view.translations(),
            subnets,
        }
    }

    /// Decides for weft's namespace.
    pub(super) fn is_stale(&self, before: &Self, flow: &Tracked) -> bool {
        has_moved(&before.gateways, &self.gateways, flow)
    }

    pub(super) fn is_stale_on_host(&self, before: &Self, flow: &Tracked) -> bool {
        has_moved(&before.translations, &self.translations, flow)
            || (before.admits_from_lan(flow) && !self.admits_from_lan(flow))
    }

    fn admits_from_lan(&self, flow: &Tracked) -> bool {
        self.subnets.iter().any(|(subnet, range)| {
            subnet.contains(&flow.client.ip()) && range.contains(&flow.to.ip())
        })
    }
}

fn has_moved(
    before: &BTreeMap<IpAddr, IpAddr>,
    now: &BTreeMap<IpAddr, IpAddr>,
    flow: &Tracked,
) -> bool {
    match now.get(&flow.to.ip()) {
        Some(to) => flow.proto == Proto::Udp && *to != flow.translated_to.ip(),
        None => before.contains_key(&flow.to.ip()),
    }
}
