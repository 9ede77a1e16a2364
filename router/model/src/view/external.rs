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

impl View {
    /// External endpoints whose gateway is this host.
    pub fn own_externals(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints
            .iter()
            .filter(|e| e.node == self.me && e.is_external())
    }

    /// All outside targets, including those whose gateway is down.
    pub fn outside_targets(&self) -> impl Iterator<Item = &Endpoint> {
        let is_valid = |e: &&Endpoint| {
            self.may_publish(&e.node)
                && self
                    .member(&e.node)
                    .is_some_and(|host| host.prefixes.iter().any(|net| net.contains(&e.ip)))
        };
        let away = self
            .away
            .iter()
            .map(|away| &away.endpoint)
            .filter(|e| e.is_outside());
        self.endpoints
            .iter()
            .filter(|e| e.is_outside())
            .chain(away.filter(is_valid))
    }

    /// Maps each address of an outside target that can't serve to the same target on a better
    /// gateway.
    pub fn failovers(&self) -> BTreeMap<Ipv4Addr, &Endpoint> {
        let rank = |e: &Endpoint| {
            (
                !self.answers(&e.node),
                e.target_state().failure.is_some(),
                self.is_draining(e),
            )
        };
        let all = Vec::from_iter(self.outside_targets().map(|e| (rank(e), e)));
        let impaired = all
            .iter()
            .filter(|(rank, _)| *rank != (false, false, false));
        let moves = impaired.filter_map(|(own, from)| {
            let better = all.iter().filter(|(rank, to)| {
                rank < own && self.answers(&to.node) && to.is_same_target(from)
            });
            Some((from.ip, better.min_by_key(|(rank, to)| (*rank, to.ip))?.1))
        });
        moves.collect()
    }

    /// Returns what the address is, if no outside target may have it.
    pub fn forbidden_target(&self, ip: IpAddr) -> Option<&'static str> {
        let ip = ip.to_canonical();
        let (is_link_local, is_reserved, is_of_cluster) = match ip {
            IpAddr::V4(ip) => (
                ip.is_link_local(),
                !(1..224).contains(&ip.octets()[0]),
                self.plan.range.contains(&ip),
            ),
            IpAddr::V6(ip) => (
                ip.is_unicast_link_local(),
                ip.is_unspecified() || ip.is_multicast(),
                self.plan.range6().contains(&ip),
            ),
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
        let lans = self
            .endpoints
            .iter()
            .filter(|e| e.node != self.me && e.is_lan());
        let lans = lans
            .filter_map(|e| Some((self.member(&e.node)?.number, e.subnets())))
            .filter(|(peer, _)| peer.0 != 0);
        lans.flat_map(|(peer, subnets)| subnets.iter().map(move |&net| (peer, net)))
            .collect()
    }
}
