//! Decides which service gets each port of the hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::reservations::Publisher;
use crate::layout::{ESP_UDP_PORT, VXLAN_PORT};
use crate::objects::{
    ForwardedPorts, PROJECT_LABEL, PUBLISH_LABEL, Published, Service, Span, seniority,
};
use crate::view::View;
use crate::{NodeId, Proto};

/// Published ports with their services.
pub type PublishedPorts<'a> = BTreeMap<Published, (&'a Service, ForwardedPorts)>;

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
const DEFAULT_PORT: u16 = 6783;
const SSH_PORT: u16 = 22;

/// Whether no service may publish this port of the hosts. It applies to TCP and UDP alike, so that
/// users need not remember which.
pub fn reserved(port: u16) -> Option<Reserved> {
    match port {
        SSH_PORT => Some(Reserved::Ssh),
        DEFAULT_PORT | VXLAN_PORT | ESP_UDP_PORT => Some(Reserved::Weft),
        _ => None,
    }
}

/// The first of these ports of the hosts that no service may publish.
pub fn reserved_of(span: Span) -> Option<(u16, Reserved)> {
    let ports = [SSH_PORT, DEFAULT_PORT, VXLAN_PORT, ESP_UDP_PORT].into_iter();
    let mut inside = ports.filter(|port| (span.first..=span.last).contains(port));
    inside.find_map(|port| Some((port, reserved(port)?)))
}

/// All published ports with their services. If several services publish the same one, the first one
/// by name gets it, on every node alike. Ports of single containers come last. A
/// [reserved](super::reservations) port goes only to its holder.
pub fn published(view: &View) -> PublishedPorts<'_> {
    assign(view, view.me, view.publishing())
}

/// Like [`published`], for any host. Each host prefers its own containers.
pub fn published_on<'a>(view: &'a View, node: &NodeId) -> PublishedPorts<'a> {
    if *node == view.me {
        return published(view);
    }

    let mut containers: Vec<&Service> = view.container_ports.iter().collect();
    containers.sort_by_cached_key(|service| {
        let backends = view.selected(service);
        let is_there = backends.iter().any(|e| e.node == *node);
        let since = backends.into_iter().map(seniority).min();
        let labels = [PUBLISH_LABEL, PROJECT_LABEL].map(|key| service.spec.selector.get(key));
        (!is_there, since, &service.spec.name, labels)
    });

    let created = view
        .publishing()
        .filter(|service| service.vip != view.plan.container_ports4());
    assign(view, *node, created.chain(containers))
}

/// Whether containers compete for a port, so that hosts may give it to different ones.
pub fn has_port_conflicts(view: &View) -> bool {
    if !view.reservations.is_empty() {
        return true;
    }

    let assigned = published(view);
    let mut requested = BTreeSet::new();
    for service in &view.container_ports {
        for (port, _) in service.spec.published() {
            let is_first = requested.insert(port);
            if !is_first || !assigned.contains_key(&port) {
                return true;
            }
        }
    }
    false
}

/// Gives each port of a host to the first service that requests it and may have it.
fn assign<'a>(
    view: &View,
    host: NodeId,
    services: impl Iterator<Item = &'a Service>,
) -> PublishedPorts<'a> {
    let reservations: Vec<_> = view.reservations_of(host).collect();
    let is_withheld = |service, port: &Published| {
        let mut overlapping = reservations.iter().filter(|r| r.overlaps(port));
        overlapping.any(|reservation| {
            Publisher::of(view, service, host).is_some_and(|p| p.is_kept_away_by(reservation))
        })
    };

    let mut assigned = BTreeMap::new();
    let mut ranges: Vec<Published> = Vec::new();
    for service in services {
        for (port, forwarded) in service.spec.published() {
            if reserved_of(port.span()).is_some()
                || ranges.iter().any(|range| overlap(range, &port))
                || is_withheld(service, &port)
            {
                continue;
            }

            if port.is_range() {
                ranges.push(port);
            }
            assigned.entry(port).or_insert((service, forwarded));
        }
    }
    assigned
}

fn overlap(one: &Published, other: &Published) -> bool {
    one.addr == other.addr && one.span().meets(&other.span()).is_some()
}

/// Returns the services that have some of the `wanted` ports, each with the first of these. A port
/// at all addresses meets the same port at any one of them. A single port takes precedence over
/// a range at the same address, so such a range is no holder of it.
pub fn holders_of<'a>(
    taken: &PublishedPorts<'a>,
    wanted: Published,
) -> Vec<(Published, &'a Service)> {
    let is_taken_singly = !wanted.is_range() && taken.contains_key(&wanted);
    let is_overridden =
        |ports: &Published| is_taken_singly && ports.is_range() && ports.addr == wanted.addr;

    let at_address = taken
        .iter()
        .filter(|(ports, _)| ports.shares_address(wanted.addr) && !is_overridden(ports));
    let holders = at_address.filter_map(|(ports, &(holder, _))| {
        let first = ports.span().meets(&wanted.span())?;
        Some((Published::one(ports.proto, ports.addr, first), holder))
    });
    holders.collect()
}

/// Looks up a port among published ones. Those for a specific address come before those for any,
/// and single ports before ranges.
pub fn published_at<T>(
    published: &BTreeMap<Published, T>,
    to: IpAddr,
    proto: Proto,
    port: u16,
) -> Option<&T> {
    // Ranges are sorted behind all single ports.
    let first_range = Published {
        count: 2,
        ..Published::one(Proto::Tcp, None, 0)
    };

    for addr in [Some(to), None] {
        if let Some(value) = published.get(&Published::one(proto, addr, port)) {
            return Some(value);
        }
        for (range, value) in published.range(first_range..) {
            if range.addr == addr && range.span().has(proto, port) {
                return Some(value);
            }
        }
    }
    None
}
