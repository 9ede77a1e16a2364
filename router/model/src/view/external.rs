//! Finds external endpoints, and selects the gateway for each address of an outside target.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::View;
use crate::in_use::{InUse, User};
use crate::objects::Endpoint;
use crate::public::is_public;
use crate::{NodeId, PeerNumber};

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

    /// External endpoints of all members, including those that are down.
    pub fn externals(&self) -> impl Iterator<Item = &Endpoint> {
        let away = self.away.iter().filter(|away| !away.is_removed);
        let away = away.map(|away| &away.endpoint);
        let away = away.filter(|e| e.is_external() && self.is_authorized(e));
        self.endpoints
            .iter()
            .filter(|e| e.is_external())
            .chain(away)
    }

    /// Whether it is a WireGuard device that no host may serve.
    pub fn is_revoked(&self, endpoint: &Endpoint) -> bool {
        let key = endpoint.device_key();
        key.is_some_and(|key| self.revoked_keys.contains(&key))
    }

    /// Of outside targets with one DNS name, keeps those that the name means on `node`: the target
    /// of its own site, or else the one that was attached first. The choice does not depend on which ones work.
    pub fn keep_one_site(found: &mut Vec<&Endpoint>, node: NodeId) {
        let named = found.iter().filter(|e| e.has_chosen_name());
        let site =
            named.min_by_key(|e| (e.node != node, e.target_state().is_later, e.names.first()));
        if let Some(&site) = site {
            found.retain(|e| !e.is_namesake(site));
        }
    }

    /// Real IPv4 addresses of outside targets and LANs, which a new network must not take.
    pub fn external_addresses(&self) -> Vec<InUse> {
        let mut in_use = Vec::new();
        for endpoint in self.externals() {
            let addresses = endpoint.target_state().addresses.iter();
            let subnets = endpoint.subnets().iter().copied();
            for net in addresses.map(|ip| IpNet::from(*ip)).chain(subnets) {
                if let IpNet::V4(net) = net {
                    let by = User::External(endpoint.noun(), endpoint.called().to_string());
                    in_use.push(InUse { net, by });
                }
            }
        }
        in_use
    }

    /// Subnets of this host's LANs that are in the cluster's range, each with its LAN. Other hosts
    /// would take their machines for endpoints, so these use the LAN's address.
    pub fn own_inner_subnets(&self) -> impl Iterator<Item = (IpNet, &Endpoint)> {
        let subnets = self
            .own_externals()
            .flat_map(|lan| lan.subnets().iter().map(move |net| (*net, lan)));
        subnets.filter(|(net, _)| self.is_inner(net))
    }

    fn is_inner(&self, subnet: &IpNet) -> bool {
        IpNet::from(self.plan.range).contains(subnet)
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

    /// Returns what the address is, if no outside target may have it. A private address of
    /// another member is allowed, because that member may be at another site.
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
            IpAddr::V4(ip) => self.claims(ip),
            IpAddr::V6(ip) => self.plan.range6().contains(&ip),
        };
        let is_own = self.me().is_some_and(|me| me.host_addrs.contains(&ip));
        let is_of_member = is_public(ip) && self.is_member_address(ip);

        let reasons = [
            (ip.is_loopback(), "a loopback address"),
            (is_link_local, "a link-local address"),
            (is_reserved, "no address of a single machine"),
            (is_of_cluster, "in a network of the cluster's range"),
            (METADATA.contains(&ip), "a cloud's metadata service"),
            (is_own || is_of_member, "a member's own address"),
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

    /// The LAN that a user probably means by this address: this host's comes first. For a real
    /// connection, see [`Addresses::owner`](crate::owner::Addresses::owner).
    pub fn lan_at(&self, ip: IpAddr) -> Option<&Endpoint> {
        let lans = self
            .endpoints
            .iter()
            .filter(|e| e.subnets().iter().any(|net| net.contains(&ip)));
        lans.min_by_key(|e| e.node != self.me)
    }

    /// Subnets whose machines enter through peers.
    pub fn lans_of_peers(&self) -> Vec<(PeerNumber, IpNet)> {
        let mut subnets = Vec::new();
        for lan in self.endpoints.iter().filter(|e| e.is_lan()) {
            if lan.node != self.me
                && let Some(gateway) = self.member(&lan.node)
                && gateway.number.0 != 0
            {
                let outer = lan.subnets().iter().filter(|net| !self.is_inner(net));
                subnets.extend(outer.map(|&net| (gateway.number, net)));
            }
        }
        subnets
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{External, Member, NetworkView, TargetState};
    use crate::{AddressPlan, ClusterId, EndpointId, Label};

    fn target(node: u8, name: &str, target: &str) -> Endpoint {
        let ip = [10, 32, 0, node].into();
        let mut endpoint = Endpoint::new(EndpointId([node; 8]), NodeId([node; 32]), ip);
        endpoint.names = vec![Label::parse(name).unwrap()];
        endpoint.set_external(Some(&External::Outside(target.parse().unwrap())));
        endpoint
    }

    fn view() -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        View::empty(NodeId([1; 32]), cluster, plan)
    }

    #[test]
    fn targets_are_the_same_by_first_name_or_by_dns_name() {
        let berlin = target(1, "nas-berlin", "nas.lan");
        assert!(!berlin.is_same_target(&target(2, "nas-paris", "nas.lan")));
        assert!(berlin.is_same_target(&target(2, "nas-lan", "nas.lan")));
        assert!(berlin.is_same_target(&target(2, "nas-berlin", "nas.example")));
        assert!(berlin.is_same_target(&target(2, "nas-berlin", "192.168.1.5")));

        let by_address = target(1, "a", "192.168.1.5");
        assert!(!by_address.is_same_target(&target(2, "b", "192.168.1.5")));
    }

    #[test]
    fn shared_dns_name_means_the_own_site_or_the_first() {
        let paris = target(1, "nas-paris", "nas.lan");
        let berlin = target(2, "nas-berlin", "nas.lan");
        for (node, meant) in [(1, &paris), (2, &berlin), (3, &berlin)] {
            let mut found = vec![&paris, &berlin];
            View::keep_one_site(&mut found, NodeId([node; 32]));
            assert_eq!(found, [meant]);
        }

        let mut later = berlin.clone();
        later.set_target_state(&TargetState {
            is_later: true,
            ..TargetState::default()
        });
        let mut found = vec![&later, &paris];
        View::keep_one_site(&mut found, NodeId([3; 32]));
        assert_eq!(found, [&paris]);
    }

    #[test]
    fn only_claimed_addresses_and_unique_ones_of_members_are_forbidden() {
        let mut view = view();
        let [private, public, unclaimed]: [IpAddr; 3] =
            ["192.168.1.5", "192.0.2.5", "10.40.0.5"].map(|ip| ip.parse().unwrap());
        let mut far = Member::new(NodeId([2; 32]), Label::parse("far").unwrap());
        far.host_addrs = vec![private, public];
        view.members.push(far);

        assert_eq!(view.forbidden_target(private), None);
        assert_eq!(view.forbidden_target(unclaimed), None);
        assert!(view.forbidden_target(public).is_some());

        let block = "10.40.0.0/20".parse().unwrap();
        let network = NetworkView::new(Label::parse("blue").unwrap(), block);
        view.networks.push(network);
        assert!(view.forbidden_target(unclaimed).is_some());
    }
}
