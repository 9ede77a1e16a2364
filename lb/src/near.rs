//! Decides which backends' hosts are near, for `--prefer near`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use weft_model::NodeId;
use weft_model::host::LocalFacts;
use weft_model::objects::Endpoint;
use weft_model::view::View;

/// Time by which a near host can be behind the nearest, besides a quarter. It covers the zones of
/// a cloud's region.
const MARGIN: Duration = Duration::from_millis(3);
/// The same for a host on this host's network, unless twice the round trip is more.
const NEIGHBOUR_MARGIN: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
struct Place {
    rtt: Option<Duration>,
    /// It is this host, or on a network with it.
    is_neighbour: bool,
}

/// Returns the near ones among the hosts of these backends.
pub(crate) fn hosts(view: &View, local: &LocalFacts, backends: &[&Endpoint]) -> BTreeSet<NodeId> {
    let place = |node: NodeId| Place {
        rtt: view.distances.get(&node).copied(),
        is_neighbour: node == view.me || shares_network(view, local, node),
    };
    let nodes: BTreeSet<NodeId> = backends.iter().map(|one| one.node).collect();
    let places: Vec<Place> = nodes.iter().copied().map(place).collect();

    let judged = nodes.into_iter().zip(are_near(&places));
    judged
        .filter_map(|(node, is_near)| is_near.then_some(node))
        .collect()
}

fn are_near(places: &[Place]) -> Vec<bool> {
    let assumed = |place: &Place| place.rtt.or(place.is_neighbour.then_some(Duration::ZERO));
    let nearest = places
        .iter()
        .filter_map(assumed)
        .min()
        .unwrap_or(Duration::MAX);
    let has_close_one = nearest <= MARGIN || places.iter().any(|place| place.is_neighbour);

    let is_near = |place: &Place| match place.rtt {
        Some(rtt) if place.is_neighbour => rtt < nearest + nearest.max(NEIGHBOUR_MARGIN),
        Some(rtt) => rtt <= nearest + nearest / 4 + MARGIN,
        // In a large cluster, only traffic causes a measurement.
        None => place.is_neighbour || !has_close_one,
    };
    places.iter().map(is_near).collect()
}

/// Whether this host is on a network with the node. Addresses that both have don't count, because
/// container engines give all hosts' bridges the same one.
fn shares_network(view: &View, local: &LocalFacts, node: NodeId) -> bool {
    let theirs = view.member(&node).map(|member| member.host_addrs.iter());
    let theirs = theirs.into_iter().flatten();
    let mut theirs = theirs.filter(|ip| !local.host_addrs.contains(ip));
    theirs.any(|ip| match ip {
        IpAddr::V4(ip) => local.own_networks.iter().any(|net| net.contains(ip)),
        IpAddr::V6(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn near<const N: usize>(hosts: [(Option<u64>, bool); N]) -> Vec<bool> {
        let places = hosts.map(|(millis, is_neighbour)| Place {
            rtt: millis.map(Duration::from_millis),
            is_neighbour,
        });
        are_near(&places)
    }

    #[test]
    fn the_shortest_round_trips_are_near() {
        let other = |millis| (Some(millis), false);
        assert_eq!(near([1, 3, 12].map(other)), [true, true, false]);
        assert_eq!(near([80, 90, 160].map(other)), [true, true, false]);
    }

    #[test]
    fn a_neighbour_stays_near_unless_it_is_clearly_far() {
        let hosts = [(Some(1), false), (Some(15), true), (Some(40), true)];
        assert_eq!(near(hosts), [true, true, false]);
    }

    #[test]
    fn without_a_measurement_the_network_decides() {
        assert_eq!(near([(None, true), (None, false)]), [true, false]);
        assert_eq!(near([(Some(5), true), (None, false)]), [true, false]);
        assert_eq!(near([(None, false), (None, false)]), [true, true]);
        assert_eq!(near([(None, false), (Some(80), false)]), [true, true]);
        assert_eq!(near([(None, true), (Some(80), false)]), [true, false]);
    }
}
