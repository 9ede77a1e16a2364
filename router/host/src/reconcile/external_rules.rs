//! Finds tracked flows that outlive a change of outside targets or LANs. As with services, UDP
//! flows move at once, and TCP connections stay until their gateway is gone, or is down
//! or cut off while another one works. No I/O.

use std::collections::{BTreeMap, BTreeSet};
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
    /// Targets whose gateways are neither down nor cut off from them.
    serving: BTreeSet<IpAddr>,
    /// The serving targets that have no failure, and whose gateways answer this host.
    ready: BTreeSet<IpAddr>,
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

        let mut serving = BTreeSet::new();
        let mut ready = BTreeSet::new();
        for target in view.outside_targets() {
            let addresses = Family::BOTH.map(|family| family.address(&view.plan, target.ip));
            let state = target.target_state();
            let works = state.failure.is_none();
            if !view.is_down(target) && (works || !state.is_cut_off) {
                serving.extend(addresses);
            }
            if works && view.is_within_reach(target) {
                ready.extend(addresses);
            }
        }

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
            serving,
            ready,
            translations: view.translations(),
            subnets,
        }
    }

    /// Decides for weft's namespace.
    pub(super) fn is_stale(&self, before: &Self, flow: &Tracked) -> bool {
        let to = flow.to.ip();
        let through = flow.translated_to.ip();
        match self.gateways.get(&to) {
            _ if flow.proto == Proto::Udp => has_moved(&before.gateways, &self.gateways, flow),
            Some(best) => self.ready.contains(best) && !self.serving.contains(&through),
            None => before.gateways.contains_key(&to) && !self.gateways.contains_key(&through),
        }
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const FIRST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 32, 0, 1));
    const SECOND: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 32, 0, 2));

    fn rules(gateways: &[(IpAddr, IpAddr)], serving: &[IpAddr]) -> ExternalRules {
        ExternalRules {
            gateways: gateways.iter().copied().collect(),
            serving: serving.iter().copied().collect(),
            ready: serving.iter().copied().collect(),
            ..ExternalRules::default()
        }
    }

    /// Whether connections to the first address end: through its gateway, and through the second.
    fn ended(now: &ExternalRules) -> [bool; 2] {
        let before = rules(&[(FIRST, FIRST), (SECOND, SECOND)], &[FIRST, SECOND]);
        let client = ([10, 32, 9, 9], 4000).into();
        [FIRST, SECOND].map(|through| {
            let flow = Tracked {
                proto: Proto::Tcp,
                client,
                to: (FIRST, 80).into(),
                translated_to: (through, 80).into(),
                translated_from: client,
                phase: None,
                via: weft_model::owner::Via::Host,
            };
            now.is_stale(&before, &flow)
        })
    }

    #[test]
    fn connection_ends_only_if_another_gateway_can_take_over() {
        let failed_over = [(FIRST, SECOND), (SECOND, SECOND)];
        assert_eq!(ended(&rules(&failed_over, &[SECOND])), [true, false]);
        assert_eq!(ended(&rules(&failed_over, &[])), [false, false]);

        // The first gateway is only silent or draining.
        let both = [FIRST, SECOND];
        assert_eq!(ended(&rules(&failed_over, &both)), [false, false]);
    }

    #[test]
    fn moved_connection_outlives_its_first_gateway() {
        let now = rules(&[(SECOND, SECOND)], &[SECOND]);
        assert_eq!(ended(&now), [true, false]);
    }
}
