//! Peers and sessions, as provided by the core, arranged for a look-up per packet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ipnet::Ipv4Net;
use weft_core::session::guard::Guard;
use weft_core::session::join::is_join_index;
use weft_core::session::transport::Transport;
use weft_model::layout;
use weft_model::path::Path;
use weft_model::repair::Protection;
use weft_model::underlay::{UdpEnds, UnderlayAddr};
use weft_model::wire::RelayHead;
use weft_model::{AddressPlan, NodeId, PeerNumber};

use crate::counters::Traffic;
use crate::packet::fragments::FragmentIds;
use crate::packet::inner::Sources;
use crate::packet::offload::Switch;
use crate::path::repair::Repair;
use crate::path::route::{Destination, Route};
use crate::path::trial::Echoes;
use crate::socket::source_ports::ProvenPorts;

/// Peer numbers range from 1 to 4094.
const NUMBERS: usize = 4096;
/// MTU of a path until the core knows it: IPv6's minimum, less outer headers and seal.
const CAUTIOUS_MTU: u16 = layout::IPV6_MIN_MTU - 48 - weft_model::wire::OVERHEAD as u16;
/// Minimum milliseconds between two events of one kind for one peer.
const EVENT_PAUSE_MS: u64 = 100;

/// A peer.
#[derive(Clone, Debug)]
pub struct PeerEntry {
    /// This host's number for the peer, which determines its MAC on the TAP.
    pub number: PeerNumber,
    pub id: NodeId,
    /// The session for packets to the peer. `None` until one is confirmed.
    pub transport: Option<Arc<Transport>>,
    /// The path to the peer. Without a path, packets wait as they do without a session.
    pub path: Option<Path>,
    /// The path for datagrams of other pairs. `None` means the same path.
    pub transit: Option<Path>,
    /// Ranges that the peer owns. It may use their IPv4 addresses as source, and the corresponding
    /// IPv6 addresses.
    pub prefixes: Vec<Ipv4Net>,
    /// Largest inner packet on the path in bytes, as in the peer's route. Bundles are filled up to
    /// this size.
    pub mtu: Option<u16>,
    /// Parity for the packets to the peer, if its link is lossy.
    pub protection: Option<Protection>,
}

/// All peers and sessions. The table is always replaced as a whole.
#[derive(Clone, Debug)]
pub struct PeerTable {
    /// ID of this node.
    pub me: NodeId,
    /// Whether this node relays datagrams.
    pub relays: bool,
    pub plan: AddressPlan,
    pub peers: Vec<PeerEntry>,
    /// All sessions whose datagrams are still accepted, including old ones.
    pub receivers: Vec<Arc<Transport>>,
    /// Session indices of joining nodes. The core opens their datagrams.
    pub joiners: Vec<u32>,
    /// Recognises handshakes without the cluster's secret, which are not passed to the core.
    pub guard: Option<Arc<Guard>>,
}

/// State of a peer that is kept when the table changes.
#[derive(Debug, Default)]
pub(crate) struct PeerState {
    pub(crate) traffic: Traffic,
    pub(crate) wanted: Throttle,
    pub(crate) moved: Throttle,
    pub(crate) too_big: Throttle,
    /// Whether runs can be sent to the peer.
    pub(crate) gso: Switch,
    pub(crate) echoes: Echoes,
    /// Source ports that reach the peer.
    pub(crate) source_ports: ProvenPorts,
    /// Whether a datagram has arrived on the peer's path since the last check for a move.
    pub(crate) on_path: AtomicBool,
    /// IDs for fragmented packets to the peer.
    pub(crate) fragment_ids: FragmentIds,
    pub(crate) repair: Repair,
}

/// Allows one event, and then none for [`EVENT_PAUSE_MS`].
#[derive(Debug, Default)]
pub(crate) struct Throttle(AtomicU64);

impl Throttle {
    /// Whether an event is allowed, `now` milliseconds after the carrier's start. Returns true for
    /// one thread only.
    pub(crate) fn is_due(&self, now: u64) -> bool {
        // Stores the time plus one, so that zero means never.
        let last = self.0.load(Ordering::Relaxed);
        if last != 0 && now + 1 < last + EVENT_PAUSE_MS {
            return false;
        }

        self.0
            .compare_exchange(last, now + 1, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
    }
}

#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) number: PeerNumber,
    pub(crate) mac: [u8; 6],
    pub(crate) id: NodeId,
    pub(crate) transport: Option<Arc<Transport>>,
    pub(crate) path: Option<Path>,
    pub(crate) transit: Option<Path>,
    hop: Option<Hop>,
    pub(crate) sources: Sources,
    pub(crate) mtu: usize,
    protection: Option<Protection>,
    pub(crate) state: Arc<PeerState>,
}

/// First hop of a path.
#[derive(Clone, Debug)]
struct Hop {
    to: UnderlayAddr,
    /// The session with the relay, if the path has one.
    relay: Option<Arc<Transport>>,
}

/// A session whose datagrams this node accepts.
#[derive(Debug)]
pub(crate) struct Receiver {
    pub(crate) transport: Arc<Transport>,
    /// Index in [`Table::peers`]. `None` if the node is not a peer; it must not send packets then.
    pub(crate) peer: Option<usize>,
}

/// The table in the packet threads' layout.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) me: NodeId,
    pub(crate) relays: bool,
    pub(crate) plan: AddressPlan,
    pub(crate) peers: Vec<Peer>,
    /// Index in `peers` by peer number. `u16::MAX` if there is none.
    by_number: Vec<u16>,
    /// Indices in `peers`, sorted by ID.
    by_id: Vec<(NodeId, usize)>,
    /// Sorted by session index.
    receivers: Vec<(u32, Receiver)>,
    joiners: Vec<u32>,
    guard: Option<Arc<Guard>>,
}

/// States of peers by number and key, because a number may later be assigned to another peer.
pub(crate) type States = BTreeMap<(PeerNumber, NodeId), Arc<PeerState>>;

impl Table {
    /// Builds the table. Peers that were in the previous table keep their state. Afterwards,
    /// `states` contains exactly the peers of this table.
    pub(crate) fn new(table: PeerTable, states: &mut States) -> Self {
        let mut new_states = States::new();
        let mut by_number = vec![u16::MAX; NUMBERS];
        let mut by_id = BTreeMap::new();
        let mut peers = Vec::with_capacity(table.peers.len());
        for entry in table.peers {
            let slot = match by_number.get_mut(usize::from(entry.number.0)) {
                Some(slot) if entry.number.0 != 0 && *slot == u16::MAX => slot,
                _ => continue,
            };
            *slot = peers.len() as u16;
            by_id.insert(entry.id, peers.len());

            let key = (entry.number, entry.id);
            let state = states.remove(&key).unwrap_or_default();
            new_states.insert(key, state.clone());
            peers.push(Peer::new(entry, state));
        }
        *states = new_states;
        find_hops(&mut peers);

        let mut receivers: Vec<_> = table
            .receivers
            .into_iter()
            .map(|transport| {
                let peer = by_id.get(&transport.peer()).copied();
                (transport.local_index(), Receiver { transport, peer })
            })
            .collect();
        receivers.sort_by_key(|(index, _)| *index);

        Self {
            me: table.me,
            relays: table.relays,
            plan: table.plan,
            peers,
            by_number,
            by_id: by_id.into_iter().collect(),
            receivers,
            joiners: table.joiners,
            guard: table.guard,
        }
    }

    /// Creates a table without peers, for the time before the core has set one.
    pub(crate) fn empty() -> Self {
        Self {
            me: NodeId([0; 32]),
            relays: false,
            plan: AddressPlan {
                range: AddressPlan::DEFAULT_RANGE,
                ula: [0xfd, 0, 0, 0, 0, 0],
            },
            peers: Vec::new(),
            by_number: Vec::new(),
            by_id: Vec::new(),
            receivers: Vec::new(),
            joiners: Vec::new(),
            guard: None,
        }
    }

    /// Whether this handshake may be passed to the core, which requires the cluster's secret.
    /// Before the first table, every handshake is passed.
    pub(crate) fn is_known(&self, handshake: &[u8]) -> bool {
        let guard = self.guard.as_ref();
        guard.is_none_or(|guard| guard.knows(handshake))
    }

    /// Whether this is the session index of a joining node. Before the first table, this node may
    /// itself be joining.
    pub(crate) fn is_joiner(&self, index: u32) -> bool {
        match self.guard {
            None => is_join_index(index),
            Some(_) => self.joiners.contains(&index),
        }
    }

    /// Returns the addresses of the peers that are reached directly by UDP.
    pub(crate) fn udp_addresses(&self) -> impl Iterator<Item = UdpEnds> {
        self.peers
            .iter()
            .filter_map(|peer| peer.transit?.direct()?.ends())
    }

    /// Returns the index of the peer with this number.
    pub(crate) fn index_of(&self, number: PeerNumber) -> Option<usize> {
        let index = *self.by_number.get(usize::from(number.0))?;
        (index != u16::MAX).then_some(usize::from(index))
    }

    /// Returns the index of the peer that a relayed datagram is for.
    pub(crate) fn index_for_relayed(&self, head: RelayHead) -> Option<usize> {
        let index = self
            .by_id
            .binary_search_by_key(&head.to(), |(id, _)| id.prefix());
        index.ok().map(|index| self.by_id[index].1)
    }

    /// Returns the index of the peer with this ID.
    pub(crate) fn index_of_id(&self, id: &NodeId) -> Option<usize> {
        let index = self.by_id.binary_search_by_key(id, |(id, _)| *id);
        index.ok().map(|index| self.by_id[index].1)
    }

    /// Returns the session with this index.
    pub(crate) fn receiver(&self, index: u32) -> Option<&Receiver> {
        let index = self.receivers.binary_search_by_key(&index, |(i, _)| *i);
        index.ok().map(|index| &self.receivers[index].1)
    }
}

/// Sets the first hop of each peer. A relay is itself a peer that is reached directly.
fn find_hops(peers: &mut [Peer]) {
    let hops: Vec<Option<Hop>> = peers
        .iter()
        .map(|peer| match peer.path? {
            Path::Direct(to) => Some(Hop { to, relay: None }),
            Path::Relayed(by) => {
                let relay = peers.iter().find(|other| other.id == by)?;
                Some(Hop {
                    to: relay.transit?.direct()?,
                    relay: Some(relay.transport.clone()?),
                })
            }
        })
        .collect();

    for (peer, hop) in peers.iter_mut().zip(hops) {
        peer.hop = hop;
    }
}

impl Peer {
    fn new(entry: PeerEntry, state: Arc<PeerState>) -> Self {
        if entry.protection.is_none() {
            state.repair.stop_sending();
        }

        Self {
            number: entry.number,
            id: entry.id,
            hop: None,
            mac: layout::peer_mac(entry.number),
            transport: entry.transport,
            path: entry.path,
            transit: entry.transit.or(entry.path),
            sources: Sources::new(&entry.prefixes),
            mtu: usize::from(entry.mtu.unwrap_or(CAUTIOUS_MTU)),
            protection: entry.protection,
            state,
        }
    }

    /// Changes the peer's address.
    #[cfg(test)]
    pub(crate) fn lead_to(&mut self, to: UnderlayAddr) {
        self.path = Some(Path::Direct(to));
        self.transit = self.path;
        self.hop = Some(Hop { to, relay: None });
    }

    /// Returns the route for datagrams of other pairs, which must be direct.
    pub(crate) fn transit_route(&self) -> Option<Route<'_>> {
        Some(Route {
            peer: self,
            transport: self.transport.as_deref()?,
            destination: Destination::main(self.transit?.direct()?),
            relay: None,
            protection: None,
        })
    }

    /// Returns the route to the peer, or `None` if no packets can be sent now.
    pub(crate) fn route(&self) -> Option<Route<'_>> {
        let Hop { to, relay } = self.hop.as_ref()?;
        let relay = relay.as_deref();
        Some(Route {
            peer: self,
            transport: self.transport.as_deref()?,
            destination: Destination::main(*to),
            relay: relay.map(|relay| (relay, RelayHead::first(&self.id))),
            protection: self.protection.filter(|_| relay.is_none()),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use weft_core::crypto::Cipher;
    use weft_core::session::transport::TransportKeys;
    use weft_model::Secret;

    /// Returns both ends of a session between nodes 1 and 2, with the session indices 11 and 22.
    pub(crate) fn session() -> (Arc<Transport>, Arc<Transport>) {
        let keys = |send, receive| TransportKeys {
            esp: None,
            cipher: Cipher::Aes256Gcm,
            send: Secret::new([send; 32]),
            receive: Secret::new([receive; 32]),
        };
        (
            Arc::new(Transport::new(NodeId([2; 32]), 11, 22, &keys(5, 6))),
            Arc::new(Transport::new(NodeId([1; 32]), 22, 11, &keys(6, 5))),
        )
    }

    pub(crate) fn entry(number: u16, id: u8) -> PeerEntry {
        PeerEntry {
            number: PeerNumber(number),
            id: NodeId([id; 32]),
            transport: None,
            path: None,
            transit: None,
            protection: None,
            prefixes: vec![],
            mtu: None,
        }
    }

    pub(crate) fn table(peers: Vec<PeerEntry>, receivers: Vec<Arc<Transport>>) -> PeerTable {
        PeerTable {
            me: NodeId([99; 32]),
            relays: true,
            plan: crate::packet::inner::tests::plan(),
            peers,
            receivers,
            joiners: Vec::new(),
            guard: None,
        }
    }

    #[test]
    fn peers_are_found_by_number_and_sessions_by_index() {
        let (ours, _) = session();
        let peers = vec![entry(7, 2), entry(0, 3), entry(4096, 4), entry(7, 5)];
        let table = Table::new(table(peers, vec![ours]), &mut States::new());
        assert_eq!(table.peers.len(), 1);
        assert_eq!(table.index_of(PeerNumber(7)), Some(0));
        assert_eq!(table.index_of(PeerNumber(0)), None);
        assert_eq!(table.index_of(PeerNumber(4096)), None);
        assert_eq!(table.receiver(11).unwrap().peer, Some(0));
        assert!(table.receiver(12).is_none());
        assert!(Table::empty().index_of(PeerNumber(7)).is_none());
    }

    #[test]
    fn counters_survive_a_new_table_but_not_a_new_owner_of_the_number() {
        let mut states = States::new();
        let first = Table::new(table(vec![entry(7, 2)], vec![]), &mut states);
        first.peers[0].state.traffic.sent(1, 100);
        let same = Table::new(table(vec![entry(7, 2)], vec![]), &mut states);
        let of = |table: &Table| {
            table.peers[0]
                .state
                .traffic
                .read(PeerNumber(7), weft_model::underlay::OffloadState::On, 1)
                .tx_bytes
        };
        assert_eq!(of(&same), 100);
        let other = Table::new(table(vec![entry(7, 3)], vec![]), &mut states);
        assert_eq!(of(&other), 0);
        assert_eq!(states.len(), 1);
    }

    #[test]
    fn events_are_throttled() {
        let gap = Throttle::default();
        let due: Vec<_> = [0, 0, 99, 100, 150, 200].map(|now| gap.is_due(now)).into();
        assert_eq!(due, [true, false, false, true, false, true]);
    }
}
