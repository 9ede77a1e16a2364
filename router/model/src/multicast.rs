//! Decides which containers get a packet that the kernel's routing does not forward: to a multicast
//! group, the broadcast address or a link-local address. Also has the rows of `weft multicast ls`.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::isolation::{Direction, Isolation, Port};
use crate::layout::container_at;
use crate::nftables::Family;
use crate::objects::{Endpoint, PolicyMode, Role, is_group};
use crate::reach::{Traffic, admitted};
use crate::view::View;
use crate::{AddressPlan, Label, NetworkName};

/// Containers that a packet is for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receivers<'a> {
    /// Containers that get the packet.
    pub reached: Vec<&'a Endpoint>,
    /// Containers that no policy rule allows to get it, if the network has a policy. They get it
    /// unless the policy is enforced.
    pub unmatched: Vec<&'a Endpoint>,
}

impl Receivers<'_> {
    /// Applies the rules of this host's pods. Another host hands a packet to all of its receivers,
    /// so it gets the packet only if the sender may reach them all.
    pub fn isolate(
        &mut self,
        view: &View,
        isolation: &Isolation,
        from: &Endpoint,
        family: Family,
        traffic: Option<Traffic>,
    ) {
        let port = traffic.and_then(Port::of);
        let allows = |pod: &Endpoint, direction: Direction, peer: &Endpoint| {
            let peer = family.address(&view.plan, peer.ip);
            pod.node != view.me || isolation.allows(view, pod, direction, peer, port)
        };

        let (mut reached, refused): (Vec<&Endpoint>, Vec<&Endpoint>) =
            self.reached.iter().partition(|to| {
                allows(from, Direction::Egress, to) && allows(to, Direction::Ingress, from)
            });
        reached
            .retain(|to| to.node == view.me || refused.iter().all(|other| other.node != to.node));
        self.reached = reached;
    }
}

/// Destination of a packet that is distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    Group(IpAddr),
    /// The container with this address.
    Neighbour(Ipv4Addr),
}

/// Finds the receivers of a packet. `traffic` is `None` for other protocols than UDP, TCP and echo
/// requests: policies have no rules for them.
pub fn receivers<'a>(
    view: &'a View,
    from: &Endpoint,
    to: Destination,
    traffic: Option<Traffic>,
) -> Receivers<'a> {
    let mut receivers = Receivers::default();
    let network = view.network(from.network.as_str());
    let Some(network) = network.filter(|network| network.multicast) else {
        return receivers;
    };

    let addressed = match to {
        Destination::Neighbour(ip) => view.endpoint_at(ip).into_iter().collect(),
        Destination::Group(group) => view.members_of(group),
    };
    for other in addressed {
        if !has_multicast(other) || other.network != from.network || other.id == from.id {
            continue;
        }

        let has_rule = network.policy == PolicyMode::Off
            || traffic.is_some_and(|traffic| admitted(view, from, other, traffic).is_some());
        if !has_rule {
            receivers.unmatched.push(other);
        }

        let is_allowed = has_rule || !network.enforces();
        if is_allowed {
            receivers.reached.push(other);
        }
    }
    receivers
}

impl Destination {
    /// Returns the destination of a packet with these addresses. `None` if the kernel routes it. It
    /// must not route packets with a link-local address (RFC 4291 §2.5.6).
    pub fn of(plan: &AddressPlan, from: IpAddr, to: IpAddr) -> Option<Self> {
        if is_group(to) {
            return Some(Self::Group(to));
        }
        let (IpAddr::V6(from), IpAddr::V6(to)) = (from, to) else {
            return None;
        };

        match container_at(to) {
            Some(ip) => Some(Self::Neighbour(ip)),
            None if from.is_unicast_link_local() => plan.v4_of(to).map(Self::Neighbour),
            None => None,
        }
    }
}

/// Containers of a network.
pub fn containers<'a>(
    view: &'a View,
    network: &'a NetworkName,
) -> impl Iterator<Item = &'a Endpoint> {
    let endpoints = view.endpoints.iter();
    endpoints.filter(move |e| has_multicast(e) && e.network == *network)
}

#[deny(clippy::wildcard_enum_match_arm)]
fn has_multicast(endpoint: &Endpoint) -> bool {
    match endpoint.role() {
        Role::Container => true,
        Role::Host | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => false,
    }
}

/// A group in a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRow {
    pub network: NetworkName,
    /// Address of the group. `*` for containers with so many groups that they get the packets of
    /// all.
    pub group: String,
    /// Containers that have joined it, on all hosts.
    pub members: Vec<GroupMember>,
    /// Packets to the group that this host's containers sent or got.
    pub packets: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupMember {
    pub name: Label,
    /// Name of its host.
    pub node: Label,
}

/// A container of this host that sends more multicast than it may.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MulticastExcess {
    pub name: Label,
    /// Packets that were dropped.
    pub dropped: u64,
}

/// Answer of `weft multicast ls`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MulticastView {
    pub groups: Vec<GroupRow>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excess: Vec<MulticastExcess>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{GROUPS_LABEL, NetworkView, default_network};
    use crate::{ClusterId, EndpointId, NodeId, Proto};

    const ME: NodeId = NodeId([1; 32]);
    const MDNS: Traffic = Traffic::Port(Proto::Udp, 5353);

    fn view() -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(ME, cluster, plan);
        let network = |name: &str, net: &str| {
            NetworkView::new(Label::parse(name).unwrap(), net.parse().unwrap())
        };
        view.networks = vec![
            network("default", "10.32.0.0/16"),
            network("blue", "10.33.0.0/20"),
        ];
        for (name, network, node, groups) in [
            ("from", "default", ME, ""),
            ("joined", "default", ME, "224.0.0.251"),
            ("other", "default", ME, "239.1.2.3"),
            ("blue", "blue", ME, "224.0.0.251"),
        ] {
            let number = view.endpoints.len() as u8 + 1;
            let ip = [10, if network == "blue" { 33 } else { 32 }, 0, number].into();
            let mut endpoint = Endpoint::new(EndpointId([number; 8]), node, ip);
            endpoint.names = vec![Label::parse(name).unwrap()];
            endpoint.network = Label::parse(network).unwrap();
            endpoint
                .labels
                .insert(GROUPS_LABEL.to_owned(), groups.to_owned());
            view.endpoints.push(endpoint);
        }
        view
    }

    fn names(view: &View, group: &str, traffic: Option<Traffic>) -> Vec<String> {
        let from = &view.endpoints[0];
        let to = Destination::Group(group.parse().unwrap());
        let found = receivers(view, from, to, traffic);
        found
            .reached
            .iter()
            .map(|to| to.called().to_string())
            .collect()
    }

    #[test]
    fn the_index_finds_the_same_members() {
        let mut view = view();
        view.endpoints[2]
            .labels
            .insert(GROUPS_LABEL.to_owned(), "*".to_owned());
        let scanned = |view: &View, group: &str| names(view, group, None);
        let mut indexed = view.clone();
        indexed.selection = crate::view::Selection::stored();
        for group in [
            "224.0.0.251",
            "239.1.2.3",
            "239.9.9.9",
            "255.255.255.255",
            "ff02::1",
        ] {
            assert_eq!(scanned(&view, group), scanned(&indexed, group), "{group}");
        }
        for endpoint in &view.endpoints {
            assert_eq!(indexed.endpoint_at(endpoint.ip), Some(endpoint));
        }
    }

    #[test]
    fn members_of_the_same_network_get_a_packet() {
        let mut view = view();
        assert_eq!(names(&view, "224.0.0.251", Some(MDNS)), ["joined"]);
        assert_eq!(names(&view, "255.255.255.255", None), ["joined", "other"]);
        view.networks[0].multicast = false;
        assert!(names(&view, "224.0.0.251", Some(MDNS)).is_empty());
    }

    #[test]
    fn packets_with_a_link_local_address_are_for_one_container() {
        let view = view();
        let (plan, own) = (&view.plan, Ipv4Addr::new(10, 32, 0, 2));
        let link_local = IpAddr::from(crate::layout::container_link_local(own));
        let (global, other) = (plan.v6(own).into(), plan.v6([10, 32, 0, 1].into()).into());
        let neighbour = Some(Destination::Neighbour(own));
        assert_eq!(Destination::of(plan, other, link_local), neighbour);
        assert_eq!(Destination::of(plan, link_local, global), neighbour);
        assert_eq!(Destination::of(plan, other, global), None, "it is routed");
        assert_eq!(Destination::of(plan, own.into(), own.into()), None);
        let outside = "2001:db8::1".parse().unwrap();
        assert_eq!(Destination::of(plan, link_local, outside), None);
    }

    #[test]
    fn an_enforced_policy_limits_groups_like_other_traffic() {
        let mut view = view();
        view.networks[0].policy = PolicyMode::Enforce;
        assert_eq!(view.networks[0].name, default_network());
        assert!(names(&view, "224.0.0.251", Some(MDNS)).is_empty());
        view.rules = vec![crate::objects::Rule {
            from: "from".parse().unwrap(),
            to: "joined:5353/udp".parse().unwrap(),
        }];
        assert_eq!(names(&view, "224.0.0.251", Some(MDNS)), ["joined"]);
        let other = Traffic::Port(Proto::Udp, 5354);
        assert!(names(&view, "224.0.0.251", Some(other)).is_empty());
        assert!(names(&view, "224.0.0.251", None).is_empty());
    }
}
