//! The thread for TCP connections. It accepts and reads them, writes queued data, and closes
//! expired connections.
//!
//! INVARIANT: events are edge-triggered. So a connection stays in `ready`, and a listener in
//! `pending_listeners`, until it has nothing more to deliver.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::net::TcpListener;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use weft_model::underlay::UnderlayAddr;
use weft_model::wire::{DatagramType, MAX_STREAMED, STREAM_HEAD};

use crate::counters::Dropped;
use crate::packet::coalesce::Span;
use crate::packet::ecn::NOT_ECT;
use crate::path::inbound::{Inbound, Outer};
use crate::path::shared::{CarrierEvent, Shared};
use crate::path::table::Table;
use crate::socket::tcp::connection::Connection;
use crate::socket::tcp::frames::{self, InvalidLength};
use crate::socket::tcp::{FIRST_TOKEN, Streams};
use crate::socket::underlay::Underlay;
use crate::system::waker::Waker;
use crate::thread::reception;
use crate::thread::tap::Tap;

/// The last token that belongs to neither a listener nor a connection.
const WAKER: Token = Token(FIRST_TOKEN);
/// Bytes per read: several super-packets, so that the segments of each can be merged again.
const READ_SIZE: usize = 256 << 10;
/// Maximum length of an incomplete datagram.
const MAX_INCOMPLETE: usize = STREAM_HEAD + MAX_STREAMED;
/// Bytes of one batch: an incomplete datagram and one read.
const BATCH_BYTES: usize = MAX_INCOMPLETE + READ_SIZE;
/// Space after the batch for reassembled packets. Each has at least one fragment in the batch.
const REASSEMBLY_BYTES: usize = 2 * BATCH_BYTES;
/// Time between two searches for expired connections.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of connections accepted at a time.
const ACCEPT_BATCH: usize = 64;
/// Pause when the process has no descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// State of a connection after reading.
enum ReadOutcome {
    /// There may be more to read.
    More,
    /// There is nothing more to read.
    Empty,
    /// The connection has ended or must be closed.
    Closed,
}

struct Reader<'a> {
    shared: &'a Shared,
    tap: &'a Tap,
    underlay: &'a Underlay,
    streams: &'a Streams,
    listeners: Vec<TcpListener>,
    /// Listeners with waiting connections.
    pending_listeners: BTreeSet<usize>,
    /// When to continue accepting.
    accept_at: Instant,
    inbound: Inbound,
    bytes: Box<[u8]>,
    /// Incomplete datagrams by connection.
    incomplete: BTreeMap<usize, Vec<u8>>,
    /// Readable connections, in the order of reading.
    ready: VecDeque<usize>,
}

/// Registers the waker and the listeners with `poll`. Returns the listeners for [`stream_loop`].
pub(crate) fn register(
    poll: &Poll,
    streams: &Streams,
    waker: &Waker,
) -> io::Result<Vec<TcpListener>> {
    let registry = poll.registry();
    let waker = waker.as_fd().as_raw_fd();
    registry.register(&mut SourceFd(&waker), WAKER, Interest::READABLE)?;

    let mut listeners = Vec::new();
    for (n, listener) in streams.listeners()?.into_iter().enumerate() {
        let mut listener = TcpListener::from_std(listener.into());
        registry.register(&mut listener, Token(n), Interest::READABLE)?;
        listeners.push(listener);
    }
    Ok(listeners)
}

/// Moves datagrams from TCP connections to the TAP. Runs until the carrier stops.
pub(crate) fn stream_loop(
    shared: &Shared,
    tap: &Tap,
    underlay: &Underlay,
    mut poll: Poll,
    listeners: Vec<TcpListener>,
    waker: &Waker,
) {
    let mut events = Events::with_capacity(256);
    let mut reader = Reader::new(shared, tap, underlay, listeners);

    let mut sweep_at = Instant::now() + SWEEP_INTERVAL;
    while !shared.stop.load(Ordering::Relaxed) {
        match poll.poll(&mut events, reader.timeout(sweep_at)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                tracing::error!(%error, "can't read TCP connections any more; run: weft restart");
                return;
            }
            _ => {}
        }
        for event in &events {
            match event.token() {
                WAKER => waker.reset(),
                Token(n) if n < FIRST_TOKEN => {
                    reader.pending_listeners.insert(n);
                }
                Token(_) => reader.on_event(event),
            }
        }

        reader.accept();
        reader.read_round();

        if Instant::now() >= sweep_at {
            sweep_at = Instant::now() + SWEEP_INTERVAL;
            reader.sweep();
        }
    }
}

impl<'a> Reader<'a> {
    fn new(
        shared: &'a Shared,
        tap: &'a Tap,
        underlay: &'a Underlay,
        listeners: Vec<TcpListener>,
    ) -> Self {
        Self {
            shared,
            tap,
            underlay,
            streams: &underlay.streams,
            // Connections that waited for the previous daemon are not reported again.
            pending_listeners: (0..listeners.len()).collect(),
            listeners,
            accept_at: Instant::now(),
            inbound: Inbound::new(shared.offloads.for_tap()),
            bytes: vec![0; BATCH_BYTES + REASSEMBLY_BYTES].into_boxed_slice(),
            incomplete: BTreeMap::new(),
            ready: VecDeque::new(),
        }
    }

    fn timeout(&self, sweep_at: Instant) -> Option<Duration> {
        if !self.ready.is_empty() {
            return Some(Duration::ZERO);
        }

        let now = Instant::now();
        let accept = (!self.pending_listeners.is_empty()).then_some(self.accept_at);
        let sweep = (!self.streams.is_empty()).then_some(sweep_at);
        let next = accept.into_iter().chain(sweep).min();
        // Rounded up, because poll counts whole milliseconds and zero would cause a busy loop.
        next.map(|at| at.saturating_duration_since(now) + Duration::from_millis(1))
    }

    fn on_event(&mut self, event: &Event) {
        let Token(token) = event.token();
        let Some(connection) = self.streams.by_token(token) else {
            return;
        };

        if event.is_writable() || event.is_error() {
            let written = connection.on_writable();
            if written.is_err() {
                return self.close(&connection);
            }
        }

        let is_ready = event.is_readable() || event.is_read_closed() || event.is_error();
        if is_ready && !self.ready.contains(&token) {
            self.ready.push_back(token);
        }
    }

    fn accept(&mut self) {
        if Instant::now() < self.accept_at {
            return;
        }

        for listener in std::mem::take(&mut self.pending_listeners) {
            self.accept_batch(listener);
        }
    }

    /// Accepts connections. The listener becomes pending again if it may have more.
    fn accept_batch(&mut self, listener: usize) {
        for _ in 0..ACCEPT_BATCH {
            match self.listeners[listener].accept() {
                Ok((stream, far)) => {
                    let _ = self.streams.accept(stream, far);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if concerns_one_connection(&error) => {}
                Err(_) => {
                    self.accept_at = Instant::now() + ACCEPT_PAUSE;
                    break;
                }
            }
        }

        self.pending_listeners.insert(listener);
    }

    /// Reads each readable connection once, so that none delays the others.
    fn read_round(&mut self) {
        for token in std::mem::take(&mut self.ready) {
            let Some(connection) = self.streams.by_token(token) else {
                self.incomplete.remove(&token);
                continue;
            };
            match self.read(&connection) {
                ReadOutcome::More => self.ready.push_back(token),
                ReadOutcome::Empty => {}
                ReadOutcome::Closed => self.close(&connection),
            }
        }
    }

    fn read(&mut self, connection: &Connection) -> ReadOutcome {
        let rest = self
            .incomplete
            .remove(&connection.token)
            .unwrap_or_default();
        self.bytes[..rest.len()].copy_from_slice(&rest);

        // Until it is authenticated, a connection gets buffer space for one datagram only.
        let room = if connection.lifetime.is_stranger() {
            MAX_INCOMPLETE
        } else {
            rest.len() + READ_SIZE
        };
        let end = match connection.receive(&mut self.bytes[rest.len()..room]) {
            Ok(0) => return ReadOutcome::Closed,
            Ok(read) => rest.len() + read,
            Err(error) => {
                self.store(connection.token, rest);
                return match error.kind() {
                    io::ErrorKind::WouldBlock => ReadOutcome::Empty,
                    io::ErrorKind::Interrupted => ReadOutcome::More,
                    _ => ReadOutcome::Closed,
                };
            }
        };

        match self.handle(connection, end) {
            Ok(used) => {
                let rest = self.bytes[used..end].to_vec();
                self.store(connection.token, rest);
                ReadOutcome::More
            }
            Err(InvalidLength) => {
                self.shared.drops.count(Dropped::UnknownDatagram);
                ReadOutcome::Closed
            }
        }
    }

    fn store(&mut self, token: usize, rest: Vec<u8>) {
        if !rest.is_empty() {
            self.incomplete.insert(token, rest);
        }
    }

    /// Handles the complete datagrams in the first `end` bytes. Returns their length.
    fn handle(&mut self, connection: &Connection, end: usize) -> Result<usize, InvalidLength> {
        let table = self.shared.table();
        self.inbound.set_offloads(self.shared.offloads.for_tap());
        self.inbound.set_room(BATCH_BYTES);

        let mut at = 0;
        let result = loop {
            match frames::first(&self.bytes[at..end]) {
                Ok(None) => break Ok(at),
                Err(InvalidLength) => break Err(InvalidLength),
                Ok(Some(len)) => {
                    let start = at + STREAM_HEAD;
                    let is_plausible =
                        self.handle_datagram(connection, &table, Span { start, len });
                    if !is_plausible {
                        break Err(InvalidLength);
                    }
                    at = start + len;
                }
            }
        };

        self.inbound.pass_on(&table, self.shared, self.underlay);
        self.inbound.flush(&table, &self.bytes, |frame| {
            reception::write(self.shared, self.tap, &table, &frame)
        });
        result
    }

    /// Handles one datagram. Returns false if no peer would send it.
    fn handle_datagram(&mut self, connection: &Connection, table: &Table, span: Span) -> bool {
        let bytes = &self.bytes[span.start..span.start + span.len];
        if DatagramType::of(bytes).is_none() || !connection.lifetime.may_check() {
            return false;
        }

        self.inbound.handle_datagram(
            table,
            self.shared,
            self.underlay,
            &mut self.bytes,
            span,
            Outer::new(UnderlayAddr::Tcp(connection.far), NOT_ECT),
        );

        let counts = self.inbound.take_counts();
        if counts.authentic > 0 {
            connection.lifetime.on_authentic(self.streams.now_ms());
        }
        true
    }

    fn close(&mut self, connection: &Connection) {
        self.incomplete.remove(&connection.token);
        let Some(closed) = self.streams.close(connection.token) else {
            return;
        };

        if closed.lifetime.is_proven() {
            self.shared.report(CarrierEvent::ConnectionLost(closed.far));
        } else if closed.lifetime.is_stranger() {
            self.shared.drops.count(Dropped::StrangersConnection);
        }
    }

    fn sweep(&mut self) {
        let now = self.streams.now_ms();
        let mut expired = self.streams.all();
        expired.retain(|connection| connection.lifetime.is_over(now));
        if expired.is_empty() {
            return;
        }

        let table = self.shared.table();
        let in_use: BTreeSet<SocketAddr> = table
            .peers
            .iter()
            .filter_map(|peer| peer.path?.tcp())
            .collect();
        for connection in expired {
            if connection.lifetime.is_proven() && in_use.contains(&connection.far) {
                continue;
            }
            self.close(&connection);
        }

        let open: BTreeSet<usize> = self.streams.all().iter().map(|c| c.token).collect();
        self.incomplete.retain(|token, _| open.contains(token));
    }
}

/// Whether accept(2) failed for a single connection only.
fn concerns_one_connection(error: &io::Error) -> bool {
    let kinds = [
        io::ErrorKind::ConnectionAborted,
        io::ErrorKind::ConnectionReset,
        io::ErrorKind::Interrupted,
        io::ErrorKind::PermissionDenied,
    ];
    kinds.contains(&error.kind())
}
