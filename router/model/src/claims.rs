//! Determines which addresses of its range a cluster claims: its networks and virtual IPs.
//!
//! The rest of the range is free for other uses. Hosts may have machines, bridges and tunnels
//! there, and reach them as if there were no cluster. For IPv6 the question doesn't arise, because
//! the cluster's prefix is random ([`AddressPlan::range6`]).

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::AddressPlan;
use crate::view::View;

/// Networks that every cluster with this plan claims from the beginning.
pub fn from_the_start(plan: &AddressPlan) -> [Ipv4Net; 2] {
    [plan.default_network(), plan.vips()]
}

/// Networks that this cluster claims, sorted, without overlaps, and in as few prefixes as possible.
pub fn claimed(view: &View) -> Vec<Ipv4Net> {
    let networks = view.networks.iter().flat_map(|network| network.blocks());
    let blocks: Vec<Ipv4Net> = from_the_start(&view.plan)
        .into_iter()
        .chain(networks)
        .collect();
    let blocks = Ipv4Net::aggregate(&blocks);

    // Endpoints whose network was removed on the other side of a split keep their addresses.
    let left_over = view.endpoints.iter().map(|endpoint| endpoint.ip);
    let left_over: Vec<Ipv4Net> = left_over
        .filter(|ip| !holds(&blocks, *ip))
        .map(Ipv4Net::from)
        .collect();
    if left_over.is_empty() {
        return blocks;
    }
    Ipv4Net::aggregate(&[blocks, left_over].concat())
}

/// Whether one of these sorted, separate prefixes contains the address.
pub fn holds(claimed: &[Ipv4Net], ip: Ipv4Addr) -> bool {
    containing(claimed, ip).is_some()
}

fn containing(claimed: &[Ipv4Net], ip: Ipv4Addr) -> Option<&Ipv4Net> {
    let behind = claimed.partition_point(|net| net.network() <= ip);
    claimed[..behind].last().filter(|net| net.contains(&ip))
}

/// Whether one of these sorted, separate prefixes contains the whole of `net`.
pub fn cover(claimed: &[Ipv4Net], net: &Ipv4Net) -> bool {
    containing(claimed, net.network()).is_some_and(|claim| claim.contains(net))
}

/// The claimed parts of a prefix.
pub fn within(claimed: &[Ipv4Net], net: Ipv4Net) -> Vec<Ipv4Net> {
    if cover(claimed, &net) {
        return vec![net];
    }

    let begin = claimed.partition_point(|claim| claim.network() < net.network());
    let inside = claimed[begin..].iter().copied();
    inside.take_while(|claim| net.contains(claim)).collect()
}

/// Networks that a host routes to the cluster: the claimed ones without networks in which the host
/// has an address, so that it still reaches its neighbours there. `own` has each network with the
/// host's address. A wide network whose address is outside doesn't count.
pub fn beside(claimed: &[Ipv4Net], own: &[Ipv4Net]) -> Vec<Ipv4Net> {
    let mut left = claimed.to_vec();
    for own in own.iter().filter(|own| holds(claimed, own.addr())) {
        let own = own.trunc();
        left = left.iter().flat_map(|net| without(*net, &own)).collect();
    }
    left
}

/// The rest of a prefix without another one, in order.
fn without(net: Ipv4Net, hole: &Ipv4Net) -> Vec<Ipv4Net> {
    if hole.contains(&net) {
        return Vec::new();
    }
    if !net.contains(hole) {
        return vec![net];
    }

    // A single address has no hole, so this ends.
    let halves = net.subnets(net.prefix_len() + 1).into_iter().flatten();
    halves.flat_map(|half| without(half, hole)).collect()
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;

    use super::*;
    use crate::objects::{Endpoint, EndpointKind, NetworkView};
    use crate::{ClusterId, EndpointId, Label, NodeId};

    fn view(networks: &[&str]) -> View {
        let cluster = ClusterId([7; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let network =
            |net: &&str| NetworkView::new(Label::parse("blue").unwrap(), net.parse().unwrap());
        View {
            networks: networks.iter().map(network).collect(),
            ..View::empty(NodeId([1; 32]), cluster, plan)
        }
    }

    fn texts(view: &View) -> Vec<String> {
        claimed(view).iter().map(Ipv4Net::to_string).collect()
    }

    #[test]
    fn existing_networks_and_virtual_ips_are_claimed() {
        assert_eq!(texts(&view(&[])), ["10.32.0.0/16", "10.47.0.0/16"]);
        let with_blue = texts(&view(&["10.32.0.0/16", "10.40.16.0/20"]));
        assert_eq!(with_blue, ["10.32.0.0/16", "10.40.16.0/20", "10.47.0.0/16"]);
    }

    #[test]
    fn adjacent_networks_are_one_claim() {
        let blocks = [
            "10.40.0.0/20",
            "10.40.16.0/20",
            "10.40.32.0/19",
            "10.40.0.0/20",
        ];
        assert_eq!(
            texts(&view(&blocks)),
            ["10.32.0.0/16", "10.40.0.0/18", "10.47.0.0/16"]
        );
    }

    #[test]
    fn an_endpoint_whose_network_is_gone_keeps_its_address() {
        let mut view = view(&[]);
        let endpoint = |ip: [u8; 4]| Endpoint {
            id: EndpointId([ip[3]; 8]),
            node: NodeId([2; 32]),
            kind: EndpointKind::Container,
            names: vec![],
            network: Label::parse("blue").unwrap(),
            ip: ip.into(),
            labels: Default::default(),
            is_spare: false,
        };
        view.endpoints = vec![endpoint([10, 32, 0, 2]), endpoint([10, 41, 0, 2])];
        assert_eq!(
            texts(&view),
            ["10.32.0.0/16", "10.41.0.2/32", "10.47.0.0/16"]
        );
    }

    /// Networks in a range small enough to test each address.
    fn nets() -> impl Strategy<Value = Vec<Ipv4Net>> {
        let net = |(last, len): (u8, u8)| Ipv4Net::new_assert([10, 0, 0, last].into(), len);
        prop::collection::vec((any::<u8>(), 25u8..=32).prop_map(net), 0..9)
    }

    fn has(nets: &[Ipv4Net], ip: Ipv4Addr) -> bool {
        nets.iter().any(|net| net.contains(&ip))
    }

    proptest! {
        #[test]
        fn all_functions_agree_on_each_address(
            claims in nets(), own in nets(), part in nets(),
        ) {
            let claimed = Ipv4Net::aggregate(&claims);
            let led = beside(&claimed, &own);
            prop_assert!(led.windows(2).all(|two| two[0].broadcast() < two[1].network()));
            let parts: Vec<_> = part.iter().map(|net| (net, within(&claimed, *net))).collect();
            for ip in (0..=255).map(|last| Ipv4Addr::new(10, 0, 0, last)) {
                let is_claimed = has(&claims, ip);
                prop_assert_eq!(holds(&claimed, ip), is_claimed);
                let is_own = own.iter().any(|net| has(&claims, net.addr()) && net.contains(&ip));
                prop_assert_eq!(has(&led, ip), is_claimed && !is_own);
                for (net, inside) in &parts {
                    prop_assert_eq!(has(inside, ip), is_claimed && net.contains(&ip));
                }
            }
        }
    }
}
