//! How datagrams currently reach a peer: session, address, source port and relay.

use weft_core::session::transport::{SealError, Transport};
use weft_model::repair::Protection;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire::{DATA_HEADER, FrameKind, OVERHEAD, RELAY_OVERHEAD, RelayHead};

use crate::path::table::Peer;

/// Bytes before a relayed datagram.
pub(crate) const RELAY_LEAD: usize = DATA_HEADER + 1 + RelayHead::LEN;

/// The address that a run is sent to, and the source port that it is sent from. 0 is the main port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    pub(crate) to: UnderlayAddr,
    pub(crate) source: u8,
}

impl Destination {
    /// Uses the main port.
    pub(crate) fn main(to: UnderlayAddr) -> Self {
        Self { to, source: 0 }
    }
}

/// A datagram to forward.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Relayed<'a> {
    pub(crate) head: RelayHead,
    pub(crate) datagram: &'a [u8],
    /// Traffic class for the next outer header. A congestion mark applies to the whole path (RFC
    /// 6040).
    pub(crate) tos: u8,
}

/// The route to a peer, as returned by [`Peer::route`].
#[derive(Clone, Copy)]
pub(crate) struct Route<'a> {
    pub(crate) peer: &'a Peer,
    pub(crate) transport: &'a Transport,
    /// Address of the peer or of the relay.
    pub(crate) destination: Destination,
    /// The session with the relay, and the header that tells it the receiver.
    pub(crate) relay: Option<(&'a Transport, RelayHead)>,
    /// Parity for the datagrams, on a direct route only.
    pub(crate) protection: Option<Protection>,
}

impl Route<'_> {
    /// Returns the same route from another source port.
    pub(crate) fn leaving_by(self, source: u8) -> Self {
        let destination = Destination {
            source,
            ..self.destination
        };
        Self {
            destination,
            ..self
        }
    }

    /// Whether the route uses UDP directly to the peer.
    pub(crate) fn is_direct_udp(&self) -> bool {
        self.is_direct() && self.destination.to.udp().is_some()
    }

    /// Whether the route has no relay.
    pub(crate) fn is_direct(&self) -> bool {
        self.relay.is_none()
    }

    /// Returns the number of bytes before the datagram for the peer itself.
    pub(crate) fn lead(&self) -> usize {
        if self.is_direct() { 0 } else { RELAY_LEAD }
    }

    /// Returns the number of bytes added to an inner packet.
    pub(crate) fn overhead(&self) -> usize {
        if self.is_direct() {
            OVERHEAD
        } else {
            OVERHEAD + RELAY_OVERHEAD
        }
    }

    /// Seals a frame of `frame` bytes, which follows [`Self::lead`] and the data header in `room`.
    /// Returns the datagram's length.
    pub(crate) fn seal(&self, room: &mut [u8], frame: usize) -> Result<usize, SealError> {
        let lead = self.lead();
        let len = self.transport.seal_in_place(&mut room[lead..], frame)?;
        match self.relay {
            None => Ok(len),
            Some((relay, head)) => seal_relayed(relay, head, room, len),
        }
    }
}

/// Seals a datagram of `len` bytes for the relay that forwards it. The datagram must follow
/// [`RELAY_LEAD`] bytes in `room`.
pub(crate) fn seal_relayed(
    relay: &Transport,
    head: RelayHead,
    room: &mut [u8],
    len: usize,
) -> Result<usize, SealError> {
    room[DATA_HEADER] = FrameKind::Relay as u8;
    room[DATA_HEADER + 1..RELAY_LEAD].copy_from_slice(&head.to_bytes());
    relay.seal_in_place(room, RELAY_LEAD - DATA_HEADER + len)
}
