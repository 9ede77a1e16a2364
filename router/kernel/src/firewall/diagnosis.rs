//! Reports the traffic that the host's firewall drops, each with the command that allows it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_model::Proto;
use weft_model::layout::HOST_VETH;
use weft_model::objects::HostPorts;

use super::advice::{Advice, BootFiles, Traffic};
use super::evaluate::Checks;
use super::needs::{Device, Forwarded, Needs, uplinks};
use super::openings::Openings;
use super::published::{NamedPorts, Protection, to_socket};
use super::ranges::Ranges;
use super::table::{Hook, Owner, Table, fates};
use super::{Packet, RULE_COMMENT};
use crate::warning::KernelWarning;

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
    pub(crate) fn check(&mut self, needs: &Needs, protection: &Protection) {
        for &(proto, port) in &needs.open {
            let traffic = Traffic::FromContainers(proto, port);
            for Advice { allow, is_saved } in
                self.closed_port(Some(HOST_VETH), proto, port, traffic)
            {
                self.warn(KernelWarning::HostPortDropped {
                    proto,
                    port,
                    allow,
                    is_saved,
                });
            }
        }
        self.check_output(needs);
        if !needs.forwards {
            return;
        }

        let mut is_opened = true;
        for table in self.tables {
            // firewalld accepts published ports without weft's rules.
            is_opened &= self.check_openings(table) || table.owner() == Owner::Firewalld;
        }
        // Otherwise the following drops are consequences of a reported one.
        if is_opened {
            self.check_published(needs, protection);
            self.check_lans(needs);
        }
    }

    /// Checks ports of the host that other machines must reach.
    pub(crate) fn check_ports(&mut self, ports: &HostPorts) {
        for &(proto, port) in ports {
            for Advice { allow, is_saved } in
                self.closed_port(None, proto, port, Traffic::Port(proto, port))
            {
                self.warn(KernelWarning::PortDropped {
                    proto,
                    port,
                    allow,
                    is_saved,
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

    /// Returns a command for each base chain that closes a port in all its IP versions.
    fn closed_port(
        &self,
        from: Option<&str>,
        proto: Proto,
        port: u16,
        traffic: Traffic,
    ) -> Vec<Advice> {
        let mut found = Vec::new();
        for table in self.tables {
            let closed = table.bases(Hook::Input).filter(|base| {
                table.family.versions().iter().all(|&is_v6| {
                    let packet = Packet {
                        from: from.map(str::to_owned),
                        is_v6,
                        port: Some((proto.number(), port)),
                        ..Packet::default()
                    };
                    table
                        .rules
                        .fate(base, &packet, Checks::Passed)
                        .unconsidered_drop()
                        .is_some()
                })
            });
            found.extend(closed.map(|base| self.files.allow(table, &base.name, traffic)));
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
                if let Some(dropped) = fate.unconsidered_drop().filter(|_| is_closed) {
                    let Advice { allow, is_saved } =
                        self.files.allow(table, &dropped.at.chain, traffic);
                    self.warn(KernelWarning::OutputDropped {
                        port,
                        allow,
                        is_saved,
                    });
                }
            }
        }
    }

    /// Returns whether the table has weft's rules, and none against weft.
    fn check_openings(&mut self, table: &Table) -> bool {
        let openings = Openings::of(table, self.tables, self.devices);
        let is_complete = openings.wanted.is_empty() || openings.are_in(table);
        let wanted: Vec<_> = openings.wanted.into_iter().collect();
        let program = table.iptables();
        let legacy = |Advice { allow, is_saved }| KernelWarning::LegacyIptables {
            program,
            is_known: true,
            allow,
            is_saved,
        };

        for at in &openings.deliberate {
            self.warn(match at.rule.filter(|_| table.is_legacy) {
                Some(number) => legacy(Advice {
                    allow: format!("{program} -D {} {number}", at.chain),
                    is_saved: false,
                }),
                None => KernelWarning::ForwardsDropped {
                    chain: table.full_name(&at.chain),
                    rule: at.rule,
                },
            });
        }

        for (at, opening) in &wanted {
            let chain = table.full_name(&at.chain);
            if is_complete {
                let effect = opening.describe();
                let line = format!(
                    "a rule that {effect} {HOST_VETH} in nft chain {chain}, marked {RULE_COMMENT}"
                );
                self.report.lines.push(line);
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

    fn check_published(&mut self, needs: &Needs, protection: &Protection) {
        let forward = NamedPorts::at(self.tables, Hook::Forward);
        let input = NamedPorts::at(self.tables, Hook::Input);
        let mut by_class = BTreeMap::new();
        let mut are_all_closed = true;

        for forwarded in &needs.published {
            let is_v6 = forwarded.vip.is_ipv6();
            let proto = forwarded.published.proto;
            let port = forwarded.published.first;
            let seen = protection.seen_port(forwarded);
            let class = (
                is_v6,
                proto,
                forward.class(seen),
                forward.class(port),
                input.class(port),
            );
            let drops = by_class
                .entry(class)
                .or_insert_with(|| self.default_drops(forwarded, seen));
            are_all_closed &= is_v6 || drops.iter().any(|found| found.is_closed);

            for DefaultDrop {
                table, hook, chain, ..
            } in drops
            {
                let traffic = match hook {
                    Hook::Input => Traffic::Ipv6Clients(proto, port),
                    _ => Traffic::Published {
                        is_v6,
                        proto,
                        port,
                        seen,
                    },
                };
                let Advice { allow, is_saved } = self.files.allow(table, chain, traffic);
                let chain = table.full_name(chain);
                self.report.notes.push(KernelWarning::PublishedPortDropped {
                    proto,
                    port,
                    is_v6,
                    chain,
                    allow,
                    is_saved,
                });
            }
        }

        // A firewall that admits nobody to any port was not written with these ports in mind.
        let has_ipv4 = needs.published.iter().any(|port| port.vip.is_ipv4());
        if has_ipv4 && are_all_closed && !self.report.notes.is_empty() {
            let first = self.report.notes.remove(0);
            self.warn(first);
        }
    }

    /// Returns the chains that drop the clients of a port, unless a rule lists them.
    fn default_drops(&self, port: &Forwarded, seen: u16) -> Vec<DefaultDrop<'a>> {
        let mut probes = Vec::new();
        for uplink in uplinks(self.devices) {
            let addresses = uplink.into_iter().flat_map(|device| &device.addresses);
            let address = addresses.map(|net| net.addr()).find(IpAddr::is_ipv6);
            if port.vip.is_ipv6() {
                // An uplink without an IPv6 address has no such clients.
                if address.is_none() {
                    continue;
                }
                probes.push((
                    Hook::Input,
                    to_socket(uplink, address, port.published.proto, port.published.first),
                ));
            }
            probes.push((Hook::Forward, port.packet(uplink, seen)));
        }

        let mut found = BTreeMap::new();
        for (hook, packet) in probes {
            for (table, fate) in fates(self.tables, hook, &packet) {
                if let Some(dropped) = fate.default_drop() {
                    let chain = dropped.at.chain.clone();
                    let key = (
                        table.is_legacy,
                        table.full_name(&chain),
                        hook == Hook::Input,
                    );
                    found.insert(
                        key,
                        DefaultDrop {
                            table,
                            hook,
                            chain,
                            is_closed: fate.is_closed(),
                        },
                    );
                }
            }
        }
        found.into_values().collect()
    }

    fn check_lans(&mut self, needs: &Needs) {
        for &subnet in &needs.lans {
            let device = self.devices.iter().find(|device| {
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
                if let Some(dropped) = fate.unconsidered_drop().filter(|_| is_closed) {
                    let Advice { allow, is_saved } =
                        self.files
                            .allow(table, &dropped.at.chain, Traffic::Lan(subnet, range));
                    self.warn(KernelWarning::LanDropped {
                        subnet,
                        allow,
                        is_saved,
                    });
                }
            }
        }
    }
}

struct DefaultDrop<'a> {
    table: &'a Table,
    hook: Hook,
    chain: String,
    /// Whether no client passes.
    is_closed: bool,
}
