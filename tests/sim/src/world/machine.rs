//! What the world needs from the software on a host, and what it gives to it.

use std::net::SocketAddr;

use weft_core::crypto::Random;
use weft_model::{Now, WallMicros};

/// A sans-IO machine that the world drives.
pub trait Machine {
    /// An atomic batch for the disk.
    type Batch: Clone + Default;

    /// Handles a received datagram.
    fn deliver(
        &mut self,
        now: Now,
        from: SocketAddr,
        bytes: &mut [u8],
        fx: &mut Effects<Self::Batch>,
    );
    /// A batch is on disk.
    fn persisted(&mut self, now: Now, id: u64, fx: &mut Effects<Self::Batch>);
    /// The disk has become full, or has space again.
    fn disk_refuses(&mut self, _now: Now, _refuses: bool, _fx: &mut Effects<Self::Batch>) {}
    fn expire(&mut self, now: Now, fx: &mut Effects<Self::Batch>);
    /// Time of the next call of `expire`.
    fn deadline(&self) -> Option<Now>;
    /// Does it know everything it has ever written?
    fn knows_its_past(&self) -> bool {
        false
    }
    /// The wall clock was changed by this many microseconds.
    fn set_clock(&mut self, _now: Now, _micros: i64, _fx: &mut Effects<Self::Batch>) {}
    /// It is asked to leave.
    fn leave(&mut self, _now: Now, _fx: &mut Effects<Self::Batch>) {}
    /// It sends an invalid or unknown message.
    fn deviate(&mut self, _now: Now, _what: Strange, _fx: &mut Effects<Self::Batch>) {}
}

/// Kinds of such messages. The machine uses the number to choose one.
#[derive(Clone, Copy, Debug)]
pub enum Strange {
    /// A message of a hypothetical later version.
    Newer(u64),
    /// False information.
    Lie(u64),
    /// Two roster records with the same number.
    Fork,
}

/// Effects requested by a machine.
pub struct Effects<B> {
    /// Datagrams to send.
    pub sends: Vec<(SocketAddr, Vec<u8>)>,
    /// Batches to store, each with the number by which it is confirmed.
    pub persists: Vec<(u64, B)>,
    /// Lines for the trace.
    pub notes: Vec<String>,
    /// The datagram was dropped before any cryptography.
    pub is_shed: bool,
}

impl<B> Default for Effects<B> {
    fn default() -> Self {
        Self {
            sends: Vec::new(),
            persists: Vec::new(),
            notes: Vec::new(),
            is_shed: false,
        }
    }
}

/// Parameters of a new machine.
pub struct Boot<'a, B> {
    /// Number of the host.
    pub host: usize,
    /// Owner of its key, which may be another host that it is a copy of, and how often that host
    /// lost its disk.
    pub key: Key,
    /// Number of earlier starts.
    pub boots: u64,
    pub now: Now,
    pub wall: WallMicros,
    /// Random generator of its own.
    pub random: Random,
    /// Contents of the disk, oldest first.
    pub disk: &'a [B],
    /// The disk is unchanged since a machine used it that knew its whole history.
    pub is_as_left: bool,
}

/// Owner of a host's key, and how often that host had lost its disk.
pub type Key = (usize, u64);

/// Creates the machine of a starting host.
pub type Maker<M> = Box<dyn FnMut(Boot<'_, <M as Machine>::Batch>) -> M>;
