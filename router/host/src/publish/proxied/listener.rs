//! Listener in a container, and its connections to the container's own server.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream as StdTcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tracing::{debug, warn};
use weft_kernel::{NetnsWorker, pseudo_clients};

use super::{Frontend, ListenerPorts, header};
use crate::publish::relays::{PortLimit, Relays, carry, reset};
use crate::system::in_netns::run_in_netns;

/// Length of the queue for connections that are not accepted yet.
const BACKLOG: i32 = 1024;
/// Timeout for connecting to the server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Access to one container.
#[derive(Clone, Debug)]
pub(super) struct ContainerAccess {
    netns: Arc<OwnedFd>,
    worker: NetnsWorker,
    ip: Ipv4Addr,
    ip6: Ipv6Addr,
}

/// An active listener. When dropped, it accepts no more connections, but keeps established ones.
#[derive(Debug)]
pub(super) struct ProxyListener {
    netns_number: u64,
    access: ContainerAccess,
    frontend: Frontend,
    ports: ListenerPorts,
    tasks: JoinSet<()>,
}

impl ContainerAccess {
    pub(super) fn new(netns: Arc<OwnedFd>, worker: NetnsWorker, frontend: &Frontend) -> Self {
        Self {
            netns,
            worker,
            ip: frontend.ip,
            ip6: frontend.ip6,
        }
    }

    /// Creates something in the container's namespace.
    async fn run_in_netns<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        run_in_netns(&self.worker, &self.netns, work).await
    }

    /// Connects to the container's server and sends `header`. Tries IPv4 first, then IPv6,
    /// regardless of the client's IP version: most servers listen on both, some on one.
    pub(super) async fn server(&self, port: u16, header: &[u8]) -> io::Result<TcpStream> {
        match self.connect((self.ip, port).into(), header).await {
            Ok(server) => Ok(server),
            Err(ipv4_error) => self
                .connect((self.ip6, port).into(), header)
                .await
                .map_err(|_| ipv4_error),
        }
    }

    /// Connects to a server without IPv6, from the address that stands for this client.
    async fn ipv4_server(&self, port: u16, client: IpAddr) -> io::Result<TcpStream> {
        let IpAddr::V6(client) = client else {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        };
        let from = SocketAddr::from((pseudo_clients::address_of(client), 0));
        let socket = self.run_in_netns(move || socket(from)).await?;
        // The port is then selected with the destination, so closed connections don't use them up.
        setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
        socket.bind(&from.into())?;

        let socket = TcpSocket::from_std_stream(StdTcpStream::from(socket));
        socket.connect((self.ip, port).into()).await
    }

    async fn connect(&self, to: SocketAddr, header: &[u8]) -> io::Result<TcpStream> {
        let socket = self.run_in_netns(move || socket(to)).await?;
        let socket = TcpSocket::from_std_stream(StdTcpStream::from(socket));
        let mut server = socket.connect(to).await?;
        server.set_nodelay(true)?;
        server.write_all(header).await?;
        Ok(server)
    }
}

fn socket(at: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Listens on loopback, so that connections arrive only through the rules.
fn listen(ip: IpAddr) -> io::Result<Socket> {
    let at = SocketAddr::new(ip, 0);
    let socket = socket(at)?;
    match ip {
        IpAddr::V4(_) => socket.set_ip_transparent_v4(true)?,
        IpAddr::V6(_) => socket.set_ip_transparent_v6(true)?,
    }
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

/// Listeners of one container: for IPv4, and for IPv6 if it is enabled.
pub(super) struct Sockets {
    v4: TcpListener,
    v6: Option<TcpListener>,
}

impl ProxyListener {
    /// Creates the listeners. They get no connections before the rules are added.
    pub(super) async fn make(
        access: ContainerAccess,
        netns_number: u64,
        frontend: Frontend,
    ) -> io::Result<(Self, Sockets)> {
        let ip = frontend.ip;
        let needs_route = !frontend.ipv4_only.is_empty();
        let (v4, v6) = access
            .run_in_netns(move || {
                if needs_route {
                    pseudo_clients::add_route(ip)?;
                }
                let v4 = listen(Ipv4Addr::LOCALHOST.into())?;
                Ok((v4, listen(Ipv6Addr::LOCALHOST.into()).ok()))
            })
            .await?;
        let v4 = TcpListener::from_std(v4.into())?;
        let v6 = v6.map(|v6| TcpListener::from_std(v6.into())).transpose()?;

        let ports = ListenerPorts {
            v4: v4.local_addr()?.port(),
            v6: match &v6 {
                Some(v6) => Some(v6.local_addr()?.port()),
                None => None,
            },
        };
        let listener = Self {
            netns_number,
            access,
            frontend,
            ports,
            tasks: JoinSet::new(),
        };
        Ok((listener, Sockets { v4, v6 }))
    }

    /// Accepts connections until only weft uses the namespace, and then calls `on_end`.
    pub(super) fn serve(
        mut self,
        Sockets { v4, v6 }: Sockets,
        relays: &Relays,
        on_end: impl FnOnce() + Send + 'static,
    ) -> Self {
        let limit = relays.limit_for(format!("the container at {}", self.frontend.ip));
        for listener in [Some(v4), v6].into_iter().flatten() {
            self.tasks.spawn(accept(
                listener,
                self.access.clone(),
                Arc::new(self.frontend.clone()),
                relays.clone(),
                limit.clone(),
            ));
        }

        let netns = self.access.netns.clone();
        self.tasks.spawn(async move {
            if let Err(error) = weft_kernel::netns_unused(netns).await {
                warn!(%error, "can't watch for the end of a container");
            }
            on_end();
        });
        self
    }

    pub(super) fn is_in(&self, netns_number: u64) -> bool {
        self.netns_number == netns_number
    }

    pub(super) fn matches(&self, netns_number: u64, frontend: &Frontend) -> bool {
        self.is_in(netns_number) && self.frontend == *frontend
    }

    pub(super) fn ports(&self) -> ListenerPorts {
        self.ports
    }

    pub(super) fn access(&self) -> &ContainerAccess {
        &self.access
    }

    pub(super) fn namespace(&self) -> Arc<OwnedFd> {
        self.access.netns.clone()
    }
}

async fn accept(
    listener: TcpListener,
    access: ContainerAccess,
    frontend: Arc<Frontend>,
    relays: Relays,
    limit: PortLimit,
) {
    let relay = move |client| {
        let access = access.clone();
        let frontend = frontend.clone();
        async move {
            if let Err(error) = relay(client, &access, &frontend).await {
                debug!(%error, "a connection with a PROXY protocol header failed");
            }
        }
    };
    relays.accept_all(listener, limit, relay).await;
}

async fn relay(client: TcpStream, access: &ContainerAccess, frontend: &Frontend) -> io::Result<()> {
    let client_addr = client.peer_addr()?;
    let port = client.local_addr()?.port();
    let server = async {
        match frontend.service_address(client_addr.ip(), port) {
            Some(to) => {
                access
                    .server(port, &header::of_client(client_addr, to))
                    .await
            }
            None => access.ipv4_server(port, client_addr.ip()).await,
        }
    };

    let server = tokio::time::timeout(CONNECT_TIMEOUT, server).await;
    match server.unwrap_or_else(|late| Err(late.into())) {
        Ok(server) => carry(client, server).await,
        Err(error) => {
            // The client sees the same as without the listener.
            reset(&client);
            Err(error)
        }
    }
}
