//! Carries datagrams in TCP connections, for networks that block UDP.
//!
//! ```text
//! | length, 2 bytes | datagram, as by UDP | length | datagram | ...
//! ```
//!
//! Handshakes, cookies, seals and replay windows are the same as with UDP. They tolerate repeated,
//! late and lost datagrams. So a broken connection is simply re-established by the side that has
//! something to send, and a full one drops what does not fit. Senders never wait.
//!
//! An unauthenticated client gains nothing over sending UDP datagrams. A connection is closed after
//! some seconds if nothing authentic arrives, and immediately if it carries anything but datagrams.
//! The number of such connections is limited, in total and per source, and a new one displaces the
//! oldest, so an attacker can't lock others out by holding many. Members' connections stay open
//! while a peer's path uses them, or while they carry datagrams.

pub(crate) mod connection;
pub(crate) mod frames;
pub(crate) mod lifetime;
mod sockets;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use mio::{Interest, Poll, Registry, Token};
use socket2::Socket;

use self::connection::{Connection, Origin};
use self::lifetime::{Lifetime, MAX_CONNECTIONS};
use crate::error::CarrierError;
use crate::packet::run::{Run, Sent};
use crate::socket::BindAddresses;

/// Maximum number of connections that are being established.
const MAX_DIALLED: usize = 64;
/// Pause before connecting again to an address that failed.
const REDIAL_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of failed addresses to remember.
const MAX_FAILED: usize = 256;
/// Tokens below this one belong to the listeners and the waker, those above to connections.
pub(crate) const FIRST_TOKEN: usize = 16;

/// All TCP connections.
#[derive(Debug)]
pub(crate) struct Streams {
    start: Instant,
    registry: Registry,
    listeners: Vec<Socket>,
    open: RwLock<Open>,
}

#[derive(Debug, Default)]
struct Open {
    by_far: BTreeMap<SocketAddr, Arc<Connection>>,
    by_token: BTreeMap<usize, Arc<Connection>>,
    last_token: usize,
    /// Addresses that failed, with the time of the failure.
    failed: BTreeMap<SocketAddr, Instant>,
}

impl Streams {
    /// Listens on `port`, if any, for both IP versions in the calling thread's namespace, or adopts
    /// matching listeners from `given`. `thread/stream_reader.rs` reads the connections with the
    /// returned poll.
    pub(crate) fn open(
        port: Option<u16>,
        addresses: BindAddresses,
        given: Vec<OwnedFd>,
    ) -> Result<(Self, Poll), CarrierError> {
        let poll = Poll::new().map_err(CarrierError::Threads)?;
        let registry = poll.registry().try_clone().map_err(CarrierError::Threads)?;
        let listeners = match port {
            Some(port) => sockets::listen(port, addresses, given)?,
            None => Vec::new(),
        };

        let streams = Self {
            start: Instant::now(),
            registry,
            listeners,
            open: RwLock::default(),
        };
        Ok((streams, poll))
    }

    /// Duplicates the descriptors of the listeners.
    pub(crate) fn listeners(&self) -> io::Result<Vec<OwnedFd>> {
        self.listeners
            .iter()
            .map(|listener| listener.as_fd().try_clone_to_owned())
            .collect()
    }

    /// Returns the milliseconds since this value was created.
    pub(crate) fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Sends a run through the connection with `to`. The run is lost if there is no connection or
    /// its queue is full.
    pub(crate) fn send(&self, to: SocketAddr, run: Run<'_>) -> io::Result<Sent> {
        let connection = self.by_address(to).ok_or(io::ErrorKind::NotConnected)?;
        connection.send(run).map(|()| Sent::Whole)
    }

    /// Sends a datagram of the core. Establishes the connection if there is none.
    pub(crate) fn send_or_dial(&self, to: SocketAddr, run: Run<'_>) -> io::Result<()> {
        let connection = match self.by_address(to) {
            Some(connection) => connection,
            None => self.dial(to)?,
        };

        // The core only replies to nodes that have proven a secret.
        connection.lifetime.on_answered(self.now_ms());
        connection.send(run)
    }

    /// Whether the connection's queue is too long. Returns true once for each packet that should be
    /// marked or dropped.
    pub(crate) fn take_congestion(&self, to: SocketAddr) -> bool {
        self.by_address(to)
            .is_some_and(|connection| connection.take_congestion())
    }

    pub(crate) fn is_empty(&self) -> bool {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.by_token.is_empty()
    }

    fn by_address(&self, far: SocketAddr) -> Option<Arc<Connection>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.by_far.get(&far).cloned()
    }

    pub(crate) fn by_token(&self, token: usize) -> Option<Arc<Connection>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.by_token.get(&token).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Connection>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.by_token.values().cloned().collect()
    }

    fn dial(&self, to: SocketAddr) -> io::Result<Arc<Connection>> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(existing) = open.by_far.get(&to) {
            return Ok(existing.clone());
        }

        let connecting = open
            .by_far
            .values()
            .filter(|c| c.lifetime.origin == Origin::Dialled && !c.is_connected());
        let is_full = open.by_far.len() >= MAX_CONNECTIONS || connecting.count() >= MAX_DIALLED;
        let failed_at = open.failed.get(&to);
        if is_full || failed_at.is_some_and(|at| at.elapsed() < REDIAL_DELAY) {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        match sockets::dial(to) {
            Ok(stream) => open.add(&self.registry, stream, to, Lifetime::dialled(self.now_ms())),
            Err(error) => {
                open.remember_failure(to);
                Err(error)
            }
        }
    }

    /// Accepts a connection. If there are too many unauthenticated ones, the oldest is closed.
    pub(crate) fn accept(&self, stream: mio::net::TcpStream, far: SocketAddr) -> io::Result<()> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let strangers = open.by_token.values().filter(|c| c.lifetime.is_stranger());
        let strangers: Vec<_> = strangers.map(|c| (c.token, c.far.ip())).collect();
        if let Some(token) = lifetime::displaced(&strangers, far.ip()) {
            open.remove(&self.registry, token);
        }
        if open.by_far.len() >= MAX_CONNECTIONS || open.by_far.contains_key(&far) {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        sockets::tune(&stream)?;
        let lifetime = Lifetime::accepted(self.now_ms());
        open.add(&self.registry, stream, far, lifetime).map(drop)
    }

    /// Closes a connection. Returns it if it still existed.
    pub(crate) fn close(&self, token: usize) -> Option<Arc<Connection>> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let connection = open.remove(&self.registry, token)?;
        if connection.lifetime.origin == Origin::Dialled && !connection.lifetime.is_proven() {
            open.remember_failure(connection.far);
        }
        Some(connection)
    }
}

impl Open {
    fn add(
        &mut self,
        registry: &Registry,
        mut stream: mio::net::TcpStream,
        far: SocketAddr,
        lifetime: Lifetime,
    ) -> io::Result<Arc<Connection>> {
        let token = self.last_token.max(FIRST_TOKEN) + 1;
        self.last_token = token;

        // The reader may be notified immediately, and waits for the lock then.
        let both = Interest::READABLE | Interest::WRITABLE;
        registry.register(&mut stream, Token(token), both)?;

        let connection = Arc::new(Connection::new(token, far, stream, lifetime));
        self.by_far.insert(far, connection.clone());
        self.by_token.insert(token, connection.clone());
        Ok(connection)
    }

    fn remove(&mut self, registry: &Registry, token: usize) -> Option<Arc<Connection>> {
        let connection = self.by_token.remove(&token)?;
        self.by_far.remove(&connection.far);
        connection.close(registry);
        Some(connection)
    }

    fn remember_failure(&mut self, to: SocketAddr) {
        self.failed.retain(|_, at| at.elapsed() < REDIAL_DELAY);
        if self.failed.len() < MAX_FAILED {
            self.failed.insert(to, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests;
