//! Placeholder listeners for published ports. Each does two things that rules can't: binding the
//! port detects other programs that use it, and the listener serves the host's own processes
//! (127.0.0.1, ::1 and the host's own addresses) by relaying to the service's virtual IP.
//!
//! A port that is published at all addresses has one socket, which also serves the claims to single
//! addresses. So weft's own sockets never compete.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Shutdown};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use socket2::{SockRef, Socket};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use weft_model::Proto;
use weft_model::objects::{MAX_RELAYED, Published, Span};
use weft_model::ports::{Claim, PortTable};

use super::connections::{Destination, relay_all};
use super::datagrams::relay_datagrams;
use super::programs::Programs;
use super::relays::Relays;
use super::runtime_ports::RuntimePorts;
use super::sockets::port_of;
use super::targets::Targets;
use super::vacancy::Vacancy;

/// The host on which placeholders listen.
pub(super) struct Site<'a> {
    /// Addresses in the table that the host has.
    pub(super) here: &'a BTreeSet<IpAddr>,
    /// The only addresses at which ports are published. `None` for all.
    pub(super) allowed: Option<&'a BTreeSet<IpAddr>>,
    pub(super) runtime: &'a RuntimePorts,
    pub(super) programs: &'a Programs,
    pub(super) relays: &'a Relays,
    pub(super) port_taken: &'a Arc<Notify>,
}

/// Whether each port of a claim needs a socket.
pub(super) fn has_placeholder(claim: &Claim<'_>) -> bool {
    let Published {
        proto, addr, count, ..
    } = claim.place;
    // A redirection loses the port of a datagram, and a loopback address has no other clients.
    let is_local_udp = proto == Proto::Udp && addr.is_some_and(|ip| ip.is_loopback());
    count == 1 || (is_local_udp && count <= MAX_RELAYED)
}

impl Site<'_> {
    /// Returns the targets of each single port that needs a socket.
    fn targets(table: &PortTable<'_>) -> BTreeMap<Span, Targets> {
        let served = table.served().filter(|(_, claim)| has_placeholder(claim));
        let spans: BTreeSet<Span> = served.map(|(place, _)| place.span()).collect();

        let mut all: BTreeMap<Span, Targets> = BTreeMap::new();
        for (place, claim) in table
            .routes
            .iter()
            .filter(|(at, _)| spans.contains(&at.span()))
        {
            for number in place.port..=place.span().last {
                let port = Span::new(place.proto, number, 1);
                let target = claim
                    .as_ref()
                    .map(|claim| (claim.by.service.vip, claim.behind(port).port).into());
                all.entry(port).or_default().0.insert(place.addr, target);
            }
        }
        all
    }

    /// Returns a socket for each address. An address that the host lacks gets none, because that
    /// would keep the host's programs from the port.
    fn separate_sockets(&self, targets: &Targets) -> Sockets<Targets> {
        let named = targets.0.keys().copied().filter(|addr| match addr {
            Some(ip) => self.here.contains(ip),
            None => self.allowed.is_none(),
        });
        let allowed = self.allowed.into_iter().flatten().map(|ip| Some(*ip));
        named
            .chain(allowed)
            .filter_map(|addr| Some((addr, Targets::only(targets.at(addr)?))))
            .collect()
    }
}

/// The sockets of one port by their address; `None` for all.
type Sockets<T> = BTreeMap<Option<IpAddr>, T>;

/// All placeholders of this host.
#[derive(Default)]
pub(super) struct Placeholders {
    /// None of the spans is a range.
    bound: BTreeMap<Span, Sockets<Placeholder>>,
    /// Listeners of the previous daemon, until the first call of [`Self::update`].
    inherited: BTreeMap<Published, OwnedFd>,
}

impl Placeholders {
    pub(super) fn with(inherited: BTreeMap<Published, OwnedFd>) -> Self {
        Self {
            inherited,
            bound: BTreeMap::new(),
        }
    }

    /// Binds the ports that the table serves, and releases all others. Returns the ports that
    /// can't be bound. They are tried again with each call.
    pub(super) async fn update(
        &mut self,
        table: &PortTable<'_>,
        site: &Site<'_>,
    ) -> Vec<(Published, io::Error)> {
        self.inherited.retain(|port, socket| {
            is_moved(&SockRef::from(&*socket), port.port) || !site.runtime.needs(port.span())
        });

        let mut wanted = Site::targets(table);
        for port in self.bound.keys() {
            wanted.entry(*port).or_default();
        }

        let mut failures = Vec::new();
        for (port, targets) in wanted {
            let failed = self.serve(port, targets, site).await.into_iter();
            failures.extend(failed.map(|(addr, error)| (port.at(addr), error)));
        }

        self.bound.retain(|_, sockets| !sockets.is_empty());
        self.inherited.clear();
        failures
    }

    /// Serves one port. Returns the errors by the address at which the port is published.
    async fn serve(
        &mut self,
        port: Span,
        mut targets: Targets,
        site: &Site<'_>,
    ) -> Sockets<io::Error> {
        let bound = self.bound.entry(port).or_default();
        let wildcard = bound.get(&None);
        // A redirection hides the address that the client used.
        let is_redirected =
            site.runtime.needs(port) || wildcard.is_some_and(|w| w.moved_to.is_some());
        let has_one_socket = targets.at(None).is_some() && site.allowed.is_none() && !is_redirected;

        let mut errors = if !has_one_socket {
            self.replace(port, site.separate_sockets(&targets), site)
                .await
        } else if wildcard.is_none() && !bound.is_empty() && site.programs.has(port) {
            // Another attempt would only interrupt the sockets at single addresses.
            [(None, io::ErrorKind::AddrInUse.into())].into()
        } else {
            self.replace(port, [(None, targets.clone())].into(), site)
                .await
        };

        // A port at all addresses needs all its sockets. Ports at one address go on without it.
        let mut addresses = errors.keys().copied();
        let of_wildcard = addresses.find(|addr| addr.is_none() || !targets.0.contains_key(addr));
        if let Some(error) = of_wildcard.and_then(|addr| errors.remove(&addr)) {
            targets.0.remove(&None);
            errors = self
                .replace(port, site.separate_sockets(&targets), site)
                .await;
            errors.insert(None, error);
        }
        errors
    }

    /// Gives a port these sockets. A placeholder that has moved to another port stays there,
    /// because a runtime releases its own port only some time after the container has ended.
    async fn replace(
        &mut self,
        port: Span,
        wanted: Sockets<Targets>,
        site: &Site<'_>,
    ) -> Sockets<io::Error> {
        let bound = self.bound.entry(port).or_default();
        for (addr, placeholder) in std::mem::take(bound) {
            let is_in_the_way = if placeholder.moved_to.is_some() {
                let vacancy = &placeholder.vacancy;
                vacancy.set_unbound(!site.runtime.holds(port.at(addr)));
                // Binding the port again then fails, as if the program had come first.
                site.programs.has_server(port) && vacancy.has_socket()
            } else {
                site.runtime.needs(port)
            };
            if wanted.contains_key(&addr) && !is_in_the_way {
                bound.insert(addr, placeholder);
            } else {
                placeholder.close(port.proto).await;
            }
        }

        let mut errors = Sockets::new();
        for (addr, targets) in wanted {
            if let Some(placeholder) = bound.get(&addr) {
                placeholder.retarget(targets);
                continue;
            }

            let place = port.at(addr);
            let socket = match self.inherited.remove(&place) {
                Some(socket) => Ok(Socket::from(socket)),
                None => site.runtime.bind(place),
            };
            match socket.and_then(|socket| Placeholder::start(place, socket, targets, site)) {
                Ok(placeholder) => drop(bound.insert(addr, placeholder)),
                Err(error) => drop(errors.insert(addr, error)),
            }
        }
        errors
    }

    fn all(&self) -> impl Iterator<Item = (Published, &Placeholder)> {
        let ports = self.bound.iter();
        ports.flat_map(|(port, sockets)| sockets.iter().map(|(addr, one)| (port.at(*addr), one)))
    }

    pub(super) fn descriptors(&self) -> io::Result<BTreeMap<Published, OwnedFd>> {
        self.all()
            .map(|(port, bound)| Ok((port, bound.socket.as_fd().try_clone_to_owned()?)))
            .collect()
    }

    /// Returns the inodes of all sockets, as `/proc/net` shows them.
    pub(super) fn inodes(&self) -> BTreeSet<String> {
        self.all()
            .map(|(_, bound)| bound.inode.to_string())
            .collect()
    }

    /// Port of the placeholder for each published port that a container runtime binds.
    pub(super) fn redirected(&self) -> BTreeMap<Published, u16> {
        self.all()
            .filter_map(|(port, bound)| Some((port, bound.moved_to?)))
            .collect()
    }

    /// Returns the ports that a program may have taken since their placeholders have moved.
    pub(super) fn suspected(&self) -> Vec<Published> {
        let taken = self.all().filter(|(_, bound)| bound.vacancy.has_socket());
        taken.map(|(port, _)| port).collect()
    }

    /// Whether a placeholder occupies the port. This is no conflict, because weft can release it.
    pub(super) fn occupy(&self, port: Published) -> bool {
        let mut sockets = self.bound.get(&port.span()).into_iter().flatten();
        sockets.any(|(addr, _)| port.shares_address(*addr))
    }
}

fn is_moved(socket: &Socket, published: u16) -> bool {
    port_of(socket) != Some(published)
}

/// Listener for one published port. Its task ends when it is dropped.
struct Placeholder {
    targets: watch::Sender<Targets>,
    task: JoinSet<()>,
    /// Duplicate of the task's socket, for a successor.
    socket: Socket,
    inode: u64,
    /// The socket's port, if a runtime has the published one.
    moved_to: Option<u16>,
    vacancy: Vacancy,
}

impl Placeholder {
    fn start(
        port: Published,
        socket: Socket,
        targets: Targets,
        site: &Site<'_>,
    ) -> io::Result<Self> {
        let moved_to = port_of(&socket).filter(|bound| *bound != port.port);
        let vacancy = Vacancy::new(port, site.port_taken.clone());
        vacancy.set_unbound(moved_to.is_some() && !site.runtime.holds(port));

        let served = socket.try_clone()?;
        let targets = watch::Sender::new(targets);
        let mut task = JoinSet::new();
        match port.proto {
            Proto::Udp => {
                let limit = site.relays.limit_for_port(called(port), port);
                task.spawn(relay_datagrams(
                    served,
                    targets.subscribe(),
                    vacancy.clone(),
                    limit,
                ));
            }
            Proto::Tcp => {
                served.listen(128)?;
                let served = TcpListener::from_std(served.into())?;
                let destination = Destination::ByAddress(targets.subscribe(), vacancy.clone());
                let limit = site.relays.limit_for_port(called(port), port);
                task.spawn(relay_all(served, destination, site.relays.clone(), limit));
            }
        }

        Ok(Self {
            targets,
            task,
            inode: nix::sys::stat::fstat(&socket)?.st_ino,
            moved_to,
            vacancy,
            socket,
        })
    }

    fn retarget(&self, targets: Targets) {
        if *self.targets.borrow() != targets {
            self.targets.send_replace(targets);
        }
    }

    /// Returns when the port is free.
    async fn close(mut self, proto: Proto) {
        match proto {
            // Fails if the socket does not listen any more.
            Proto::Tcp => drop(self.socket.shutdown(Shutdown::Both)),
            // The task then closes its clients' sockets, which have the same port.
            Proto::Udp => {
                drop(self.targets);
                self.task.join_next().await;
            }
        }
    }
}

/// Name of a published port in messages. `weft why` searches warnings for it.
pub fn called(published: Published) -> String {
    let Published {
        proto, addr, port, ..
    } = published;
    let at = addr.map(|addr| format!(" at {addr}"));
    format!("published port {port}/{proto}{}", at.unwrap_or_default())
}
