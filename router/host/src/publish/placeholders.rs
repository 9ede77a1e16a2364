//! Placeholder listeners for published ports. Each does two things that rules can't: binding the
//! port detects other programs that use it, and the listener serves the host's own processes
//! (127.0.0.1, ::1 and the host's own addresses) by relaying to the service's virtual IP. Traffic
//! from outside never reaches it, because the host's rules translate that earlier.
//!
//! Podman binds the ports of its containers itself, but never reads from these sockets. In that
//! case, the placeholder listens on another port, to which the host's rules redirect the host's own
//! processes only.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tracing::debug;
use weft_model::host::Publishing;
use weft_model::objects::{
    Application, OccupiedPort, PUBLISHED_TWICE, PortReservation, Published, Span,
};
use weft_model::reach::{Reserved, reservations};
use weft_model::view::View;
use weft_model::{Proto, reach};

use super::ranges::Ranges;
use super::relays::{PortLimit, Relays, carry, reset};
use super::transparent::{self, Clients, Target, relay_datagrams};
use super::wanted::{Wanted, is_here, listeners};
use crate::config::allowed::Allowed;
use crate::system::port_owner::owner;

/// Timeout for connecting to the virtual IP.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Shown when the owner of a port is unknown.
pub(super) const UNKNOWN_OWNER: &str = "a process that can't be seen from here";

/// The program that monitors a container of podman and holds its ports.
pub(super) const PODMAN_MONITOR: &str = "conmon";

/// Listener for one published port.
struct Placeholder {
    target: SocketAddr,
    task: JoinHandle<()>,
    /// Duplicate of the task's socket, for a successor.
    socket: Socket,
}

/// All placeholders of this host.
#[derive(Default)]
pub struct Placeholders {
    /// Placeholders by port. None of the ports is a range.
    bound: BTreeMap<Published, Placeholder>,
    /// Owners of occupied ports.
    conflicts: BTreeMap<Published, String>,
    /// Listeners of the previous daemon, until the first call of [`Self::update`].
    inherited: BTreeMap<Published, OwnedFd>,
    relays: Relays,
    ranges: Ranges,
    allowed: Allowed,
    /// Addresses at which ports are published. `None` for all.
    addresses: Option<BTreeSet<IpAddr>>,
    /// Ports published at all addresses that have one placeholder for each allowed address.
    split: BTreeSet<Published>,
    /// The host's firewall applies to published ports, so all traffic from outside passes the
    /// placeholders.
    respects_firewall: bool,
}

impl Placeholders {
    /// Takes over the previous daemon's listeners, so that clients queue in them during a restart.
    /// `relays` counts relayed connections.
    pub fn with(inherited: BTreeMap<Published, OwnedFd>, relays: Relays) -> Self {
        Self {
            inherited,
            relays,
            ..Self::default()
        }
    }

    /// Relays traffic from outside as well, so that the host's firewall applies.
    pub fn respecting_firewall(self, respects_firewall: bool) -> Self {
        Self {
            respects_firewall,
            ..self
        }
    }

    /// Restricts the ports and addresses.
    pub fn allowing(self, allowed: Allowed) -> Self {
        Self { allowed, ..self }
    }

    /// Returns the counter of relayed connections.
    pub fn relays(&self) -> Relays {
        self.relays.clone()
    }

    /// Duplicates all listeners for a successor.
    pub fn descriptors(&self) -> io::Result<BTreeMap<Published, OwnedFd>> {
        let bound = self.bound.iter();
        bound
            .map(|(port, bound)| Ok((*port, bound.socket.as_fd().try_clone_to_owned()?)))
            .collect()
    }

    /// Binds the ports that `view` publishes, and releases all others. Occupied ports are tried
    /// again with each call. A placeholder that has moved to another port stays there, because the
    /// container runtime releases its own port only some time after the container has ended.
    pub fn update(&mut self, view: &View, runtime_ports: &RuntimePorts) {
        // The firewall filters by the published port, so a placeholder must listen there.
        let nothing = RuntimePorts::default();
        let runtime_ports = if self.respects_firewall {
            &nothing
        } else {
            runtime_ports
        };
        self.bound
            .retain(|port, open| !runtime_ports.needs(port, open.port()));
        self.inherited
            .retain(|port, socket| !runtime_ports.needs(port, port_of(&SockRef::from(&*socket))));

        let mut wanted = self.select_allowed(view);
        self.ranges
            .update(&wanted.ranges, &runtime_ports.ranges, &self.relays);
        self.split = wanted.split(self.addresses.as_ref());

        let targets = self.bound.iter().map(|(port, open)| (*port, open.target));
        let (closed, opened) = changes(&targets.collect(), wanted.single);
        for port in closed {
            self.release(port, opened.contains_key(&port));
        }
        for (port, target) in opened {
            self.open(port, Target::new(view.plan, target), runtime_ports);
        }
        self.inherited.clear();
    }

    /// Returns the ports that this host may serve, and records the other ports as conflicts.
    fn select_allowed(&mut self, view: &View) -> Wanted {
        let mut wanted = Wanted::of(view);
        self.conflicts.clear();
        self.addresses = self.allowed.here();

        self.conflicts.extend(reserved_ports(view));
        self.conflicts
            .extend(wanted.leave_out(&self.allowed, self.addresses.as_ref()));
        if self.allowed.has_no_allowed_address() {
            let why = "no program, but this host has none of the allow-addresses in its weft.toml";
            let ports = wanted.single.keys();
            self.conflicts
                .extend(ports.map(|port| (*port, why.to_owned())));
        }
        if self.respects_firewall {
            self.conflicts.extend(wanted.one_by_one());
        }

        // With a list of addresses, each has its own listener, so no port has to give way.
        if self.addresses.is_none() {
            self.conflicts.extend(wanted.give_way(view));
        }
        wanted
    }

    /// Removes a placeholder. `is_reopened`: the port stays published, with another target.
    fn release(&mut self, port: Published, is_reopened: bool) {
        let Some(placeholder) = self.bound.remove(&port) else {
            return;
        };

        if port.proto == Proto::Tcp {
            placeholder.close();
        } else if is_reopened && let Ok(socket) = placeholder.socket.as_fd().try_clone_to_owned() {
            // Reuse the socket: the clients' sockets may keep the port occupied after it is closed.
            self.inherited.insert(port, socket);
        }
    }

    /// Starts a placeholder, or records a conflict.
    fn open(&mut self, port: Published, target: Target, runtime_ports: &RuntimePorts) {
        let clients = if self.respects_firewall {
            Clients::All
        } else {
            Clients::Own
        };
        let socket = match self.inherited.remove(&port) {
            Some(socket) => Ok(Socket::from(socket)),
            None => runtime_ports
                .listen_port(&port)
                .unwrap_or(ListenPort::Published)
                .bind(port),
        };

        match socket
            .and_then(|socket| Placeholder::start(port, socket, target, clients, &self.relays))
        {
            Ok(placeholder) => {
                self.bound.insert(port, placeholder);
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && self.is_placeholder(port) => {
                self.conflicts.insert(port, PUBLISHED_TWICE.to_owned());
            }
            Err(error) => {
                self.conflicts.insert(port, conflict_text(port, &error));
            }
        }
    }

    /// Ports that this host serves.
    pub fn published(&self) -> BTreeSet<Published> {
        let split = self.split.iter().filter(|port| {
            let mut listeners = listeners(**port, self.addresses.as_ref()).into_iter();
            listeners.all(|listener| self.bound.contains_key(&listener))
        });
        let served = self.bound.keys().chain(split).chain(self.ranges.served());
        served.copied().collect()
    }

    /// Port of the placeholder for each published port that a container runtime binds.
    fn redirected(&self) -> BTreeMap<Published, u16> {
        let redirected = self.bound.iter().filter_map(|(port, bound)| {
            let other = bound.port().filter(|other| *other != port.port)?;
            Some((*port, other))
        });
        redirected.chain(self.ranges.redirected()).collect()
    }

    /// How this host serves published ports, for the rules.
    pub fn publishing(&self) -> Publishing {
        Publishing {
            ports: self.published(),
            at: self.addresses.clone(),
            relayed: self.respects_firewall,
            redirected: self.redirected(),
            occupied: self.ranges.occupied(),
        }
    }

    /// Published ports that other programs use, and their owners.
    pub fn conflicts(&self) -> Vec<OccupiedPort> {
        self.conflicts
            .iter()
            .map(|(port, owner)| OccupiedPort {
                proto: port.proto,
                port: port.port,
                owner: owner.clone(),
            })
            .chain(self.ranges.conflicts())
            .collect()
    }

    /// Published ports that other programs use, with the names of these programs. weft's own
    /// daemons and podman hold a port only for a container of the cluster.
    pub(super) fn programs(&self) -> BTreeMap<Published, String> {
        let own_name = std::fs::read_to_string("/proc/self/comm").unwrap_or_default();
        let programs = self.conflicts.iter().filter_map(|(port, owner)| {
            let (name, _) = owner.split_once(" (pid ")?;
            let is_other = ![PODMAN_MONITOR, own_name.trim_end()].contains(&name);
            is_other.then(|| (*port, name.to_owned()))
        });
        programs.collect()
    }

    /// Returns the first of these ports that another program uses, with its owner. `None` if all
    /// are free or weft's own.
    pub fn owner_of(
        &self,
        ports: impl IntoIterator<Item = Published>,
    ) -> Option<(Published, String)> {
        // A port that may not be published here can't conflict.
        ports
            .into_iter()
            .filter(|port| self.allowed.has(port.span()))
            .flat_map(|port| listeners(port, self.addresses.as_ref()))
            .filter(|port| !self.is_placeholder(*port))
            .find_map(|port| Some((port, port_holder(port)?)))
    }

    /// Whether a placeholder occupies the port. This is no conflict, because weft can release it.
    fn is_placeholder(&self, port: Published) -> bool {
        self.bound.keys().any(|bound| {
            (bound.proto, bound.port) == (port.proto, port.port) && bound.shares_address(port.addr)
        })
    }
}

/// Returns the reserved ports that this host serves for nobody, as conflicts.
fn reserved_ports(view: &View) -> impl Iterator<Item = (Published, String)> {
    let withheld = reservations::withheld(view).into_iter();
    withheld.filter(|port| !port.is_in_use).map(|withheld| {
        let PortReservation { ports, addr, holder } = withheld.reservation;
        let program = match holder {
            Application::Program(_) => owner(ports.proto, ports.first),
            _ => None,
        };
        let text = program.unwrap_or_else(|| {
            let holder = holder.to_string();
            format!("no program, but it is reserved for {holder:.36}; to end that there: weft port release {ports}")
        });
        (Published::one(ports.proto, *addr, ports.first), text)
    })
}

/// Published ports that container runtimes bind.
#[derive(Default)]
pub struct RuntimePorts {
    pub(crate) single: BTreeMap<Published, ListenPort>,
    pub(crate) ranges: BTreeSet<Published>,
}

impl RuntimePorts {
    fn listen_port(&self, port: &Published) -> Option<ListenPort> {
        let at_all_addresses = Published {
            addr: None,
            ..*port
        };
        self.single
            .get(port)
            .or(self.single.get(&at_all_addresses))
            .copied()
    }

    /// Whether a runtime wants to bind the port to which a placeholder is `bound`.
    fn needs(&self, port: &Published, bound: Option<u16>) -> bool {
        self.listen_port(port).is_some() && bound == Some(port.port)
    }
}

/// Port on which a placeholder listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenPort {
    /// The published port.
    Published,
    /// Any port, because the published one is used for a container of this host.
    Any,
    /// Any port while the published one is free, because a container of this host may take it.
    AnyIfFree,
}

pub(super) fn port_of(socket: &Socket) -> Option<u16> {
    socket.local_addr().ok()?.as_socket().map(|at| at.port())
}

impl Placeholder {
    /// Serves `clients` on a bound socket.
    fn start(
        port: Published,
        socket: Socket,
        to: Target,
        clients: Clients,
        relays: &Relays,
    ) -> io::Result<Self> {
        let served = socket.try_clone()?;
        let target = to.vip();
        let task = match port.proto {
            Proto::Udp => {
                let limit = relays.limit_for_udp(called(port));
                tokio::spawn(relay_datagrams(served, to, clients, limit))
            }
            Proto::Tcp => {
                served.listen(128)?;
                let served = TcpListener::from_std(served.into())?;
                let outside = (clients == Clients::All).then_some(to);
                let destination = Destination::At(target);
                let limit = relays.limit_for(called(port));
                tokio::spawn(relay_all(
                    served,
                    destination,
                    outside,
                    relays.clone(),
                    limit,
                ))
            }
        };

        Ok(Self {
            target,
            task,
            socket,
        })
    }

    /// Stops listening, so that the port is free before the task ends.
    fn close(&self) {
        // Fails if the socket does not listen any more.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    fn port(&self) -> Option<u16> {
        port_of(&self.socket)
    }
}

/// Compares present and wanted listeners: returns the listeners to close and to open.
fn changes(
    bound: &BTreeMap<Published, SocketAddr>,
    wanted: BTreeMap<Published, SocketAddr>,
) -> (BTreeSet<Published>, BTreeMap<Published, SocketAddr>) {
    let (unchanged, opened): (BTreeMap<_, _>, BTreeMap<_, _>) = wanted
        .into_iter()
        .partition(|(port, target)| bound.get(port) == Some(target));
    let closed = bound.keys().filter(|port| !unchanged.contains_key(port));
    (closed.copied().collect(), opened)
}

impl Drop for Placeholder {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReservedPort {
    #[error("can't publish port {0}: it would lock you out of SSH on every host")]
    Ssh(u16),
    #[error("can't publish port {0}: weft itself uses it")]
    Weft(u16),
}

/// Returns an error for ports that must not be published.
pub(crate) fn refuse_reserved(
    spans: &[Span],
    own_port: u16,
    own_tcp: Option<u16>,
) -> Result<(), ReservedPort> {
    for span in spans {
        match reach::reserved_of(*span) {
            Some((port, Reserved::Ssh)) => return Err(ReservedPort::Ssh(port)),
            Some((port, Reserved::Weft)) => return Err(ReservedPort::Weft(port)),
            None => {}
        }

        if span.has(span.proto, own_port) {
            return Err(ReservedPort::Weft(own_port));
        }
        if let Some(port) = own_tcp
            && span.has(Proto::Tcp, port)
        {
            return Err(ReservedPort::Weft(port));
        }
    }
    Ok(())
}

impl ListenPort {
    fn bind(self, port: Published) -> io::Result<Socket> {
        match self {
            Self::Published => bind(port),
            // The host's rules keep other traffic away from it.
            Self::Any => bind(Published::one(port.proto, None, 0)),
            Self::AnyIfFree => bind(port).and_then(|_free| Self::Any.bind(port)),
        }
    }
}

/// Binds a single port.
pub fn bind(published: Published) -> io::Result<Socket> {
    let Published {
        proto, addr, port, ..
    } = published;
    let any6 = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    match addr {
        Some(addr) => bind_one(proto, addr, port),
        // One socket for both IP versions, or IPv4 only if the kernel has no IPv6.
        None => match bind_one(proto, any6, port) {
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                bind_one(proto, IpAddr::V4(Ipv4Addr::UNSPECIFIED), port)
            }
            other => other,
        },
    }
}

fn bind_one(proto: Proto, addr: IpAddr, port: u16) -> io::Result<Socket> {
    let (kind, protocol) = match proto {
        Proto::Tcp => (Type::STREAM, Protocol::TCP),
        Proto::Udp => (Type::DGRAM, Protocol::UDP),
    };
    let socket = Socket::new(
        Domain::for_address(SocketAddr::new(addr, port)),
        kind,
        Some(protocol),
    )?;

    if addr == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        socket.set_only_v6(false)?;
    } else if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    match proto {
        // Allows binding while earlier connections are in TIME_WAIT. An active listener still
        // causes an error.
        Proto::Tcp => socket.set_reuse_address(true)?,
        Proto::Udp => {}
    }

    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::from(SocketAddr::new(addr, port)))?;
    Ok(socket)
}

/// Destination of relayed connections.
#[derive(Clone, Copy, Debug)]
pub(super) enum Destination {
    At(SocketAddr),
    /// The port to which the client connected before the redirection.
    SamePort(IpAddr),
}

impl Destination {
    fn of(self, client: &TcpStream) -> io::Result<SocketAddr> {
        match self {
            Self::At(target) => Ok(target),
            Self::SamePort(ip) => Ok(SocketAddr::new(ip, original_port(client)?)),
        }
    }
}

/// Returns the port that the client connected to, before the redirection to the daemon. Connection
/// tracking has it under the client's IP version.
fn original_port(client: &TcpStream) -> io::Result<u16> {
    let port = match client.peer_addr()?.ip().to_canonical() {
        IpAddr::V4(_) => getsockopt(client, sockopt::OriginalDst)?.sin_port,
        IpAddr::V6(_) => getsockopt(client, sockopt::Ip6tOriginalDst)?.sin6_port,
    };
    Ok(u16::from_be(port))
}

/// Name of a published port in messages. `weft why` searches warnings for it.
pub fn called(published: Published) -> String {
    let Published {
        proto, addr, port, ..
    } = published;
    let at = addr.map(|addr| format!(" at {addr}"));
    format!("published port {port}/{proto}{}", at.unwrap_or_default())
}

/// Relays the connections of a listener. With `outside`, connects there from the client's own
/// address.
pub(super) async fn relay_all(
    listener: TcpListener,
    target: Destination,
    outside: Option<Target>,
    relays: Relays,
    limit: PortLimit,
) {
    let relay = move |client| async move {
        if let Err(error) = relay(client, target, outside).await {
            debug!(%error, ?target, "can't relay a connection");
        }
    };
    relays.accept_all(listener, limit, relay).await;
}

async fn relay(
    client: TcpStream,
    destination: Destination,
    outside: Option<Target>,
) -> io::Result<()> {
    let client_addr = client.peer_addr()?;
    let target = destination.of(&client)?;
    let connected = async {
        match outside {
            Some(target) => transparent::connect(client_addr, target).await,
            None => TcpStream::connect(target).await,
        }
    };

    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connected).await;
    match connected.unwrap_or_else(|late| Err(late.into())) {
        Ok(server) => carry(client, server).await,
        Err(error) => {
            reset(&client);
            Err(error)
        }
    }
}

/// Returns the program that prevents weft from binding this port.
pub fn port_holder(port: Published) -> Option<String> {
    let error = bind(port).err()?;
    if !port.addr.is_none_or(is_here) {
        return None;
    }
    Some(conflict_text(port, &error))
}

fn conflict_text(port: Published, error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::AddrInUse {
        return owner(port.proto, port.port).unwrap_or_else(|| UNKNOWN_OWNER.to_owned());
    }
    format!("no program, but the kernel refuses it ({error})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_that_somebody_else_holds_is_reported_with_its_owner() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let (_, owner) = Placeholders::default()
            .owner_of([Published::one(Proto::Tcp, None, port)])
            .unwrap();
        assert!(
            owner.contains(&format!("(pid {})", std::process::id())),
            "{owner}"
        );
        drop(taken);
        // A child process of another test may hold the socket a moment longer.
        let end = std::time::Instant::now() + std::time::Duration::from_secs(10);
        let owner = || Placeholders::default().owner_of([Published::one(Proto::Tcp, None, port)]);
        while owner().is_some() {
            assert!(std::time::Instant::now() < end, "{:?}", owner());
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn port_is_released_when_its_target_or_demand_changes() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let [web, dns, old] = [(Proto::Tcp, 80), (Proto::Udp, 53), (Proto::Tcp, 90)]
            .map(|(proto, port)| Published::one(proto, None, port));
        let bound = BTreeMap::from([
            (web, at("10.47.0.2:80")),
            (dns, at("10.47.0.3:53")),
            (old, at("10.47.0.2:90")),
        ]);
        let same = BTreeMap::from([(web, at("10.47.0.2:80")), (dns, at("10.47.0.3:53"))]);
        let (closed, opened) = changes(&bound, same);
        assert_eq!((closed, opened), (BTreeSet::from([old]), BTreeMap::new()));

        let moved = BTreeMap::from([(web, at("10.47.0.9:80")), (dns, at("10.47.0.3:53"))]);
        let (closed, opened) = changes(&bound, moved);
        assert_eq!(closed, BTreeSet::from([web, old]));
        assert_eq!(opened, BTreeMap::from([(web, at("10.47.0.9:80"))]));
    }

    #[test]
    fn essential_ports_are_never_published() {
        let refuse = |proto, first, count, own, own_tcp| {
            refuse_reserved(&[Span::new(proto, first, count)], own, own_tcp).is_err()
        };
        assert!(refuse(Proto::Tcp, 22, 1, 6783, None));
        assert!(refuse(Proto::Udp, 7000, 1, 7000, None));
        assert!(!refuse(Proto::Tcp, 8080, 1, 6783, None));
        assert!(refuse(Proto::Tcp, 443, 1, 6783, Some(443)));
        assert!(!refuse(Proto::Udp, 443, 1, 6783, Some(443)));
        assert!(refuse(Proto::Udp, 6000, 1000, 7000, None));
        assert!(refuse(Proto::Tcp, 400, 100, 7000, Some(443)));
        assert!(!refuse(Proto::Udp, 10_000, 10_001, 6783, Some(443)));
    }
}
