//! Published ports that a host can't serve, with the reason.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Application, Service, Span};
use crate::command;
use crate::wire;

/// Longest range of UDP ports that the daemon relays at a loopback address. Each needs a socket.
pub const MAX_RELAYED: u16 = 256;

/// Ports that the writer serves for nobody (kind 137).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedPorts {
    pub ports: Span,
    pub at: ClosedAt,
    pub obstacle: Obstacle,
}

/// Addresses of a host at which ports are closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClosedAt {
    All,
    /// All addresses, except those at which the port is published explicitly.
    Wildcard,
    One(IpAddr),
}

/// Why a host serves a port for nobody. No variant can be added: older versions would ignore the
/// record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// Publishing SSH's port would lock administrators out.
    Ssh,
    /// weft itself uses the port.
    Weft,
    /// `allow-ports` lacks the port.
    PortNotAllowed,
    /// `allow-addresses` lacks the address.
    AddressNotAllowed,
    /// `allow-addresses` matches no address of the host, which is most likely a mistake.
    NoAllowedAddress,
    Program(Program),
    /// The port is in use, but no visible process has its socket.
    UnknownProgram,
    /// The application for which the port is reserved does not run.
    Reserved(Application),
    /// The range has more than [`MAX_RELAYED`] ports. Only hosts with 0.7.0 write it.
    TooLong,
    /// Other containers have these ports of the virtual address that all containers share.
    NoRoom,
    /// The service that the container declares lacks the port, or does not exist.
    NoService,
    /// Any other reason, such as an error of the kernel.
    Other(String),
}

/// A process that listens on a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    pub name: String,
    pub pid: u32,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (pid {})", printable(&self.name), self.pid)
    }
}

/// Another host's text without control characters, which could manipulate a terminal.
fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(120).collect()
}

impl From<Option<IpAddr>> for ClosedAt {
    fn from(addr: Option<IpAddr>) -> Self {
        addr.map_or(Self::Wildcard, Self::One)
    }
}

impl ClosedAt {
    /// Whether a port that is published at `published` is closed for traffic to `to`. `None` is
    /// the wildcard.
    pub fn covers(self, published: Option<IpAddr>, to: Option<IpAddr>) -> bool {
        match self {
            Self::All => true,
            Self::Wildcard => published.is_none(),
            Self::One(addr) => to == Some(addr),
        }
    }

    pub fn addr(self) -> Option<IpAddr> {
        match self {
            Self::One(addr) => Some(addr),
            Self::All | Self::Wildcard => None,
        }
    }
}

impl Obstacle {
    /// Whether the host's administrator has asked for it.
    pub fn is_intended(&self) -> bool {
        matches!(self, Self::PortNotAllowed | Self::AddressNotAllowed)
    }

    pub fn is_program(&self) -> bool {
        matches!(self, Self::Program(_) | Self::UnknownProgram)
    }

    /// Whether weft refuses every request to publish the port.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Ssh | Self::Weft)
    }
}

impl ClosedPorts {
    /// Text of the JSON fields `owner`: a program such as `nginx (pid 812)`, or `no program, but`
    /// and the reason.
    pub fn owner(&self) -> String {
        if self.obstacle.is_program() {
            self.to_string()
        } else {
            format!("no program, but {self}")
        }
    }

    pub fn serialize_owner<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.owner())
    }

    pub fn new(ports: Span, at: impl Into<ClosedAt>, obstacle: Obstacle) -> Self {
        Self {
            ports,
            at: at.into(),
            obstacle,
        }
    }

    /// Returns the first port of each part of these ports that the service publishes.
    pub fn of_service<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = u16> + 'a {
        let places = service.spec.published().map(|(place, _)| place);
        // A port at all addresses means all allowed ones.
        let closed_at = if self.obstacle.is_intended() {
            None
        } else {
            self.at.addr()
        };
        places
            .filter(move |place| self.at.covers(place.addr, place.addr.or(closed_at)))
            .filter_map(|place| place.span().meets(&self.ports))
    }

    pub(super) fn key(&self) -> Vec<u8> {
        wire::encode(&(self.ports, self.at))
    }
}

/// The program, or else the reason as a clause.
impl fmt::Display for ClosedPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.obstacle {
            Obstacle::Ssh => write!(f, "it would lock you out of SSH on every host"),
            Obstacle::Weft => write!(f, "weft itself uses it"),
            Obstacle::PortNotAllowed | Obstacle::AddressNotAllowed => {
                write!(f, "[publish] in its weft.toml does not allow it")
            }
            Obstacle::NoAllowedAddress => {
                write!(
                    f,
                    "this host has none of the allow-addresses in its weft.toml"
                )
            }
            Obstacle::Program(program) => program.fmt(f),
            Obstacle::UnknownProgram => write!(f, "a process that can't be seen from here"),
            Obstacle::Reserved(holder) => write!(
                f,
                "it is reserved for {:.36}; to end that there: {}",
                holder.to_string(),
                command!("weft port release {}", self.ports.at(self.at.addr()))
            ),
            Obstacle::TooLong => write!(
                f,
                "with weft 0.7.0 and respect-firewall, a range can have at most {MAX_RELAYED} ports"
            ),
            Obstacle::NoRoom => write!(
                f,
                "the ranges of two containers share too many ports; give one of them other ports"
            ),
            Obstacle::NoService => write!(
                f,
                "the service that the container declares does not publish it"
            ),
            Obstacle::Other(text) => printable(text).fmt(f),
        }
    }
}
