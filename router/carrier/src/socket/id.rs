//! Identifies the sockets on the main port, and divides them among threads.

use std::net::SocketAddr;

/// An IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    V4,
    V6,
}

impl Family {
    pub(crate) const ALL: [Family; 2] = [Family::V4, Family::V6];

    pub(crate) fn of(addr: SocketAddr) -> Self {
        match addr {
            SocketAddr::V4(_) => Family::V4,
            SocketAddr::V6(_) => Family::V6,
        }
    }
}

/// Identifies a socket that is bound to the main port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SocketId {
    pub(crate) family: Family,
    /// 0 for the main socket.
    pub(crate) number: u32,
}

impl SocketId {
    /// Returns the ID of the main socket.
    pub(crate) fn main(family: Family) -> Self {
        Self { family, number: 0 }
    }

    pub(crate) fn to_number(self) -> u64 {
        u64::from(self.number) << 1 | u64::from(self.family == Family::V6)
    }

    /// Reverses [`SocketId::to_number`].
    pub(crate) fn from_number(number: u64) -> Self {
        let family = match number & 1 {
            0 => Family::V4,
            _ => Family::V6,
        };
        Self {
            family,
            number: (number >> 1) as u32,
        }
    }
}

/// The sockets that one thread reads. The readers of an IP version take its sockets in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) family: Family,
    /// Position of this thread among the readers.
    pub(crate) index: u32,
    pub(crate) readers: u32,
}

impl Share {
    /// Selects all sockets of an IP version.
    pub(crate) fn whole(family: Family) -> Self {
        Self {
            family,
            index: 0,
            readers: 1,
        }
    }

    pub(crate) fn has(self, id: SocketId) -> bool {
        id.family == self.family && id.number % self.readers == self.index
    }
}
