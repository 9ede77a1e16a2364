//! Reports the traffic that the host's firewall drops, each with the command that allows it.

use std::collections::BTreeMap;

use weft_model::layout::HOST_VETH;
use weft_model::objects::{HostPorts, Span};
use weft_model::{Proto, command};

use super::advice::{BootFiles, Traffic};
use super::evaluate::{Checks, Position};
use super::needs::{Device, Forwarded, Input, Needs, uplinks};
use super::openings::{Opening, Openings};
use super::published::{Forms, Named};
use super::ranges::Ranges;
use super::table::{Hook, Owner, Table, TableFamily, fates};
use super::{Packet, RULE_COMMENT, bypassed, saved};
use crate::warning::{Advice, KernelWarning};

/// Kubernetes' default range.
const NODE_PORTS: Span = Span {
    proto: Proto::Tcp,
    first: 30000,
    last: 32767,
};

#[derive(Clone, Debug, Default)]
pub(crate) struct FirewallReport {
    /// Rules that weft has added to other programs' tables, one line each.
    pub(crate) lines: Vec<String>,
    pub(crate) warnings: Vec<KernelWarning>,
    /// Restrictions of published ports, which are usually intended.
    pub(crate) notes: Vec<KernelWarning>,
}

pub(crate) struct Diagnosis<'a> {
    tables: &'a [Table],
    devices: &'a [Device],
    files: &'a BootFiles,
    pub(crate) report: FirewallReport,
}

impl<'a> Diagnosis<'a> {
    pub(crate) fn new(tables: &'a [Table], devices: &'a [Device], files: &'a BootFiles) -> Self {
        Self {
            tables,
            devices,
            files,
            report: FirewallReport::default(),
        }
    }

    /// Checks everything except weft's own ports, after weft has added its rules.
    pub(crate) fn check(&mut self, needs: &Needs) {
        for &(proto, port) in &needs.open {
            let traffic = Traffic::FromContainers(proto, port);
            let packet = Packet {
                from: Some(HOST_VETH.to_owned()),
                ..Packet::to_host(None, proto, port)
            };
            for advice in self.closed_port(&packet, traffic) {
                self.warn(KernelWarning::HostPortDropped {
                    proto,
                    port,
                    advice,
                });
            }
        }
        self.check_output(needs);
        if !needs.forwards {
            return;
        }

        self.check_skipped_forward(needs);
        for (chain, bridge) in bypassed::drops_for_bridges(self.tables, self.devices, needs) {
            let note = KernelWarning::BridgeRuleSkipped { chain, bridge };
            self.report.notes.push(note);
        }

        let mut is_opened = true;
        for table in self.tables {
            let openings = Openings::of(table, self.tables, self.devices);
            if needs.judges() {
                self.check_copies(table);
            }
            // firewalld accepts published ports without weft's rules.
            is_opened &= self.check_openings(table, openings) || table.owner() == Owner::Firewalld;
        }
        // Otherwise the following drops are consequences of a reported one.
        if is_opened {
            self.check_published(needs);
            self.check_node_ports(needs);
            self.check_lans(needs);
        }
    }

    /// Checks ports of the host that other hosts must reach. They may use any device, so a drop
    /// for one device is no fault.
    pub(crate) fn check_ports(&mut self, ports: &HostPorts) {
        for &(proto, port) in ports {
            let packet = Packet::to_host(None, proto, port);
            for advice in self.closed_port(&packet, Traffic::Ports(Span::new(proto, port, 1))) {
                self.warn(KernelWarning::PortDropped {
                    proto,
                    port,
                    advice,
                });
            }
        }
    }

    fn warn(&mut self, warning: KernelWarning) {
        // ufw has one table per IP version, which give the same advice.
        if !self.report.warnings.contains(&warning) {
            self.report.warnings.push(warning);
        }
    }

    /// Returns commands for each base chain that closes a port for IPv4, or in all its IP versions.
    fn closed_port(&self, packet: &Packet, traffic: Traffic) -> Vec<Advice> {
        // A host whose addresses are unknown counts as one with IPv4.
        let uses_ipv4 = uplinks(self.devices)
            .into_iter()
            .any(|uplink| uplink.is_none_or(|device| device.ips().any(|ip| ip.is_ipv4())));

        let mut found = Vec::new();
        for table in self.tables {
            let versions = table.family.versions();
            for base in table.bases(Hook::Input) {
                let drops = versions.iter().filter_map(|&is_v6| {
                    let packet = Packet {
                        is_v6,
                        ..packet.clone()
                    };
                    let fate = table.rules.fate(base, &packet, Checks::Passed);
                    let at = table.advised(fate.unconsidered_drop()?, &packet);
                    Some((is_v6, self.files.allow(table, at, traffic)))
                });
                let drops: Vec<_> = drops.collect();

                let drops_ipv4 = drops.iter().any(|(is_v6, _)| !is_v6);
                if drops.len() == versions.len() || (drops_ipv4 && uses_ipv4) {
                    found.extend(drops.into_iter().map(|(_, advice)| advice));
                }
            }
        }
        found
    }

    fn check_output(&mut self, needs: &Needs) {
        let query = Packet {
            destination: needs.name_server,
            port: Some((Proto::Udp.number(), 53)),
            ..Packet::to_cluster(None, false)
        };
        let mut probes = vec![(query, None, Traffic::ToCluster(needs.ranges))];
        for &(proto, port) in &needs.tunnels {
            let packet = Packet {
                to: uplinks(self.devices)[0].map(|device| device.name.clone()),
                port: Some((proto.number(), port)),
                ..Packet::default()
            };
            probes.push((packet, Some(port), Traffic::Tunnel(proto, port)));
        }

        for (packet, port, traffic) in probes {
            for (table, fate) in fates(self.tables, Hook::Output, &packet) {
                // Exceptions, such as for one user, don't make the cluster reachable for the host.
                let is_closed = fate.is_closed() || (port.is_none() && fate.admitted().is_empty());
                if is_closed && let Some(dropped) = fate.unconsidered_drop() {
                    let advice = self
                        .files
                        .allow(table, table.advised(dropped, &packet), traffic);
                    self.warn(match port {
                        Some(port) => KernelWarning::TunnelDropped { port, advice },
                        None => KernelWarning::OutputDropped { advice },
                    });
                }
            }
        }
    }

    /// Reports the rules that let the copies of first packets pass, or the commands that add them.
    fn check_copies(&mut self, table: &Table) {
        let mut openings = Openings::default();
        openings.admit_copies(table);
        for (at, opening) in &openings.wanted {
            let mut rules = table.rules.chains.get(&at.chain).into_iter().flatten();
            if rules.any(|rule| Opening::of(rule) == Some(Opening::Copies)) {
                self.list(table, at, *opening);
            } else {
                let advice = self.files.allow(table, at, Traffic::Copies);
                self.warn(KernelWarning::LoopDropped { advice });
            }
        }
    }

    fn list(&mut self, table: &Table, at: &Position, opening: Opening) {
        self.report.lines.push(format!(
            "a rule that {} in nft chain {}, marked {RULE_COMMENT}",
            opening.describe(),
            table.full_name(&at.chain)
        ));
    }

    /// Returns whether the table has weft's rules, and none against weft.
    fn check_openings(&mut self, table: &Table, openings: Openings) -> bool {
        let is_complete = openings
            .wanted
            .is_subset(&Openings::present_in(table).collect());
        let wanted: Vec<_> = openings.wanted.into_iter().collect();
        let program = table.iptables();
        let legacy = |advice| KernelWarning::LegacyIptables {
            program,
            is_known: true,
            advice,
        };

        for at in &openings.deliberate {
            self.warn(match at.rule {
                Some(number) if table.is_legacy => legacy(Advice::unsaved(command!(
                    "{} -D {} {}",
                    program,
                    at.chain,
                    number
                ))),
                _ => KernelWarning::ForwardsDropped {
                    chain: table.full_name(&at.chain),
                    rule: at.rule,
                },
            });
        }

        for at in &openings.shared {
            let chain = table.full_name(&at.chain);
            self.warn(KernelWarning::ForwardsDropped { chain, rule: None });
        }

        for (at, opening) in &wanted {
            let chain = table.full_name(&at.chain);
            if is_complete {
                self.list(table, at, *opening);
            } else if table.is_legacy {
                self.warn(legacy(self.files.open(table, &wanted)));
            } else if table.owner() == Owner::Firewalld {
                self.warn(KernelWarning::FirewalldActive);
            } else {
                self.warn(KernelWarning::ForwardsDropped { chain, rule: None });
            }
        }
        is_complete && openings.deliberate.is_empty()
    }

    /// Reports a table of iptables-legacy whose rules can't be read.
    pub(crate) fn check_unreadable(&mut self, family: TableFamily, needs: &Needs) {
        if !needs.forwards {
            return;
        }

        let table = saved::parse(family, "");
        let program = table.iptables();
        let end = Position {
            chain: "FORWARD".to_owned(),
            rule: None,
        };
        let wanted = [Opening::Incoming, Opening::Outgoing].map(|opening| (end.clone(), opening));
        self.warn(KernelWarning::LegacyIptables {
            program,
            is_known: false,
            advice: self.files.open(&table, &wanted),
        });
    }

    /// Reports the drops for a port's other number that neither the kernel nor weft applies.
    fn check_skipped_forward(&mut self, needs: &Needs) {
        let moved = needs
            .published
            .iter()
            .filter(|port| port.vip_port != port.target);
        for (port, _) in Named::at(self.tables, Hook::Forward).groups(moved) {
            for uplink in uplinks(self.devices) {
                let Forms { seen, applied } = port.forms(uplink, needs);
                let seen = fates(self.tables, Hook::Forward, &seen);
                let applied = fates(self.tables, Hook::Forward, &applied);
                for ((table, seen), (_, applied)) in seen.iter().zip(&applied) {
                    if seen.is_closed() {
                        continue;
                    }
                    for at in applied.skipped.difference(&seen.skipped) {
                        self.warn(KernelWarning::ForwardRuleSkipped {
                            proto: port.published.proto,
                            port: port.published.first,
                            chain: table.full_name(&at.chain),
                        });
                    }
                }
            }
        }
    }

    fn check_published(&mut self, needs: &Needs) {
        let forward = Named::at(self.tables, Hook::Forward);
        let is_v6_only = uplinks(self.devices)
            .into_iter()
            .all(|uplink| uplink.is_some_and(|device| device.ips().all(|ip| ip.is_ipv6())));
        let mut by_class = BTreeMap::new();
        let mut are_all_closed = true;
        let mut first_note = None;

        let parts = needs.published.iter().flat_map(|port| forward.split(port));
        for port in parts {
            let is_v6 = port.vip.is_ipv6();
            let ports = port.published;
            let drops = by_class
                .entry(forward.class(&port))
                .or_insert_with(|| self.default_drops(&port, needs));
            if is_v6 == is_v6_only {
                are_all_closed &= drops.iter().any(|found| found.is_closed);
                first_note.get_or_insert(self.report.notes.len());
            }

            // A rule for the containers' port turns renumbering on.
            let targets = Span::new(ports.proto, port.target, ports.count());
            let seen = (needs.changes_packets || port.vip_port == port.target).then_some(targets);
            let range = needs.ranges[usize::from(is_v6)];
            for found in drops {
                let traffic = Traffic::Published { range, ports, seen };
                self.note_dropped(found, ports, is_v6, traffic);
            }
        }

        // A firewall that admits nobody to any port was not written with these ports in mind.
        if are_all_closed && let Some(first) = first_note {
            let note = self.report.notes.remove(first);
            self.warn(note);
        }
    }

    /// Checks the whole range, because only kube-proxy knows the ports and their pods.
    fn check_node_ports(&mut self, needs: &Needs) {
        if !needs.has_node_ports {
            return;
        }

        let range = needs.ranges[0];
        let port = Forwarded {
            published: NODE_PORTS,
            address: None,
            vip: range.addr(),
            vip_port: NODE_PORTS.first,
            target: NODE_PORTS.first,
            input: Input::Bypassed,
        };
        let traffic = Traffic::Published {
            range,
            ports: NODE_PORTS,
            seen: None,
        };
        for found in self.default_drops(&port, needs) {
            // No command makes a strict firewalld admit kube-proxy's translations.
            if found.table.owner() != Owner::Firewalld {
                self.note_dropped(&found, NODE_PORTS, false, traffic);
            }
        }
    }

    fn note_dropped(
        &mut self,
        found: &DefaultDrop<'_>,
        ports: Span,
        is_v6: bool,
        traffic: Traffic,
    ) {
        self.report.notes.push(KernelWarning::PublishedPortDropped {
            proto: ports.proto,
            port: ports.first,
            last_port: ports.last,
            is_v6,
            chain: found.table.full_name(&found.at.chain),
            advice: self.files.allow(found.table, &found.at, traffic),
        });
    }

    /// Returns the forward chains that drop a port's outside clients, unless a rule lists them.
    fn default_drops(&self, port: &Forwarded, needs: &Needs) -> Vec<DefaultDrop<'a>> {
        let mut found = BTreeMap::new();
        for uplink in uplinks(self.devices) {
            // An uplink without an IPv6 address has no such clients.
            let others = self.devices.iter();
            let others = others.filter(|device| uplink.is_none() || device.is_loopback);
            let mut own = uplink.into_iter().chain(others).flat_map(Device::ips);
            if port.vip.is_ipv6() && !own.any(|ip| ip.is_ipv6()) {
                continue;
            }

            let Forms { seen, applied } = port.forms(uplink, needs);
            for packet in [applied, seen] {
                for (table, fate) in fates(self.tables, Hook::Forward, &packet) {
                    let Some(dropped) = fate.default_drop() else {
                        continue;
                    };
                    let at = table.advised(dropped, &packet).clone();
                    let key = (table.is_legacy, table.full_name(&at.chain));
                    let first = found.entry(key).or_insert(DefaultDrop {
                        table,
                        at,
                        is_closed: false,
                    });
                    first.is_closed |= fate.is_closed();
                }
            }
        }
        found.into_values().collect()
    }

    fn check_lans(&mut self, needs: &Needs) {
        for &subnet in &needs.lans {
            let mut cards = self.devices.iter().filter(|device| !device.is_loopback);
            let device = cards.find(|device| {
                device
                    .addresses
                    .iter()
                    .any(|net| net.contains(&subnet) || subnet.contains(net))
            });
            let range = needs.ranges[usize::from(subnet.addr().is_ipv6())];
            let packet = Packet {
                destination: Some(range.addr()),
                from_index: device.map(|device| device.index),
                ..Packet::to_cluster(device.map(|device| &*device.name), subnet.addr().is_ipv6())
            };

            let machines = Ranges::of_net(subnet);
            for (table, fate) in fates(self.tables, Hook::Forward, &packet) {
                let is_closed = fate.admitted().intersection(&machines).is_empty();
                if is_closed && let Some(dropped) = fate.unconsidered_drop() {
                    let advice = self.files.allow(
                        table,
                        table.advised(dropped, &packet),
                        Traffic::Lan(subnet, range),
                    );
                    self.warn(KernelWarning::LanDropped { subnet, advice });
                }
            }
        }
    }
}

struct DefaultDrop<'a> {
    table: &'a Table,
    at: Position,
    /// Whether no client passes.
    is_closed: bool,
}
