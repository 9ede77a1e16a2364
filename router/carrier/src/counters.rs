//! Counters of the packet path: drops by reason, in total and per peer, and traffic per peer. Drops
//! are never logged, because an attacker could fill the disk that way.

use std::sync::atomic::{AtomicU64, Ordering};

use weft_model::PeerNumber;
use weft_model::underlay::{Offload, OffloadState};

/// Reason for dropping a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(usize)]
pub enum Dropped {
    /// From the TAP: neither IPv4 nor IPv6, such as ARP.
    NotIp,
    /// From the TAP: the destination MAC belongs to no peer, as with multicast and neighbour
    /// discovery.
    NotAPeer,
    /// The lengths or headers of an inner packet contradict each other.
    Malformed,
    /// An inner address that must not leave its link or host: link-local, multicast, loopback,
    /// unspecified.
    NotRoutable,
    /// A peer sent an overlay address that belongs to another node.
    ForeignSource,
    /// The peer had no session within a second.
    NoSession,
    /// The peer has no session, and too many packets are waiting for it.
    QueueFull,
    /// The session's key has reached its limit of packets.
    SealRefused,
    /// Larger than the path to the peer.
    TooBig,
    /// The kernel refused to send.
    SendFailed,
    /// The datagram has an unknown type, version or length.
    UnknownDatagram,
    /// The data datagram belongs to no known session.
    UnknownSession,
    /// The data datagram is not authentic.
    Forged,
    /// The data datagram was received before, or is too old to tell.
    Replayed,
    /// The frame has a kind that this version does not know.
    UnknownFrame,
    /// The packet arrived in the session of a node that is not a peer.
    UnknownPeer,
    /// The handshake exceeded the rate limit.
    HandshakeFlood,
    /// The handshake had neither the cluster's secret nor an invitation.
    NotAMember,
    /// The TAP refused the frame.
    TapRefused,
    /// The datagram should be relayed to a peer that this node can't reach, or this node does not
    /// relay.
    NotRelayed,
    /// A congested router of the underlay has marked the datagram, but the inner sender does not
    /// support ECN (RFC 6040 §4.2).
    CeOnNotEct,
    /// Dropped to slow the sender down, because the host's send queue is too long (RFC 8289).
    Congested,
    /// The queue of the TCP connection is full.
    StreamFull,
    /// A TCP connection was closed because no authentic datagram arrived through it.
    StrangersConnection,
}

impl Dropped {
    /// All reasons, in the order of their numbers.
    pub const ALL: [Dropped; 24] = [
        Dropped::NotIp,
        Dropped::NotAPeer,
        Dropped::Malformed,
        Dropped::NotRoutable,
        Dropped::ForeignSource,
        Dropped::NoSession,
        Dropped::QueueFull,
        Dropped::SealRefused,
        Dropped::TooBig,
        Dropped::SendFailed,
        Dropped::UnknownDatagram,
        Dropped::UnknownSession,
        Dropped::Forged,
        Dropped::Replayed,
        Dropped::UnknownFrame,
        Dropped::UnknownPeer,
        Dropped::HandshakeFlood,
        Dropped::NotAMember,
        Dropped::TapRefused,
        Dropped::NotRelayed,
        Dropped::CeOnNotEct,
        Dropped::Congested,
        Dropped::StreamFull,
        Dropped::StrangersConnection,
    ];

    /// Returns the name in `weft status --json`.
    pub fn name(self) -> &'static str {
        match self {
            Dropped::NotIp => "not-ip",
            Dropped::NotAPeer => "not-a-peer",
            Dropped::Malformed => "malformed",
            Dropped::NotRoutable => "not-routable",
            Dropped::ForeignSource => "foreign-source",
            Dropped::NoSession => "no-session",
            Dropped::QueueFull => "queue-full",
            Dropped::SealRefused => "seal-refused",
            Dropped::TooBig => "too-big",
            Dropped::SendFailed => "send-failed",
            Dropped::UnknownDatagram => "unknown-datagram",
            Dropped::UnknownSession => "unknown-session",
            Dropped::Forged => "forged",
            Dropped::Replayed => "replayed",
            Dropped::UnknownFrame => "unknown-frame",
            Dropped::UnknownPeer => "unknown-peer",
            Dropped::HandshakeFlood => "handshake-flood",
            Dropped::NotAMember => "stranger",
            Dropped::TapRefused => "tap-refused",
            Dropped::NotRelayed => "not-relayed",
            Dropped::CeOnNotEct => "ce-on-not-ect",
            Dropped::Congested => "congested",
            Dropped::StreamFull => "stream-full",
            Dropped::StrangersConnection => "strangers-connection",
        }
    }
}

/// Number of drops by reason, for all threads.
#[derive(Debug, Default)]
pub(crate) struct Drops([AtomicU64; Dropped::ALL.len()]);

impl Drops {
    pub(crate) fn count(&self, reason: Dropped) {
        self.count_many(reason, 1);
    }

    pub(crate) fn count_many(&self, reason: Dropped, packets: u64) {
        self.0[reason as usize].fetch_add(packets, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Vec<(Dropped, u64)> {
        Dropped::ALL
            .into_iter()
            .map(|reason| (reason, self.0[reason as usize].load(Ordering::Relaxed)))
            .filter(|(_, count)| *count > 0)
            .collect()
    }
}

/// Traffic with one peer, for all threads.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) tx_packets: AtomicU64,
    pub(crate) tx_bytes: AtomicU64,
    pub(crate) rx_packets: AtomicU64,
    pub(crate) rx_bytes: AtomicU64,
    parity_bytes: AtomicU64,
    pub(crate) drops: Drops,
}

impl Traffic {
    pub(crate) fn sent(&self, packets: u64, bytes: u64) {
        self.tx_packets.fetch_add(packets, Ordering::Relaxed);
        self.tx_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn sent_parity(&self, bytes: usize) {
        self.parity_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.rx_packets.fetch_add(1, Ordering::Relaxed);
        self.rx_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn read(
        &self,
        number: PeerNumber,
        gso: OffloadState,
        source_ports: u8,
    ) -> PeerTraffic {
        PeerTraffic {
            drops: self.drops.read(),
            gso,
            source_ports,
            number,
            tx_packets: self.tx_packets.load(Ordering::Relaxed),
            tx_bytes: self.tx_bytes.load(Ordering::Relaxed),
            rx_packets: self.rx_packets.load(Ordering::Relaxed),
            rx_bytes: self.rx_bytes.load(Ordering::Relaxed),
            parity_bytes: self.parity_bytes.load(Ordering::Relaxed),
        }
    }
}

/// Inner packets and bytes to and from one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTraffic {
    pub number: PeerNumber,
    /// Packets that were sealed and passed to a socket.
    pub tx_packets: u64,
    pub tx_bytes: u64,
    /// Authentic packets with a source address of the peer.
    pub rx_packets: u64,
    pub rx_bytes: u64,
    /// Datagrams with parity that were sent to the peer.
    pub parity_bytes: u64,
    /// Dropped packets to and from the peer, by reason.
    pub drops: Vec<(Dropped, u64)>,
    /// Whether runs are sent to the peer. [`Counters`] shows which offloads are off for the whole
    /// host.
    pub gso: OffloadState,
    /// Number of source ports for packets to the peer, including the main port.
    pub source_ports: u8,
}

/// A snapshot of all counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Drops by reason, including those of peers.
    pub drops: Vec<(Dropped, u64)>,
    pub offloads: Vec<(Offload, OffloadState)>,
    pub peers: Vec<PeerTraffic>,
}

impl Counters {
    /// Returns the number of drops for `reason`.
    pub fn dropped(&self, reason: Dropped) -> u64 {
        self.drops
            .iter()
            .find(|(r, _)| *r == reason)
            .map_or(0, |(_, count)| *count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_counts_under_its_own_number() {
        let drops = Drops::default();
        for (position, reason) in Dropped::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, position, "{}", reason.name());
            drops.count_many(reason, position as u64 + 1);
        }
        for (reason, count) in drops.read() {
            assert_eq!(count, reason as u64 + 1);
        }
    }
}
