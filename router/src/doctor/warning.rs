//! Findings of `weft doctor` alone. It also shows the daemon's warnings.

use std::fmt;

use serde::Serialize;
use weft_host::warning::to_warning;
use weft_model::control::{SubjectKind, Warning};
use weft_model::ports::firewall::Verdict;
use weft_model::shell::ShellCommand;
use weft_model::warning::{Class, Classified};
use weft_model::{Label, Proto, command};

/// One problem. Its code is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub(super) enum DoctorWarning {
    /// `weft up` would refuse the configuration.
    ConfigurationInvalid {
        why: String,
    },
    /// A kernel feature, a privilege or a program is missing.
    HostLacks {
        what: String,
        found: String,
        #[serde(skip)]
        remedy: &'static str,
    },
    /// Another program uses the port for traffic between nodes.
    PortTaken {
        port: u16,
        proto: Proto,
        owner: String,
    },
    /// `weft up` would refuse the state directory.
    StateUnusable {
        why: String,
    },
    /// The addresses that a new cluster would use are in use.
    RangeInUse {
        why: String,
    },
    /// Note: the rules for incoming traffic keep some clients from a published port, or may do so.
    PortRestricted {
        ports: String,
        #[serde(flatten)]
        verdict: Verdict,
    },
    /// Note: the kernel refuses BPF programs, as in an unprivileged container, where nothing can be
    /// done about it.
    NoFastPath {
        why: String,
    },
    /// Note: all other members are workers.
    SingleAdministrator {
        node: Label,
    },
    Starting {
        step: String,
    },
    /// A daemon exists, but does not answer as it should.
    NoAnswer {
        why: String,
    },
    /// The running daemon is of another version than this program.
    RestartPending {
        runs: String,
    },
    /// A member is down.
    PeerDown {
        node: Label,
        tried: Vec<String>,
    },
    /// The name server of this host's containers does not answer.
    NamesSilent {
        why: String,
    },
}

impl DoctorWarning {
    pub(super) fn to_warning(&self) -> Warning {
        to_warning(self)
    }
}

impl fmt::Display for DoctorWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DoctorWarning::ConfigurationInvalid { why } => {
                write!(f, "weft up would refuse this configuration: {why}")
            }
            DoctorWarning::HostLacks {
                what,
                found,
                remedy,
            } => {
                write!(f, "this host lacks {what} ({found}): {remedy}")
            }
            DoctorWarning::PortTaken { port, proto, owner } => write!(
                f,
                "{port}/{proto}, weft's port for other hosts, is in use by {owner}: stop it, or \
                 choose another --port"
            ),
            DoctorWarning::PortRestricted { ports, verdict } => {
                f.write_str(&verdict.explain(ports))
            }
            DoctorWarning::NoFastPath { why } => write!(
                f,
                "BPF programs can't be loaded ({why}), so traffic between containers takes more \
                 CPU time; in an unprivileged container this is normal, and weft works without \
                 them"
            ),
            DoctorWarning::SingleAdministrator { node } => write!(
                f,
                "{node} is the only administrator that the workers can rely on to invite and remove \
                 hosts; invite a second one (weft token), or keep a backup of it (weft backup)"
            ),
            DoctorWarning::Starting { step } => {
                write!(f, "weft is starting: {step}; try again in a moment")
            }
            DoctorWarning::StateUnusable { why } | DoctorWarning::RangeInUse { why } => {
                write!(f, "weft up would not start: {why}")
            }
            DoctorWarning::NoAnswer { why } => {
                write!(f, "the daemon does not answer correctly: {why}")
            }
            DoctorWarning::RestartPending { runs } => write!(
                f,
                "the running daemon is version {runs}, this program is {}; to switch without \
                 breaking connections: weft restart",
                env!("CARGO_PKG_VERSION")
            ),
            DoctorWarning::PeerDown { node, tried } if tried.is_empty() => write!(
                f,
                "{node} is down, and no address of it is known; if it is permanently gone: {}",
                command!("weft node rm {}", node)
            ),
            DoctorWarning::PeerDown { node, tried } => write!(
                f,
                "{node} is down: no answer from {}. Check that it is running and that no firewall \
                 drops UDP between the hosts. If it is permanently gone: {}",
                tried.join(", "),
                command!("weft node rm {}", node)
            ),
            DoctorWarning::NamesSilent { why } => write!(
                f,
                "containers on this host can't resolve names: {why}; to restart the daemon: weft \
                 restart"
            ),
        }
    }
}

impl Classified for DoctorWarning {
    fn class(&self) -> Class {
        match self {
            Self::PeerDown { node, .. } => Class::ERROR.about(SubjectKind::Node, node),
            Self::PortTaken { port, .. } => Class::ERROR.about(SubjectKind::Port, port),
            Self::ConfigurationInvalid { .. }
            | Self::HostLacks { .. }
            | Self::StateUnusable { .. }
            | Self::RangeInUse { .. }
            | Self::NoAnswer { .. }
            | Self::NamesSilent { .. } => Class::ERROR,
            Self::Starting { .. } | Self::RestartPending { .. } => Class::WARNING,
            Self::SingleAdministrator { node } => Class::NOTE.about(SubjectKind::Node, node),
            Self::PortRestricted { ports, .. } => Class::NOTE.about(SubjectKind::Port, ports),
            Self::NoFastPath { .. } => Class::NOTE,
        }
    }

    fn remedy(&self) -> Option<ShellCommand> {
        match self {
            Self::HostLacks { remedy, .. } => Some(ShellCommand::new(remedy, &[])),
            Self::RestartPending { .. } | Self::NamesSilent { .. } => {
                Some(command!("weft restart"))
            }
            _ => None,
        }
    }
}
