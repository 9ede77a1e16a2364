//! Resolves the cluster's names in containers that have their own name servers: a server in each
//! such namespace ([`weft_dns::container`]), and rules there that redirect DNS queries to it
//! ([`DnsRedirect`]). Those of pods are redirected only if weft needs to see them (`needed.rs`).
//!
//! ```text
//! program --port 53, any server--> rules --> weft's socket --> the cluster's names
//!                                                 \-> other names --> the original server
//!                                                     (marked, so exempt from the rules)
//! ```
//! The rules end with the last descriptor of their socket. A service manager keeps one while a
//! daemon restarts, so that queries wait for the next daemon. Without one, programs use their own
//! servers until then.
//!
//! A namespace exists as long as any process has a socket in it. So each is watched, and closed
//! once only weft uses it.

mod needed;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures_util::FutureExt;
use nix::sys::socket::{SockType, getsockopt, sockopt};
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinSet;
use tracing::{debug, warn};
use weft_dns::container::{self, Endpoints, OtherServers, Shared};
use weft_dns::zone::Project;
use weft_dns::{PendingQueries, Sockets, Upstreams, ViewSource};
use weft_kernel::{
    DnsRedirect, ENGINE_RESOLVER, NetnsWorker, Queries, RedirectTarget, unredirected,
};
use weft_life::{Attachment, Attachments, Namespace};
use weft_model::isolation::Direction;
use weft_model::view::View;
use weft_model::{EndpointId, Proto};

use self::needed::Needed;
use super::private_names::PrivateNames;
use crate::containers::namespaces;
use crate::core_thread::Core;
use crate::reconcile::thread::Kernel;
use crate::system::in_netns::run_in_netns;
use crate::system::service_manager;

/// Domain of the containers in podman's own networks.
const PODMAN_DOMAIN: &str = ".dns.podman";
/// Number of TCP connections that may wait to be accepted.
const BACKLOG: i32 = 128;
/// A container may get further addresses at any time, which changes what glibc finds.
const ORDER_INTERVAL: Duration = Duration::from_secs(30);

/// All containers with such a server on this host.
pub struct NamesInside {
    /// Names of Docker's containers in other networks.
    pub private: Arc<PrivateNames>,
    view: ViewSource,
    shared: Shared,
    worker: NetnsWorker,
    hosts: Upstreams,
    /// Empty while the daemon starts.
    kernel: Arc<OnceLock<Kernel>>,
    /// By the inode numbers of their namespaces.
    served: Arc<Mutex<BTreeMap<u64, Served>>>,
    /// A namespace has got an endpoint.
    added: Notify,
}

/// Server in one namespace. Removes its rules when dropped.
struct Served {
    redirect: Arc<DnsRedirect>,
    targets: Vec<RedirectTarget>,
    /// `None` while the rules are those of the previous daemon.
    queries: Option<Queries>,
    endpoints: Endpoints,
    _watch: JoinSet<()>,
    server: container::Server,
}

/// Sockets in a namespace for the next daemon, by their purpose.
pub type NamespaceSockets = Vec<(Purpose, OwnedFd)>;

/// Purpose of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Owns the rules.
    Rules,
    /// Receives queries over UDP.
    Udp,
    /// Receives queries over TCP.
    Tcp,
}

impl Purpose {
    /// Determines the purpose from the socket's type.
    pub fn of(socket: &OwnedFd) -> io::Result<Self> {
        Ok(match getsockopt(socket, sockopt::SockType)? {
            SockType::Datagram => Self::Udp,
            SockType::Stream => Self::Tcp,
            _ => Self::Rules,
        })
    }
}

impl NamesInside {
    /// `hosts`: the resolvers of this host.
    pub fn new(
        view: ViewSource,
        hosts: Upstreams,
        kernel: Arc<OnceLock<Kernel>>,
        shared: Shared,
    ) -> Result<Self> {
        Ok(Self {
            view,
            private: Arc::default(),
            shared,
            worker: NetnsWorker::start()
                .context("can't start the thread for containers' namespaces")?,
            served: Arc::default(),
            added: Notify::new(),
            hosts,
            kernel,
        })
    }

    /// Starts resolving the names of the endpoint's network in a namespace. Several endpoints in
    /// one namespace share a server, which knows the names of all their networks.
    async fn begin(
        &self,
        endpoint: &EndpointId,
        netns: &OwnedFd,
        loopback: Loopback,
    ) -> io::Result<()> {
        let number = weft_kernel::netns_number(netns.as_fd())?;
        if let Some(served) = self.served.lock().await.get(&number) {
            served.endpoints.with(|ids| ids.insert(*endpoint));
            self.added.notify_one();
            return Ok(());
        }

        let netns = Arc::new(netns.try_clone()?);
        let ids = BTreeSet::from([*endpoint]);
        let queries = Needed::new(&(self.view)()).queries(&ids);
        // Without the lock, because this takes a while with a hundred containers at once.
        let (sockets, redirect) =
            run_in_netns(&self.worker, &netns, move || install(loopback, queries)).await?;

        let mut served = self.served.lock().await;
        match served.entry(number) {
            // Another endpoint of this namespace was faster.
            Entry::Occupied(present) => {
                present.get().endpoints.with(|ids| ids.insert(*endpoint));
            }
            Entry::Vacant(entry) => {
                let new = entry.insert(self.serve(number, netns, ids, sockets, redirect)?);
                new.queries = Some(queries);
            }
        }
        self.added.notify_one();
        Ok(())
    }

    /// Keeps the redirected queries of all namespaces in line with the view.
    pub async fn watch(self: Arc<Self>, core: Core) {
        let mut passes = core.passes();
        while let Some(view) = passes.next_or(self.added.notified().map(Some)).await {
            if let Err(error) = self.select_queries(&view).await {
                passes.fail(format!(
                    "can't change which DNS queries of a container weft gets: {error}"
                ));
            }
        }
    }

    /// Replaces the rules that are outdated. Returns the last error.
    async fn select_queries(&self, view: &View) -> io::Result<()> {
        let mut served = self.served.lock().await;
        if served.is_empty() {
            return Ok(());
        }

        let needed = Needed::new(view);
        let mut outcome = Ok(());
        for one in served.values_mut() {
            let queries = one.endpoints.with(|ids| needed.queries(ids));
            if let Err(error) = one.select(queries).await {
                outcome = Err(error);
            }
        }
        outcome
    }

    /// Like [`Self::begin`], but only logs errors.
    pub(crate) async fn begin_or_warn(&self, endpoint: &EndpointId, netns: &OwnedFd) {
        if let Err(error) = self.begin(endpoint, netns, Loopback::Ready).await {
            warn!(
                %endpoint,
                %error,
                "its programs can resolve the cluster's names only if they use weft's name server"
            );
        }
    }

    /// Like [`Self::begin`], in a namespace that Docker may still be configuring.
    pub(crate) async fn begin_for_docker(
        &self,
        endpoint: &EndpointId,
        netns: &OwnedFd,
    ) -> io::Result<()> {
        self.private
            .expect(weft_kernel::netns_number(netns.as_fd())?);
        self.begin(endpoint, netns, Loopback::Coming).await
    }

    /// Stops resolving the endpoint's names. Rules and server are removed with the last endpoint of
    /// the namespace.
    pub async fn end(&self, endpoint: &EndpointId) {
        self.close(|ids| ids.remove(endpoint) && ids.is_empty())
            .await;
    }

    pub async fn end_all(&self) {
        self.close(|_| true).await;
    }

    /// Stops reading, but leaves rules and sockets for the next daemon. Returns the queries that
    /// are not answered yet.
    pub async fn leave_sockets(&self) -> PendingQueries {
        let served = std::mem::take(&mut *self.served.lock().await);
        let mut unanswered = PendingQueries::default();
        for (_, one) in served {
            unanswered.extend(one.server.stop().await);
        }
        unanswered
    }

    /// Takes over an earlier daemon's sockets, and starts missing servers in the background. Other
    /// users of a namespace must call `begin_or_warn` again before [`Self::remove_unclaimed`].
    pub async fn resume(self: &Arc<Self>, inherited: NamespaceSockets, attachments: &Attachments) {
        let mut served = self.served.lock().await;
        let inside = || attachments.all().filter(|a| a.own_name_servers);
        let number_of = |a: &Attachment| a.namespace().map(Namespace::number);

        for (number, inherited) in by_namespace(inherited) {
            let attached = inside().filter(|a| number_of(a) == Some(number));
            let attached: Vec<&Attachment> = attached.collect();
            let ids = attached.iter().map(|a| a.attached.id).collect();
            if attached.iter().any(|a| a.is_of_docker()) {
                self.private.expect(number);
            }
            match self.take_over(number, ids, inherited) {
                Ok(new) => drop(served.insert(number, new)),
                Err(error) => warn!(%error, "can't resume the name server in a container"),
            }
        }

        let is_served = |a: &&Attachment| number_of(a).is_some_and(|n| served.contains_key(&n));
        let others = inside().filter(|a| !is_served(a)).cloned().collect();
        drop(served);
        tokio::spawn(self.clone().begin_all(others));
    }

    async fn begin_all(self: Arc<Self>, attachments: Vec<Attachment>) {
        for attachment in attachments {
            // Namespaces that are gone are cleaned up elsewhere.
            if let Some(netns) = namespaces::reopen(&attachment) {
                self.begin_or_warn(&attachment.attached.id, &netns).await;
            }
        }
    }

    /// Removes servers that no endpoint has claimed since [`Self::resume`].
    pub async fn remove_unclaimed(&self) {
        self.close(|ids| ids.is_empty()).await;
    }

    /// Closes the servers that `is_unused` selects, which may also remove endpoints. The servers
    /// close in parallel, because the kernel takes a while for each.
    async fn close(&self, mut is_unused: impl FnMut(&mut BTreeSet<EndpointId>) -> bool) {
        let mut served = self.served.lock().await;
        let mut closing = JoinSet::new();
        for (number, one) in std::mem::take(&mut *served) {
            let must_close = one.endpoints.with(&mut is_unused);
            if must_close {
                closing.spawn(one.close(number));
            } else {
                served.insert(number, one);
            }
        }

        // Other containers can start and stop while this waits.
        drop(served);
        closing.join_all().await;
    }

    /// Duplicates all sockets for a successor.
    pub async fn duplicate_sockets(&self) -> io::Result<NamespaceSockets> {
        let mut inherited = NamespaceSockets::new();
        for served in self.served.lock().await.values() {
            inherited.extend(served.duplicate_sockets()?);
        }
        Ok(inherited)
    }

    fn take_over(
        &self,
        number: u64,
        ids: BTreeSet<EndpointId>,
        inherited: NamespaceSockets,
    ) -> io::Result<Served> {
        let mut rules = None;
        let mut sockets = Sockets::default();
        for (purpose, socket) in inherited {
            match purpose {
                Purpose::Rules => rules = Some(socket),
                Purpose::Udp => sockets.udp.push(socket.into()),
                Purpose::Tcp => sockets.tcp.push(socket.into()),
            }
        }

        let rules = rules.ok_or(io::ErrorKind::NotFound)?;
        let netns = weft_kernel::netns_of_socket(rules.as_fd())?;
        let redirect = DnsRedirect::adopt(rules)?;
        self.serve(number, Arc::new(netns), ids, sockets, redirect)
    }

    /// `ids`: endpoints whose names are known from the first query on.
    fn serve(
        &self,
        number: u64,
        netns: Arc<OwnedFd>,
        ids: BTreeSet<EndpointId>,
        sockets: Sockets,
        redirect: DnsRedirect,
    ) -> io::Result<Served> {
        let redirect = Arc::new(redirect);
        let targets = targets(&sockets)?;
        let endpoints = Endpoints::default();
        endpoints.with(|known| known.extend(ids));

        let original_servers = OriginalServers {
            number,
            view: self.view.clone(),
            private: self.private.clone(),
            netns: netns.clone(),
            redirect: redirect.clone(),
            worker: self.worker.clone(),
            hosts: self.hosts.clone(),
            endpoints: endpoints.clone(),
            kernel: self.kernel.clone(),
            ordered: parking_lot::Mutex::default(),
        };
        let server = container::serve(&self.shared, sockets, endpoints.clone(), original_servers)?;

        let mut watch = JoinSet::new();
        let all = self.served.clone();
        watch.spawn(async move {
            if let Err(error) = weft_kernel::netns_unused(netns).await {
                warn!(%error, "can't watch for the end of a container");
            }
            debug!(number, "the namespace is unused");
            // Removing the server also ends this task.
            let gone = all.lock().await.remove(&number);
            if let Some(gone) = gone {
                gone.close(number).await;
            }
        });

        let served = Served {
            redirect,
            targets,
            queries: None,
            endpoints,
            _watch: watch,
            server,
        };
        service_manager::store_inside(number, &served.duplicate_sockets()?);
        Ok(served)
    }
}

/// Groups sockets by the inode number of their namespace.
fn by_namespace(inherited: NamespaceSockets) -> BTreeMap<u64, NamespaceSockets> {
    let mut namespaces: BTreeMap<u64, NamespaceSockets> = BTreeMap::new();
    for (purpose, socket) in inherited {
        let netns = weft_kernel::netns_of_socket(socket.as_fd());
        match netns.and_then(|netns| weft_kernel::netns_number(netns.as_fd())) {
            Ok(number) => namespaces
                .entry(number)
                .or_default()
                .push((purpose, socket)),
            Err(error) => warn!(%error, "can't use a socket of the previous daemon"),
        }
    }
    namespaces
}

impl Served {
    async fn select(&mut self, queries: Queries) -> io::Result<()> {
        if self.queries != Some(queries) {
            let (redirect, targets) = (self.redirect.clone(), self.targets.clone());
            tokio::task::spawn_blocking(move || redirect.replace(&targets, queries)).await??;
            self.queries = Some(queries);
        }
        Ok(())
    }

    fn duplicate_sockets(&self) -> io::Result<NamespaceSockets> {
        let Sockets { udp, tcp } = self.server.sockets()?;
        let rules = (Purpose::Rules, self.redirect.socket()?);
        let udp = udp.into_iter().map(|socket| (Purpose::Udp, socket.into()));
        let tcp = tcp.into_iter().map(|socket| (Purpose::Tcp, socket.into()));
        Ok(std::iter::once(rules).chain(udp).chain(tcp).collect())
    }

    /// `number`: inode of the namespace. The rules are removed first, so that no query is
    /// redirected to a closed socket.
    async fn close(self, number: u64) {
        service_manager::forget_inside(number);
        let redirect = self.redirect.clone();
        // Fails only while the daemon ends, and the rules with it.
        let _ = tokio::task::spawn_blocking(move || redirect.remove()).await;
    }
}

/// State of a namespace's loopback interface.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loopback {
    Ready,
    /// It may get its addresses later.
    Coming,
}

impl Loopback {
    /// Adds a UDP and a TCP socket at this address, each with any free port.
    fn bind(self, ip: IpAddr, sockets: &mut Sockets) -> io::Result<()> {
        let at = SocketAddr::new(ip, 0);
        let bind = |kind| {
            let socket = Socket::new(Domain::for_address(at), kind, None)?;
            // Also applies to IPv6 sockets.
            socket.set_freebind_v4(self == Self::Coming)?;
            socket.bind(&at.into()).map(|()| socket)
        };

        let udp = bind(Type::DGRAM)?;
        let tcp = bind(Type::STREAM)?;
        tcp.listen(BACKLOG)?;
        sockets.udp.push(udp.into());
        sockets.tcp.push(tcp.into());
        Ok(())
    }
}

/// Creates the sockets and then the rules that redirect to them, in the calling thread's namespace.
fn install(loopback: Loopback, queries: Queries) -> io::Result<(Sockets, DnsRedirect)> {
    let mut sockets = Sockets::default();
    loopback.bind(Ipv4Addr::LOCALHOST.into(), &mut sockets)?;
    // Without IPv6 on loopback, no program queries over it.
    let _ = loopback.bind(Ipv6Addr::LOCALHOST.into(), &mut sockets);

    let redirect = DnsRedirect::install(&targets(&sockets)?, queries)?;
    Ok((sockets, redirect))
}

fn targets(sockets: &Sockets) -> io::Result<Vec<RedirectTarget>> {
    let udp = sockets.udp.iter().map(|s| (Proto::Udp, s.local_addr()));
    let tcp = sockets.tcp.iter().map(|s| (Proto::Tcp, s.local_addr()));
    let targets = udp
        .chain(tcp)
        .map(|(proto, at)| Ok(RedirectTarget { proto, at: at? }));
    targets.collect()
}

/// Forwards queries from a namespace to the server that the program addressed.
struct OriginalServers {
    number: u64,
    view: ViewSource,
    private: Arc<PrivateNames>,
    netns: Arc<OwnedFd>,
    redirect: Arc<DnsRedirect>,
    worker: NetnsWorker,
    hosts: Upstreams,
    endpoints: Endpoints,
    kernel: Arc<OnceLock<Kernel>>,
    /// When [`OtherServers::preserve_order`] last examined the container's addresses.
    ordered: parking_lot::Mutex<Option<Instant>>,
}

impl OriginalServers {
    /// Opens a socket to that server. A resolver of the host must be queried from the host, because
    /// in the container, weft itself would answer for it, with fewer names.
    async fn socket<T: Send + 'static>(
        &self,
        server: SocketAddr,
        make: fn(SocketAddr) -> io::Result<T>,
    ) -> io::Result<T> {
        if self.is_of_host(server) && !self.is_isolated_pod() {
            make(server)
        } else {
            run_in_netns(&self.worker, &self.netns, move || make(server)).await
        }
    }

    /// Whether a NetworkPolicy may restrict the queries, which then have to pass the packet filter.
    fn is_isolated_pod(&self) -> bool {
        let isolation = self.kernel.get().map(Kernel::isolation);
        let isolation = match isolation {
            Some(None) => return false,
            Some(Some(isolation)) => isolation,
            // These rules isolate every pod.
            None => Arc::default(),
        };

        let view = (self.view)();
        let ids = self.endpoints.with(|ids| ids.clone());
        let mut own = view.own_endpoints().filter(|e| ids.contains(&e.id));
        own.any(|endpoint| isolation.permits(endpoint, Direction::Egress).is_some())
    }

    fn is_of_host(&self, server: SocketAddr) -> bool {
        !server.ip().is_loopback() && self.hosts.addrs().contains(&server.ip())
    }

    /// Podman's name server in the container's other network, which has the first address there.
    /// Programs may send their queries to weft's server instead, because podman writes both into
    /// `resolv.conf`, in any order.
    async fn podman_server(&self) -> Option<IpAddr> {
        let netns = self.netns.clone();
        let plan = (self.view)().plan;
        let read = tokio::task::spawn_blocking(move || {
            weft_kernel::other_routes(netns.as_fd(), &plan).ok()
        });
        let routes = read.await.ok()??;

        let mut subnets = routes.into_iter().filter(|net| net.prefix_len() > 0);
        subnets.next()?.hosts().next()
    }
}

impl OtherServers for OriginalServers {
    fn original_server(
        &self,
        proto: Proto,
        here: SocketAddr,
        client: SocketAddr,
    ) -> io::Result<SocketAddr> {
        self.redirect
            .original_server(RedirectTarget { proto, at: here }, client)
    }

    async fn udp(&self, server: SocketAddr) -> io::Result<UdpSocket> {
        UdpSocket::from_std(self.socket(server, unredirected::udp).await?)
    }

    async fn tcp(&self, server: SocketAddr) -> io::Result<TcpStream> {
        let socket = self.socket(server, unredirected::tcp).await?;
        TcpSocket::from_std_stream(socket).connect(server).await
    }

    fn is_provided(&self, server: SocketAddr) -> bool {
        let plan = (self.view)().plan;
        let servers = [
            plan.dns4().into(),
            plan.dns6().into(),
            IpAddr::V4(ENGINE_RESOLVER),
        ];
        servers.contains(&server.ip()) || self.is_of_host(server)
    }

    async fn bypasses_filter(&self, server: SocketAddr) -> bool {
        // Docker's server may send its own queries from the host.
        if !self.is_provided(server) {
            return false;
        }

        let plan = (self.view)().plan;
        // A container that also has a bridge reaches the internet through it.
        let netns = self.netns.clone();
        let read = move || weft_kernel::has_other_default_route(netns.as_fd(), &plan);
        !matches!(tokio::task::spawn_blocking(read).await, Ok(Ok(true)))
    }

    async fn find_in_other_networks(&self, name: &str) -> Option<(String, SocketAddr)> {
        if name.to_ascii_lowercase().ends_with(PODMAN_DOMAIN) {
            let server = self.podman_server().await?;
            return Some((name.to_owned(), (server, 53).into()));
        }
        let network = self
            .private
            .find(self.number, name, || (self.view)())
            .await?;
        Some((format!("{name}.{network}"), (ENGINE_RESOLVER, 53).into()))
    }

    async fn preserve_order(&self) {
        let is_due = |last: &Instant| last.elapsed() >= ORDER_INTERVAL;
        if !self.ordered.lock().as_ref().is_none_or(is_due) {
            return;
        }

        let range = (self.view)().plan.range;
        let change = move || weft_kernel::preserve_address_order(range);
        if let Err(error) = run_in_netns(&self.worker, &self.netns, change).await {
            debug!(%error, "glibc in a container may prefer some replicas");
        }
        *self.ordered.lock() = Some(Instant::now());
    }

    fn project(&self) -> Option<Arc<Project>> {
        self.private.project_of(self.number)
    }
}
