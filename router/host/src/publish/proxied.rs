//! Backends that expect the PROXY protocol. Their connections are balanced like all others, on any
//! host. Only in the container itself, a rule redirects them to a listener of weft's, which sends
//! the header first:
//!
//! ```text
//! client --VIP or published port, any host--> container's address
//!        --container's rules--> weft's listener in the container
//!        --header, then the client's data, over loopback--> server, at the same address
//! ```
//!
//! So no client can bypass it and send a forged header, and hosts with an older weft can send
//! connections as well. The rules remain when a daemon dies: until the next one starts, such a
//! backend refuses connections.
//!
//! The same listener serves IPv6 clients of published ports if the container's server listens on
//! IPv4 only. The daemon then connects to the server over IPv4, from an address that stands for
//! the client ([`weft_kernel::pseudo_clients`]), and sends no header.

mod header;
mod ipv4_only;
mod listener;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::sync::watch;
use tracing::warn;
use weft_kernel::NetnsWorker;
use weft_model::objects::{Endpoint, Span};
use weft_model::view::View;
use weft_model::{EndpointId, Proto};

use self::listener::{ContainerAccess, ProxyListener};
use super::Publisher;
use super::relays::Relays;
use crate::containers::Containers;
use crate::warning::DaemonWarning;

/// Reason why a health check can't connect to a server that expects a header.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("can't send a PROXY protocol header: {0}")]
    NoListener(String),
    #[error("the container has just ended")]
    Ended,
    #[error("the daemon is stopping")]
    Stopping,
    #[error("port {port}: {error}")]
    Server { port: u16, error: io::Error },
}

/// Directory in the run directory with a file for each container with rules. The file holds the
/// port of its listener.
const DIRECTORY: &str = "proxied";
/// Interval for checking whether the next daemon has taken over, or weft was stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to accept connections that were redirected before the rules changed.
const GRACE: Duration = Duration::from_secs(1);
/// How long to wait for a successor to take over.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(30);

/// A container's listener or rules could not be changed.
#[derive(Debug, thiserror::Error)]
enum SetupError {
    #[error(transparent)]
    Listener(#[from] io::Error),
    #[error("can't enter its network namespace: {0}")]
    Enter(io::Error),
    #[error(transparent)]
    Rules(#[from] weft_kernel::NftError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Loopback ports of a container's listener.
#[derive(Clone, Copy, Debug)]
struct ListenerPorts {
    v4: u16,
    /// `None` if the container has no IPv6.
    v6: Option<u16>,
}

/// Ports of one container that need a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Frontend {
    ip: Ipv4Addr,
    ip6: Ipv6Addr,
    mappings: Vec<PortMapping>,
    /// Published ports whose server listens on IPv4 only.
    ipv4_only: BTreeSet<u16>,
    /// IPv6 address of the host. Its connections are not redirected, because health checks must see
    /// on which ports the server itself listens.
    host6: Option<Ipv6Addr>,
}

/// Ports of a container, and the corresponding ports of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PortMapping {
    inside: Span,
    vip: Ipv4Addr,
    vip6: Ipv6Addr,
    port: u16,
}

impl Frontend {
    fn new(view: &View, endpoint: &Endpoint) -> Self {
        let host = view.own_endpoints().find(|e| e.is_host());
        Self {
            ip: endpoint.ip,
            ip6: view.plan.v6(endpoint.ip),
            mappings: Vec::new(),
            ipv4_only: BTreeSet::new(),
            host6: host.map(|host| view.plan.v6(host.ip)),
        }
    }

    /// Returns the service's address for connections to this port, in the client's IP version.
    /// `None` for ports without a service.
    fn service_address(&self, client: IpAddr, port: u16) -> Option<SocketAddr> {
        let mut mappings = self.mappings.iter();
        let mapping = mappings.find(|mapping| mapping.inside.has(Proto::Tcp, port))?;
        let ip = match client {
            IpAddr::V4(_) => IpAddr::V4(mapping.vip),
            IpAddr::V6(_) => IpAddr::V6(mapping.vip6),
        };
        Some(SocketAddr::new(
            ip,
            mapping.port + (port - mapping.inside.first),
        ))
    }
}

/// Returns the containers of this host that expect the header. A port of two services belongs to
/// the first one by name.
fn frontends(view: &View) -> BTreeMap<EndpointId, Frontend> {
    let mut frontends = BTreeMap::new();
    let proxied = view.services.iter().filter(|s| s.has_proxy_protocol());
    for service in proxied {
        let mappings: Vec<PortMapping> = service
            .spec
            .ports
            .iter()
            .flat_map(|port| port.forwarded_ports())
            .filter(|forwarded| forwarded.proto == Proto::Tcp)
            .map(|forwarded| PortMapping {
                inside: Span::new(forwarded.proto, forwarded.target, forwarded.count),
                vip: service.vip,
                vip6: view.plan.v6(service.vip),
                port: forwarded.port,
            })
            .collect();

        let selected = view.selected(service).into_iter();
        for endpoint in selected.filter(|e| e.node == view.me) {
            let frontend = frontends
                .entry(endpoint.id)
                .or_insert_with(|| Frontend::new(view, endpoint));
            frontend.mappings.extend(mappings.iter().cloned());
        }
    }
    frontends
}

/// All listeners of this host, or the reasons why they are missing. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct ProxyListeners {
    all: Arc<watch::Sender<BTreeMap<EndpointId, Result<ProxyListener, SetupError>>>>,
    /// Directory for the files of containers with rules.
    dir: Arc<OnceLock<PathBuf>>,
    worker: Arc<OnceLock<NetnsWorker>>,
}

/// Keeps the listeners as the view requires for as long as the daemon lives.
pub async fn watch(publisher: Publisher, run_dir: PathBuf, weft_netns: PathBuf) {
    let relays = publisher.relays().await;
    let containers = &publisher.containers;
    let proxy_listeners = relays.proxy_listeners().clone();
    proxy_listeners.dir.get_or_init(|| run_dir.join(DIRECTORY));

    let found = containers.ipv4_only.subscribe();
    let mut passes = publisher
        .core
        .passes()
        .also_on(containers.changes())
        .also_on(found.clone());
    while let Some(view) = passes.next().await {
        // Before the first check, the listeners of an earlier daemon would seem needless.
        let Some(ipv4_only) = found.borrow().clone() else {
            continue;
        };

        let mut frontends = frontends(&view);
        ipv4_only::add(&view, &ipv4_only, &mut frontends);
        let wanted = frontends.len();
        proxy_listeners
            .reconcile(containers, &relays, frontends)
            .await;
        if proxy_listeners.all.borrow().values().flatten().count() < wanted {
            passes.retry();
        }
    }

    // The daemon is stopping. If weft's network namespace is removed, the containers' rules must be
    // removed as well.
    while weft_netns.exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    proxy_listeners
        .reconcile(containers, &relays, BTreeMap::new())
        .await;
}

impl ProxyListeners {
    async fn reconcile(
        &self,
        containers: &Containers,
        relays: &Relays,
        wanted: BTreeMap<EndpointId, Frontend>,
    ) {
        let present: Vec<EndpointId> = self.all.borrow().keys().copied().collect();
        let present: BTreeSet<EndpointId> = present.into_iter().chain(self.saved()).collect();
        for id in present.into_iter().filter(|id| !wanted.contains_key(id)) {
            // If the container has ended, its rules are gone with its namespace.
            if let Some(netns) = containers.namespace_of(id)
                && let Err(why) = rules::remove(netns, id).await
            {
                warn!(
                    endpoint = %id, why = why.to_string(),
                    "can't remove the rules for the PROXY protocol from a container"
                );
            }
            self.forget(id);
        }

        for (id, frontend) in wanted {
            let Some(netns) = containers.namespace_of(id) else {
                self.forget(id);
                continue;
            };

            let number = weft_kernel::netns_number(netns.as_fd()).unwrap_or_default();
            if let Some(Ok(listener)) = self.all.borrow().get(&id)
                && listener.matches(number, &frontend)
            {
                continue;
            }

            let wants_header = !frontend.mappings.is_empty();
            let failed_before = matches!(self.all.borrow().get(&id), Some(Err(_)));
            let opened = self.open(id, Arc::new(netns), frontend, relays).await;
            if let Err(why) = &opened
                && wants_header
                && !failed_before
            {
                warn!(
                    endpoint = %id, why = why.to_string(),
                    "can't send its connections with a PROXY protocol header"
                );
            }
            self.replace(id, Some(opened));
        }
    }

    async fn open(
        &self,
        id: EndpointId,
        netns: Arc<OwnedFd>,
        frontend: Frontend,
        relays: &Relays,
    ) -> Result<ProxyListener, SetupError> {
        let number = weft_kernel::netns_number(netns.as_fd())?;
        let access = ContainerAccess::new(netns, self.worker()?, &frontend);
        let (listener, sockets) = ProxyListener::make(access, number, frontend.clone()).await?;

        // The file comes first, so that the rules are found again however the daemon ends.
        let ports = listener.ports();
        self.save(id, ports.v4).await?;
        rules::add(listener.namespace(), id, &frontend, ports).await?;

        let proxy_listeners = self.clone();
        let on_end = move || proxy_listeners.forget_in(id, number);
        Ok(listener.serve(sockets, relays, on_end))
    }

    /// Forgets the listener of an ended namespace. The container may have another one by now.
    fn forget_in(&self, id: EndpointId, netns_number: u64) {
        let is_replaced =
            matches!(self.all.borrow().get(&id), Some(Ok(other)) if !other.is_in(netns_number));
        if !is_replaced {
            self.forget(id);
        }
    }

    /// Replaces a listener. Connections that have already reached the old one are still served.
    fn replace(&self, id: EndpointId, new: Option<Result<ProxyListener, SetupError>>) {
        let mut old = None;
        self.all.send_modify(|all| {
            old = match new {
                Some(new) => all.insert(id, new),
                None => all.remove(&id),
            }
        });
        if let Some(Ok(old)) = old {
            tokio::spawn(async move {
                tokio::time::sleep(GRACE).await;
                drop(old);
            });
        }
    }

    fn forget(&self, id: EndpointId) {
        if let Some(dir) = self.dir.get() {
            // If the disk hangs, another thread takes over the runtime's other tasks.
            tokio::task::block_in_place(|| {
                let _ = fs::remove_file(dir.join(id.to_string()));
                // Fails while other containers have files there.
                let _ = fs::remove_dir(dir);
            });
        }
        self.replace(id, None);
    }

    async fn save(&self, id: EndpointId, port: u16) -> io::Result<()> {
        let dir = self.dir.get().ok_or(io::ErrorKind::NotFound)?;
        tokio::fs::create_dir_all(dir).await?;
        tokio::fs::write(dir.join(id.to_string()), port.to_string()).await
    }

    fn saved(&self) -> Vec<EndpointId> {
        let files = self.dir.get().and_then(|dir| fs::read_dir(dir).ok());
        let files = files.into_iter().flatten().flatten();
        files
            .filter_map(|file| file.file_name().to_str()?.parse().ok())
            .collect()
    }

    /// Warnings for containers without a listener.
    pub fn warnings(&self, view: &View) -> Vec<DaemonWarning> {
        let frontends = frontends(view);
        let mut warnings = Vec::new();
        for (id, listener) in self.all.borrow().iter() {
            if let Err(error) = listener
                && frontends.contains_key(id)
                && let Some(endpoint) = view.endpoints.iter().find(|e| e.id == *id)
            {
                warnings.push(DaemonWarning::NoProxyHeader {
                    container: endpoint.called().to_string(),
                    why: error.to_string(),
                });
            }
        }
        warnings
    }

    fn worker(&self) -> io::Result<NetnsWorker> {
        if let Some(worker) = self.worker.get() {
            return Ok(worker.clone());
        }
        let worker = NetnsWorker::start()?;
        Ok(self.worker.get_or_init(|| worker).clone())
    }

    /// Connects to a container's server for a health check. Waits until it is known whether clients
    /// can connect, too.
    pub(crate) async fn connect(
        &self,
        id: EndpointId,
        port: u16,
    ) -> Result<TcpStream, ConnectError> {
        let mut all = self.all.subscribe();
        let access = match all.wait_for(|all| all.contains_key(&id)).await {
            Ok(all) => match all.get(&id) {
                Some(Ok(listener)) => listener.access().clone(),
                Some(Err(why)) => return Err(ConnectError::NoListener(why.to_string())),
                None => return Err(ConnectError::Ended),
            },
            Err(_) => return Err(ConnectError::Stopping),
        };

        let server = access.server(port, &header::of_our_own()).await;
        server.map_err(|error| ConnectError::Server { port, error })
    }

    /// Whether the rules of a container still redirect to a listener of this daemon.
    fn receives_clients(&self) -> bool {
        let Some(dir) = self.dir.get() else {
            return false;
        };

        self.all.borrow().iter().any(|(id, listener)| {
            let saved_port = fs::read_to_string(dir.join(id.to_string())).ok();
            listener
                .as_ref()
                .is_ok_and(|listener| saved_port == Some(listener.ports().v4.to_string()))
        })
    }

    /// Waits until a successor has redirected all clients to itself.
    pub(super) async fn wait_for_successor(&self) {
        let end = Instant::now() + SUCCESSOR_TIMEOUT;
        while self.receives_clients() && Instant::now() < end {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        if !self.all.borrow().is_empty() {
            tokio::time::sleep(GRACE).await;
            self.all.send_replace(BTreeMap::new());
        }
    }
}
