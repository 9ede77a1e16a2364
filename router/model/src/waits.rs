//! Things that wait for other hosts, and limits that are nearly reached. Each ends by itself once
//! its cause is gone.

mod removal;

use std::fmt;

use serde::{Serialize, Serializer};

use crate::control::SubjectKind;
use crate::shell::ShellCommand;
use crate::warning::{Class, Classified, Node};
use crate::{NetworkName, command};
pub use removal::{PendingCause, WaitingRemoval};

/// Number of hosts that a message names.
const MAX_NAMED: usize = 5;

/// A wait. Its code is the variant's name in kebab case, and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum Wait {
    RemovalPending(WaitingRemoval),
    /// This host was restored from a backup, and no other one has answered since.
    RestoreUnconfirmed,
    /// Too many voters of `owner` are down for it to unlock addresses for other hosts.
    VotersMissing {
        owner: Node,
        #[serde(serialize_with = "names")]
        silent: Vec<Node>,
        /// How many of them must return, or be declared destroyed.
        needed: usize,
    },
    /// Endpoints of this host have lost their addresses to another host, and have no new ones yet.
    AddressesMissing {
        network: NetworkName,
        endpoints: usize,
    },
    /// At least 80 % of a limit is used.
    LimitNear(Usage),
}

impl Wait {
    /// Returns the hosts that must return or be removed.
    pub fn hosts_to_remove(&self) -> &[Node] {
        match self {
            Wait::VotersMissing { silent, needed, .. } => &silent[..silent.len().min(*needed)],
            Wait::RemovalPending(_)
            | Wait::RestoreUnconfirmed
            | Wait::AddressesMissing { .. }
            | Wait::LimitNear(_) => &[],
        }
    }

    fn removals(&self) -> String {
        self.remedy().map(|all| all.to_string()).unwrap_or_default()
    }
}

fn names<S: Serializer>(nodes: &[Node], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(nodes.iter().map(Node::to_string))
}

fn list(nodes: &[Node]) -> String {
    let names: Vec<String> = nodes.iter().take(MAX_NAMED).map(Node::to_string).collect();
    let names = names.join(", ");
    match nodes.len().saturating_sub(MAX_NAMED) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::RemovalPending(removal) => removal.fmt(f),
            Wait::RestoreUnconfirmed => f.write_str(
                "this host was restored from a backup and has reached no other host since, so it \
                 can't invite or remove any. Hosts that joined after the backup need some minutes \
                 to find it. If the cluster's secret was replaced after the backup, by a rekey or \
                 --stolen, no host will ever answer: restore a later backup, or join as a new node \
                 after weft reset. If all others are lost: weft token --force",
            ),
            Wait::VotersMissing {
                owner,
                silent,
                needed,
            } => write!(
                f,
                "{owner} can pass few or no free container addresses to other hosts until {needed} of \
                 the following hosts answer again: {}. If the listed hosts will never return, run: {}",
                list(silent),
                self.removals()
            ),
            Wait::AddressesMissing { network, endpoints } => write!(
                f,
                "{endpoints} of this host's containers can't be reached: another host has taken \
                 over their addresses, and this host has no free address in network \"{network}\". \
                 If this lasts, stop other containers of that network"
            ),
            Wait::LimitNear(Usage { limit, used, max }) => {
                let (what, advice) = limit.texts();
                write!(f, "{used} of {max} {what} are in use; {advice}")
            }
        }
    }
}

impl Classified for Wait {
    fn class(&self) -> Class {
        match self {
            Self::AddressesMissing { network, .. } => {
                Class::ERROR.about(SubjectKind::Network, network)
            }
            Self::RestoreUnconfirmed => Class::ERROR,
            Self::VotersMissing { .. } => Class::WARNING,
            Self::RemovalPending(removal) => Class::WARNING.about(SubjectKind::Node, &removal.node),
            Self::LimitNear(_) => Class::WARNING,
        }
    }

    fn remedy(&self) -> Option<ShellCommand> {
        let flag = matches!(self, Wait::VotersMissing { .. }).then_some("--force");
        let hosts = self.hosts_to_remove().iter().take(MAX_NAMED);
        hosts
            .map(|node| command!("weft node rm {}", node).args(flag))
            .reduce(ShellCommand::then)
    }
}

/// A limit that can refuse something. The names are labels of metrics, and never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    Records,
    RecordBytes,
    /// Records of the kinds from 11 on.
    PolicyBytes,
    RosterBytes,
    RosterRecords,
    Peers,
    VirtualIps,
    ExternalEndpoints,
    OpenFiles,
    Relays,
    RelaysOfPort,
    UdpClientsOfPort,
    ContainerConnections,
    ContainerMulticast,
}

impl Limit {
    /// Returns what it counts, and what to do before it is reached.
    fn texts(self) -> (&'static str, &'static str) {
        let elsewhere = "remove some, or create further ones on another host";
        match self {
            Limit::Records => (
                "records for containers, services, names and grants of this host",
                elsewhere,
            ),
            Limit::RecordBytes => (
                "bytes for containers, services and names of this host",
                elsewhere,
            ),
            Limit::PolicyBytes => (
                "bytes for rules, dotted names and service options of this host",
                elsewhere,
            ),
            Limit::RosterBytes => (
                "bytes of the roster, which lists all hosts that ever joined,",
                "a full cluster admits no host: plan a new one, and let replaced hosts keep their \
                 state directory",
            ),
            Limit::ExternalEndpoints => (
                "outside targets, LANs and WireGuard devices of this host",
                "attach further ones on another host",
            ),
            Limit::RosterRecords => (
                "admissions, removals and approvals that this host may sign",
                "invite and remove hosts on another one",
            ),
            Limit::Peers => (
                "other members of the cluster",
                "remove the hosts that will never return; see: weft node ls",
            ),
            Limit::VirtualIps => ("virtual IPs", "remove unused services"),
            Limit::OpenFiles => (
                "file descriptors of the daemon",
                "raise its limit (LimitNOFILE), and run: weft restart",
            ),
            Limit::Relays => (
                "connections that the daemon relays",
                "spread the clients over more hosts",
            ),
            Limit::RelaysOfPort => (
                "connections that the daemon relays for one port",
                "spread the clients over more hosts",
            ),
            Limit::UdpClientsOfPort => (
                "UDP clients that the daemon relays for one port",
                "spread the clients over more hosts",
            ),
            Limit::ContainerConnections => (
                "open connections",
                "if it needs more, raise container-connections in weft.toml, and run: weft restart",
            ),
            Limit::ContainerMulticast => (
                "bits per second of multicast",
                "if it needs more, set its label weft.limit-multicast",
            ),
        }
    }
}

/// The use of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Usage {
    pub limit: Limit,
    pub used: u64,
    pub max: u64,
}

impl Usage {
    pub fn new(limit: Limit, used: usize, max: usize) -> Self {
        Self {
            limit,
            used: used as u64,
            max: max as u64,
        }
    }

    pub fn reaches(&self, percent: u64) -> bool {
        self.used * 100 >= self.max * percent
    }

    pub fn warning(&self) -> Option<Wait> {
        self.reaches(80).then_some(Wait::LimitNear(*self))
    }
}
