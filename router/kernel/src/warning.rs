//! Kernel problems that an administrator should know about. Programs identify them by a stable
//! code: the variant's name in kebab case.

use std::fmt;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use serde::Serialize;
use weft_model::control::SubjectKind;
use weft_model::layout::{HOST_VETH, LOOP_VETH};
use weft_model::objects::Span;
use weft_model::shell::ShellCommand;
use weft_model::warning::{Class, Classified};
use weft_model::{Proto, command};

use crate::address_overlap::AddressOverlap;
use crate::error::KernelError;

/// A problem shown by `weft status` and `weft doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum KernelWarning {
    /// The kernel refused a change. weft retries every few seconds.
    KernelRefuses(Refused),
    /// The host has a trusted network, but plain VXLAN can't be used there.
    PlainVxlanUnused { why: String },
    /// The host uses the same addresses as the cluster.
    NetworkHidden(AddressOverlap),
    /// firewalld drops unknown traffic and does not let other programs change its rules.
    FirewalldActive,
    /// A chain of the host's firewall drops outgoing traffic of containers or traffic to published
    /// ports, and weft must not or can't change that.
    ForwardsDropped {
        /// Family, table and name of the chain.
        chain: String,
        /// Handle of a rule that matches `weft0`. `None` if the chain's policy or a general rule
        /// drops the traffic.
        rule: Option<u64>,
    },
    /// The host's firewall blocks one of weft's own ports.
    PortDropped {
        proto: Proto,
        port: u16,
        #[serde(flatten)]
        advice: Advice,
    },
    /// The host's firewall blocks traffic from containers to a port opened by `--allow-host`.
    HostPortDropped {
        proto: Proto,
        port: u16,
        #[serde(flatten)]
        advice: Advice,
    },
    /// The rules for forwarded traffic drop the clients of a published port, except those that it lists.
    PublishedPortDropped {
        proto: Proto,
        port: u16,
        last_port: u16,
        is_v6: bool,
        chain: String,
        #[serde(flatten)]
        advice: Advice,
    },
    /// The host's firewall drops connections from a LAN to the cluster.
    LanDropped {
        subnet: IpNet,
        #[serde(flatten)]
        advice: Advice,
    },
    /// The rules for outgoing traffic drop the first packets of published ports, which the host sends
    /// to itself, and weft can't add a rule.
    LoopDropped {
        #[serde(flatten)]
        advice: Advice,
    },
    /// The kernel can't apply the rules for incoming traffic to published ports, so these are closed.
    FirewallUnsupported { why: String },
    /// A drop names one of Docker's bridges or its addresses, so it misses weft's published ports.
    BridgeRuleSkipped { chain: String, bridge: String },
    /// A drop names a port that forwarded packets don't have, and weft can't apply it either.
    ForwardRuleSkipped {
        proto: Proto,
        port: u16,
        chain: String,
    },
    /// The host's firewall drops the tunnels' packets to this UDP port of other nodes.
    TunnelDropped {
        port: u16,
        #[serde(flatten)]
        advice: Advice,
    },
    /// The host's firewall drops packets that the host itself sends to the cluster.
    OutputDropped {
        #[serde(flatten)]
        advice: Advice,
    },
    /// Rules of iptables-legacy drop outgoing traffic of containers or traffic to published ports.
    LegacyIptables {
        /// The program that manages these rules.
        program: &'static str,
        /// Whether the rules could be read. If not, they may or may not drop the traffic.
        is_known: bool,
        #[serde(flatten)]
        advice: Advice,
    },
    /// A container has reached the limit of open connections.
    TooManyConnections {
        /// Name of the container, or its address if it has none.
        container: String,
        ip: Ipv4Addr,
        /// Approximate limit.
        #[serde(rename = "most")]
        max: u32,
        /// Number of dropped packets that would have opened further connections.
        refused: u64,
    },
    /// A container runs without its bandwidth limit.
    ContainerUnlimited {
        /// Name of the container, or its id if it has none.
        container: String,
        ip: Ipv4Addr,
        why: String,
    },
}

/// A change that the kernel refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Refused {
    pub part: Part,
    pub error: &'static str,
    pub why: String,
}

impl Refused {
    pub fn at(part: Part, error: &KernelError) -> Self {
        Self {
            part,
            error: error.code(),
            why: error.to_string(),
        }
    }
}

/// A part of the kernel's configuration that weft reconciles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// Interfaces, routes and neighbours in weft's network namespace.
    #[serde(rename = "domain")]
    Netns,
    /// nftables rules in weft's network namespace.
    #[serde(rename = "domain-rules")]
    NetnsRules,
    /// `weft0`, routes and sysctls on the host.
    Host,
    /// weft's nftables rules on the host.
    HostRules,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Netns => "interfaces, routes or sysctls in weft's network namespace",
            Part::NetnsRules => "nftables rules in weft's network namespace",
            Part::Host => "routes or sysctls on the host",
            Part::HostRules => "weft's nftables rules on the host",
        })
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            Part::NetnsRules => write!(
                f,
                "nftables rules in weft's network namespace: {}",
                self.why
            ),
            Part::HostRules => write!(f, "weft's nftables rules on the host: {}", self.why),
            Part::Netns | Part::Host => f.write_str(&self.why),
        }
    }
}

/// The command that allows some traffic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Advice {
    pub allow: ShellCommand,
    /// Whether the rule survives a reboot.
    pub(crate) is_saved: bool,
    /// The network in the command that stands for the clients.
    #[serde(skip)]
    pub(crate) example: Option<&'static str>,
}

impl Advice {
    pub(crate) fn unsaved(allow: ShellCommand) -> Self {
        Self {
            allow,
            is_saved: false,
            example: None,
        }
    }

    pub(crate) fn saved(allow: ShellCommand) -> Self {
        Self {
            is_saved: true,
            ..Self::unsaved(allow)
        }
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "to allow {}", self.example.unwrap_or("it"))?;
        if !self.is_saved {
            f.write_str(", run this and then save the firewall's rules")?;
        }
        write!(f, ": {}", self.allow)
    }
}

impl Classified for KernelWarning {
    fn class(&self) -> Class {
        match self {
            Self::PortDropped { port, .. } | Self::TunnelDropped { port, .. } => {
                Class::ERROR.about(SubjectKind::Port, port)
            }
            Self::ForwardsDropped {
                rule: Some(rule), ..
            } => Class::ERROR.about(SubjectKind::Rule, rule),
            Self::ForwardsDropped { rule: None, .. }
            | Self::LanDropped { .. }
            | Self::LoopDropped { .. }
            | Self::FirewallUnsupported { .. }
            | Self::OutputDropped { .. } => Class::ERROR,
            Self::TooManyConnections { container, .. }
            | Self::ContainerUnlimited { container, .. } => {
                Class::WARNING.about(SubjectKind::Container, container)
            }
            Self::HostPortDropped { port, .. }
            | Self::PublishedPortDropped { port, .. }
            | Self::ForwardRuleSkipped { port, .. } => {
                Class::WARNING.about(SubjectKind::Port, port)
            }
            Self::PlainVxlanUnused { .. } | Self::FirewalldActive | Self::LegacyIptables { .. } => {
                Class::WARNING
            }
            Self::BridgeRuleSkipped { .. } => Class::NOTE,
            Self::KernelRefuses(_) => Class::ERROR,
            Self::NetworkHidden(overlap) => match &overlap.network {
                Some(network) => Class::WARNING.about(SubjectKind::Network, network),
                None => Class::WARNING,
            },
        }
    }

    fn remedy(&self) -> Option<ShellCommand> {
        match self {
            KernelWarning::FirewalldActive => Some(trusting(HOST_VETH)),
            KernelWarning::NetworkHidden(clash) => clash.remedy(),
            KernelWarning::ForwardsDropped { chain, rule } => {
                rule.map(|handle| deleting(chain, handle))
            }
            _ => self.advice().map(|advice| advice.allow.clone()),
        }
    }
}

pub(crate) fn trusting(device: &str) -> ShellCommand {
    command!(
        "firewall-cmd --permanent --zone=trusted --add-interface={}",
        device
    )
    .and(command!("firewall-cmd --reload"))
}

fn deleting(chain: &str, handle: u64) -> ShellCommand {
    command!("nft delete rule")
        .args(chain.split(' '))
        .arg("handle")
        .arg(handle)
}

impl fmt::Display for KernelWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.describe(f)?;
        self.advice()
            .map_or(Ok(()), |advice| write!(f, "; {advice}"))
    }
}

impl KernelWarning {
    fn advice(&self) -> Option<&Advice> {
        match self {
            Self::PortDropped { advice, .. }
            | Self::HostPortDropped { advice, .. }
            | Self::PublishedPortDropped { advice, .. }
            | Self::LanDropped { advice, .. }
            | Self::TunnelDropped { advice, .. }
            | Self::LegacyIptables { advice, .. }
            | Self::LoopDropped { advice }
            | Self::OutputDropped { advice } => Some(advice),
            _ => None,
        }
    }

    #[expect(
        clippy::too_many_lines,
        reason = "a table with the text of each warning"
    )]
    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KernelWarning::KernelRefuses(refused) => {
                write!(f, "the kernel refused a change: {refused}")
            }
            KernelWarning::PlainVxlanUnused { why } => {
                write!(
                    f,
                    "plain VXLAN is not used, all traffic is encrypted: {why}"
                )
            }
            KernelWarning::NetworkHidden(clash) => write!(f, "{clash}"),
            KernelWarning::FirewalldActive => write!(
                f,
                "firewalld is active: published ports and outgoing traffic of containers need `{}`",
                trusting(HOST_VETH)
            ),
            KernelWarning::ForwardsDropped { chain, rule } => {
                write!(
                    f,
                    "the host's firewall drops outgoing traffic of containers or traffic to \
                     published ports: nft chain {chain} "
                )?;
                match rule {
                    Some(handle) => write!(
                        f,
                        "has a rule that drops traffic of {HOST_VETH}; to delete it: {}",
                        deleting(chain, *handle)
                    ),
                    None => write!(
                        f,
                        "drops by default, and weft can't add a rule; accept traffic from and to \
                         {HOST_VETH} there"
                    ),
                }
            }
            KernelWarning::PortDropped { proto, port, .. } => write!(
                f,
                "the host's firewall drops traffic to weft's own port {port}/{proto}, so other \
                 nodes or devices reach it only after this host has contacted them"
            ),
            KernelWarning::HostPortDropped { proto, port, .. } => write!(
                f,
                "the host's firewall drops traffic from containers to port {port}/{proto}, which \
                 --allow-host opens"
            ),
            KernelWarning::PublishedPortDropped {
                proto,
                port,
                last_port,
                is_v6,
                chain,
                ..
            } => write!(
                f,
                "the host's firewall drops IPv{} clients of the published port {} \
                 that chain {chain} does not list",
                if *is_v6 { 6 } else { 4 },
                Span {
                    proto: *proto,
                    first: *port,
                    last: *last_port
                }
            ),
            KernelWarning::LoopDropped { .. } => write!(
                f,
                "published ports are closed, because the host's firewall drops outgoing traffic to \
                 {LOOP_VETH}, which carries the connections that it has accepted"
            ),
            KernelWarning::FirewallUnsupported { why } => write!(
                f,
                "published ports are closed, because weft can't let the host's firewall decide \
                 about them: {why}. The kernel needs the modules nft_dup_ipv4, nft_dup_ipv6, \
                 sch_ingress, cls_u32 and act_mirred. To open the ports past the firewall: weft \
                 config set respect-firewall false"
            ),
            KernelWarning::BridgeRuleSkipped { chain, bridge } => write!(
                f,
                "clients of published ports bypass a rule in chain {chain} that names {bridge} or \
                 its addresses; to protect these ports too, repeat the rule for {HOST_VETH}"
            ),
            KernelWarning::ForwardRuleSkipped { proto, port, chain } => write!(
                f,
                "clients of the published port {port}/{proto} bypass a rule in chain {chain}, \
                 because their packets have another port there; make the rule match \
                 `--ctorigdstport {port}` or `ct original proto-dst {port}` instead"
            ),
            KernelWarning::LanDropped { subnet, .. } => write!(
                f,
                "the host's firewall drops traffic from the LAN {subnet} to the cluster"
            ),
            KernelWarning::OutputDropped { .. } => f.write_str(
                "the host's firewall drops outgoing traffic to the cluster, so programs on this \
                 host reach neither containers nor weft's name server",
            ),
            KernelWarning::TunnelDropped { port, .. } => write!(
                f,
                "the host's firewall drops outgoing traffic to port {port}/udp of other nodes"
            ),
            KernelWarning::ContainerUnlimited { container, ip, why } => write!(
                f,
                "{container} ({ip}) runs without its bandwidth limit: {why}"
            ),
            KernelWarning::TooManyConnections {
                container,
                ip,
                max,
                refused,
            } => write!(
                f,
                "{container} ({ip}) has reached the limit of {max} open connections per container; \
                 {refused} attempts to open more were dropped. `weft flows` shows them; \
                 container-connections in weft.toml raises the limit"
            ),
            KernelWarning::LegacyIptables {
                program, is_known, ..
            } => {
                let drops = if *is_known { "drop" } else { "may drop" };
                write!(
                    f,
                    "{program} rules {drops} outgoing traffic of containers or traffic to \
                     published ports"
                )
            }
        }
    }
}
