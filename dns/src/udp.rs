//! DNS over UDP. Each socket has a thread of its own, which answers all queries that need no other
//! server without waking another thread. Forwarded queries wait in tasks of the runtime.

use std::collections::BTreeMap;
use std::io::{self, PipeReader};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use hickory_server::net::xfer::Protocol;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::client_sockets::{ClientSocket, SocketSource, heavy_senders, prepare_shared};
use crate::datagrams::{Inbox, Outbox, send_reply};
use crate::pipeline::{Direct, Origin, Pipeline, Reply};
use crate::prepared::is_reusable;
use crate::resolve::Prepared;
use crate::tcp::MAX_QUERY;

/// Event sources of the thread. Clients' sockets have the following numbers.
const QUERIES: u64 = 0;
const STOP: u64 = 1;

/// Beyond this number, the client that was quiet for longest loses its socket.
const MAX_CLIENT_SOCKETS: usize = 64;
/// Limit for the batches that are read from a client's socket before it is closed.
const MAX_LAST_BATCHES: usize = 64;
/// Pause after a client's socket could not be opened.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Serves a socket until the other end of `stop` is closed. Returns the queries still being
/// answered.
///
/// # Errors
/// The socket is broken.
pub(crate) fn listen(
    socket: UdpSocket,
    source: &SocketSource,
    pipeline: &Arc<Pipeline<Direct>>,
    stop: &PipeReader,
    runtime: &Handle,
) -> io::Result<JoinSet<()>> {
    prepare_shared(&socket)?;
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, QUERIES))?;
    epoll.add(stop, EpollEvent::new(EpollFlags::EPOLLHUP, STOP))?;

    let listener = Listener {
        epoll,
        shared: Arc::new(socket),
        source,
        clients: BTreeMap::new(),
        last_number: STOP,
        next_attempt: Instant::now(),
        batches: Batches {
            pipeline,
            runtime,
            queries: Inbox::new(MAX_QUERY.into()),
            replies: Outbox::new(),
            senders: Vec::new(),
            forwarded: JoinSet::new(),
        },
    };
    listener.run()
}

/// The sockets of one address, which take turns.
struct Listener<'a> {
    epoll: Epoll,
    shared: Arc<UdpSocket>,
    source: &'a SocketSource,
    clients: BTreeMap<u64, ClientSocket>,
    last_number: u64,
    next_attempt: Instant,
    batches: Batches<'a>,
}

impl Listener<'_> {
    fn run(mut self) -> io::Result<JoinSet<()>> {
        let mut events = [EpollEvent::empty(); MAX_CLIENT_SOCKETS + 2];
        loop {
            let count = match self.epoll.wait(&mut events, EpollTimeout::NONE) {
                Err(Errno::EINTR) => 0,
                count => count?,
            };

            for event in &events[..count] {
                match event.data() {
                    STOP => return Ok(self.stop()),
                    QUERIES => self.serve_shared()?,
                    number => self.serve_client(number),
                }
            }
        }
    }

    fn serve_shared(&mut self) -> io::Result<()> {
        for client in heavy_senders(self.batches.answer(&self.shared)?) {
            let has_socket = self.clients.values().any(|own| own.client == client);
            if has_socket || Instant::now() < self.next_attempt {
                continue;
            }
            if let Err(error) = self.open(client) {
                tracing::debug!(%error, %client, "can't give a DNS client its own socket");
                self.next_attempt = Instant::now() + RETRY_INTERVAL;
            }
        }
        Ok(())
    }

    fn serve_client(&mut self, number: u64) {
        let Some(own) = self.clients.get_mut(&number) else {
            return;
        };
        own.last_query = Instant::now();

        // A connected socket reports ICMP errors, which concern only earlier replies.
        let _ = own.socket.take_error();
        let counters = &self.batches.pipeline.resolver.counters;
        counters.count_dropped(own.client, own.overflow.take(&own.socket));
        let _ = self.batches.answer(&own.socket);
    }

    fn open(&mut self, client: IpAddr) -> io::Result<()> {
        if self.clients.len() >= MAX_CLIENT_SOCKETS
            && let Some((&number, _)) = self.clients.iter().min_by_key(|(_, own)| own.last_query)
            && let Some(quietest) = self.clients.remove(&number)
        {
            self.close(&quietest);
        }

        let own = ClientSocket::open(self.source, self.shared.local_addr()?, client)?;
        self.last_number += 1;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, self.last_number);
        self.epoll.add(&own.socket, event)?;
        self.clients.insert(self.last_number, own);
        Ok(())
    }

    /// Answers the queries that are left in a client's socket.
    fn close(&mut self, own: &ClientSocket) {
        let _ = self.epoll.delete(&own.socket);
        let _ = own.detach();

        for _ in 0..MAX_LAST_BATCHES {
            let senders = self.batches.answer(&own.socket);
            if senders.is_ok_and(|senders| senders.is_empty()) {
                break;
            }
        }
    }

    fn stop(mut self) -> JoinSet<()> {
        for own in std::mem::take(&mut self.clients).values() {
            self.close(own);
        }
        self.batches.forwarded
    }
}

struct Batches<'a> {
    pipeline: &'a Arc<Pipeline<Direct>>,
    runtime: &'a Handle,
    queries: Inbox,
    replies: Outbox,
    senders: Vec<IpAddr>,
    forwarded: JoinSet<()>,
}

impl Batches<'_> {
    /// Answers one batch of queries, and returns the sender of each.
    fn answer(&mut self, socket: &Arc<UdpSocket>) -> nix::Result<&mut [IpAddr]> {
        while self.forwarded.try_join_next().is_some() {}
        self.senders.clear();

        self.queries.take(socket, |query, from| {
            self.senders.push(from.ip());
            if !self.pipeline.resolver.admits(from) {
                return;
            }

            match handle(self.pipeline, query, from) {
                Outcome::Done(Some(reply)) => self.replies.add(socket, &reply, from),
                Outcome::Done(None) => {}
                Outcome::Waiting(reply) => {
                    let socket = socket.clone();
                    let send = async move {
                        if let Some(reply) = reply.await {
                            send_reply(&socket, &reply.bytes, from);
                        }
                    };
                    self.forwarded.spawn_on(send, self.runtime);
                }
            }
        })?;

        self.replies.send(socket);
        Ok(&mut self.senders)
    }
}

/// State of a query after its first step.
pub(crate) enum Outcome<T> {
    Done(Option<T>),
    /// The query waits for another server or for the packet filter.
    Waiting(Pin<Box<dyn Future<Output = Option<Reply>> + Send>>),
}

/// Runs a datagram through the pipeline until it has to wait, so that most queries need no task.
pub(crate) fn begin<O: Origin>(
    pipeline: Arc<Pipeline<O>>,
    query: &[u8],
    from: SocketAddr,
) -> Outcome<Reply> {
    let query = query.to_vec();
    let mut reply = Box::pin(async move { pipeline.reply(&query, from, Protocol::Udp).await });
    match reply.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(reply) => Outcome::Done(reply),
        Poll::Pending => Outcome::Waiting(reply),
    }
}

/// Like [`begin`], but uses and stores prepared replies.
pub(crate) fn handle(
    pipeline: &Arc<Pipeline<Direct>>,
    query: &[u8],
    from: SocketAddr,
) -> Outcome<Vec<u8>> {
    let miss = match pipeline.resolver.prepared(query, from) {
        Prepared::Hit(reply) => return Outcome::Done(Some(reply)),
        Prepared::Miss(miss) => Some(miss),
        Prepared::Uncacheable => None,
    };

    let reply = match begin(pipeline.clone(), query, from) {
        Outcome::Done(reply) => reply,
        Outcome::Waiting(reply) => return Outcome::Waiting(reply),
    };

    if let Some(miss) = miss
        && let Some(reply) = &reply
        && let Some(info) = reply.info.filter(is_reusable)
    {
        pipeline
            .resolver
            .prepare(miss, info.authoritative, &reply.bytes);
    }
    Outcome::Done(reply.map(|reply| reply.bytes))
}
