//! Programs of this host that use published ports.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};
use std::{fs, io};

use weft_model::Proto;
use weft_model::objects::{ClosedPorts, Obstacle, Program, Published, Span};

use super::runtime_ports::PODMAN_PROGRAMS;
use super::sockets::refused_by_kernel;
use crate::system::port_owner::{listening, owners};

/// How long podman can hold a port for a container that is starting or has ended.
const PODMAN_GRACE: Duration = Duration::from_secs(3);

/// The result of the last search, and the ports for the next one.
#[derive(Clone, Default)]
pub(super) struct Programs {
    wanted: BTreeSet<Span>,
    searched: BTreeSet<Span>,
    sockets: BTreeMap<(Proto, u16), Vec<Socket>>,
}

#[derive(Clone)]
struct Socket {
    inode: String,
    /// `None` if no visible process has it.
    program: Option<Program>,
    /// An unconnected UDP socket of a client looks like a server's. If it is still there in the
    /// next search, it is a server.
    is_server: bool,
    first_seen: Instant,
}

impl Programs {
    /// Returns the ports that are closed, because a placeholder failed to bind them, or because a
    /// program listens on one of the `unbound` ports. Returns `None` until a search has covered them,
    /// and the `suspected` ports.
    pub(super) fn closing(
        &mut self,
        failures: &[(Published, io::Error)],
        unbound: &BTreeSet<Published>,
        suspected: &[Published],
    ) -> Option<Vec<ClosedPorts>> {
        let places = failures.iter().map(|(place, _)| place).chain(unbound);
        self.wanted = places.chain(suspected).map(Published::span).collect();
        self.searched.retain(|span| self.wanted.contains(span));
        if self.searched != self.wanted {
            return None;
        }

        let mut closed = Vec::new();
        for (place, error) in failures {
            let obstacle =
                refused_by_kernel(error).unwrap_or_else(|| self.at(place.proto, place.port));
            closed.push(ClosedPorts::new(place.span(), place.addr, obstacle));
        }
        for place in unbound {
            let Span { proto, first, last } = place.span();
            for (&(_, port), sockets) in self.sockets.range((proto, first)..=(proto, last)) {
                if sockets.iter().any(|socket| socket.is_server) {
                    let ports = Span::new(proto, port, 1);
                    closed.push(ClosedPorts::new(ports, place.addr, self.at(proto, port)));
                }
            }
        }
        Some(closed)
    }

    /// Whether the last search has found a program on this single port.
    pub(super) fn has(&self, port: Span) -> bool {
        self.sockets.contains_key(&(port.proto, port.first))
    }

    /// Whether the last search has found a server on this single port that is not weft's container.
    pub(super) fn has_server(&self, port: Span) -> bool {
        let mut sockets = self
            .sockets
            .get(&(port.proto, port.first))
            .into_iter()
            .flatten();
        sockets.any(|socket| {
            let program = socket.program.as_ref();
            let may_be_podman = program.is_none_or(|p| PODMAN_PROGRAMS.contains(&&*p.name));
            socket.is_server && (!may_be_podman || socket.first_seen.elapsed() >= PODMAN_GRACE)
        })
    }

    fn at(&self, proto: Proto, port: u16) -> Obstacle {
        let mut sockets = self.sockets.get(&(proto, port)).into_iter().flatten();
        let program = sockets.find_map(|socket| socket.program.clone());
        program.map_or(Obstacle::UnknownProgram, Obstacle::Program)
    }

    /// Searches the wanted ports on a blocking thread. `placeholders`: inodes of sockets to ignore.
    pub(super) async fn search(self, placeholders: BTreeSet<String>) -> Self {
        if self.wanted.is_empty() {
            return Self::default();
        }

        let found = tokio::task::spawn_blocking(move || self.read(&placeholders));
        // The task fails only while the runtime shuts down.
        found.await.unwrap_or_default()
    }

    fn read(self, placeholders: &BTreeSet<String>) -> Self {
        let mut found = Vec::new();
        let protos: BTreeSet<Proto> = self.wanted.iter().map(|span| span.proto).collect();
        for proto in protos {
            for socket in listening(proto) {
                let is_wanted = self.wanted.iter().any(|span| span.has(proto, socket.port));
                if is_wanted && !placeholders.contains(&socket.inode) {
                    found.push((proto, socket));
                }
            }
        }

        // Only a new socket is worth reading the descriptors of all processes.
        let known = self.sockets.into_values().flatten();
        let mut known: BTreeMap<_, _> = known.map(|s| (s.inode.clone(), s)).collect();
        let inodes = found.iter().map(|(_, socket)| socket.inode.clone());
        let mut new = owners(inodes.filter(|inode| !known.contains_key(inode)).collect());

        let clients = client_ports();
        let mut sockets: BTreeMap<_, Vec<Socket>> = BTreeMap::new();
        for (proto, socket) in found {
            let earlier = known.remove(&socket.inode);
            sockets
                .entry((proto, socket.port))
                .or_default()
                .push(Socket {
                    is_server: earlier.is_some()
                        || proto == Proto::Tcp
                        || !clients.contains(&socket.port),
                    first_seen: earlier.as_ref().map_or_else(Instant::now, |s| s.first_seen),
                    program: earlier.map_or_else(|| new.remove(&socket.inode), |s| s.program),
                    inode: socket.inode,
                });
        }

        Self {
            searched: self.wanted.clone(),
            wanted: self.wanted,
            sockets,
        }
    }
}

/// Ephemeral ports, which the kernel assigns to clients.
fn client_ports() -> RangeInclusive<u16> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut numbers = text.split_whitespace().map_while(|n| n.parse().ok());
    numbers.next().unwrap_or(32_768)..=numbers.next().unwrap_or(60_999)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn program_is_searched_once_and_outside_of_the_update() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = Published::one(Proto::Tcp, None, taken.local_addr().unwrap().port());
        let failures = [(port, io::ErrorKind::AddrInUse.into())];

        let mut programs = Programs::default();
        assert_eq!(programs.closing(&failures, &BTreeSet::new(), &[]), None);
        programs = programs.search(BTreeSet::new()).await;
        let closed = programs.closing(&failures, &BTreeSet::new(), &[]).unwrap();
        let own = format!("(pid {})", std::process::id());
        assert!(closed[0].to_string().ends_with(&own), "{closed:?}");

        // A second search that read the processes again would correct this.
        programs
            .sockets
            .values_mut()
            .flatten()
            .for_each(|s| s.program = None);
        programs = programs.search(BTreeSet::new()).await;
        assert_eq!(programs.at(port.proto, port.port), Obstacle::UnknownProgram);
    }
}
