//! Decides which service gets each port of the hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::layout::{ESP_UDP_PORT, VXLAN_PORT};
use crate::objects::{ForwardedPorts, PROJECT_LABEL, PUBLISH_LABEL, Published, Service, Span};
use crate::view::View;
use crate::{NodeId, Proto};

/// Published ports with their services.
pub type Places<'a> = BTreeMap<Published, (&'a Service, ForwardedPorts)>;

/// Why a port of the hosts can't be published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reserved {
    /// It is SSH's port. Publishing it would lock administrators out.
    Ssh,
    /// weft uses it.
    Weft,
}

/// Default port of nodes (`weft up --port`).
const USUAL_PORT: u16 = 6783;

/// Whether no service may publish this port of the hosts. It applies to TCP and UDP alike, so that
/// users need not remember which.
pub fn reserved(port: u16) -> Option<Reserved> {
    match port {
        22 => Some(Reserved::Ssh),
        USUAL_PORT | VXLAN_PORT | ESP_UDP_PORT => Some(Reserved::Weft),
        _ => None,
    }
}

/// The first of these ports of the hosts that no service may publish.
pub fn reserved_of(span: Span) -> Option<(u16, Reserved)> {
    let ports = [22, USUAL_PORT, VXLAN_PORT, ESP_UDP_PORT].into_iter();
    let mut inside = ports.filter(|port| (span.first..=span.last).contains(port));
    inside.find_map(|port| Some((port, reserved(port)?)))
}

/// All published ports with their services. If several services publish the same one, the first one
/// by name gets it, on every node alike. Ports of single containers come last.
pub fn published(view: &View) -> Places<'_> {
    assign(view.publishing())
}

/// The same on any host. Each host prefers its own containers.
pub fn published_on<'a>(view: &'a View, node: &NodeId) -> Places<'a> {
    if *node == view.me {
        return published(view);
    }
    let mut containers: Vec<&Service> = view.container_ports.iter().collect();
    containers.sort_by_cached_key(|service| {
        let is_there = view.selected(service).iter().any(|e| e.node == *node);
        let labels = [PUBLISH_LABEL, PROJECT_LABEL].map(|key| service.spec.selector.get(key));
        (!is_there, &service.spec.name, labels)
    });
    let is_created = |service: &&Service| service.vip != view.plan.container_ports4();
    assign(view.publishing().filter(is_created).chain(containers))
}

/// Whether containers compete for a port, so that hosts may give it to different ones.
pub fn has_rivals(view: &View) -> bool {
    let places = published(view);
    let mut seen = BTreeSet::new();
    let services = view.container_ports.iter();
    let mut wanted = services.flat_map(|service| service.spec.published());
    wanted.any(|(place, _)| !seen.insert(place) || !places.contains_key(&place))
}

fn assign<'a>(services: impl Iterator<Item = &'a Service>) -> Places<'a> {
    let mut places = BTreeMap::new();
    let mut ranges: Vec<Published> = Vec::new();
    for service in services {
        for (place, forwarded) in service.spec.published() {
            let span = place.span();
            let meets = |first: &Published| first.addr == place.addr && meets(first, span);
            if reserved_of(span).is_none() && !ranges.iter().any(meets) {
                ranges.extend(place.is_range().then_some(place));
                places.entry(place).or_insert((service, forwarded));
            }
        }
    }
    places
}

fn meets(place: &Published, span: Span) -> bool {
    place.span().meets(&span).is_some()
}

/// Looks up a port among published ones. Those for a specific address come before those for any,
/// and single ports before ranges.
pub fn published_at<T>(
    places: &BTreeMap<Published, T>,
    to: IpAddr,
    proto: Proto,
    port: u16,
) -> Option<&T> {
    // Ranges are sorted behind all single ports.
    let ranges = || {
        let first = Published {
            count: 2,
            ..Published::one(Proto::Tcp, None, 0)
        };
        places.range(first..)
    };
    let by = |addr| {
        let single = places.get(&Published::one(proto, addr, port));
        single.or_else(|| {
            let is_it = |place: &Published| place.addr == addr && place.span().has(proto, port);
            ranges().find_map(|(place, found)| is_it(place).then_some(found))
        })
    };
    by(Some(to)).or_else(|| by(None))
}
