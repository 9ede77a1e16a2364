//! State shared by all threads, and events for the core.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Instant;

use weft_model::PeerNumber;
use weft_model::path::Path;
use weft_model::underlay::{Dscp, UnderlayAddr};

use crate::counters::{Dropped, Drops};
use crate::packet::offload::Offloads;
use crate::path::table::{Peer, Table};
use crate::thread_mode::ThreadMode;

/// An event for the core. The packet threads report it, so the handler must not block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CarrierEvent {
    /// A handshake or cookie datagram, or a data datagram for the session of a joining node, which
    /// the core opens. Only version and length were checked. Rate-limited.
    Handshake { from: Path, bytes: Vec<u8> },
    /// An authentic frame for the core that was not received before.
    Frame {
        /// Index of the session.
        local_index: u32,
        from: Path,
        /// A [`weft_model::wire::FrameKind`] other than a packet.
        kind: u8,
        /// The bytes after the kind.
        body: Vec<u8>,
    },
    /// A multicast or broadcast packet for this host's containers.
    Group(GroupFrame),
    /// Packets wait for a peer without a session, or its session's key is used up. Reported at most
    /// ten times a second per peer.
    Wanted(PeerNumber),
    /// Like [`Self::Wanted`], for datagrams that this host should relay to the peer.
    WantedForOther(PeerNumber),
    /// Authentic datagrams arrive on another path than the peer's. Reported at most ten times a
    /// second per peer.
    Moved {
        /// Index of the session.
        local_index: u32,
        /// The new path.
        from: Path,
    },
    /// Datagrams are larger than the path allows. The core should read [`crate::Carrier::path_mtu`]
    /// again and lower the route's MTU. Reported at most ten times a second per peer.
    TooBig {
        number: PeerNumber,
        to: UnderlayAddr,
    },
    /// A TCP connection that had carried authentic datagrams was closed.
    ConnectionLost(SocketAddr),
    /// The TAP is gone, because weft's network namespace was removed. Nothing is sent any more, and
    /// the carrier must be restarted.
    TapLost,
}

/// A multicast or broadcast packet from another host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupFrame {
    /// The container that sent it. Its host owns this address.
    pub sender: Ipv4Addr,
    /// The frame, with an empty Ethernet header but for the EtherType.
    pub frame: Vec<u8>,
}

pub(crate) type Events = Box<dyn Fn(CarrierEvent) + Send + Sync>;

pub(crate) struct Shared {
    table: RwLock<Arc<Table>>,
    pub(crate) drops: Drops,
    pub(crate) dscp: Dscp,
    pub(crate) offloads: Offloads,
    pub(crate) threads: ThreadMode,
    /// Number of source ports besides the main port.
    pub(crate) further_ports: u8,
    /// Whether the core has set a table yet.
    pub(crate) has_table: AtomicBool,
    pub(crate) stop: AtomicBool,
    pub(crate) events: Events,
    start: Instant,
}

impl Shared {
    pub(crate) fn new(events: Events, dscp: Dscp, offloads: Offloads) -> Self {
        Self {
            table: RwLock::new(Arc::new(Table::empty())),
            drops: Drops::default(),
            dscp,
            offloads,
            threads: ThreadMode::default(),
            further_ports: 0,
            has_table: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            events,
            start: Instant::now(),
        }
    }

    /// Sets the number of source ports besides the main port.
    pub(crate) fn with_further_ports(self, further_ports: u8) -> Self {
        Self {
            further_ports,
            ..self
        }
    }

    /// Returns the current table. Call it once per batch of packets, not per packet.
    pub(crate) fn table(&self) -> Arc<Table> {
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        table.clone()
    }

    pub(crate) fn set_table(&self, table: Table) {
        // The old table is freed after the lock is released.
        let mut table = Arc::new(table);
        let mut current = self.table.write().unwrap_or_else(PoisonError::into_inner);
        std::mem::swap(&mut *current, &mut table);
    }

    /// Returns the milliseconds since the carrier was created.
    pub(crate) fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Counts dropped packets to or from `peer`.
    pub(crate) fn count_drop(&self, peer: &Peer, reason: Dropped, packets: u64) {
        self.drops.count_many(reason, packets);
        peer.state.traffic.drops.count_many(reason, packets);
    }

    /// Asks the core for a session with `peer`, unless it was asked a moment ago.
    pub(crate) fn request_session(&self, peer: &Peer) {
        if peer.state.wanted.is_due(self.now_ms()) {
            self.report(CarrierEvent::Wanted(peer.number));
        }
    }

    pub(crate) fn report(&self, event: CarrierEvent) {
        (self.events)(event);
    }
}
