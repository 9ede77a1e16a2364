//! A TCP connection with its queue of outgoing datagrams.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mio::Registry;
use mio::net::TcpStream;
use mio::unix::SourceFd;
use socket2::SockRef;

use super::frames;
use super::lifetime::Lifetime;
use crate::packet::run::Run;
use crate::socket::backlog::Backlog;
use crate::system::sys;

/// Maximum bytes that wait while the kernel accepts no more: several of the largest runs. Before
/// the queue is full, marks and losses should have slowed the senders down ([`Backlog`]).
const MAX_WAITING: usize = 512 << 10;

/// The side that established a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The remote side.
    Accepted,
    /// This host.
    Dialled,
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) token: usize,
    pub(crate) far: SocketAddr,
    pub(crate) lifetime: Lifetime,
    stream: TcpStream,
    queue: Mutex<SendQueue>,
    is_connected: AtomicBool,
    congested: AtomicBool,
}

#[derive(Debug)]
struct SendQueue {
    waiting: VecDeque<u8>,
    backlog: Backlog,
}

impl Connection {
    pub(crate) fn new(
        token: usize,
        far: SocketAddr,
        stream: TcpStream,
        lifetime: Lifetime,
    ) -> Self {
        Self {
            token,
            far,
            is_connected: (lifetime.origin == Origin::Accepted).into(),
            lifetime,
            stream,
            queue: Mutex::new(SendQueue {
                waiting: VecDeque::new(),
                backlog: Backlog::new(Instant::now()),
            }),
            congested: false.into(),
        }
    }

    fn queue(&self) -> MutexGuard<'_, SendQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    /// Whether a packet should be marked or dropped. Returns true once.
    pub(crate) fn take_congestion(&self) -> bool {
        self.congested.load(Ordering::Relaxed) && self.congested.swap(false, Ordering::Relaxed)
    }

    /// Queues a run completely or not at all.
    pub(crate) fn send(&self, run: Run<'_>) -> io::Result<()> {
        let framed = frames::with_headers(run)
            .ok_or_else(|| io::Error::from_raw_os_error(libc::EMSGSIZE))?;
        let bytes = frames::length(run);

        let mut queue = self.queue();
        if queue.waiting.len() + bytes > MAX_WAITING {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        for (head, datagram) in framed {
            queue.waiting.extend(&head);
            queue.waiting.extend(datagram);
        }
        if !self.is_connected() {
            return Ok(());
        }

        // The reader notices if the connection is broken.
        let result = queue.flush(&self.stream);

        let waiting = queue.waiting.len() as u64;
        let is_congested = queue.backlog.on_sent(Instant::now(), bytes, || {
            waiting + sys::not_sent(self.stream.as_fd()).unwrap_or(0)
        });
        if is_congested {
            self.congested.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Must be called when the connection is writable or has failed.
    pub(crate) fn on_writable(&self) -> io::Result<()> {
        if !self.is_connected() {
            if let Some(error) = self.stream.take_error()? {
                return Err(error);
            }
            match self.stream.peer_addr() {
                Ok(_) => self.is_connected.store(true, Ordering::Relaxed),
                Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(()),
                Err(error) => return Err(error),
            }
        }

        self.queue().flush(&self.stream)
    }

    /// Reads received data. Returns zero at the end of the stream.
    pub(crate) fn receive(&self, into: &mut [u8]) -> io::Result<usize> {
        (&self.stream).read(into)
    }

    /// Closes the connection and discards its queue. An unauthenticated connection is reset, so
    /// that the kernel keeps no state for it.
    pub(crate) fn close(&self, registry: &Registry) {
        if self.lifetime.is_stranger() {
            let _ = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
        } else {
            let _ = self.stream.shutdown(Shutdown::Both);
        }

        let _ = registry.deregister(&mut SourceFd(&self.stream.as_raw_fd()));
        self.queue().waiting = VecDeque::new();
    }
}

impl SendQueue {
    fn flush(&mut self, mut stream: &TcpStream) -> io::Result<()> {
        while !self.waiting.is_empty() {
            match stream.write(self.waiting.as_slices().0) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => drop(self.waiting.drain(..written)),
                Err(err) if err.kind() == io::ErrorKind::WouldBlock => break,
                Err(err) if err.kind() == io::ErrorKind::Interrupted => {}
                Err(err) => return Err(err),
            }
        }
        Ok(())
    }
}
