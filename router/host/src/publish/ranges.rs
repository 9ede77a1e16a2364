//! Published port ranges. They have no listener for each port, because ten thousand ports would
//! need ten thousand sockets. Ports on which programs of the host listen are detected and left to
//! them. One listener serves the host's own processes on all TCP ports of a range: the host's rules
//! redirect only these to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;

use socket2::Socket;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tracing::warn;
use weft_model::Proto;
use weft_model::objects::{OccupiedPort, Published};

use super::placeholders::{self, Destination, relay_all};
use super::relays::Relays;
use crate::system::port_owner::{Listening, listening, owner};

/// Number of occupied ports that are reported.
const MAX_REPORTED: usize = 16;
/// Attempts to find a port outside of all ranges.
const ATTEMPTS: usize = 32;

/// Ranges that this host serves.
#[derive(Default)]
pub(super) struct Ranges {
    served: BTreeMap<Published, Option<LocalListener>>,
    /// Ports that programs of this host use, with their owners.
    occupied: BTreeMap<(Proto, u16), String>,
    /// Sockets of the last pass on ephemeral ports.
    seen: BTreeSet<Listening>,
}

/// Listener for the host's own processes.
struct LocalListener {
    target: IpAddr,
    port: u16,
    task: JoinHandle<()>,
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Ranges {
    /// Serves these ranges, each with its virtual address. A container runtime binds the ports of
    /// `runtime_ranges`.
    pub(super) fn update(
        &mut self,
        wanted: &BTreeMap<Published, IpAddr>,
        runtime_ranges: &BTreeSet<Published>,
        relays: &Relays,
    ) {
        self.served.retain(|range, redirected| {
            let target = wanted.get(range);
            target.is_some_and(|target| redirected.as_ref().is_none_or(|a| a.target == *target))
        });

        for (range, target) in wanted {
            if !self.served.contains_key(range) {
                let listener = match range.proto {
                    Proto::Tcp => LocalListener::new(*target, wanted, relays),
                    Proto::Udp => None,
                };
                self.served.insert(*range, listener);
            }
        }

        self.find_occupied(runtime_ranges);
    }

    /// Finds the programs that listen within the ranges.
    fn find_occupied(&mut self, runtime_ranges: &BTreeSet<Published>) {
        let mut occupied = BTreeMap::new();
        let mut seen = BTreeSet::new();
        let clients = client_ports();
        for proto in [Proto::Tcp, Proto::Udp] {
            let ranges: Vec<&Published> = self
                .served
                .keys()
                .filter(|range| range.proto == proto && !runtime_ranges.contains(range))
                .collect();
            if ranges.is_empty() {
                continue;
            }

            for socket in listening(proto) {
                let port = socket.port;
                if !ranges.iter().any(|range| range.span().has(proto, port)) {
                    continue;
                }

                // An unconnected UDP socket of a client looks like a server's. If it is still there
                // in the next pass, it is a server.
                let may_be_client = proto == Proto::Udp && clients.contains(&port);
                if !may_be_client || self.seen.contains(&socket) {
                    let known = self.occupied.get(&(proto, port)).cloned();
                    let program = known
                        .or_else(|| owner(proto, port))
                        .unwrap_or_else(|| placeholders::UNKNOWN_OWNER.to_owned());
                    occupied.insert((proto, port), program);
                }
                if may_be_client {
                    seen.insert(socket);
                }
            }
        }

        self.occupied = occupied;
        self.seen = seen;
    }

    pub(super) fn served(&self) -> impl Iterator<Item = &Published> {
        self.served.keys()
    }

    /// Ports of the listeners for the host's own processes.
    pub(super) fn redirected(&self) -> impl Iterator<Item = (Published, u16)> + '_ {
        let served = self.served.iter();
        served.filter_map(|(range, redirected)| Some((*range, redirected.as_ref()?.port)))
    }

    /// Ports that programs of this host use.
    pub(super) fn occupied(&self) -> BTreeSet<(Proto, u16)> {
        self.occupied.keys().copied().collect()
    }

    /// Like [`Self::occupied`], with the programs' names.
    pub(super) fn conflicts(&self) -> impl Iterator<Item = OccupiedPort> + '_ {
        let occupied = self.occupied.iter().take(MAX_REPORTED);
        occupied.map(|((proto, port), owner)| OccupiedPort {
            proto: *proto,
            port: *port,
            owner: owner.clone(),
        })
    }
}

impl LocalListener {
    fn new(target: IpAddr, ranges: &BTreeMap<Published, IpAddr>, relays: &Relays) -> Option<Self> {
        // Rejected ports are held until one fits, or the kernel would assign them again.
        let mut rejected = Vec::new();
        for _ in 0..ATTEMPTS {
            let socket = placeholders::bind(Published::one(Proto::Tcp, None, 0)).ok()?;
            let Some(port) = port_outside_ranges(&socket, ranges) else {
                rejected.push(socket);
                continue;
            };

            socket.listen(128).ok()?;
            let listener = TcpListener::from_std(socket.into()).ok()?;
            let destination = Destination::SamePort(target);
            let limit = relays.limit_for(format!("published ports of {target}"));
            return Some(Self {
                target,
                port,
                task: tokio::spawn(relay_all(
                    listener,
                    destination,
                    None,
                    relays.clone(),
                    limit,
                )),
            });
        }

        warn!("no free port is left for this host's own connections to a published range");
        None
    }
}

/// Returns the socket's TCP port, unless a range contains it.
fn port_outside_ranges(socket: &Socket, ranges: &BTreeMap<Published, IpAddr>) -> Option<u16> {
    let port = placeholders::port_of(socket)?;
    let is_in_range = ranges
        .keys()
        .any(|range| range.span().has(Proto::Tcp, port));
    (!is_in_range).then_some(port)
}

/// Ephemeral ports, which the kernel assigns to clients.
fn client_ports() -> std::ops::RangeInclusive<u16> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut numbers = text.split_whitespace().map_while(|n| n.parse().ok());
    numbers.next().unwrap_or(32_768)..=numbers.next().unwrap_or(60_999)
}
