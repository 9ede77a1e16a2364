//! Decides which published ports pass their IPv6 clients through the daemon. These clients meet the
//! real rules for incoming traffic, as with Docker's proxy, so weft need not know their verdict.
//!
//! For incoming IPv6 traffic, weft follows both outcomes of each unknown condition. If they agree,
//! and list at most 1,024 ranges, it copies the verdict. Otherwise it relays the port. If it can't,
//! it copies lists of any length, treats ipsets as empty and rate limits as not reached, and skips
//! other unknown rules.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use weft_model::Proto;
use weft_model::objects::Span;

use super::needs::{Device, Forwarded, Needs, RelaySocket};
use super::possible::{Doubt, doubt};
use super::published::{Forms, Named, admitted, to_socket};
use super::ranges::Ranges;
use super::table::{Hook, Table, bases, fates};
use super::{Chains, Element, Expression, MAX_LIST, Packet};
use crate::warning::{Hindrance, KernelWarning};

/// A port from which the kernel's default lets the daemon connect.
const EPHEMERAL_PORT: u16 = 49_152;

/// The ports for which weft can't copy the verdict of the rules for incoming IPv6 traffic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Relaying {
    /// Ports without a hindrance are relayed. The spans don't overlap.
    ports: BTreeMap<Span, (Doubt, Option<Hindrance>)>,
    /// Whether this daemon has relayed ports before, whose connections can still be open.
    pub(crate) was_used: bool,
}

impl Relaying {
    pub(crate) fn of(tables: &[Table], needs: &Needs, devices: &[Device]) -> Self {
        let host = Host {
            tables,
            needs,
            devices,
        };
        let incoming = without_forward_bans(tables);
        let named = Named::at_hooks(tables, &[Hook::Input, Hook::Forward, Hook::Output]);
        let addresses = named.address_groups(devices);
        let decide = |port: &Forwarded| {
            let packets = host.entrances().flat_map(|device| {
                let addresses = addresses.iter().map(|group| group.first().copied());
                addresses.map(move |ip| to_socket(device, ip, port.published))
            });
            let doubts = packets.filter_map(|packet| doubt(&incoming, Hook::Input, &packet));
            Some((doubts.min()?, host.hindrance(port)))
        };

        let mut by_class = BTreeMap::new();
        let mut ports = BTreeMap::new();
        for port in needs.published_ipv6().flat_map(|port| named.split(port)) {
            let class = by_class.entry((named.class(&port), port.listener));
            if let Some((doubt, hindrance)) = class.or_insert_with(|| decide(&port)).clone() {
                // A port can be published at several addresses, which share the decision.
                let (_, shared) = ports.entry(port.published).or_insert((doubt, None));
                *shared = hindrance.or(*shared);
            }
        }
        Self {
            ports,
            was_used: false,
        }
    }

    /// Keeps all ports from being relayed.
    pub(crate) fn hinder(&mut self, hindrance: Hindrance) {
        for (_, own) in self.ports.values_mut() {
            own.get_or_insert(hindrance);
        }
    }

    pub(crate) fn relayed(&self) -> impl Iterator<Item = Span> + '_ {
        let relayed = self
            .ports
            .iter()
            .filter(|(_, (_, hindrance))| hindrance.is_none());
        relayed.map(|(ports, _)| *ports)
    }

    pub(crate) fn is_used(&self) -> bool {
        self.relayed().next().is_some()
    }

    pub(crate) fn expects_replies(&self) -> bool {
        self.was_used || self.is_used()
    }

    /// Whether weft must apply a verdict itself that can depend on a list that was not read.
    pub(crate) fn needs_long_lists(
        &self,
        tables: &[Table],
        needs: &Needs,
        devices: &[Device],
    ) -> bool {
        if !tables.iter().any(|table| table.rules.lacks_list()) {
            return false;
        }

        // The kernel shows only one of a port's two numbers to the rules for forwarded traffic.
        let tables = &without_forward_bans(tables);
        let named = Named::at(tables, Hook::Forward);
        let moved = needs
            .published_ipv6()
            .filter(|port| named.distinguish(port.vip_port, port.target));
        let host = Host {
            tables,
            needs,
            devices,
        };
        // A ban from forwarded traffic needs a copy only for clients that are then relayed.
        let lacks_other_list = tables.iter().any(|table| table.rules.lacks_list());
        let mut hindrances = self.ports.values().filter_map(|(_, hindrance)| *hindrance);
        hindrances.any(|hindrance| lacks_other_list || hindrance == Hindrance::ForwardRule)
            || named
                .groups(moved)
                .iter()
                .any(|(port, _)| !host.knows_forward_verdict(port))
    }

    #[cfg(test)]
    pub(super) fn is_hindered(&self) -> bool {
        self.ports
            .values()
            .any(|(_, hindrance)| hindrance.is_some())
    }

    pub(super) fn notes(&self) -> Vec<KernelWarning> {
        let mut groups: BTreeMap<_, Vec<Span>> = BTreeMap::new();
        for (ports, decision) in &self.ports {
            let all = groups.entry(decision).or_default();
            match all.last_mut() {
                Some(last) if last.precedes(ports) => last.last = ports.last,
                _ => all.push(*ports),
            }
        }

        let notes = groups.into_iter().filter_map(|(decision, ports)| {
            let ports: Vec<_> = ports.iter().map(Span::to_string).collect();
            let ports = ports.join(", ");
            match decision.clone() {
                (Doubt::UnknownCondition(chain) | Doubt::LongList(chain), None) => {
                    Some(KernelWarning::Ipv6ClientsRelayed { chain, ports })
                }
                (Doubt::UnknownCondition(chain), Some(why)) => {
                    Some(KernelWarning::InputRuleSkipped { chain, ports, why })
                }
                // weft copies the list, so each client gets the right verdict.
                (Doubt::LongList(_), Some(_)) => None,
            }
        });
        notes.collect()
    }
}

struct Host<'a> {
    tables: &'a [Table],
    needs: &'a Needs,
    devices: &'a [Device],
}

impl Host<'_> {
    /// Returns the devices at which clients arrive. `None` stands for all others.
    fn entrances(&self) -> impl Iterator<Item = Option<&Device>> {
        let cards = self.devices.iter().filter(|device| !device.is_loopback);
        cards.map(Some).chain([None])
    }

    fn hindrance(&self, port: &Forwarded) -> Option<Hindrance> {
        if port.listener == RelaySocket::Missing {
            Some(Hindrance::NoListener)
        } else if port.listener == RelaySocket::AtOtherPort && self.has_bridged_uplink() {
            Some(Hindrance::BridgedUplink)
        } else if !self.knows_forward_verdict(port) {
            Some(Hindrance::ForwardRule)
        } else if self.may_drop_request(port) || self.drops_reply(port.published.proto) {
            Some(Hindrance::RelayDropped)
        } else {
            None
        }
    }

    /// With `br_netfilter`, a packet from a bridge loses the socket that a rule has selected.
    fn has_bridged_uplink(&self) -> bool {
        self.devices
            .iter()
            .any(|one| one.is_uplink && one.is_bridge)
    }

    /// Relayed clients don't meet the rules for forwarded traffic, so weft must apply these.
    fn knows_forward_verdict(&self, port: &Forwarded) -> bool {
        // The host can translate directly to a container, whose address a rule can name.
        let named = Named::at(self.tables, Hook::Forward);
        let mut destinations = named.destinations_in(self.needs.ranges[1]);
        destinations.push(port.vip);

        self.entrances().all(|device| {
            let Forms { seen, applied } = port.forms(device, self.needs);
            let verdicts: BTreeSet<_> = destinations
                .iter()
                .map(|ip| {
                    let packet = Packet {
                        destination: Some(*ip),
                        ..seen.clone()
                    };
                    known_verdict(self.tables, &packet)
                })
                .collect();
            verdicts.len() == 1
                && !verdicts.contains(&None)
                && known_verdict(self.tables, &applied).is_some()
        })
    }

    fn may_drop_request(&self, port: &Forwarded) -> bool {
        let request = Packet {
            destination: Some(port.vip),
            port: Some((port.published.proto.number(), port.vip_port)),
            original_port: Some(port.vip_port),
            ..Packet::to_cluster(None, true)
        };
        let clients = Ranges::routable_ipv6();
        bases(self.tables, Hook::Output, true).any(|(table, base)| {
            table
                .rules
                .possible(base, &request, &clients)
                .first_drop
                .is_some()
        })
    }

    /// Whether the backends' replies meet a drop before which weft adds no rule.
    fn drops_reply(&self, proto: Proto) -> bool {
        let cluster = Ranges::of_net(self.needs.ranges[1]);
        self.tables.iter().any(|table| {
            let is_fixed = !table.takes_input_rules();
            let reply = Packet {
                port: is_fixed.then_some((proto.number(), EPHEMERAL_PORT)),
                ..Packet::reply_to_relay()
            };
            let own = Table {
                rules: table.rules.without_openings(),
                ..table.clone()
            };
            let fates = fates(std::slice::from_ref(&own), Hook::Input, &reply);
            let mut drops = fates.iter().flat_map(|(_, fate)| &fate.drops);
            drops.any(|(dropped, sources)| {
                (is_fixed || dropped.is_specific) && !sources.intersection(&cluster).is_empty()
            })
        })
    }
}

/// Returns the clients that the rules for forwarded traffic admit, or `None` if that is unknown.
fn known_verdict(tables: &[Table], packet: &Packet) -> Option<Ranges> {
    match doubt(tables, Hook::Forward, packet) {
        Some(Doubt::UnknownCondition(_)) => None,
        _ => Some(admitted(tables, Hook::Forward, packet)),
    }
}

/// Empties the lists of clients that are banned from all forwarded traffic, as by CrowdSec. The
/// kernel drops these clients anyway, so their verdict for incoming traffic is irrelevant.
pub(super) fn without_forward_bans(tables: &[Table]) -> Cow<'_, [Table]> {
    let mut found = Cow::Borrowed(tables);
    for (nth, table) in tables.iter().enumerate() {
        let rules = &table.rules;
        let lists = rules.client_lists.iter().filter(|list| {
            rules.inexact.contains(*list)
                || rules
                    .sets
                    .get(*list)
                    .is_some_and(|set| set.len() > MAX_LIST)
        });
        for list in lists.filter(|list| is_forward_ban(table, list)) {
            assume(&mut found.to_mut()[nth].rules, list, Vec::new());
        }
    }
    found
}

fn is_forward_ban(table: &Table, list: &str) -> bool {
    let mut expressions = table
        .rules
        .chains
        .values()
        .flatten()
        .flat_map(|rule| &rule.expressions);
    let is_map = expressions.any(|expression| {
        matches!(expression, Expression::LookUp { set, is_verdict_map: true, .. } if set == list)
    });
    if is_map {
        return false;
    }

    // A range that begins at zero, and has no later end.
    let everyone = [true, false].map(|is_end| Element {
        key: vec![0; 16],
        is_end,
        verdict: None,
    });
    let mut rules = table.rules.clone();
    assume(&mut rules, list, everyone.into());

    let packet = Packet {
        is_translated: true,
        ..Packet::to_cluster(None, true)
    };
    let clients = Ranges::routable_ipv6();
    let mut bases = table.bases(Hook::Forward);
    bases.any(|base| rules.possible(base, &packet, &clients).accepted.is_empty())
}

fn assume(rules: &mut Chains, set: &str, elements: Vec<Element>) {
    rules.inexact.remove(set);
    rules.sets.insert(set.to_owned(), elements);
}
