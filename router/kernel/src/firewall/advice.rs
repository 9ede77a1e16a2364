//! Builds the command that allows some traffic, for the program that manages a table. The command
//! also saves the rule for the next boot.

use ipnet::IpNet;

use weft_model::layout::{HOST_VETH, LOOP_VETH};
use weft_model::objects::Span;
use weft_model::shell::ShellCommand;
use weft_model::{Proto, command};

use super::evaluate::Position;
use super::openings::Opening;
use super::table::{Owner, Table, TableFamily};
use super::{Expression, Packet, Rule, Verdict};
use crate::warning::{Advice, trusting};

/// Files from which Debian, Red Hat, Arch and Alpine load rules at boot.
pub(crate) const IPTABLES_FILES: [&str; 4] = [
    "/etc/iptables/rules.v4",
    "/etc/sysconfig/iptables",
    "/etc/iptables/iptables.rules",
    "/etc/iptables/rules-save",
];
pub(crate) const IP6TABLES_FILES: [&str; 4] = [
    "/etc/iptables/rules.v6",
    "/etc/sysconfig/ip6tables",
    "/etc/iptables/ip6tables.rules",
    "/etc/iptables/rules6-save",
];
pub(crate) const NFTABLES_FILES: [&str; 3] = [
    "/etc/nftables.conf",
    "/etc/sysconfig/nftables.conf",
    "/etc/nftables.nft",
];

/// Path and text of those files that exist.
#[derive(Default)]
pub(crate) struct BootFiles(pub(crate) Vec<(&'static str, String)>);

/// Traffic to allow.
#[derive(Clone, Copy)]
pub(super) enum Traffic {
    /// From anywhere to ports of the host.
    Ports(Span),
    FromContainers(Proto, u16),
    /// From an example network through published ports to the cluster's range.
    Published {
        range: IpNet,
        ports: Span,
        /// The translated ports, if a rule for them is sufficient.
        seen: Option<Span>,
    },
    /// From a subnet to the cluster's range. A rule that named `weft0` would replace weft's own.
    Lan(IpNet, IpNet),
    /// From the host to this port of other hosts.
    Tunnel(Proto, u16),
    /// From the host to the cluster's ranges.
    ToCluster([IpNet; 2]),
    /// The first packets of published ports, which the host sends to itself.
    Copies,
}

/// Returns the network that the administrator replaces by the clients' (RFC 5737, RFC 3849).
fn example_network(is_v6: bool) -> &'static str {
    if is_v6 {
        "2001:db8::/32"
    } else {
        "192.0.2.0/24"
    }
}

/// Returns ports as iptables and ufw expect them.
fn with_colon(ports: Span) -> String {
    ports.numbers().replace('-', ":")
}

impl Traffic {
    fn iptables(self) -> String {
        match self {
            Self::Ports(ports) => format!("-p {} --dport {}", ports.proto, with_colon(ports)),
            Self::Tunnel(proto, port) => format!("-p {proto} --dport {port}"),
            Self::FromContainers(proto, port) => {
                format!("-i {HOST_VETH} -p {proto} --dport {port}")
            }
            Self::Published { range, ports, .. } => format!(
                "-s {} -d {range} -p {} -m conntrack --ctstate DNAT --ctorigdstport {}",
                example_network(range.addr().is_ipv6()),
                ports.proto,
                with_colon(ports)
            ),
            Self::Lan(net, range) => format!("-s {net} -d {range}"),
            Self::ToCluster(_) => format!("-o {HOST_VETH}"),
            Self::Copies => format!("-o {LOOP_VETH}"),
        }
    }

    fn nft(self) -> String {
        let ip = |is_v6| if is_v6 { "ip6" } else { "ip" };
        match self {
            Self::Ports(ports) => format!("{} dport {}", ports.proto, ports.numbers()),
            Self::Tunnel(proto, port) => format!("{proto} dport {port}"),
            Self::FromContainers(proto, port) => {
                format!("iifname {HOST_VETH} {proto} dport {port}")
            }
            Self::Published { range, ports, .. } => format!(
                "{0} saddr {1} {0} daddr {range} ct status dnat meta l4proto {2} \
                 ct original proto-dst {3}",
                ip(range.addr().is_ipv6()),
                example_network(range.addr().is_ipv6()),
                ports.proto,
                ports.numbers()
            ),
            Self::Lan(net, range) => format!(
                "{0} saddr {net} {0} daddr {range}",
                ip(net.addr().is_ipv6())
            ),
            Self::ToCluster(_) => format!("oifname {HOST_VETH}"),
            Self::Copies => format!("oifname {LOOP_VETH}"),
        }
    }

    /// Returns `None` if no rule of the command `ufw` admits the traffic before this chain's drop.
    fn ufw(self, table: &Table, chain: &str) -> Option<ShellCommand> {
        if !follows_ufw(table, chain) {
            return None;
        }

        // The kernel's rules don't show the number that `ufw insert` needs.
        let is_denied = chain.starts_with("ufw-user-") || chain.starts_with("ufw6-user-");
        let allow = if is_denied { "prepend allow" } else { "allow" };
        let rule = match self {
            Self::Ports(ports) => format!("{allow} {}/{}", with_colon(ports), ports.proto),
            Self::FromContainers(proto, port) => {
                format!("{allow} in on {HOST_VETH} to any port {port} proto {proto}")
            }
            Self::Published { range, ports, seen } => format!(
                "route {allow} from {} to {range} port {} proto {}",
                example_network(range.addr().is_ipv6()),
                with_colon(seen?),
                ports.proto
            ),
            Self::Lan(net, range) => format!("route {allow} from {net} to {range}"),
            Self::Tunnel(proto, port) => format!("{allow} out {port}/{proto}"),
            Self::ToCluster(_) => format!("{allow} out on {HOST_VETH}"),
            Self::Copies => format!("{allow} out on {LOOP_VETH}"),
        };
        Some(command!("ufw").args(rule.split(' ')))
    }

    fn firewalld(self) -> ShellCommand {
        let permanent = |policy: Option<&str>, options: &[String]| {
            let policy = policy.map(|name| format!("--policy={name}"));
            let start = command!("firewall-cmd --permanent").args(policy);
            options
                .iter()
                .rfold(command!("firewall-cmd --reload"), |rest, option| {
                    start.clone().arg(option).and(rest)
                })
        };
        // firewalld filters outgoing and forwarded traffic only in policies. The first command
        // fails if earlier advice has created the policy.
        let policy = |from: &str, rules: &[String]| {
            let name = format!("weft-{}", from.to_lowercase());
            let settings = [
                "--set-priority=-30000".to_owned(),
                format!("--add-ingress-zone={from}"),
                "--add-egress-zone=ANY".to_owned(),
            ];
            command!(
                "firewall-cmd --quiet --permanent --new-policy={} || true",
                name
            )
            .then(permanent(Some(&name), &[&settings, rules].concat()))
        };
        let to_cluster = |source: &str, range: IpNet| {
            let version = if range.addr().is_ipv6() { 6 } else { 4 };
            format!(
                "--add-rich-rule=rule family=ipv{version} {source}destination address={range} \
                 accept"
            )
        };

        match self {
            Self::Ports(ports) => permanent(None, &[format!("--add-port={ports}")]),
            Self::FromContainers(..) => trusting(HOST_VETH),
            // With `StrictForwardPorts`, no rule admits ports that other programs translate.
            Self::Published { .. } => command!(
                "sed -i {} /etc/firewalld/firewalld.conf",
                "s/^StrictForwardPorts=.*/StrictForwardPorts=no/"
            )
            .and(command!("firewall-cmd --reload")),
            Self::Lan(net, range) => policy(
                "ANY",
                &[to_cluster(&format!("source address={net} "), range)],
            ),
            Self::ToCluster(ranges) => policy("HOST", &ranges.map(|range| to_cluster("", range))),
            // A policy can name a device only by its zone.
            Self::Copies => {
                command!("firewall-cmd --quiet --permanent --new-policy=weft-loop || true")
                    .then(permanent(
                        Some("weft-loop"),
                        &[
                            "--set-priority=-30000",
                            "--set-target=ACCEPT",
                            "--add-ingress-zone=HOST",
                            "--add-egress-zone=trusted",
                        ]
                        .map(str::to_owned),
                    ))
                    .and(trusting(LOOP_VETH))
            }
            Self::Tunnel(proto, port) => policy("HOST", &[format!("--add-port={port}/{proto}")]),
        }
    }
}

impl BootFiles {
    /// Returns the command that accepts the traffic directly before its drop, so that earlier
    /// rules, such as bans, remain in force.
    pub(super) fn allow(&self, table: &Table, at: &Position, traffic: Traffic) -> Advice {
        let owner = table.owner();
        let iptables =
            || self.iptables(table, &[(at, format!("{} -j ACCEPT", traffic.iptables()))]);
        let advice = match owner {
            Owner::Firewalld => Advice::saved(traffic.firewalld()),
            Owner::Ufw => traffic
                .ufw(table, &at.chain)
                .map_or_else(iptables, Advice::saved),
            Owner::Iptables => iptables(),
            Owner::Nftables => self.nft(table, at, &traffic.nft()),
        };

        let example = match traffic {
            Traffic::Published { range, .. } if owner != Owner::Firewalld => {
                Some(example_network(range.addr().is_ipv6()))
            }
            _ => None,
        };
        Advice { example, ..advice }
    }

    fn nft(&self, table: &Table, at: &Position, condition: &str) -> Advice {
        let nft = |rule: &str| command!("nft").args(rule.split(' '));
        let chain = table.full_name(&at.chain);
        if let Some(handle) = at.rule {
            // A file has no handles.
            let rule = format!("insert rule {chain} position {handle} {condition} accept");
            return Advice::unsaved(nft(&rule));
        }

        let rule = format!("add rule {chain} {condition} accept");
        let declarations = [
            format!("table {} {} ", table.family.word(), table.name),
            format!("chain {} ", at.chain),
        ];
        match self.declaring(&NFTABLES_FILES, &declarations) {
            Some((path, _)) => {
                Advice::saved(nft(&rule).and(command!("sed -i {} {}", format!("$a {rule}"), path)))
            }
            None => Advice::unsaved(nft(&rule)),
        }
    }

    /// Returns the commands that add weft's rules to iptables-legacy.
    pub(super) fn open(&self, table: &Table, wanted: &[(Position, Opening)]) -> Advice {
        // Later rules come first, because each insertion shifts the numbers after it.
        let rules = wanted.iter().rev().map(|(at, opening)| {
            let rule = match opening {
                Opening::DockerUser => format!("-o {HOST_VETH} -j DOCKER-USER"),
                Opening::Outgoing | Opening::Obsolete => format!("-i {HOST_VETH} -j ACCEPT"),
                Opening::Replies => format!("-o {HOST_VETH} -m conntrack --ctdir REPLY -j ACCEPT"),
                Opening::Copies => format!("-o {LOOP_VETH} -j ACCEPT"),
                Opening::Incoming => format!("-o {HOST_VETH} -j ACCEPT"),
            };
            (at, rule)
        });
        self.iptables(table, &rules.collect::<Vec<_>>())
    }

    fn iptables(&self, table: &Table, rules: &[(&Position, String)]) -> Advice {
        let program = match table.name.as_str() {
            "filter" => command!("{}", table.iptables()),
            name => command!("{} -t {}", table.iptables(), name),
        };
        let commands = rules.iter().map(|(at, rule)| {
            let mut chain = table.rules.chains.get(&at.chain).into_iter().flatten();
            let place = match chain.position(|other| Some(other.handle) == at.rule) {
                Some(index) => program.clone().args(["-I", &at.chain]).arg(index + 1),
                None => program.clone().args(["-A", &at.chain]),
            };
            place.args(rule.split(' '))
        });
        let commands = commands
            .reduce(ShellCommand::and)
            .unwrap_or_else(|| command!("true"));

        match self.save_iptables(table, rules) {
            Some(save) => Advice::saved(commands.and(save)),
            None => Advice::unsaved(commands),
        }
    }

    /// Returns the command that adds lines to the saved file. `iptables-save` would replace its
    /// comments, and add the temporary rules of Docker and fail2ban.
    fn save_iptables(&self, table: &Table, rules: &[(&Position, String)]) -> Option<ShellCommand> {
        let name = &table.name;
        let paths = match table.family {
            TableFamily::Ip6 => IP6TABLES_FILES,
            _ => IPTABLES_FILES,
        };
        let chains = rules.iter().map(|(at, _)| format!(":{} ", at.chain));
        let declarations: Vec<_> = chains.chain([format!("*{name}")]).collect();
        let (path, text) = self.declaring(&paths, &declarations)?;

        let mut commands = Vec::new();
        for (at, rule) in rules {
            let next = saved_line(text, table, at)?;
            let script = format!(
                "/^[*]{name}/,/^COMMIT/s|^{next}|-A {} {rule}\\n&|",
                at.chain
            );
            commands.push(command!("sed -i {} {}", script, path));
        }
        commands.into_iter().reduce(ShellCommand::and)
    }

    /// Finds the file with these declarations. In any other, the rule would make the loading fail.
    fn declaring(
        &self,
        paths: &[&str],
        declarations: &[String],
    ) -> Option<&(&'static str, String)> {
        let declares = |text: &str, start: &str| {
            text.lines()
                .any(|line| line.trim_start().starts_with(start))
        };
        self.0.iter().find(|(path, text)| {
            paths.contains(path) && declarations.iter().all(|start| declares(text, start))
        })
    }
}

/// Returns a pattern of sed for the line of a drop in a saved file. The file lacks the rules that
/// programs add, so only the order of the drops identifies the line.
fn saved_line(text: &str, table: &Table, at: &Position) -> Option<String> {
    let Some(handle) = at.rule else {
        return Some("COMMIT".to_owned());
    };
    let is_drop = |rule: &&Rule| {
        rule.expressions
            .contains(&Expression::Verdict(Verdict::Drop))
    };
    let running: Vec<_> = table
        .rules
        .chains
        .get(&at.chain)?
        .iter()
        .filter(is_drop)
        .collect();

    let start = format!("-A {} ", at.chain);
    let saved: Vec<_> = text
        .lines()
        .skip_while(|line| line.trim().strip_prefix('*') != Some(&table.name))
        .take_while(|line| !line.starts_with("COMMIT"))
        .filter(|line| line.contains(&start) && !line.starts_with('#'))
        .filter(|line| {
            line.split(' ')
                .any(|word| matches!(word, "DROP" | "REJECT"))
        })
        .collect();
    if saved.len() != running.len() {
        return None;
    }

    let line = saved[running.iter().position(|rule| rule.handle == handle)?];
    let is_special = |c: char| !c.is_alphanumeric() && !" -_,:/!".contains(c);
    Some(line.replace(is_special, ".") + "$")
}

/// Whether the rules of the command `ufw` come before a drop in this chain.
fn follows_ufw(table: &Table, chain: &str) -> bool {
    let is_base = table.bases.iter().any(|base| base.name == chain);
    let mut user_chains = ["ufw-user-forward", "ufw6-user-forward"].into_iter();
    is_base
        || chain.starts_with("ufw")
        || user_chains.any(|to| table.rules.leads_to(chain, to, &Packet::default()))
}
