//! Finds external endpoints, and selects the gateway for each address of an outside target.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::View;
use crate::PeerNumber;
use crate::objects::Endpoint;

/// Metadata services that are not link-local: of Alibaba Cloud, Azure, Oracle Cloud, AWS, Google
/// Cloud and Akamai.
const METADATA: [IpAddr; 6] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1)),
];

/// Reasons against a gateway of an outside target, the gravest first. The smallest value is best.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Impairment {
    is_silent: bool,
    has_failure: bool,
    is_draining: bool,
}

impl View {
    /// External endpoints whose gateway is this host.
    pub fn own_externals(&self) -> impl Iterator<Item = &Endpoint> {
        self.own_endpoints().filter(|e| e.is_external())
    }

    /// All outside targets, including those whose gateway is down.
    pub fn outside_targets(&self) -> impl Iterator<Item = &Endpoint> {
        let present = self.endpoints.iter().filter(|e| e.is_outside());
        let away = self.away.iter().map(|away| &away.endpoint);
        present.chain(away.filter(|e| e.is_outside() && self.is_authorized(e)))
    }

    /// Whether the target's gateway may publish, and owns the address. The core has checked that
    /// only for endpoints that are not away.
    fn is_authorized(&self, target: &Endpoint) -> bool {
        self.may_publish(&target.node)
            && self
                .member(&target.node)
                .is_some_and(|host| host.prefixes.iter().any(|net| net.contains(&target.ip)))
    }

    /// Maps each address of an outside target that can't serve to the same target on a better
    /// gateway.
    pub fn failovers(&self) -> BTreeMap<Ipv4Addr, &Endpoint> {
        let targets: Vec<_> = self
            .outside_targets()
            .map(|target| (self.impairment(target), target))
            .collect();

        let mut failovers = BTreeMap::new();
        for (own, from) in &targets {
            if *own == Impairment::default() {
                continue;
            }
            let best = targets
                .iter()
                .filter(|(other, to)| other < own && !other.is_silent && to.is_same_target(from))
                .min_by_key(|(other, to)| (*other, to.ip));
            if let Some((_, to)) = best {
                failovers.insert(from.ip, *to);
            }
        }
        failovers
    }

    fn impairment(&self, target: &Endpoint) -> Impairment {
        Impairment {
            is_silent: !self.answers(&target.node),
            has_failure: target.target_state().failure.is_some(),
            is_draining: self.is_draining(target),
        }
    }

    /// Returns what the address is, if no outside target may have it.
    pub fn forbidden_target(&self, ip: IpAddr) -> Option<&'static str> {
        let ip = ip.to_canonical();
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_reserved = match ip {
            IpAddr::V4(ip) => !(1..224).contains(&ip.octets()[0]),
            IpAddr::V6(ip) => ip.is_unspecified() || ip.is_multicast(),
        };
        let is_of_cluster = match ip {
            IpAddr::V4(ip) => self.plan.range.contains(&ip),
            IpAddr::V6(ip) => self.plan.range6().contains(&ip),
        };

        let reasons = [
            (ip.is_loopback(), "a loopback address"),
            (is_link_local, "a link-local address"),
            (is_reserved, "no address of a single machine"),
            (is_of_cluster, "in the cluster's range"),
            (METADATA.contains(&ip), "a cloud's metadata service"),
            (self.is_member_address(ip), "a member's own address"),
        ];
        reasons
            .into_iter()
            .find_map(|(applies, reason)| applies.then_some(reason))
    }

    /// Maps the cluster addresses of this host's outside targets to their real ones. There is no
    /// translation between IP versions.
    pub fn translations(&self) -> BTreeMap<IpAddr, IpAddr> {
        let mut translations = BTreeMap::new();
        for target in self.own_externals() {
            for &real in &target.target_state().addresses {
                if self.forbidden_target(real).is_some() {
                    continue;
                }
                let in_cluster = match real {
                    IpAddr::V4(_) => target.ip.into(),
                    IpAddr::V6(_) => self.plan.v6(target.ip).into(),
                };
                translations.insert(in_cluster, real);
            }
        }
        translations
    }

    /// The LAN with this machine. Two sites may use the same subnet, so this host's comes first.
    pub fn lan_at(&self, ip: IpAddr) -> Option<&Endpoint> {
        let lans = self
            .endpoints
            .iter()
            .filter(|e| e.subnets().iter().any(|net| net.contains(&ip)));
        lans.min_by_key(|e| e.node != self.me)
    }

    /// The endpoint that has this address, or the LAN of this host that contains it.
    pub fn client_at(&self, ip: IpAddr) -> Option<&Endpoint> {
        match self.overlay_ip(ip) {
            Some(ip) => self.endpoint_at(ip),
            None => self
                .own_externals()
                .find(|e| e.subnets().iter().any(|net| net.contains(&ip))),
        }
    }

    /// Subnets whose machines enter through peers.
    pub fn lans_of_peers(&self) -> Vec<(PeerNumber, IpNet)> {
        let mut subnets = Vec::new();
        for lan in self.endpoints.iter().filter(|e| e.is_lan()) {
            if lan.node != self.me
                && let Some(gateway) = self.member(&lan.node)
                && gateway.number.0 != 0
            {
                subnets.extend(lan.subnets().iter().map(|&net| (gateway.number, net)));
            }
        }
        subnets
    }
}
