//! Whether services work, as `GET /v1/health` answers it.

use std::fmt;
use std::net::Ipv4Addr;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::NodeName;

/// A service of a Compose project, a container with a restart policy, or a service of weft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceHealth {
    /// With the project, such as `shop/db`.
    pub name: String,
    pub kind: ServiceKind,
    pub state: Standing,
    /// Number of containers that serve, or have done their job.
    pub serving: usize,
    /// Number of containers that are meant to.
    pub stated: usize,
    /// The worst first. Spare copies are left out.
    pub containers: Vec<ContainerHealth>,
    /// The effect and its cause.
    pub text: String,
    /// The next step, with the host on which to take it.
    pub advice: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceKind {
    Compose,
    Container,
    Service,
}

/// Sorts the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Standing {
    /// No container serves, because of a failure.
    Down,
    CrashLoop,
    /// A user has stopped or removed all of its containers, but the rest of its project runs.
    Stopped,
    /// Fewer containers serve than stated.
    Degraded,
    /// A service of weft selects no container.
    NoBackend,
    Unknown,
    /// Some containers have an earlier version.
    Outdated,
    /// Containers start or stop, or a command deploys the project.
    Changing,
    /// A user has stopped some of its containers.
    Reduced,
    /// A user has stopped the whole project.
    Off,
    Ok,
    /// It is a job, and has succeeded.
    Completed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerHealth {
    /// Empty if the container has never existed.
    pub name: String,
    pub node: NodeName,
    /// Its addresses when it last ran.
    pub ips: Vec<Ipv4Addr>,
    /// Short id of its image. Empty if unknown.
    pub image: String,
    pub state: ContainerState,
    /// Such as `it is paused`. Empty if nothing is amiss.
    pub cause: String,
    /// Beginning of the state in seconds since 1970, if known.
    pub since: Option<u64>,
}

/// Sorts the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerState {
    CrashLoop,
    Exited,
    NotStarted,
    /// By its engine's health check.
    Unhealthy,
    Paused,
    /// By weft's checks, or by its listeners.
    Failing,
    /// Its host is down.
    Lost,
    Unknown,
    Removed,
    Stopped,
    Starting,
    Stopping,
    Draining,
    Ready,
    Completed,
}

impl Standing {
    pub fn word(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::CrashLoop => "crash-loop",
            Self::Stopped => "stopped",
            Self::Degraded => "degraded",
            Self::NoBackend => "no-backend",
            Self::Unknown => "unknown",
            Self::Outdated => "outdated",
            Self::Changing => "changing",
            Self::Reduced => "reduced",
            Self::Off => "off",
            Self::Ok => "ok",
            Self::Completed => "completed",
        }
    }
}

impl ContainerState {
    pub fn word(self) -> &'static str {
        match self {
            Self::CrashLoop => "crash-loop",
            Self::Exited => "exited",
            Self::NotStarted => "not-started",
            Self::Unhealthy => "unhealthy",
            Self::Paused => "paused",
            Self::Failing => "failing",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
            Self::Removed => "removed",
            Self::Stopped => "stopped",
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::Draining => "draining",
            Self::Ready => "ready",
            Self::Completed => "completed",
        }
    }

    /// Whether it fails, although no user has asked for that.
    pub fn is_fault(self) -> bool {
        self <= Self::Lost
    }

    /// Whether a user has ended it.
    pub fn is_off(self) -> bool {
        matches!(self, Self::Removed | Self::Stopped)
    }

    /// Whether it has no process, so that its last addresses may be those of another container.
    pub fn has_ended(self) -> bool {
        self.is_off() || matches!(self, Self::Exited | Self::NotStarted | Self::Completed)
    }

    /// A drained container serves if no other one does.
    pub fn serves(self) -> bool {
        self >= Self::Draining
    }
}

/// Formats seconds since 1970, which may come from another host.
pub fn moment(secs: u64) -> impl fmt::Display {
    /// The last second that the format can express.
    const LAST: u64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(secs.min(LAST)))
}

impl ContainerHealth {
    pub(crate) const NO_ENGINE: &str = "Docker does not answer there";

    pub fn lacks_engine(&self) -> bool {
        self.cause == Self::NO_ENGINE
    }

    /// Returns a text such as `shop-db-1 on h1`.
    pub fn place(&self) -> String {
        match self.name.as_str() {
            "" => format!("a container on {}", self.node),
            name => format!("{name} on {}", self.node),
        }
    }
}

/// Such as `shop-db-1 on h1: it is paused (since 2027-01-05T03:00:00Z)`.
impl fmt::Display for ContainerHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cause.as_str() {
            "" => write!(f, "{}: {}", self.place(), self.state.word())?,
            cause => write!(f, "{}: {cause}", self.place())?,
        }
        self.since
            .iter()
            .try_for_each(|since| write!(f, " (since {})", moment(*since)))
    }
}

impl ServiceHealth {
    /// Returns the project and the service's name in it.
    pub fn in_project(&self) -> Option<(&str, &str)> {
        self.name
            .split_once('/')
            .filter(|_| self.kind == ServiceKind::Compose)
    }

    /// Returns the text with the advice.
    pub fn message(&self) -> String {
        match &self.advice {
            Some(advice) => format!("{}. {advice}", self.text),
            None => self.text.clone(),
        }
    }
}
