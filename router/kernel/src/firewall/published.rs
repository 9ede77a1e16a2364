//! Makes the rules for forwarded traffic that protect a port on Docker's bridge protect a published
//! port, too.
//!
//! * Rules for forwarded traffic see the container's port. weft translates to a port of a virtual
//!   IP, which can have another number. Such packets are *renumbered* while they pass these rules.
//! * Until Docker starts, no packet reaches `DOCKER-USER`. weft can't link that chain in
//!   iptables-legacy, so it applies the chain's decision itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_model::Proto;
use weft_model::objects::Span;

use super::Packet;
use super::needs::{Device, Forwarded, Needs};
use super::openings::unlinked_docker_user;
use super::packet::OTHER_DEVICE;
use super::ranges::{Ranges, aligned, bytes_of};
use super::table::{Hook, Table, bases, fates};

/// The rules that weft's own table needs because of the host's firewall.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Protection {
    /// Limits from rules for forwarded traffic that name the port that the kernel does not show.
    pub(crate) forward: Vec<Entrance>,
    /// Limits from the chain `DOCKER-USER` of iptables-legacy, while Docker has not linked it.
    pub(crate) docker_user: Vec<Entrance>,
    /// The containers' port for a port of a virtual IP.
    pub(crate) renumbered: BTreeMap<(Proto, IpAddr, u16), u16>,
}

/// The limits for clients that arrive at a device. `None` matches all, and the first match
/// decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entrance {
    pub(crate) device: Option<Device>,
    pub(crate) limits: Vec<Limit>,
}

/// Published ports that only some clients can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Limit {
    pub(crate) is_v6: bool,
    pub(crate) proto: Proto,
    pub(crate) ports: Ranges,
    pub(crate) clients: Ranges,
}

/// The ports and destinations that rules name. Packets that no rule distinguishes are evaluated
/// only once.
#[derive(Clone, Default)]
pub(super) struct Named {
    ports: BTreeSet<Ranges>,
    port_bounds: BTreeSet<u128>,
    address_bounds: BTreeSet<u128>,
}

/// Equal for published ports that all rules treat alike.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class {
    is_v6: bool,
    proto: Proto,
    vip: u128,
    ports: [u16; 3],
}

/// Returns the values at which one of the ranges begins or has ended.
fn bounds(named: &BTreeSet<Ranges>) -> BTreeSet<u128> {
    let ranges = named.iter().flat_map(Ranges::iter);
    ranges
        .flat_map(|(first, last)| [first, last.saturating_add(1)])
        .collect()
}

fn lower_bound(bounds: &BTreeSet<u128>, value: u128) -> u128 {
    bounds.range(..=value).next_back().copied().unwrap_or(0)
}

impl Named {
    pub(super) fn at(tables: &[Table], hook: Hook) -> Self {
        let packet = match hook {
            Hook::Forward => Packet {
                is_translated: true,
                ..Packet::to_cluster(None, false)
            },
            _ => Packet::default(),
        };
        Self::for_packets(tables, hook, &packet)
    }

    /// Includes the rules for traffic that is forwarded to other devices than `weft0`.
    pub(super) fn for_any_device(tables: &[Table]) -> Self {
        let packet = Packet {
            is_translated: true,
            ..Packet::default()
        };
        Self::for_packets(tables, Hook::Forward, &packet)
    }

    fn for_packets(tables: &[Table], hook: Hook, like: &Packet) -> Self {
        let mut ports = BTreeSet::new();
        let mut destinations = BTreeSet::new();
        for is_v6 in [false, true] {
            let packet = Packet {
                is_v6,
                ..like.clone()
            };
            for (table, base) in bases(tables, hook, is_v6) {
                for found in table.rules.reachable(&base.name, &packet) {
                    ports.extend(found.ports);
                    destinations.extend(found.destinations);
                }
            }
        }
        Self {
            port_bounds: bounds(&ports),
            address_bounds: bounds(&destinations),
            ports,
        }
    }

    pub(super) fn class(&self, port: &Forwarded) -> Class {
        let ports = [port.published.first, port.vip_port, port.target];
        Class {
            is_v6: port.vip.is_ipv6(),
            proto: port.published.proto,
            vip: self.address_class(port.vip),
            ports: ports.map(|port| self.port_class(port)),
        }
    }

    fn address_class(&self, address: IpAddr) -> u128 {
        lower_bound(&self.address_bounds, aligned(&bytes_of(address)))
    }

    /// Splits ports into the parts that rules distinguish.
    pub(super) fn parts(&self, ports: Span) -> Vec<Span> {
        let inner = u128::from(ports.first) + 1..u128::from(ports.last) + 1;
        let mut parts = vec![ports];
        for first in self.port_bounds.range(inner).map(|bound| *bound as u16) {
            if let Some(previous) = parts.last_mut() {
                previous.last = first - 1;
            }
            parts.push(Span { first, ..ports });
        }
        parts
    }

    /// Returns a number that is equal for ports that all rules treat alike.
    pub(super) fn port_class(&self, port: u16) -> u16 {
        lower_bound(&self.port_bounds, port.into()) as u16
    }

    /// Also distinguishes these ports from their neighbours.
    pub(super) fn add_bounds(&mut self, all: impl Iterator<Item = Span>) {
        let bounds = all.flat_map(|ports| [u128::from(ports.first), u128::from(ports.last) + 1]);
        self.port_bounds.extend(bounds);
    }

    /// Like [`Self::parts`], for a published port or range.
    pub(super) fn split(&self, port: &Forwarded) -> Vec<Forwarded> {
        let parts = self.parts(port.published).into_iter();
        parts.map(|ports| port.part(ports)).collect()
    }

    /// Groups ports by their class. Returns one port of each class, and the numbers of all.
    pub(super) fn groups<'a>(
        &self,
        ports: impl Iterator<Item = &'a Forwarded>,
    ) -> Vec<(Forwarded, Ranges)> {
        let mut groups = BTreeMap::new();
        for part in ports.flat_map(|port| self.split(port)) {
            let numbers = part.ports();
            let (_, all) = groups
                .entry(self.class(&part))
                .or_insert((part, Vec::new()));
            all.push(numbers);
        }
        groups
            .into_values()
            .map(|(port, all)| (port, all.into_iter().collect()))
            .collect()
    }

    pub(super) fn distinguish(&self, one: u16, other: u16) -> bool {
        self.ports
            .iter()
            .any(|ports| ports.contains(one.into()) != ports.contains(other.into()))
    }
}

/// A client's first packet after the translation. The client must pass in both forms.
pub(super) struct Forms {
    /// The packet that the kernel shows to the rules.
    pub(super) seen: Packet,
    /// The packet for which weft applies the rules itself.
    pub(super) applied: Packet,
}

impl Forwarded {
    /// Returns the part with these published ports.
    #[must_use]
    pub fn part(&self, published: Span) -> Self {
        let nth = published.first - self.published.first;
        Self {
            published,
            vip_port: self.vip_port + nth,
            target: self.target + nth,
            ..*self
        }
    }

    pub(super) fn forms(&self, from: Option<&Device>, needs: &Needs) -> Forms {
        let packet = |port, alias| Packet {
            from_index: Some(from.map_or(0, |device| device.index)),
            destination: Some(self.vip),
            port: Some((self.published.proto.number(), port)),
            alias,
            original_port: Some(self.published.first),
            is_translated: true,
            ..Packet::to_cluster(
                Some(from.map_or(OTHER_DEVICE, |device| &device.name)),
                self.vip.is_ipv6(),
            )
        };
        if needs.changes_packets {
            // Renumbering must not void a rule against the virtual IP's own port.
            Forms {
                seen: packet(self.target, None),
                applied: packet(self.target, Some(self.vip_port)),
            }
        } else {
            Forms {
                seen: packet(self.vip_port, None),
                applied: packet(self.target, None),
            }
        }
    }

    fn key(&self) -> (Proto, IpAddr, u16) {
        (self.published.proto, self.vip, self.vip_port)
    }

    fn ports(&self) -> (u128, u128) {
        (self.published.first.into(), self.published.last.into())
    }
}

pub(super) fn admitted(tables: &[Table], hook: Hook, packet: &Packet) -> Ranges {
    let fates = fates(tables, hook, packet).into_iter();
    fates.fold(Ranges::all(), |clients, (_, fate)| {
        clients.intersection(&fate.admitted())
    })
}

/// Whether a port's packets can meet a condition that weft can't read. It can name the port, as a
/// concatenation or an ipset does.
fn meets_opaque_rule(tables: &[Table], needs: &Needs, port: &Forwarded) -> bool {
    let packet = Packet {
        from: None,
        from_index: None,
        ..port.forms(None, needs).seen
    };
    bases(tables, Hook::Forward, packet.is_v6)
        .flat_map(|(table, base)| table.rules.reachable(&base.name, &packet))
        .any(|found| found.is_opaque || found.has_exemptions)
}

impl Protection {
    pub(crate) fn of(tables: &[Table], needs: &Needs, devices: &[Device]) -> Self {
        if tables.is_empty() {
            return Self::default();
        }

        let named = Named::at(tables, Hook::Forward);
        let mut by_class = BTreeMap::new();
        let mut moved = Vec::new();
        let mut renumbered = BTreeMap::new();
        for port in needs.published.iter().filter(|p| p.vip_port != p.target) {
            let (is_distinguished, is_opaque) =
                *by_class.entry(named.class(port)).or_insert_with(|| {
                    let is_distinguished = named.distinguish(port.vip_port, port.target);
                    (is_distinguished, meets_opaque_rule(tables, needs, port))
                });
            if is_distinguished {
                moved.push(port);
            }
            if needs.changes_packets && (is_distinguished || is_opaque) {
                renumbered.insert(port.key(), port.target);
            }
        }

        let groups = named.groups(moved.into_iter());
        let forward = entrances(devices, |device| {
            limits(&groups, |port| {
                let Forms { seen, applied } = port.forms(device, needs);
                let clients = admitted(tables, Hook::Forward, &applied);
                let strangers = admitted(tables, Hook::Forward, &seen).without(&clients);
                strangers.complement()
            })
        });

        Self {
            forward,
            docker_user: docker_user_entrances(tables, needs, devices),
            renumbered,
        }
    }
}

fn docker_user_entrances(tables: &[Table], needs: &Needs, devices: &[Device]) -> Vec<Entrance> {
    let legacy = tables.iter().filter(|table| table.is_legacy);
    let unlinked = legacy.filter_map(|table| {
        Some(Table {
            bases: vec![unlinked_docker_user(&table.rules)?],
            ..table.clone()
        })
    });
    let unlinked: Vec<Table> = unlinked.collect();
    if unlinked.is_empty() {
        return Vec::new();
    }

    let groups = Named::at(&unlinked, Hook::Forward).groups(needs.published.iter());
    entrances(devices, |device| {
        limits(&groups, |port| {
            admitted(&unlinked, Hook::Forward, &port.forms(device, needs).applied)
        })
    })
}

/// Returns one limit for all ports that admit the same clients.
fn limits(groups: &[(Forwarded, Ranges)], clients: impl Fn(&Forwarded) -> Ranges) -> Vec<Limit> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (port, numbers) in groups {
        let key = (port.vip.is_ipv6(), port.published.proto, clients(port));
        found.entry(key).or_default().extend(numbers.iter());
    }

    let limits = found
        .into_iter()
        .map(|((is_v6, proto, clients), ports)| Limit {
            is_v6,
            proto,
            ports: ports.into_iter().collect(),
            clients,
        });
    limits
        .filter(|limit| limit.clients != Ranges::all())
        .collect()
}

/// Returns the entrances whose limits differ from the general ones, and then these.
fn entrances(devices: &[Device], limits: impl Fn(Option<&Device>) -> Vec<Limit>) -> Vec<Entrance> {
    let entrance = |device: Option<&Device>| Entrance {
        device: device.cloned(),
        limits: limits(device),
    };

    let general = entrance(None);
    let cards = devices.iter().filter(|device| !device.is_loopback);
    let mut found: Vec<_> = cards.map(Some).map(entrance).collect();
    found.retain(|own| own.limits != general.limits);
    found.push(general);
    found.pop_if(|last| last.limits.is_empty());
    found
}
