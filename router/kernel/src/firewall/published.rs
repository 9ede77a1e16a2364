//! Makes the rules that protect a port on Docker's bridge protect a published port, too.
//!
//! * Docker serves IPv6 clients of a default bridge from a socket, so the rules for incoming
//!   traffic decide. weft forwards these clients, and applies the same decision itself ([`Limit`]).
//! * Rules for forwarded traffic see the container's port. weft translates to a port of a virtual
//!   IP, which can have another number. Such packets are *renumbered* while they pass these rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_model::Proto;

use super::Packet;
use super::needs::{Device, Forwarded, Needs, uplinks};
use super::packet::OTHER_DEVICE;
use super::ranges::Ranges;
use super::table::{Hook, Table, bases, fates};

/// The rules that weft's own table needs because of the host's firewall.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Protection {
    /// The first entrance that matches a packet decides.
    pub(crate) entrances: Vec<Entrance>,
    /// Limits for all devices, where packets can't be renumbered.
    pub(crate) limits: Vec<Limit>,
    /// The containers' port for a port of a virtual IP.
    pub(crate) renumbered: BTreeMap<(Proto, IpAddr, u16), u16>,
}

/// The limits for IPv6 clients that arrive at a device and address. `None` matches all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entrance {
    pub(crate) device: Option<Device>,
    pub(crate) address: Option<IpAddr>,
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

/// The ports that rules name. Ports between the same bounds are evaluated only once.
pub(super) struct NamedPorts {
    named: BTreeSet<Ranges>,
    bounds: BTreeSet<u128>,
}

impl NamedPorts {
    pub(super) fn at(tables: &[Table], hook: Hook) -> Self {
        let mut named = BTreeSet::new();
        for is_v6 in [false, true] {
            let packet = match hook {
                Hook::Forward => Packet {
                    is_translated: true,
                    ..Packet::to_cluster(None, is_v6)
                },
                _ => Packet {
                    is_v6,
                    ..Packet::default()
                },
            };
            for (table, base) in bases(tables, hook, is_v6) {
                let rules = table.rules.reachable(&base.name, &packet);
                named.extend(rules.into_iter().flat_map(|found| found.ports));
            }
        }

        let ranges = named.iter().flat_map(Ranges::iter);
        let bounds = ranges
            .flat_map(|(first, last)| [first, last + 1])
            .chain([0, 1 << 16])
            .collect();
        Self { named, bounds }
    }

    /// Returns the lowest port of the range that all rules treat like this port.
    pub(super) fn class(&self, port: u16) -> u128 {
        self.bounds
            .range(..=u128::from(port))
            .next_back()
            .copied()
            .unwrap_or(0)
    }

    fn classes(&self) -> impl Iterator<Item = Ranges> + '_ {
        let pairs = self.bounds.iter().zip(self.bounds.iter().skip(1));
        pairs.map(|(first, next)| Ranges::between(*first, next - 1))
    }

    fn distinguish(&self, one: u16, other: u16) -> bool {
        self.named
            .iter()
            .any(|ports| ports.contains(one.into()) != ports.contains(other.into()))
    }
}

impl Forwarded {
    /// Returns a client's first packet after the translation, with this destination port.
    pub(super) fn packet(&self, from: Option<&Device>, port: u16) -> Packet {
        Packet {
            from_index: from.map(|device| device.index),
            destination: Some(self.vip),
            port: Some((self.published.proto.number(), port)),
            original_port: Some(self.published.first),
            is_translated: true,
            ..Packet::to_cluster(from.map(|device| &*device.name), self.vip.is_ipv6())
        }
    }

    fn key(&self) -> (Proto, IpAddr, u16) {
        (self.published.proto, self.vip, self.vip_port)
    }

    fn ports(&self) -> (u128, u128) {
        (self.published.first.into(), self.published.last.into())
    }
}

/// Returns the packet of an IPv6 client to a socket of the host.
pub(super) fn to_socket(
    device: Option<&Device>,
    address: Option<IpAddr>,
    proto: Proto,
    port: u16,
) -> Packet {
    Packet {
        from: Some(
            device
                .map_or(OTHER_DEVICE, |device| &device.name)
                .to_owned(),
        ),
        from_index: Some(device.map_or(0, |device| device.index)),
        is_v6: true,
        destination: address,
        port: Some((proto.number(), port)),
        original_port: Some(port),
        ..Packet::default()
    }
}

fn admitted(tables: &[Table], hook: Hook, packet: &Packet) -> Ranges {
    let fates = fates(tables, hook, packet).into_iter();
    fates.fold(Ranges::all(), |clients, (_, fate)| {
        clients.intersection(&fate.admitted())
    })
}

impl Protection {
    pub(crate) fn of(tables: &[Table], needs: &Needs, devices: &[Device]) -> Self {
        let mut protection = Self {
            entrances: entrances(tables, needs, devices),
            ..Self::default()
        };

        let named = NamedPorts::at(tables, Hook::Forward);
        let uplink = uplinks(devices)[0];
        for port in &needs.published {
            if !named.distinguish(port.vip_port, port.target) {
                continue;
            }

            let as_translated = port.packet(uplink, port.vip_port);
            let clients = admitted(tables, Hook::Forward, &port.packet(uplink, port.target));
            let strangers = admitted(tables, Hook::Forward, &as_translated).without(&clients);
            let is_denied = fates(tables, Hook::Forward, &as_translated)
                .iter()
                .any(|(_, fate)| fate.has_specific_drop());

            // A stricter rule against the virtual IP's own port stays in force.
            if needs.changes_packets && !(is_denied && strangers.is_empty()) {
                protection.renumbered.insert(port.key(), port.target);
            } else if !strangers.is_empty() {
                protection.limits.push(Limit {
                    is_v6: port.vip.is_ipv6(),
                    proto: port.published.proto,
                    ports: [port.ports()].into_iter().collect(),
                    clients,
                });
            }
        }
        protection
    }

    /// Returns the destination port that rules for forwarded traffic see.
    pub(super) fn seen_port(&self, port: &Forwarded) -> u16 {
        *self.renumbered.get(&port.key()).unwrap_or(&port.vip_port)
    }
}

/// Returns the entrances whose limits differ from those of the more general entrance after them.
fn entrances(tables: &[Table], needs: &Needs, devices: &[Device]) -> Vec<Entrance> {
    let named = NamedPorts::at(tables, Hook::Input);
    let mut groups = Vec::new();
    for proto in [Proto::Tcp, Proto::Udp] {
        let ports = needs
            .published
            .iter()
            .filter(|port| port.vip.is_ipv6() && port.published.proto == proto);
        let ports: Ranges = ports.map(Forwarded::ports).collect();
        groups.extend(
            named
                .classes()
                .map(|class| (proto, class.intersection(&ports))),
        );
    }

    let entrance = |device: Option<&Device>, address| {
        let limits = groups.iter().filter_map(|(proto, ports)| {
            let (port, _) = ports.iter().next()?;
            let clients = admitted(
                tables,
                Hook::Input,
                &to_socket(device, address, *proto, port as u16),
            );
            (clients != Ranges::all()).then(|| Limit {
                is_v6: true,
                proto: *proto,
                ports: ports.clone(),
                clients,
            })
        });
        Entrance {
            device: device.cloned(),
            address,
            limits: limits.collect(),
        }
    };

    let mut found = Vec::new();
    let general = entrance(None, None);
    for device in devices {
        let of_device = entrance(Some(device), None);
        let addresses = device
            .addresses
            .iter()
            .map(|net| net.addr())
            .filter(IpAddr::is_ipv6);
        let at_addresses = addresses.map(|address| entrance(Some(device), Some(address)));
        found.extend(at_addresses.filter(|entrance| entrance.limits != of_device.limits));
        if of_device.limits != general.limits {
            found.push(of_device);
        }
    }
    if !general.limits.is_empty() {
        found.push(general);
    }
    found
}
