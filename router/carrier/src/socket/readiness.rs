//! Waits for many descriptors with epoll, whose cost does not depend on their number.

use std::io;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use crate::socket::id::SocketId;

/// Maximum number of descriptors reported by one call. The next call reports the others.
const MAX_EVENTS: usize = 32;

/// A descriptor that a thread waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Another thread wants this one to check its state.
    Waker,
    /// A queue of the TAP.
    Tap(u8),
    Socket(SocketId),
}

impl Source {
    const WAKER: u64 = 0;
    const QUEUES: u64 = 1;
    const SOCKETS: u64 = 1 << 8;

    fn to_token(self) -> u64 {
        match self {
            Source::Waker => Self::WAKER,
            Source::Tap(queue) => Self::QUEUES + u64::from(queue),
            Source::Socket(id) => Self::SOCKETS + id.to_number(),
        }
    }

    fn from_token(token: u64) -> Self {
        match token {
            Self::WAKER => Source::Waker,
            token if token < Self::SOCKETS => Source::Tap((token - Self::QUEUES) as u8),
            token => Source::Socket(SocketId::from_number(token - Self::SOCKETS)),
        }
    }
}

/// The set of descriptors that one thread waits for.
#[derive(Debug)]
pub(crate) struct Readiness(Epoll);

impl Readiness {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?))
    }

    /// Starts waiting for `fd` to be readable or closed.
    pub(crate) fn add(&self, fd: impl AsFd, source: Source) -> io::Result<()> {
        let event = EpollEvent::new(EpollFlags::EPOLLIN, source.to_token());
        Ok(self.0.add(fd, event)?)
    }

    /// Stops waiting for `fd`.
    pub(crate) fn remove(&self, fd: impl AsFd) {
        // This fails only if `fd` was never added.
        let _ = self.0.delete(fd);
    }

    /// Waits until a descriptor is readable, or for `timeout` milliseconds (-1: no limit).
    pub(crate) fn wait(&self, timeout: i32) -> io::Result<Ready> {
        let mut ready = Ready::nothing();
        let timeout = EpollTimeout::try_from(timeout).unwrap_or(EpollTimeout::NONE);
        match self.0.wait(&mut ready.events, timeout) {
            Ok(count) => ready.count = count,
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        Ok(ready)
    }
}

/// The readable descriptors.
#[derive(Debug)]
pub(crate) struct Ready {
    events: [EpollEvent; MAX_EVENTS],
    count: usize,
}

impl Ready {
    pub(crate) fn nothing() -> Self {
        Self {
            events: [EpollEvent::empty(); MAX_EVENTS],
            count: 0,
        }
    }

    pub(crate) fn sources(&self) -> impl Iterator<Item = Source> {
        let events = self.events[..self.count].iter();
        events.map(|event| Source::from_token(event.data()))
    }

    /// Returns the readable sockets.
    pub(crate) fn sockets(&self) -> impl Iterator<Item = SocketId> {
        self.sources().filter_map(|source| match source {
            Source::Socket(id) => Some(id),
            Source::Waker | Source::Tap(_) => None,
        })
    }

    /// Returns the readable queues of the TAP.
    pub(crate) fn queues(&self) -> impl Iterator<Item = usize> {
        self.sources().filter_map(|source| match source {
            Source::Tap(queue) => Some(queue.into()),
            Source::Waker | Source::Socket(_) => None,
        })
    }

    pub(crate) fn has(&self, source: Source) -> bool {
        self.sources().any(|ready| ready == source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::socket::id::Family;
    use crate::system::waker::Waker;

    #[test]
    fn a_readable_descriptor_is_reported_until_it_is_read() {
        let readiness = Readiness::new().unwrap();
        let (waker, socket) = (Waker::new().unwrap(), Waker::new().unwrap());
        let id = SocketId {
            family: Family::V6,
            number: 7,
        };
        readiness.add(&waker, Source::Waker).unwrap();
        readiness.add(&socket, Source::Socket(id)).unwrap();
        let came = |timeout| {
            let came = readiness.wait(timeout).unwrap();
            came.sources().collect::<Vec<_>>()
        };
        assert_eq!(came(0), []);
        socket.wake();
        assert_eq!(came(-1), [Source::Socket(id)]);
        waker.wake();
        assert_eq!(came(-1).len(), 2);
        socket.reset();
        assert_eq!(came(-1), [Source::Waker]);
        readiness.remove(&waker);
        assert_eq!(came(0), []);
    }
}
