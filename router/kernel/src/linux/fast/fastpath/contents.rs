//! Contents of the fast path's maps, as keys and values. A change of one container changes one
//! element.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::{FastCounters, ProgramConfig};
use crate::filter::fastpath::program::{HomeValue, OwnerValue, RouteValue, VethValue};
use crate::filter::fastpath::{Allowed, Backend, Owner};

/// Values by prefix. Device indices are keys too: four bytes, like an address.
pub(super) type Elements = BTreeMap<Ipv4Net, Vec<u8>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// Common prefix of all IPv6 addresses. Without it, IPv6 takes the slow path.
    pub(super) ula: Option<[u8; 6]>,
    /// [`VethValue`] by the index of the veth.
    pub(super) veths: Elements,
    /// [`HomeValue`] by the address of the container.
    pub(super) homes: Elements,
    /// [`RouteValue`] by the prefix of the destination.
    pub(super) routes: Elements,
    /// By carrier, [`OwnerValue`] by the prefix of the source.
    pub(super) owners: BTreeMap<&'static str, Elements>,
    /// Targets that virtual IPs were translated to. Their packets take the slow path.
    pub(super) translated: BTreeSet<Backend>,
    /// Connections that policy rules allow, if any network has a policy.
    pub(super) allowed: Option<BTreeSet<Allowed>>,
}

impl Contents {
    pub(super) fn of(config: &ProgramConfig, counters: &FastCounters) -> Self {
        let plan = &config.plan;
        let routes = plan.routes.iter().filter_map(|(net, route)| {
            let value = RouteValue {
                owner: counted(&route.owner, counters),
                device: *config.devices.get(route.carrier)?,
                mac: plan.carriers.get(route.carrier)?.mac,
                mtu: route.mtu,
            };
            Some((*net, value.bytes()))
        });

        let owners = plan.carriers.iter().map(|(carrier, segment)| {
            let owners = segment.owners.iter();
            let owners = owners.map(|(net, owner)| (*net, counted(owner, counters).bytes()));
            (*carrier, owners.collect())
        });

        let homes = present_veths(config)
            .map(|(device, veth)| (veth.ip.into(), HomeValue { device, veth }.bytes()));
        let veths = present_veths(config)
            .map(|(device, veth)| (Ipv4Addr::from(device.to_ne_bytes()).into(), veth.bytes()));

        Self {
            ula: plan.ula,
            veths: veths.collect(),
            homes: homes.collect(),
            routes: routes.collect(),
            owners: owners.collect(),
            translated: plan.memory.translated.clone(),
            allowed: plan.allowed.clone(),
        }
    }

    /// `None` while there are none, so that programs need no lookup.
    pub(super) fn translated(&self) -> Option<&BTreeSet<Backend>> {
        Some(&self.translated).filter(|translated| !translated.is_empty())
    }

    /// Returns the elements that hold both before and after a change to `next`. During the change,
    /// all other packets take the slow path.
    ///
    /// Programs accept a packet if two elements have the same network number. Each plan assigns
    /// these numbers again, but two elements that are unchanged share a network in both plans or in
    /// neither.
    pub(super) fn common(&self, next: &Self) -> Self {
        let owners = self.owners.iter().map(|(carrier, owners)| {
            let next = next.owners.get(carrier);
            (
                *carrier,
                next.map_or_else(Elements::new, |next| both(owners, next)),
            )
        });

        Self {
            ula: self.ula.filter(|ula| next.ula == Some(*ula)),
            veths: both(&self.veths, &next.veths),
            homes: both(&self.homes, &next.homes),
            routes: both(&self.routes, &next.routes),
            owners: owners.collect(),
            translated: &self.translated | &next.translated,
            allowed: match (&self.allowed, &next.allowed) {
                (Some(allowed), Some(next)) => Some(allowed & next),
                // Networks without a policy need none.
                (None, None) => None,
                _ => Some(BTreeSet::new()),
            },
        }
    }
}

fn both(one: &Elements, other: &Elements) -> Elements {
    let same = one
        .iter()
        .filter(|(key, value)| other.get(key) == Some(value));
    same.map(|(key, value)| (*key, value.clone())).collect()
}

fn present_veths(
    ProgramConfig { plan, devices }: &ProgramConfig,
) -> impl Iterator<Item = (u32, VethValue)> {
    let veths = plan.veths.iter();
    veths.filter_map(|(name, veth)| Some((*devices.get(name)?, *veth)))
}

fn counted(owner: &Owner, counters: &FastCounters) -> OwnerValue {
    OwnerValue {
        mac: owner.mac,
        place: owner.place,
        counter: counters.index_of(owner.mac),
    }
}
