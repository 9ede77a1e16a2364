//! Addresses on the underlay, and options of the packet path, which the command line, the carrier
//! and the control socket share.

mod name;
mod scope;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use name::{HostName, MAX_NAMES, NAMES_LABEL, NotAHostName};
pub use scope::{Scope, of_each_scope};

/// Address of a host and transport for datagrams to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UnderlayAddr {
    /// UDP.
    Udp(SocketAddr),
    /// A TCP connection with one datagram after the other, for networks that block UDP.
    Tcp(SocketAddr),
    /// UDP with a source address of this host that the kernel would not choose. Only this host can
    /// use it, so it is neither stored nor sent to others.
    UdpFrom(IpAddr, SocketAddr),
}

/// Both addresses of a UDP path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UdpEnds {
    /// The peer's address.
    pub to: SocketAddr,
    /// This host's address; `None` for the kernel's choice.
    pub from: Option<IpAddr>,
}

impl From<SocketAddr> for UdpEnds {
    fn from(to: SocketAddr) -> Self {
        Self { to, from: None }
    }
}

impl From<UdpEnds> for UnderlayAddr {
    fn from(UdpEnds { to, from }: UdpEnds) -> Self {
        match from {
            None => UnderlayAddr::Udp(to),
            Some(from) => UnderlayAddr::UdpFrom(from, to),
        }
    }
}

impl UnderlayAddr {
    /// Address and port with any transport.
    pub fn socket(self) -> SocketAddr {
        match self {
            UnderlayAddr::Udp(addr) | UnderlayAddr::Tcp(addr) | UnderlayAddr::UdpFrom(_, addr) => {
                addr
            }
        }
    }

    pub fn ip(self) -> IpAddr {
        self.socket().ip()
    }

    /// Destination of UDP datagrams.
    pub fn udp(self) -> Option<SocketAddr> {
        self.ends().map(|ends| ends.to)
    }

    /// Both addresses of a UDP path.
    pub fn ends(self) -> Option<UdpEnds> {
        match self {
            UnderlayAddr::Udp(to) => Some(to.into()),
            UnderlayAddr::UdpFrom(from, to) => Some(UdpEnds {
                to,
                from: Some(from),
            }),
            UnderlayAddr::Tcp(_) => None,
        }
    }

    /// Source address on this host, if it is not the kernel's choice.
    pub fn source(self) -> Option<IpAddr> {
        self.ends()?.from
    }

    /// The same with the kernel's choice of source address.
    pub fn far_end(self) -> Self {
        match self {
            UnderlayAddr::UdpFrom(_, to) => UnderlayAddr::Udp(to),
            other => other,
        }
    }

    /// Remote address of a TCP connection.
    pub fn tcp(self) -> Option<SocketAddr> {
        match self {
            UnderlayAddr::Udp(_) | UnderlayAddr::UdpFrom(..) => None,
            UnderlayAddr::Tcp(addr) => Some(addr),
        }
    }
}

/// TCP addresses of a host that listens on this port: each of its UDP addresses, without
/// duplicates.
pub fn listening(addresses: &[SocketAddr], port: Option<NonZeroU16>) -> Vec<UnderlayAddr> {
    let Some(port) = port else {
        return Vec::new();
    };

    let mut listening = Vec::new();
    for addr in addresses {
        let tcp = UnderlayAddr::Tcp((addr.ip(), port.get()).into());
        if !listening.contains(&tcp) {
            listening.push(tcp);
        }
    }
    listening
}

impl From<SocketAddr> for UnderlayAddr {
    fn from(addr: SocketAddr) -> Self {
        UnderlayAddr::Udp(addr)
    }
}

impl fmt::Display for UnderlayAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnderlayAddr::Udp(addr) => addr.fmt(f),
            UnderlayAddr::Tcp(addr) => write!(f, "tcp {addr}"),
            UnderlayAddr::UdpFrom(from, to) => write!(f, "{to} from {from}"),
        }
    }
}

/// Work that the packet path can leave to the kernel or the network card. Each offload can be
/// switched off, at a cost (`docs/internals/performance.md`), because some kernels and drivers have
/// broken ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Offload {
    /// One send call for many datagrams (UDP GSO).
    Gso,
    /// One receive call for many datagrams of a sender (UDP GRO).
    Gro,
    /// TCP super-packets from and to weft's namespace.
    Tso,
    /// UDP super-packets from and to weft's namespace, on Linux 6.2 or later.
    Uso,
    /// Checksums of inner packets. Super-packets need it.
    Csum,
}

impl Offload {
    /// All offloads in the order of their numbers.
    pub const ALL: [Offload; 5] = [
        Offload::Gso,
        Offload::Gro,
        Offload::Tso,
        Offload::Uso,
        Offload::Csum,
    ];

    /// Name on the command line and in output.
    pub fn name(self) -> &'static str {
        match self {
            Offload::Gso => "gso",
            Offload::Gro => "gro",
            Offload::Tso => "tso",
            Offload::Uso => "uso",
            Offload::Csum => "csum",
        }
    }
}

impl fmt::Display for Offload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Error for an unknown name of an offload.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not an offload; choose gso, gro, tso, uso or csum")]
pub struct UnknownOffload(String);

impl FromStr for Offload {
    type Err = UnknownOffload;

    fn from_str(text: &str) -> Result<Self, UnknownOffload> {
        let found = Self::ALL.into_iter().find(|o| o.name() == text);
        found.ok_or_else(|| UnknownOffload(text.to_owned()))
    }
}

/// Whether an offload is in use, and why not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OffloadState {
    /// In use.
    #[default]
    On,
    /// Switched off by the user.
    SwitchedOff,
    /// The kernel doesn't support it.
    Absent,
    /// The kernel or a device returned an error at run time.
    Refused,
    /// Datagrams sent with it were lost or damaged.
    Failing,
}

impl OffloadState {
    pub fn name(self) -> &'static str {
        match self {
            OffloadState::On => "on",
            OffloadState::SwitchedOff => "switched off",
            OffloadState::Absent => "absent",
            OffloadState::Refused => "refused",
            OffloadState::Failing => "failing",
        }
    }
}

/// Handling of an inner packet's class of service (DSCP) in the outer header (RFC 2983 §3). The
/// inner header keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dscp {
    /// The outer header has none. It keeps the inner traffic private, and many networks mishandle
    /// foreign classes.
    #[default]
    Clear,
    /// The outer header has the same one.
    Copy,
}

/// Error for a text that is no value of [`Dscp`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not valid; choose clear or copy")]
pub struct UnknownDscp(String);

impl FromStr for Dscp {
    type Err = UnknownDscp;

    fn from_str(text: &str) -> Result<Self, UnknownDscp> {
        match text {
            "clear" => Ok(Dscp::Clear),
            "copy" => Ok(Dscp::Copy),
            other => Err(UnknownDscp(other.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_parsed_as_they_are_written() {
        for (number, offload) in Offload::ALL.into_iter().enumerate() {
            assert_eq!(offload.name().parse(), Ok(offload));
            assert_eq!(offload as usize, number);
        }
        assert!("GSO".parse::<Offload>().is_err());
        assert_eq!("copy".parse(), Ok(Dscp::Copy));
        assert!("".parse::<Dscp>().is_err());
    }
}
