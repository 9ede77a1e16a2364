//! Severity, subject and remedy of the daemon's own warnings.

use weft_model::command;
use weft_model::control::SubjectKind;
use weft_model::shell::ShellCommand;
use weft_model::warning::{Class, Classified};

use super::{DaemonWarning, SAVE_NODE};

impl Classified for DaemonWarning {
    fn class(&self) -> Class {
        match self {
            Self::StateDeleted { file }
            | Self::DiskRefuses { file, .. }
            | Self::DiskStalled { file } => Class::ERROR.about(SubjectKind::File, file.display()),
            Self::DockerNetwork { network, .. } => {
                Class::ERROR.about(SubjectKind::Network, network)
            }
            Self::HostDown { node, .. } | Self::TooOld { node, .. } => {
                Class::ERROR.about(SubjectKind::Node, node)
            }
            Self::PortHeld { service, .. } | Self::NoBackendReady { service, .. } => {
                Class::ERROR.about(SubjectKind::Service, service)
            }
            Self::CutOff { .. } => Class::ERROR,
            Self::MulticastExceeded { container, .. }
            | Self::TooManyQueries { container, .. }
            | Self::ContainerLimitNear { container, .. } => {
                Class::WARNING.about(SubjectKind::Container, container)
            }
            Self::NoProxyHeader { container, .. } => {
                Class::WARNING.about(SubjectKind::Container, container)
            }
            Self::AttachmentUnreadable { endpoint } => {
                Class::WARNING.about(SubjectKind::Container, endpoint)
            }
            Self::FileLost { file, .. } => Class::WARNING.about(SubjectKind::File, file.display()),
            Self::NameShared { node, .. } | Self::AddressesBlocked { node, .. } => {
                Class::WARNING.about(SubjectKind::Node, node)
            }
            Self::RelaysFull {
                port: Some(port), ..
            }
            | Self::UdpClientsFull {
                port: Some(port), ..
            } => Class::WARNING.about(SubjectKind::Port, port),
            Self::NoAdministrator
            | Self::UplinkFailed { .. }
            | Self::MetricsRefused { .. }
            | Self::NameUnresolved { .. }
            | Self::RelaysFull { port: None, .. }
            | Self::UdpClientsFull { port: None, .. } => Class::WARNING,
            Self::NodeDrained { .. } | Self::AccessEnded(_) => Class::NOTE,
            Self::PortException { ports, .. } => Class::WARNING.about(SubjectKind::Port, ports),
            Self::Policy(warning) => warning.class(),
            Self::Stack(warning) => warning.class(),
            Self::Project(warning) => warning.class(),
            Self::Health(warning) => warning.class(),
            Self::Wait(warning) => warning.class(),
            Self::Kernel(warning) => warning.class(),
            Self::Cluster(warning) => warning.class(),
        }
    }

    fn remedy(&self) -> Option<ShellCommand> {
        match self {
            Self::AddressesBlocked { name, .. } => Some(command!("weft node rm {} --force", name)),
            Self::NodeDrained { .. } => Some(command!("weft node drain --undo")),
            Self::NameShared { .. } => Some(command!("weft up --name NAME")),
            Self::AttachmentUnreadable { endpoint } => Some(command!("weft detach {}", endpoint)),
            Self::StateDeleted { .. } => Some(ShellCommand::new(SAVE_NODE, &[])),
            Self::Policy(warning) => warning.remedy(),
            Self::Wait(wait) => wait.remedy(),
            Self::Kernel(warning) => warning.remedy(),
            Self::Cluster(warning) => warning.remedy(),
            _ => None,
        }
    }
}
