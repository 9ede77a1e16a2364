//! Listening sockets, and the tasks and threads that serve them.

use std::io::{self, PipeWriter};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;

use tokio::runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::client_sockets::SocketSource;
use crate::counters::{Counters, Snapshot};
use crate::limits::{Limits, Slots};
use crate::names::{Names, ViewSource};
use crate::openings::Opener;
use crate::pending::PendingQueries;
use crate::pipeline::{Direct, Pipeline};
use crate::resolve::Resolver;
use crate::upstreams::Upstreams;
use crate::{tcp, udp};

/// Error when starting a server.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("can't listen on {addr} for DNS: {source}")]
    Bind {
        addr: SocketAddr,
        #[source]
        source: io::Error,
    },
    /// A socket can't be registered with the runtime. The server does not start.
    #[error("can't use a DNS socket: {0}")]
    Socket(#[source] io::Error),
}

#[derive(Debug, Default)]
pub struct Sockets {
    /// UDP sockets, each bound to one address, because a reply must leave from the address that was
    /// asked.
    pub udp: Vec<UdpSocket>,
    pub tcp: Vec<TcpListener>,
}

impl Sockets {
    /// Binds UDP and TCP sockets on each address. The calling thread must be inside weft's network
    /// namespace.
    pub fn bind(addrs: &[IpAddr], port: u16) -> Result<Self, ServeError> {
        let mut sockets = Self::default();
        for ip in addrs {
            let addr = SocketAddr::new(*ip, port);
            let failed = |source| ServeError::Bind { addr, source };
            let udp = UdpSocket::bind(addr).map_err(failed)?;

            // Tests use port 0: TCP gets the port that UDP got.
            let addr = udp.local_addr().map_err(failed)?;
            sockets.tcp.push(TcpListener::bind(addr).map_err(failed)?);
            sockets.udp.push(udp);
        }
        Ok(sockets)
    }
}

pub struct Config {
    pub sockets: Sockets,
    pub socket_source: SocketSource,
    pub view: ViewSource,
    /// Resolvers for names outside the cluster.
    pub upstreams: Upstreams,
    pub limits: Limits,
    pub counters: Arc<Counters>,
    /// Whether weft's network namespace has IPv6. Otherwise overlay addresses get no AAAA records.
    pub ipv6: bool,
    pub opener: Opener,
}

/// A running server. Dropping it stops it without waiting.
#[derive(Debug)]
pub struct Handle {
    counters: Arc<Counters>,
    /// The UDP threads end once this is closed.
    stop: PipeWriter,
    /// The tasks that accept connections end once this is dropped.
    stop_tcp: watch::Sender<()>,
    /// One per socket; each returns the queries still being answered.
    listeners: JoinSet<JoinSet<()>>,
}

impl Handle {
    pub fn counters(&self) -> Snapshot {
        self.counters.snapshot()
    }

    /// Shares the live counters.
    pub fn shared_counters(&self) -> Arc<Counters> {
        self.counters.clone()
    }

    /// Stops reading. Returns once this server takes no more queries from its sockets, so that
    /// another server can take over.
    pub async fn stop(mut self) -> PendingQueries {
        drop((self.stop, self.stop_tcp));

        let mut unanswered = PendingQueries::default();
        while let Some(ended) = self.listeners.join_next().await {
            unanswered.add(ended.unwrap_or_default());
        }
        unanswered
    }

    /// Stops and waits until all sockets are closed.
    pub async fn shutdown(self) {
        self.stop().await.end().await;
    }

    /// Waits until a part of the server ends by itself, which only a broken socket causes. The
    /// caller should then restart the server.
    ///
    /// Cancel safety: nothing is lost when the future is dropped.
    pub async fn failed(&mut self) {
        self.listeners.join_next().await;
    }
}

/// Starts the server. Must be called in a tokio runtime whose threads are in the *host's* network
/// namespace: forwarded queries leave from there, while `config.sockets` belong to weft's own.
pub fn serve(config: Config) -> Result<Handle, ServeError> {
    let resolver = Arc::new(Resolver::new(
        Names::new(config.view, config.ipv6, config.opener),
        config.upstreams,
        config.limits,
        config.counters,
    ));
    let pipeline = Arc::new(Pipeline {
        resolver: resolver.clone(),
        origin: Direct,
    });

    let (stopping, stop) = io::pipe().map_err(ServeError::Socket)?;
    let mut listeners = JoinSet::new();
    for socket in config.sockets.udp {
        // A previous daemon may have made it non-blocking.
        socket.set_nonblocking(false).map_err(ServeError::Socket)?;
        let stopping = stopping.try_clone().map_err(ServeError::Socket)?;
        let pipeline = pipeline.clone();
        let runtime = runtime::Handle::current();
        let source = config.socket_source.clone();
        listeners.spawn_blocking(move || {
            let ended = udp::listen(socket, &source, &pipeline, &stopping, &runtime);
            ended.unwrap_or_else(|error| {
                tracing::warn!(%error, "the DNS server's UDP socket broke");
                JoinSet::new()
            })
        });
    }

    let (stop_tcp, stopping) = watch::channel(());
    let slots = Slots::new(config.limits.tcp, config.limits.tcp_per_client);
    for listener in config.sockets.tcp {
        listener.set_nonblocking(true).map_err(ServeError::Socket)?;
        let listener = tokio::net::TcpListener::from_std(listener).map_err(ServeError::Socket)?;
        listeners.spawn(tcp::listen(
            listener,
            pipeline.clone(),
            slots.clone(),
            config.limits,
            stopping.clone(),
        ));
    }

    Ok(Handle {
        counters: resolver.counters.clone(),
        stop,
        stop_tcp,
        listeners,
    })
}
