//! Lets traffic from and to `weft0` pass other firewalls on the host. Where a rule or policy would
//! drop it, weft inserts a marked pair of accept rules directly before. The rules are added again
//! when the firewall reloads. The mark is enough to find and remove them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::BorrowedFd;

use weft_model::Proto;
use weft_model::layout::{HOST_VETH, NFT_TABLE};
use weft_model::objects::HostPorts;

use crate::error::{Doing, Result};
use crate::firewall::{Base, Chains, Openings, Packet, Position, RULE_COMMENT};
use crate::linux::netlink::nfnetlink::{self, Chain, Hook, TableFamily};
use crate::linux::netlink::rtnl::Rtnl;
use crate::linux::netlink::uplinks::uplinks;
use crate::linux::nftables::host_port::HostPort;
use crate::linux::nftables::iptables_legacy::IptablesLegacy;
use crate::linux::nftables::{command, ruleset};
use crate::linux::system::netns::inside;
use crate::warning::{KernelWarning, trusting};

/// Result of opening the host's firewall.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpeningsReport {
    /// Rules that weft has added to other programs' tables, one line each.
    pub(crate) lines: Vec<String>,
    /// Problems that weft could not solve.
    pub(crate) warnings: Vec<KernelWarning>,
}

/// weft's rules in other firewalls. The last result is reused until a rule changes.
#[derive(Debug, Default)]
pub(crate) struct FirewallOpenings {
    last: Option<(Inputs, OpeningsReport)>,
    legacy: IptablesLegacy,
}

/// Everything that determines the result.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    generation: u32,
    wanted: bool,
    uplinks: BTreeSet<String>,
    ports: HostPorts,
    open: HostPorts,
}

impl FirewallOpenings {
    /// Adds the accept rules, or removes them if they are no longer `wanted`. `ports` are weft's
    /// own ports, which other hosts must reach; `open` are ports of the host's programs that
    /// containers may reach.
    pub(crate) fn reconcile(
        &mut self,
        rtnl: &Rtnl,
        wanted: bool,
        ports: &HostPorts,
        open: &HostPorts,
    ) -> Result<OpeningsReport> {
        let doing = || "read the host's firewall".to_owned();
        let inputs = Inputs {
            generation: nfnetlink::generation().doing(doing)?,
            wanted,
            uplinks: uplink_names(rtnl).doing(doing)?,
            ports: ports.clone(),
            open: open.clone(),
        };
        let mut report = match self.last.as_ref().filter(|(last, _)| *last == inputs) {
            Some((_, report)) => report.clone(),
            None => update_tables(&inputs)?,
        };

        let mut from_legacy = self.legacy.ports_dropped(HostPort::Weft, ports);
        from_legacy.extend(self.legacy.ports_dropped(HostPort::Program, open));
        if wanted {
            from_legacy.extend(self.legacy.forwards_dropped(&inputs.uplinks));
        }

        self.last = Some((inputs, report.clone()));
        report.warnings.extend(from_legacy);
        Ok(report)
    }
}

/// Removes all marked rules.
pub(crate) fn remove() -> Result<()> {
    let inputs = Inputs {
        generation: 0,
        wanted: false,
        uplinks: BTreeSet::new(),
        ports: HostPorts::new(),
        open: HostPorts::new(),
    };
    update_tables(&inputs).map(drop)
}

fn uplink_names(rtnl: &Rtnl) -> io::Result<BTreeSet<String>> {
    let uplinks = uplinks(rtnl)?;
    let links = rtnl.links()?.into_iter();
    let names = links.filter(|link| uplinks.contains(&link.index));
    Ok(names.map(|link| link.name).collect())
}

fn update_tables(inputs: &Inputs) -> Result<OpeningsReport> {
    let mut report = OpeningsReport::default();
    for table in Table::foreign()? {
        table.open(inputs, &mut report)?;
        table.report_blocked(HostPort::Weft, &inputs.ports, &mut report.warnings);
        table.report_blocked(HostPort::Program, &inputs.open, &mut report.warnings);
    }
    Ok(report)
}

/// Returns a problem for each of these ports that the host's firewall blocks. Changes nothing.
pub(crate) fn blocked_ports(ports: &HostPorts) -> Result<Vec<KernelWarning>> {
    let mut warnings = Vec::new();
    for table in Table::foreign()? {
        table.report_blocked(HostPort::Weft, ports, &mut warnings);
    }
    warnings.extend(IptablesLegacy::default().ports_dropped(HostPort::Weft, ports));
    Ok(warnings)
}

/// Like `blocked_ports`, for the firewall inside a container.
pub fn blocked_ports_in(netns: BorrowedFd<'_>, ports: &HostPorts) -> Result<Vec<KernelWarning>> {
    inside(netns, || blocked_ports(ports)).doing(|| "enter the container's namespace".into())?
}

/// A table of another program with a base chain for incoming or forwarded packets.
struct Table {
    family: TableFamily,
    name: String,
    rules: Chains,
    /// The table's base chains for incoming and forwarded packets.
    bases: Vec<Chain>,
}

impl Table {
    fn foreign() -> Result<Vec<Self>> {
        let chains = nfnetlink::chains().doing(|| "read the host's nft chains".into())?;
        let tables = tables(chains).into_iter().map(|((family, name), bases)| {
            let rules = ruleset::read(family, &name);
            let rules = rules.doing(|| format!("read the nft table {} {name}", family.word()))?;
            Ok(Self {
                family,
                name,
                rules,
                bases,
            })
        });
        tables.collect()
    }

    fn bases(&self, hook: Hook) -> Vec<Base<'_>> {
        let bases = self.bases.iter().filter(|chain| chain.hook == Some(hook));
        bases
            .map(|chain| Base {
                name: &chain.name,
                drops: chain.drops,
            })
            .collect()
    }

    /// Returns family, table and chain, as nft commands expect them.
    fn full_name(&self, chain: &str) -> String {
        format!("{} {} {chain}", self.family.word(), self.name)
    }

    /// Reports which of these ports the table blocks.
    fn report_blocked(&self, at: HostPort, ports: &HostPorts, warnings: &mut Vec<KernelWarning>) {
        for base in self.bases(Hook::Input) {
            let closed = ports.iter().filter(|(proto, port)| {
                let versions = versions(self.family).iter();
                let mut packets = versions.map(|is_v6| at.packet(*proto, *port, *is_v6));
                packets.all(|packet| {
                    self.rules
                        .drops_all(base.name, base.drops, &packet, true)
                        .is_some()
                })
            });

            for (proto, port) in closed {
                let chain = self.full_name(base.name);
                let allow = Owner::of(self).allow_port(&chain, at, *proto, *port);
                let problem = at.warning(*proto, *port, allow);
                // iptables and ufw have one table per IP version, which give the same advice.
                if !warnings.contains(&problem) {
                    warnings.push(problem);
                }
            }
        }
    }

    /// Adds missing accept rules and removes those that are no longer needed.
    fn open(&self, inputs: &Inputs, report: &mut OpeningsReport) -> Result<()> {
        let mut packets = Vec::new();
        if inputs.wanted {
            for is_v6 in versions(self.family) {
                packets.extend(Packet::forwarded(&inputs.uplinks, *is_v6));
            }
        }

        let Openings {
            positions,
            deliberate,
            is_complete,
        } = self.rules.openings(&self.bases(Hook::Forward), &packets);
        self.report_dropped(&deliberate, &mut report.warnings);

        let applied = if is_complete {
            Ok(())
        } else {
            command::feed(&self.replacement(&positions))
        };
        match applied {
            Ok(()) => report.lines.extend(positions.iter().map(|position| {
                let chain = self.full_name(&position.chain);
                format!(
                    "two accept rules for {HOST_VETH} in nft chain {chain}, marked {RULE_COMMENT}"
                )
            })),
            Err(error) if positions.is_empty() => return Err(error.into()),
            // Some programs don't allow others to change their tables.
            Err(_) if Owner::of(self) == Owner::Firewalld => {
                report.warnings.push(KernelWarning::FirewalldActive);
            }
            Err(_) => self.report_dropped(&positions, &mut report.warnings),
        }
        Ok(())
    }

    /// Reports that the table drops forwarded packets at these positions.
    fn report_dropped(&self, positions: &BTreeSet<Position>, warnings: &mut Vec<KernelWarning>) {
        for position in positions {
            warnings.push(KernelWarning::ForwardsDropped {
                chain: self.full_name(&position.chain),
                rule: if position.is_specific {
                    position.rule
                } else {
                    None
                },
            });
        }
    }

    /// Returns the commands that leave weft's rules at exactly these positions.
    fn replacement(&self, positions: &BTreeSet<Position>) -> String {
        let mut text = String::new();
        for (chain, rules) in &self.rules.chains {
            for rule in rules.iter().filter(|rule| rule.is_ours()) {
                let chain = self.full_name(chain);
                let handle = rule.handle;
                text.push_str(&format!("delete rule {chain} handle {handle}\n"));
            }
        }

        for Position { chain, rule, .. } in positions {
            let chain = self.full_name(chain);
            let at = match rule {
                Some(handle) => format!("insert rule {chain} handle {handle}"),
                None => format!("add rule {chain}"),
            };
            for side in ["iifname", "oifname"] {
                text.push_str(&format!(
                    "{at} {side} \"{HOST_VETH}\" counter accept comment \"{RULE_COMMENT}\"\n"
                ));
            }
        }
        text
    }
}

/// Groups the base chains for incoming and forwarded packets by table, without weft's own tables.
fn tables(chains: Vec<Chain>) -> BTreeMap<(TableFamily, String), Vec<Chain>> {
    let mut found: BTreeMap<_, Vec<Chain>> = BTreeMap::new();
    for chain in chains {
        let is_ours = chain.table == NFT_TABLE || chain.table.starts_with("weft_");
        let is_of_ip = !versions(chain.family).is_empty();
        if !is_ours && is_of_ip && matches!(chain.hook, Some(Hook::Forward | Hook::Input)) {
            let of_table = found.entry((chain.family, chain.table.clone()));
            of_table.or_default().push(chain);
        }
    }
    found
}

/// Returns the IP versions that a table processes, as values of `is_v6`.
fn versions(family: TableFamily) -> &'static [bool] {
    match family {
        TableFamily::Ip => &[false],
        TableFamily::Ip6 => &[true],
        TableFamily::Inet => &[false, true],
        TableFamily::Netdev | TableFamily::Other(_) => &[],
    }
}

/// The program that manages a table. It determines the commands to suggest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    Firewalld,
    Ufw,
    Iptables(&'static str),
    Nftables,
}

impl Owner {
    fn of(table: &Table) -> Self {
        let mut chains = table.rules.chains.keys();
        let is_ufw = chains.any(|chain| chain.starts_with("ufw"));
        match (table.family, table.name.as_str()) {
            (_, "firewalld") => Owner::Firewalld,
            (TableFamily::Ip | TableFamily::Ip6, "filter") if is_ufw => Owner::Ufw,
            (TableFamily::Ip, "filter") => Owner::Iptables("iptables"),
            (TableFamily::Ip6, "filter") => Owner::Iptables("ip6tables"),
            _ => Owner::Nftables,
        }
    }

    fn allow_port(self, chain: &str, at: HostPort, proto: Proto, port: u16) -> String {
        match (self, at) {
            (Owner::Firewalld, HostPort::Weft) => format!(
                "firewall-cmd --permanent --add-port={port}/{proto} && firewall-cmd --reload"
            ),
            (Owner::Firewalld, HostPort::Program) => trusting(),
            (Owner::Ufw, HostPort::Weft) => format!("ufw allow {port}/{proto}"),
            (Owner::Ufw, HostPort::Program) => {
                format!("ufw allow in on {HOST_VETH} to any port {port} proto {proto}")
            }
            (Owner::Iptables(program), _) => at.iptables_accept(program, proto, port),
            (Owner::Nftables, HostPort::Weft) => {
                format!("nft insert rule {chain} {proto} dport {port} accept")
            }
            (Owner::Nftables, HostPort::Program) => {
                format!("nft insert rule {chain} iifname {HOST_VETH} {proto} dport {port} accept")
            }
        }
    }
}
