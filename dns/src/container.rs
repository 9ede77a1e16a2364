//! Name server for a container that already has name servers of its own, such as Docker's. Its
//! queries are redirected here, and take the same path as all others (`pipeline.rs`). Names that
//! are not the cluster's go to the server that the program addressed, unless a policy concerns
//! them.
//!
//! The caller creates the sockets, and implements [`OtherServers`], the access to other name
//! servers: this module opens no socket and knows no network namespace.

mod redirected;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::Message;
use hickory_server::net::xfer::Protocol;
use parking_lot::Mutex;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use weft_model::{EndpointId, Proto};

use self::redirected::{Link, Redirected};
use crate::framing::{read, write};
use crate::names::{Names, ViewSource};
use crate::overflow::Overflow;
use crate::pending::PendingQueries;
use crate::pipeline::Pipeline;
use crate::resolve::Resolver;
use crate::server::Sockets;
use crate::tcp::{ACCEPT_PAUSE, MAX_QUERY, accept};
use crate::udp::{self, Outcome};
use crate::zone::Project;
use crate::{Answerer, Counters, Limits, Opener, Upstreams};

/// Maximum number of queries per container that wait for other servers. Further datagrams are
/// dropped, and the client retries.
const MAX_WAITING: usize = 256;
/// Maximum number for all containers.
const MAX_WAITING_IN_ALL: usize = 2048;
/// Maximum number of TCP connections per container, and of all containers.
const MAX_CONNECTIONS: usize = 64;
const MAX_CONNECTIONS_IN_ALL: usize = 1024;
/// How long to wait for another server's answer. Clients have retried by then.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle timeout of TCP connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Access to the name servers that a container's programs query.
pub trait OtherServers: Send + Sync + 'static {
    /// Returns the server `client` had addressed before its query was redirected to the socket at
    /// `here`.
    fn original_server(
        &self,
        proto: Proto,
        here: SocketAddr,
        client: SocketAddr,
    ) -> io::Result<SocketAddr>;
    /// Opens a socket connected to this server.
    fn udp(&self, server: SocketAddr) -> impl Future<Output = io::Result<UdpSocket>> + Send;
    /// Opens a TCP connection to this server.
    fn tcp(&self, server: SocketAddr) -> impl Future<Output = io::Result<TcpStream>> + Send;
    /// Whether weft, the host or the container engine provides this server.
    fn is_provided(&self, _server: SocketAddr) -> bool {
        false
    }
    /// Whether queries to this server reach the host's resolvers although the container's own
    /// packets can't leave the cluster.
    fn bypasses_filter(&self, server: SocketAddr) -> impl Future<Output = bool> + Send;
    /// Resolves a name in the container's networks outside the cluster. Returns the full name there
    /// and the server that knows it, or `None` if no container has the name.
    fn find_in_other_networks(
        &self,
        _name: &str,
    ) -> impl Future<Output = Option<(String, SocketAddr)>> + Send {
        std::future::ready(None)
    }
    /// Keeps the container's C library from sorting the addresses of replicas.
    fn preserve_order(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
    /// Returns the container's Compose project. It is complete once
    /// [`Self::find_in_other_networks`] has returned.
    fn project(&self) -> Option<Arc<Project>> {
        None
    }
}

/// State shared by the servers of all containers.
#[derive(Clone)]
pub struct Shared {
    resolver: Arc<Resolver>,
    waiting: Arc<Semaphore>,
    connections: Arc<Semaphore>,
}

impl Shared {
    /// Without `ipv6`, overlay addresses get no AAAA records.
    pub fn new(
        view: ViewSource,
        upstreams: Upstreams,
        counters: Arc<Counters>,
        ipv6: bool,
        opener: Opener,
    ) -> Self {
        let names = Names::new(view, ipv6, opener);
        Self {
            resolver: Arc::new(Resolver::new(names, upstreams, Limits::default(), counters)),
            waiting: Arc::new(Semaphore::new(MAX_WAITING_IN_ALL)),
            connections: Arc::new(Semaphore::new(MAX_CONNECTIONS_IN_ALL)),
        }
    }
}

/// Endpoints of one container, which decide which names it can resolve. They may change at any
/// time.
#[derive(Clone, Debug, Default)]
pub struct Endpoints(Arc<Mutex<BTreeSet<EndpointId>>>);

impl Endpoints {
    /// Reads or changes the endpoints.
    pub fn with<T>(&self, work: impl FnOnce(&mut BTreeSet<EndpointId>) -> T) -> T {
        work(&mut self.0.lock())
    }
}

/// Name server of one container. Dropping it stops it.
#[derive(Debug)]
pub struct Server {
    udp: Vec<Arc<UdpSocket>>,
    tcp: Vec<Arc<TcpListener>>,
    /// The tasks stop reading once this is dropped.
    stop: watch::Sender<()>,
    /// One task per socket; each returns the queries still being answered.
    tasks: JoinSet<JoinSet<()>>,
}

impl Server {
    /// Duplicates the sockets, for the next process that serves this container.
    pub fn sockets(&self) -> io::Result<Sockets> {
        Ok(Sockets {
            udp: duplicate(&self.udp)?,
            tcp: duplicate(&self.tcp)?,
        })
    }

    /// Stops reading. Returns once this server takes no more queries from its sockets, so that
    /// another server can take over.
    pub async fn stop(mut self) -> PendingQueries {
        drop(self.stop);

        let mut unanswered = PendingQueries::default();
        while let Some(ended) = self.tasks.join_next().await {
            unanswered.add(ended.unwrap_or_default());
        }
        unanswered
    }
}

fn duplicate<T: From<OwnedFd>>(sockets: &[Arc<impl AsFd>]) -> io::Result<Vec<T>> {
    let fds = sockets.iter().map(|s| s.as_fd().try_clone_to_owned());
    fds.map(|fd| fd.map(T::from)).collect()
}

/// Starts serving one container. Must be called in a tokio runtime.
///
/// # Errors
/// A socket can't be registered with the runtime.
pub fn serve(
    shared: &Shared,
    sockets: Sockets,
    endpoints: Endpoints,
    servers: impl OtherServers,
) -> io::Result<Server> {
    let container = Arc::new(Container {
        shared: shared.clone(),
        endpoints,
        servers,
        waiting: Arc::new(Semaphore::new(MAX_WAITING)),
        connections: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
    });
    let mut tasks = JoinSet::new();
    let (stop, stopping) = watch::channel(());

    let mut udp = Vec::new();
    for socket in sockets.udp {
        socket.set_nonblocking(true)?;
        let here = socket.local_addr()?;
        let socket = Arc::new(UdpSocket::from_std(socket)?);
        tasks.spawn(
            container
                .clone()
                .datagrams(here, socket.clone(), stopping.clone()),
        );
        udp.push(socket);
    }

    let mut tcp = Vec::new();
    for listener in sockets.tcp {
        listener.set_nonblocking(true)?;
        let here = listener.local_addr()?;
        let listener = Arc::new(TcpListener::from_std(listener)?);
        tasks.spawn(
            container
                .clone()
                .listen(here, listener.clone(), stopping.clone()),
        );
        tcp.push(listener);
    }

    Ok(Server {
        udp,
        tcp,
        stop,
        tasks,
    })
}

struct Container<S> {
    shared: Shared,
    endpoints: Endpoints,
    servers: S,
    waiting: Arc<Semaphore>,
    connections: Arc<Semaphore>,
}

/// A permit of the container and one of all containers.
type Permits = (OwnedSemaphorePermit, OwnedSemaphorePermit);

fn permits(own: &Arc<Semaphore>, all: &Arc<Semaphore>) -> Option<Permits> {
    let own = own.clone().try_acquire_owned().ok()?;
    Some((own, all.clone().try_acquire_owned().ok()?))
}

impl<S: OtherServers> Container<S> {
    async fn datagrams(
        self: Arc<Self>,
        here: SocketAddr,
        socket: Arc<UdpSocket>,
        mut stop: watch::Receiver<()>,
    ) -> JoinSet<()> {
        let mut buffer = vec![0; usize::from(MAX_QUERY)];
        let mut waiting = JoinSet::new();
        let mut overflow = Overflow::of(&socket);
        loop {
            let received = tokio::select! {
                _ = stop.changed() => return waiting,
                Some(_) = waiting.join_next() => continue,
                received = socket.recv_from(&mut buffer) => received,
            };
            let Ok((length, client)) = received else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            self.count_dropped(overflow.take(&socket));

            // Without permits, the container still gets the answers that need no wait.
            let permits = permits(&self.waiting, &self.shared.waiting);
            let link = Link::Udp {
                socket: socket.clone(),
                may_wait: permits.is_some(),
            };
            let pipeline = Arc::new(self.pipeline(here, client, link));

            // A reply that can't be sent is lost like any datagram, and the client retries.
            match udp::begin(pipeline, &buffer[..length], client) {
                Outcome::Done(Some(reply)) => drop(socket.send_to(&reply.bytes, client).await),
                Outcome::Waiting(reply) if permits.is_some() => {
                    let socket = socket.clone();
                    waiting.spawn(async move {
                        if let Ok(Some(reply)) = timeout(ANSWER_TIMEOUT, reply).await {
                            let _ = socket.send_to(&reply.bytes, client).await;
                        }
                        drop(permits);
                    });
                }
                Outcome::Waiting(_) => self.count_dropped(1),
                Outcome::Done(None) => {}
            }
        }
    }

    fn count_dropped(&self, queries: u64) {
        if queries == 0 {
            return;
        }

        let resolver = &self.shared.resolver;
        let zone = resolver.names.zone();
        let client = self.endpoints.with(|ids| zone.client_with(ids, None));
        if let Some(ip) = client.addresses.first() {
            resolver.counters.count_dropped((*ip).into(), queries);
        }
    }

    /// Reports an answer of the server that the container addressed.
    async fn report(&self, server: SocketAddr, answer: &[u8]) {
        let Ok(answer) = Message::from_vec(answer) else {
            return;
        };

        let names = &self.shared.resolver.names;
        let zone = names.zone();
        let client = self.endpoints.with(|ids| zone.client_with(ids, None));
        let by = if self.servers.is_provided(server) {
            Answerer::Engine
        } else {
            Answerer::Container
        };
        names.report(&zone, &client, &answer, by).await;
    }

    fn pipeline(
        self: &Arc<Self>,
        here: SocketAddr,
        client: SocketAddr,
        link: Link,
    ) -> Pipeline<Redirected<S>> {
        Pipeline {
            resolver: self.shared.resolver.clone(),
            origin: Redirected {
                container: self.clone(),
                here,
                client,
                link,
            },
        }
    }

    async fn listen(
        self: Arc<Self>,
        here: SocketAddr,
        listener: Arc<TcpListener>,
        stop: watch::Receiver<()>,
    ) -> JoinSet<()> {
        let serve = |stream, client| {
            let permits = permits(&self.connections, &self.shared.connections)?;
            let container = self.clone();
            Some(async move {
                // A broken connection affects only this client.
                let _ = container.converse(here, stream, client).await;
                drop(permits);
            })
        };
        accept(&listener, stop, serve).await
    }

    /// Relays messages in both directions independently: a server may send several messages for one
    /// query, as in a zone transfer.
    async fn converse(
        self: &Arc<Self>,
        here: SocketAddr,
        stream: TcpStream,
        client: SocketAddr,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (mut queries, answers) = stream.into_split();
        let answers = tokio::sync::Mutex::new(answers);
        let (relay, relayed) = mpsc::channel(1);
        let pipeline = self.pipeline(here, client, Link::Tcp(relay));

        let answer = async {
            // Dropping the pipeline at the end of this block also ends the relay.
            let pipeline = pipeline;
            while let Some(query) = timeout(IDLE_TIMEOUT, read(&mut queries, u16::MAX)).await?? {
                let reply = pipeline.reply(&query, client, Protocol::Tcp);
                if let Some(reply) = timeout(ANSWER_TIMEOUT, reply).await? {
                    write(&mut *answers.lock().await, &reply.bytes).await?;
                }
            }
            io::Result::Ok(())
        };
        let relay = self.relay_stream(here, client, relayed, &answers);
        tokio::try_join!(answer, relay).map(drop)
    }

    /// Sends the relayed queries to the client's own server, and its messages to the client.
    async fn relay_stream(
        &self,
        here: SocketAddr,
        client: SocketAddr,
        mut relayed: mpsc::Receiver<Vec<u8>>,
        answers: &tokio::sync::Mutex<OwnedWriteHalf>,
    ) -> io::Result<()> {
        // No other server is needed if weft answers all queries.
        let Some(first) = relayed.recv().await else {
            return Ok(());
        };
        let server = self.servers.original_server(Proto::Tcp, here, client)?;
        let (mut from, mut to) = self.servers.tcp(server).await?.into_split();

        let send = async move {
            write(&mut to, &first).await?;
            while let Some(query) = relayed.recv().await {
                write(&mut to, &query).await?;
            }
            io::Result::Ok(())
        };
        let receive = async {
            while let Some(message) = timeout(IDLE_TIMEOUT, read(&mut from, u16::MAX)).await?? {
                self.report(server, &message).await;
                write(&mut *answers.lock().await, &message).await?;
            }
            Ok(())
        };
        tokio::try_join!(send, receive).map(drop)
    }
}
