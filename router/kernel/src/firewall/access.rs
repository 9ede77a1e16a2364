//! Predicts which outside clients reach a published port. Apart from exceptions, no packet depends
//! on the result.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use weft_model::objects::Span;
use weft_model::ports::exceptions::Defaults;
use weft_model::ports::firewall::{Access, Place, Restriction, Verdict};
use weft_model::shell::ShellCommand;

use super::Packet;
use super::advice::{BootFiles, Traffic};
use super::bridges::is_of_engine;
use super::evaluate::{Checks, Dropped};
use super::needs::{Device, Forwarded, Input, Needs, uplinks};
use super::published::{Forms, Named};
use super::ranges::Ranges;
use super::table::{Hook, Table, TableFamily, bases};

/// The host's firewall at one moment.
#[derive(Clone, Debug, Default)]
pub struct Firewall {
    pub(crate) tables: Arc<[Table]>,
    pub(crate) devices: Vec<Device>,
    pub(crate) needs: Needs,
    /// Tables of iptables-legacy whose rules can't be read.
    pub(crate) unreadable: Vec<TableFamily>,
    /// Whether iptables-legacy has any table. The kernel reports no changes there.
    pub(crate) uses_legacy: bool,
}

impl Firewall {
    /// Whether both were read from the same rules.
    pub fn has_rules_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.tables, &other.tables)
    }

    /// Whether any rule for incoming traffic may exist.
    pub fn filters_input(&self) -> bool {
        let has_rules = |table: &Table| {
            let mut bases = table.bases(Hook::Input);
            bases.any(|base| {
                let rules = table.rules.chains.get(&base.name);
                base.drops || rules.is_some_and(|rules| !rules.is_empty())
            })
        };
        self.uses_legacy || self.tables.iter().any(has_rules)
    }

    /// Returns the restrictions of the ports that the host forwards, in order.
    pub(crate) fn of_published(&self, files: &BootFiles, has_loop: bool) -> Vec<Restriction> {
        let [input, forward] = [Hook::Input, Hook::Forward].map(|at| Named::at(&self.tables, at));
        let mut by_place: BTreeMap<Place, Vec<Forwarded>> = BTreeMap::new();
        // An exception splits a range only for IPv4.
        let mut cuts = input.clone();
        cuts.add_bounds(self.needs.published.iter().map(|port| port.published));
        let parts = self.needs.published.iter().flat_map(|p| forward.split(p));
        for part in parts.flat_map(|port| cuts.split(&port)) {
            let place = part.published.at(part.address).into();
            by_place.entry(place).or_default().push(part);
        }

        let mut incoming = Incoming::new(self, &input, files);
        let mut by_class = BTreeMap::new();
        let all = by_place.into_iter().map(|(place, versions)| {
            let verdict = incoming.verdict(place, |is_v6, at_input| {
                let port = versions.iter().find(|port| port.vip.is_ipv6() == is_v6)?;
                let forwarded = by_class.entry(forward.class(port));
                let forwarded = *forwarded.or_insert_with(|| self.when_forwarded(port));
                let incoming = match port.input {
                    Input::Judged if has_loop => at_input,
                    Input::Judged => Access::Closed,
                    Input::Excepted => Access::Exception,
                    Input::Bypassed => Access::Open,
                };
                Some((incoming, forwarded))
            });
            Restriction { place, verdict }
        });
        merged(all)
    }

    /// Returns the restrictions that the rules for incoming traffic would put on new ports.
    pub(crate) fn of_new(&self, places: &[Place], files: &BootFiles) -> Vec<Restriction> {
        let named = Named::at(&self.tables, Hook::Input);
        let mut incoming = Incoming::new(self, &named, files);
        let outside = places
            .iter()
            .filter(|place| !place.address.is_some_and(|ip| ip.is_loopback()));
        let mut parts: Vec<Place> = outside.flat_map(|place| split(&named, *place)).collect();
        parts.sort();
        parts.dedup();

        merged(parts.into_iter().map(|place| Restriction {
            place,
            verdict: incoming.verdict(place, |_, at_input| Some((at_input, Access::Open))),
        }))
    }

    fn when_forwarded(&self, port: &Forwarded) -> Access {
        combined(uplinks(&self.devices).into_iter().map(|uplink| {
            let Forms { seen, applied } = port.forms(uplink, &self.needs);
            self.access(Hook::Forward, &seen)
                .max(self.access(Hook::Forward, &applied))
        }))
    }

    fn access(&self, hook: Hook, packet: &Packet) -> Access {
        let mut passing = Ranges::all();
        let mut endangered = Vec::new();
        for (table, base) in bases(&self.tables, hook, packet.is_v6) {
            let possible = table.rules.possible(base, packet, &Ranges::all());
            passing = passing.intersection(&possible.accepted);
            endangered.extend(possible.dropped.iter());
        }

        if passing.is_empty() {
            Access::Closed
        } else if !passing.is_majority() {
            Access::Limited
        } else if Ranges::from_iter(endangered).is_majority() || self.is_unreadable(packet.is_v6) {
            Access::Unknown
        } else {
            Access::Open
        }
    }

    fn is_unreadable(&self, is_v6: bool) -> bool {
        let mut families = self.unreadable.iter();
        families.any(|family| family.versions().contains(&is_v6))
    }

    /// Returns the first packets of a place's clients at these devices. `None` is an unknown device.
    fn packets(&self, place: Place, is_v6: bool, devices: Vec<Option<&Device>>) -> Vec<Packet> {
        let has_version = |ip: &IpAddr| ip.is_ipv6() == is_v6;
        if !place.address.iter().all(has_version) {
            return Vec::new();
        }

        let packets = devices.into_iter().filter_map(|device| {
            // An unnumbered uplink leads to the addresses of the loopback device.
            let loopback = self.devices.iter().filter(|device| device.is_loopback);
            let mut own = device.into_iter().chain(loopback).flat_map(Device::ips);
            let destination = place.address.or_else(|| own.find(has_version));
            let is_possible = destination.is_some() || (device.is_none() && !is_v6);
            is_possible.then(|| Packet {
                is_v6,
                destination,
                ..Packet::to_host(device, place.ports.proto, place.ports.first)
            })
        });
        packets.collect()
    }

    /// Returns the devices at which a place's clients are expected.
    fn entrances(&self, place: Place) -> Vec<Option<&Device>> {
        let mut cards = self.devices.iter().filter(|device| !device.is_loopback);
        match cards.find(|card| card.ips().any(|ip| Some(ip) == place.address)) {
            Some(card) => vec![Some(card)],
            None => uplinks(&self.devices),
        }
    }

    /// Returns where each base chain drops the clients that no rule lists.
    fn default_drops(&self, packet: &Packet) -> Vec<(&Table, Dropped)> {
        let drops = bases(&self.tables, Hook::Input, packet.is_v6).filter_map(|(table, base)| {
            let fate = table.rules.fate(base, packet, Checks::OfClients);
            Some((table, fate.default_drop()?.clone()))
        });
        drops.collect()
    }

    /// Whether a rule for these very ports drops their clients at all uplinks.
    fn is_denied(&self, place: Place) -> bool {
        let packets = self.packets(place, false, self.entrances(place));
        !packets.is_empty() && packets.iter().all(|packet| self.denies(packet))
    }

    fn denies(&self, packet: &Packet) -> bool {
        // A range that reaches the first or the last port is a default.
        let ends = [1, u16::MAX].into_iter().flat_map(|end| {
            self.default_drops(&Packet {
                port: packet.port.map(|(proto, _)| (proto, end)),
                ..packet.clone()
            })
        });
        let defaults: Vec<_> = ends.map(|(_, drop)| drop.at).collect();

        self.default_drops(packet).iter().any(|(_, drop)| {
            // ufw only spares its log some ports this way.
            let is_quiet = drop.at.chain.starts_with("ufw-skip-to-policy");
            drop.is_specific && !is_quiet && !defaults.contains(&drop.at)
        })
    }

    fn parts_where(&self, place: Place, condition: impl Fn(Place) -> bool) -> Vec<Span> {
        let parts = split(&Named::at(&self.tables, Hook::Input), place);
        let mut found: Vec<Span> = Vec::new();
        for part in parts.into_iter().filter(|part| condition(*part)) {
            match found.last_mut() {
                Some(last) if last.precedes(&part.ports) => last.last = part.ports.last,
                _ => found.push(part.ports),
            }
        }
        found
    }
}

impl Defaults for Firewall {
    fn closed_by_default(&self, place: Place) -> Vec<Span> {
        if !place
            .address
            .is_none_or(|ip| ip.is_ipv4() && !ip.is_loopback())
        {
            return Vec::new();
        }

        // A site may have its clients on any network.
        let cards = self.devices.iter();
        let cards = cards.filter(|device| !device.is_loopback && !is_of_engine(&device.name));
        let mut devices = self.entrances(place);
        devices.extend(cards.map(Some).filter(|_| place.address.is_none()));
        self.parts_where(place, |part| {
            let packets = self.packets(part, false, devices.clone());
            let is_dropped = packets.iter().any(|p| !self.default_drops(p).is_empty());
            (is_dropped || self.is_unreadable(false)) && !self.is_denied(part)
        })
    }

    fn denied(&self, place: Place) -> Vec<Span> {
        self.parts_where(place, |part| self.is_denied(part))
    }
}

/// Evaluates the rules for incoming traffic, once for all ports that they treat alike.
struct Incoming<'a> {
    firewall: &'a Firewall,
    named: &'a Named,
    files: &'a BootFiles,
    known: BTreeMap<(Place, bool), Option<Access>>,
}

impl<'a> Incoming<'a> {
    fn new(firewall: &'a Firewall, named: &'a Named, files: &'a BootFiles) -> Self {
        Self {
            firewall,
            named,
            files,
            known: BTreeMap::new(),
        }
    }

    /// `in_effect` gets an IP version and the access by these rules. It returns the access that
    /// applies to incoming traffic and to forwarded traffic, or `None` if the version is not served.
    fn verdict(
        &mut self,
        place: Place,
        mut in_effect: impl FnMut(bool, Access) -> Option<(Access, Access)>,
    ) -> Verdict {
        let firewall = self.firewall;
        let class = Span::new(
            place.ports.proto,
            self.named.port_class(place.ports.first),
            1,
        );
        let mut commands = Vec::new();
        let [ipv4, ipv6] = [false, true].map(|is_v6| {
            let packets = firewall.packets(place, is_v6, firewall.entrances(place));
            let known = self.known.entry((class.at(place.address).into(), is_v6));
            let at_input = known.or_insert_with(|| {
                let all = packets.iter().map(|p| firewall.access(Hook::Input, p));
                (!packets.is_empty()).then(|| combined(all))
            });

            let (incoming, forwarded) = in_effect(is_v6, (*at_input)?)?;
            if incoming != Access::Open {
                for packet in &packets {
                    commands.extend(self.commands(packet, place.ports));
                }
            }
            Some(incoming.max(forwarded))
        });

        let mut distinct: Vec<ShellCommand> = Vec::new();
        for command in commands {
            if !distinct.contains(&command) {
                distinct.push(command);
            }
        }
        let allow = distinct.into_iter().reduce(ShellCommand::and);
        Verdict {
            ipv4,
            ipv6,
            allow: allow.map(|command| command.to_string()),
        }
    }

    fn commands(&self, packet: &Packet, ports: Span) -> Vec<ShellCommand> {
        let drops = self.firewall.default_drops(packet).into_iter();
        let advice = drops.map(|(table, dropped)| {
            let at = table.advised(&dropped, packet);
            self.files.allow(table, at, Traffic::Ports(ports)).allow
        });
        advice.collect()
    }
}

fn split(named: &Named, place: Place) -> Vec<Place> {
    let parts = named.parts(place.ports).into_iter();
    parts.map(|ports| Place { ports, ..place }).collect()
}

/// Returns the access through several devices.
fn combined(all: impl Iterator<Item = Access>) -> Access {
    let combined = all.reduce(|one, other| match one.max(other) {
        Access::Closed if one != other => Access::Limited,
        worse => worse,
    });
    combined.unwrap_or(Access::Open)
}

/// Leaves out open ports, and joins consecutive ones with the same verdict.
fn merged(all: impl Iterator<Item = Restriction>) -> Vec<Restriction> {
    let mut found: Vec<Restriction> = Vec::new();
    for next in all.filter(|one| !one.verdict.is_open()) {
        match found.last_mut() {
            Some(last)
                if last.place.ports.precedes(&next.place.ports)
                    && (last.place.address, &last.verdict)
                        == (next.place.address, &next.verdict) =>
            {
                last.place.ports.last = next.place.ports.last;
            }
            _ => found.push(next),
        }
    }
    found
}
