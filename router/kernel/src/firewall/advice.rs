//! Builds the command that allows some traffic, for the program that manages a table. The command
//! also saves the rule for the next boot.

use ipnet::IpNet;
use weft_model::Proto;
use weft_model::layout::HOST_VETH;

use super::Packet;
use super::evaluate::Position;
use super::openings::Opening;
use super::table::{Owner, Table, TableFamily};
use crate::warning::{example_network, trusting};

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

pub(super) struct Advice {
    pub(super) allow: String,
    /// Whether the rule survives a reboot.
    pub(super) is_saved: bool,
}

/// Traffic to allow.
#[derive(Clone, Copy)]
pub(super) enum Traffic {
    /// From anywhere to a port of the host.
    Port(Proto, u16),
    FromContainers(Proto, u16),
    /// From an example IPv6 network to a port of the host.
    Ipv6Clients(Proto, u16),
    /// From an example network through a published port. Rules see the port `seen`.
    Published {
        is_v6: bool,
        proto: Proto,
        port: u16,
        seen: u16,
    },
    /// From a subnet to the cluster's range. A rule that named `weft0` would replace weft's own.
    Lan(IpNet, IpNet),
    /// From the host to this port of other hosts.
    Tunnel(Proto, u16),
    /// From the host to the cluster's ranges.
    ToCluster([IpNet; 2]),
}

impl Traffic {
    fn iptables(self) -> String {
        match self {
            Self::Port(proto, port) | Self::Tunnel(proto, port) => {
                format!("-p {proto} --dport {port}")
            }
            Self::FromContainers(proto, port) => {
                format!("-i {HOST_VETH} -p {proto} --dport {port}")
            }
            Self::Ipv6Clients(proto, port) => {
                format!("-s {} -p {proto} --dport {port}", example_network(true))
            }
            Self::Published {
                is_v6, proto, port, ..
            } => format!(
                "-s {} -p {proto} -m conntrack --ctstate DNAT --ctorigdstport {port}",
                example_network(is_v6)
            ),
            Self::Lan(net, range) => format!("-s {net} -d {range}"),
            Self::ToCluster(_) => format!("-o {HOST_VETH}"),
        }
    }

    fn nft(self) -> String {
        let ip = |is_v6| if is_v6 { "ip6" } else { "ip" };
        match self {
            Self::Port(proto, port) | Self::Tunnel(proto, port) => format!("{proto} dport {port}"),
            Self::FromContainers(proto, port) => {
                format!("iifname {HOST_VETH} {proto} dport {port}")
            }
            Self::Ipv6Clients(proto, port) => {
                format!("ip6 saddr {} {proto} dport {port}", example_network(true))
            }
            Self::Published {
                is_v6, proto, port, ..
            } => format!(
                "{} saddr {} ct status dnat meta l4proto {proto} ct original proto-dst {port}",
                ip(is_v6),
                example_network(is_v6)
            ),
            Self::Lan(net, range) => format!(
                "{0} saddr {net} {0} daddr {range}",
                ip(net.addr().is_ipv6())
            ),
            Self::ToCluster(_) => format!("oifname {HOST_VETH}"),
        }
    }

    fn ufw(self) -> String {
        match self {
            Self::Port(proto, port) => format!("ufw allow {port}/{proto}"),
            Self::FromContainers(proto, port) => {
                format!("ufw allow in on {HOST_VETH} to any port {port} proto {proto}")
            }
            Self::Ipv6Clients(proto, port) => format!(
                "ufw prepend allow from {} to any port {port} proto {proto}",
                example_network(true)
            ),
            Self::Published {
                is_v6, proto, seen, ..
            } => format!(
                "ufw route prepend allow from {} to any port {seen} proto {proto}",
                example_network(is_v6)
            ),
            Self::Lan(net, range) => format!("ufw route prepend allow from {net} to {range}"),
            Self::Tunnel(proto, port) => format!("ufw allow out {port}/{proto}"),
            Self::ToCluster(_) => format!("ufw allow out on {HOST_VETH}"),
        }
    }

    fn firewalld(self) -> String {
        let permanent = |options: &[String]| {
            let commands = options
                .iter()
                .map(|option| format!("firewall-cmd --permanent {option} && "));
            commands.collect::<String>() + "firewall-cmd --reload"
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
            let options = settings.iter().chain(rules);
            let options: Vec<_> = options
                .map(|option| format!("--policy={name} {option}"))
                .collect();
            format!(
                "firewall-cmd --quiet --permanent --new-policy={name} || true; {}",
                permanent(&options)
            )
        };
        let to_cluster = |source: &str, range: IpNet| {
            let version = if range.addr().is_ipv6() { 6 } else { 4 };
            format!(
                "--add-rich-rule='rule family=ipv{version} {source}destination address={range} \
                 accept'"
            )
        };

        match self {
            Self::Port(proto, port) => permanent(&[format!("--add-port={port}/{proto}")]),
            Self::FromContainers(..) => trusting(),
            Self::Ipv6Clients(proto, port) => permanent(&[format!(
                "--add-rich-rule='rule family=ipv6 source address={} port port={port} \
                 protocol={proto} accept'",
                example_network(true)
            )]),
            // With `StrictForwardPorts`, no rule admits ports that other programs translate.
            Self::Published { .. } => "weft up --respect-firewall".to_owned(),
            Self::Lan(net, range) => policy(
                "ANY",
                &[to_cluster(&format!("source address={net} "), range)],
            ),
            Self::ToCluster(ranges) => policy("HOST", &ranges.map(|range| to_cluster("", range))),
            Self::Tunnel(proto, port) => policy("HOST", &[format!("--add-port={port}/{proto}")]),
        }
    }
}

impl BootFiles {
    /// Returns the command that accepts the traffic before `chain` drops it.
    pub(super) fn allow(&self, table: &Table, chain: &str, traffic: Traffic) -> Advice {
        let saved = |allow| Advice {
            allow,
            is_saved: true,
        };
        match table.owner() {
            Owner::Firewalld => saved(traffic.firewalld()),
            Owner::Ufw if follows_ufw(table, chain) => saved(traffic.ufw()),
            Owner::Ufw | Owner::Iptables => self.iptables(
                table,
                &[(
                    chain,
                    format!("-I {chain} {} -j ACCEPT", traffic.iptables()),
                )],
            ),
            Owner::Nftables => {
                let rule = format!(
                    "insert rule {} {} accept",
                    table.full_name(chain),
                    traffic.nft()
                );
                let declarations = [
                    format!("table {} {} ", table.family.word(), table.name),
                    format!("chain {chain} "),
                ];
                match self.declaring(&NFTABLES_FILES, &declarations) {
                    Some(path) => saved(format!("nft {rule} && sed -i '$a {rule}' {path}")),
                    None => Advice {
                        allow: format!("nft {rule}"),
                        is_saved: false,
                    },
                }
            }
        }
    }

    /// Returns the commands that add weft's rules to iptables-legacy.
    pub(super) fn open(&self, table: &Table, wanted: &[(Position, Opening)]) -> Advice {
        // Later rules come first, because each insertion shifts the numbers after it.
        let rules = wanted
            .iter()
            .rev()
            .map(|(Position { chain, rule }, opening)| {
                let place = match rule {
                    Some(number) => format!("-I {chain} {number}"),
                    None => format!("-A {chain}"),
                };
                let rule = match opening {
                    Opening::DockerUser => format!("-o {HOST_VETH} -j DOCKER-USER"),
                    Opening::Outgoing => format!("-i {HOST_VETH} -j ACCEPT"),
                    Opening::Replies => {
                        format!("-o {HOST_VETH} -m conntrack --ctdir REPLY -j ACCEPT")
                    }
                    Opening::Incoming => format!("-o {HOST_VETH} -j ACCEPT"),
                };
                (chain.as_str(), format!("{place} {rule}"))
            });
        let rules: Vec<_> = rules.collect();

        // The file's rules have other numbers than the running ones.
        if wanted.iter().any(|(at, _)| at.rule.is_some()) {
            return Self::default().iptables(table, &rules);
        }
        self.iptables(table, &rules)
    }

    /// Adds lines to the saved file. `iptables-save` would replace its comments, and add the
    /// temporary rules of Docker and fail2ban.
    fn iptables(&self, table: &Table, rules: &[(&str, String)]) -> Advice {
        let name = &table.name;
        let program = match name.as_str() {
            "filter" => table.iptables().to_owned(),
            _ => format!("{} -t {name}", table.iptables()),
        };
        let mut commands: Vec<_> = rules
            .iter()
            .map(|(_, rule)| format!("{program} {rule}"))
            .collect();

        let paths = match table.family {
            TableFamily::Ip6 => IP6TABLES_FILES,
            _ => IPTABLES_FILES,
        };
        let chains = rules.iter().map(|(chain, _)| format!(":{chain} "));
        let declarations: Vec<_> = chains.chain([format!("*{name}")]).collect();
        let path = self.declaring(&paths, &declarations);
        if let Some(path) = path {
            let lines: String = rules.iter().map(|(_, rule)| format!("{rule}\\n")).collect();
            commands.push(format!(
                "sed -i '/^[*]{name}/,/^COMMIT/s|^COMMIT|{lines}&|' {path}"
            ));
        }
        Advice {
            allow: commands.join(" && "),
            is_saved: path.is_some(),
        }
    }

    /// Finds the file with these declarations. In any other, the rule would make the loading fail.
    fn declaring(&self, paths: &[&str], declarations: &[String]) -> Option<&'static str> {
        let declares = |text: &str, start: &str| {
            text.lines()
                .any(|line| line.trim_start().starts_with(start))
        };
        let found = self.0.iter().find(|(path, text)| {
            paths.contains(path) && declarations.iter().all(|start| declares(text, start))
        });
        found.map(|(path, _)| *path)
    }
}

/// Whether the rules of the command `ufw` come before a drop in this chain.
fn follows_ufw(table: &Table, chain: &str) -> bool {
    let is_base = table.bases.iter().any(|base| base.name == chain);
    let mut user_chains = ["ufw-user-forward", "ufw6-user-forward"].into_iter();
    is_base
        || chain.starts_with("ufw")
        || user_chains.any(|to| table.rules.leads_to(chain, to, &Packet::default()))
}
