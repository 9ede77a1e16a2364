//! Paths to a peer, and their state.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::NodeId;
use crate::underlay::UnderlayAddr;
use crate::wire::RelayHead;

/// A path to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Path {
    /// Directly to this address.
    Direct(UnderlayAddr),
    /// Through this member, inside the session with it.
    Relayed(NodeId),
}

/// State of a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathInfo {
    pub path: Path,
    /// It is the current path.
    pub in_use: bool,
    /// Smoothed round-trip time in microseconds; `None` before the first measurement.
    pub rtt_micros: Option<u64>,
    /// Echo requests since the last answer.
    pub unanswered: u32,
    /// It has answered since it became known.
    pub answered: bool,
    /// Percentage of the recent echo requests that were not answered; `None` before the first ones.
    pub loss_percent: Option<u8>,
    /// Path MTU in bytes, if known.
    pub mtu: Option<u16>,
    /// Why it is in use or not.
    #[serde(rename = "standing")]
    pub state: PathState,
}

/// State of a path compared with the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathState {
    /// It is the current one.
    Taken,
    /// It was not tried yet.
    Untried,
    /// It has never answered.
    Unanswered,
    /// It has stopped answering.
    Silent,
    /// It is of a less preferred class. The order is private, public, TCP, relay.
    Lesser,
    /// It has the same class, and is not faster by enough to be worth a change.
    NotFaster,
    /// It is better, but must prove to be reliable.
    OnTrial,
    /// The current path is a detour around it.
    Avoided(Flaw),
    /// It shares the lasting loss of the current path.
    AlsoLossy,
    /// It is the current one despite a lasting loss, because detours are off.
    Kept,
    /// It lacks the current path's flaw, but would be worse in this respect.
    Worse(Drawback),
}

/// The reason against a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Drawback {
    /// Requests take longer.
    Slower,
    /// Transfers get less.
    Narrower,
}

/// The reason for a detour, as it was measured when the path was left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Flaw {
    Lossy { percent: u8 },
    Slow { rtt: Duration },
    Unsteady,
}

impl std::fmt::Display for Flaw {
    /// Continues a sentence whose subject is the path.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Flaw::Lossy { percent } => write!(f, "lost {percent} % of the probes"),
            Flaw::Slow { rtt } => write!(f, "had a round trip of {} ms", rtt.as_millis()),
            Flaw::Unsteady => f.write_str("failed repeatedly"),
        }
    }
}

impl std::fmt::Display for PathState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PathState::Taken => "in use",
            PathState::Untried => "not tried yet",
            PathState::Unanswered => "never answered; is UDP or the port blocked?",
            PathState::Silent => "has stopped answering",
            PathState::Lesser => {
                "works, but is less preferred than the one in use (order: private, public, TCP, \
                 relay)"
            }
            PathState::NotFaster => "works, but is not much faster than the one in use",
            PathState::OnTrial => "better than the one in use; will be used if it is reliable",
            PathState::AlsoLossy => "loses packets too",
            PathState::Worse(Drawback::Slower) => "works, but requests would take longer on it",
            PathState::Worse(Drawback::Narrower) => "works, but transfers were slower on it",
            PathState::Kept => {
                "in use despite its loss; to allow detours: weft config set detours true"
            }
            PathState::Avoided(flaw) => return write!(f, "{flaw}; avoided until it has recovered"),
        })
    }
}

impl Path {
    /// The address of a direct path.
    pub fn direct(self) -> Option<UnderlayAddr> {
        match self {
            Path::Direct(addr) => Some(addr),
            Path::Relayed(_) => None,
        }
    }

    /// Source address on this host, if it is not the kernel's choice.
    pub fn source(self) -> Option<IpAddr> {
        self.direct()?.source()
    }

    /// The same path with the kernel's choice of source address.
    pub fn far_end(self) -> Self {
        match self {
            Path::Direct(addr) => Path::Direct(addr.far_end()),
            relayed => relayed,
        }
    }

    /// Destination of UDP datagrams on a direct path.
    pub fn udp(self) -> Option<SocketAddr> {
        self.direct()?.udp()
    }

    /// Remote address of a TCP path.
    pub fn tcp(self) -> Option<SocketAddr> {
        self.direct()?.tcp()
    }

    /// The relay, if there is one.
    pub fn relay(self) -> Option<NodeId> {
        match self {
            Path::Direct(_) => None,
            Path::Relayed(by) => Some(by),
        }
    }

    /// The next hop when a relay passes on a datagram from `from` to `to`, which it reaches along
    /// this path: `to` itself, or the relay on this path, unless the datagram was relayed before.
    /// `None` if it can't be passed on.
    pub fn onward(self, to: NodeId, head: RelayHead, from: &NodeId) -> Option<NodeId> {
        match self {
            Path::Direct(_) => Some(to),
            Path::Relayed(by) => (head.is_first() && by != *from).then_some(by),
        }
    }
}

impl From<UnderlayAddr> for Path {
    fn from(addr: UnderlayAddr) -> Self {
        Path::Direct(addr)
    }
}

impl From<SocketAddr> for Path {
    fn from(addr: SocketAddr) -> Self {
        Path::Direct(addr.into())
    }
}

impl std::fmt::Display for Path {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Path::Direct(addr) => addr.fmt(f),
            Path::Relayed(by) => write!(f, "through {by}"),
        }
    }
}
