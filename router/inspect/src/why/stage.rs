//! Stages of a packet's path.

use weft_model::control::Warning;
use weft_model::diagnostics::Step;

/// One stage, in the order in which packets pass them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Membership of this node.
    Cluster,
    /// Names of sender and receiver.
    Name,
    /// Whether traffic between them is allowed.
    Reach,
    /// Virtual address and backends of a service.
    Service,
    /// The sender's interface.
    Interface,
    /// The sender's routes.
    WayOut,
    /// The sender's name server.
    Resolver,
    /// weft's links, routes and rules on a host, and the host's firewall.
    Kernel,
    /// Tunnel between hosts.
    Path,
    /// Packets as long as the path MTU.
    Length,
    /// The receiver's interface and routes.
    WayBack,
    /// The receiver's listening program.
    Listener,
    /// Echo request from the receiver to the sender.
    Back,
    /// Test packet or connection from the sender.
    Probe,
    /// Packet loss and overload, which make connections slow.
    Quality,
    /// Clocks. No packet depends on them, but hosts with wrong clocks may know less.
    Clock,
}

impl Stage {
    const ALL: [Stage; 16] = [
        Stage::Cluster,
        Stage::Name,
        Stage::Reach,
        Stage::Service,
        Stage::Interface,
        Stage::WayOut,
        Stage::Resolver,
        Stage::Kernel,
        Stage::Path,
        Stage::Length,
        Stage::WayBack,
        Stage::Listener,
        Stage::Back,
        Stage::Probe,
        Stage::Quality,
        Stage::Clock,
    ];

    /// Stage of a step. Steps that only newer versions know are sorted before the test packet.
    pub(crate) fn of_step(step: &str) -> Stage {
        let mut all = Self::ALL.into_iter();
        all.find(|stage| stage.name() == step)
            .unwrap_or(Stage::Back)
    }

    /// Name in JSON, which never changes.
    pub(super) fn name(self) -> &'static str {
        match self {
            Stage::Cluster => "cluster",
            Stage::Name => "name",
            Stage::Reach => "reach",
            Stage::Service => "service",
            Stage::Interface => "leg",
            Stage::Resolver => "resolver",
            Stage::WayOut => "way-out",
            Stage::Kernel => "kernel",
            Stage::Path => "path",
            Stage::Length => "length",
            Stage::WayBack => "way-back",
            Stage::Listener => "listener",
            Stage::Back => "back",
            Stage::Probe => "probe",
            Stage::Quality => "quality",
            Stage::Clock => "clock",
        }
    }

    /// Converts a warning of the daemon to a failed step.
    pub(super) fn failed(self, place: impl Into<String>, warning: Warning) -> Step {
        Step {
            ok: false,
            fault: Some(warning.code),
            repair: warning.remedy,
            subject: warning.subject,
            ..self.fine(place, warning.text)
        }
    }

    /// Returns a successful step.
    pub(crate) fn fine(self, place: impl Into<String>, text: impl Into<String>) -> Step {
        Step {
            step: self.name().to_owned(),
            subject: None,
            place: place.into(),
            ok: true,
            text: text.into(),
            fault: None,
            since: None,
            repair: None,
            repair_by: None,
        }
    }

    /// Whether a fault at this stage counts although the test packet gets through: users connect by
    /// name, and another connection may get another backend.
    pub(crate) fn outweighs_probe(step: &str) -> bool {
        let stages = [
            Stage::Name,
            Stage::Reach,
            Stage::Service,
            Stage::Resolver,
            Stage::Length,
            Stage::Listener,
        ];
        stages.iter().any(|stage| stage.name() == step)
    }
}
