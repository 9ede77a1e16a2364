//! TCP handshakes that a backend has not accepted. weft-kernel reports them, and weft-lb decides
//! where they go next.

use std::net::{Ipv4Addr, SocketAddr};

/// Sequence number of the segment that makes a client repeat its SYN. The rules recognise it.
pub const PROMPT_SEQUENCE: u32 = 1;

/// Identifies a connection through all repetitions of its SYN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Handshake {
    pub client: SocketAddr,
    /// The client's initial sequence number.
    pub sequence: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Refused,
    /// The client has repeated its SYN.
    Unanswered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    pub handshake: Handshake,
    /// The virtual IP or published port, before its translation.
    pub to: SocketAddr,
    /// The backend's IPv4 address, for both IP versions.
    pub backend: Ipv4Addr,
    pub outcome: Outcome,
}
