//! Caches the receivers of each flow, because finding them takes a search through all endpoints.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use weft_kernel::UnmatchedFlow;
use weft_model::isolation::Isolation;
use weft_model::multicast::{Destination, receivers};
use weft_model::nftables::Family;
use weft_model::objects::{Endpoint, PolicyMode};
use weft_model::reach::Traffic;
use weft_model::view::View;
use weft_model::{EndpointId, NetworkName, NodeId};

use super::packet::Packet;

/// Most flows that are remembered, and most groups that are counted.
const MAX_ENTRIES: usize = 4096;
/// Most fragmented packets whose port is remembered.
const MAX_FRAGMENTED: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    sender: Ipv4Addr,
    to: Destination,
    is_ipv6: bool,
    /// Set only if a network has a policy, or pods may have one.
    traffic: Option<Traffic>,
}

/// Receivers of a flow.
#[derive(Debug)]
pub struct Route {
    /// Containers on this host.
    pub here: Vec<EndpointId>,
    /// Other hosts with receivers.
    pub hosts: Vec<NodeId>,
    /// Packets to the group.
    packets: Arc<AtomicU64>,
}

/// A route for a packet.
pub struct Found {
    pub route: Arc<Route>,
    /// Policy rules had to be searched for it.
    pub(super) is_costly: bool,
    /// Flows that no policy rule allows. Empty for a cached route.
    pub unmatched: Vec<UnmatchedFlow>,
}

#[derive(Debug, Default)]
pub struct Routes {
    /// Revision of the view for which `known` is valid.
    revision: u64,
    /// The rules of pods for which `known` is valid.
    isolation: Option<Arc<Isolation>>,
    known: BTreeMap<Flow, Arc<Route>>,
    /// Traffic of fragmented packets, by sender and ID. Only their first fragment has a port.
    fragmented: VecDeque<((Ipv4Addr, u32), Option<Traffic>)>,
    packets: BTreeMap<(NetworkName, IpAddr), Arc<AtomicU64>>,
}

impl Routes {
    /// Returns the receivers of a packet, and counts it. `None` if its sender is unknown.
    pub fn find(
        &mut self,
        view: &View,
        isolation: Option<Arc<Isolation>>,
        sender: Ipv4Addr,
        packet: &Packet<'_>,
    ) -> Option<Found> {
        let is_current = self.revision == view.revision
            && self.isolation.as_ref().map(Arc::as_ptr) == isolation.as_ref().map(Arc::as_ptr);
        if !is_current || self.known.len() >= MAX_ENTRIES {
            self.revision = view.revision;
            self.isolation = isolation;
            self.known.clear();
        }

        let has_policy = view.networks.iter().any(|n| n.policy != PolicyMode::Off);
        let traffic = if has_policy || self.isolation.is_some() {
            self.traffic(sender, packet)
        } else {
            None
        };
        let to = Destination::of(&view.plan, packet.from, packet.to)?;
        let flow = Flow {
            sender,
            to,
            is_ipv6: packet.to.is_ipv6(),
            traffic,
        };

        let found = match self.known.get(&flow) {
            Some(route) => Found {
                route: route.clone(),
                is_costly: false,
                unmatched: Vec::new(),
            },
            None => {
                let from = view.endpoint_at(sender)?;
                let found = self.route_to(view, from, flow);
                self.known.insert(flow, found.route.clone());
                found
            }
        };
        found.route.packets.fetch_add(1, Ordering::Relaxed);
        Some(found)
    }

    fn traffic(&mut self, sender: Ipv4Addr, packet: &Packet<'_>) -> Option<Traffic> {
        let Some(fragment) = packet.fragment else {
            return packet.traffic();
        };

        let id = (sender, fragment.id);
        if fragment.is_first {
            self.fragmented.truncate(MAX_FRAGMENTED - 1);
            self.fragmented.push_front((id, packet.traffic()));
        }
        let mut known = self.fragmented.iter();
        known.find(|(known, _)| *known == id)?.1
    }

    fn route_to(&mut self, view: &View, from: &Endpoint, flow: Flow) -> Found {
        let Flow { to, traffic, .. } = flow;
        if self.packets.len() >= MAX_ENTRIES {
            self.packets.clear();
        }
        let packets = match to {
            Destination::Group(group) => {
                let counted = (from.network.clone(), group);
                self.packets.entry(counted).or_default().clone()
            }
            Destination::Neighbour(_) => Arc::default(),
        };

        let mut route = Route {
            here: Vec::new(),
            hosts: Vec::new(),
            packets,
        };
        let mut receivers = receivers(view, from, to, traffic);
        if let Some(isolation) = &self.isolation {
            let family = if flow.is_ipv6 { Family::V6 } else { Family::V4 };
            receivers.isolate(view, isolation, from, family, traffic);
        }
        for receiver in receivers.reached {
            if receiver.node == view.me {
                route.here.push(receiver.id);
            } else if !route.hosts.contains(&receiver.node) {
                route.hosts.push(receiver.node);
            }
        }

        let mut unmatched = Vec::new();
        if let Some(Traffic::Port(proto, port)) = traffic {
            for to in receivers.unmatched {
                unmatched.push(UnmatchedFlow {
                    from: from.ip.into(),
                    to: to.ip.into(),
                    proto,
                    port,
                });
            }
        }

        Found {
            route: Arc::new(route),
            is_costly: traffic.is_some(),
            unmatched,
        }
    }

    /// Number of packets to each group.
    pub fn packets(&self) -> BTreeMap<(NetworkName, IpAddr), u64> {
        let packets = self.packets.iter();
        packets
            .map(|(group, count)| (group.clone(), count.load(Ordering::Relaxed)))
            .collect()
    }
}
