//! From the TAP to the underlay: finds the peer for a frame, segments it, completes checksums, and
//! adds it to that peer's batch. Does no I/O itself.

use std::time::Instant;

use weft_model::{PeerNumber, layout};

use crate::counters::Dropped;
use crate::packet::ecn;
use crate::packet::inner::{self, Inner};
use crate::packet::run::Fill;
use crate::packet::segment::{self, Prepared};
use crate::packet::vnet::{FRAME_HEAD, VNET_LEN, VnetHeader, ether_type};
use crate::path::batch::{Batch, Packet, Wire, send_parity};
use crate::path::shared::Shared;
use crate::path::table::{Peer, Table};
use crate::path::waiting::Waiting;

/// Maximum number of peers with open batches; one more sends the oldest batch.
const MAX_BATCHES: usize = 8;

/// Packets up to this length are dropped only if a queue is full: large packets make it long.
const MAX_SPARED: usize = 256;

struct Slot {
    /// Destination of the packets in the batch.
    key: Option<BatchKey>,
    batch: Batch,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct BatchKey {
    /// Index in [`Table::peers`].
    peer: usize,
    /// Number of the source port.
    source: u8,
}

/// State of one reader of the TAP.
///
/// INVARIANT: all batches are empty between two rounds. The table may only change then.
pub(crate) struct Outbound {
    slots: Vec<Slot>,
    next_victim: usize,
    waiting: Waiting,
    /// Peers whose last packets may still need their parity.
    protected: Vec<PeerNumber>,
    parity_due: Option<Instant>,
}

impl Outbound {
    pub(crate) fn new() -> Self {
        let slots = (0..MAX_BATCHES).map(|_| Slot {
            key: None,
            batch: Batch::new(),
        });
        Self {
            slots: slots.collect(),
            next_victim: 0,
            waiting: Waiting::default(),
            protected: Vec::new(),
            parity_due: None,
        }
    }

    /// Handles one frame from the TAP. Packets in open batches are sent by [`Self::flush`].
    pub(crate) fn handle_frame(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        frame: &mut [u8],
    ) {
        let (vnet, index) = match find_peer(table, frame) {
            Ok(found) => found,
            Err(reason) => return shared.drops.count(reason),
        };

        if let Err(reason) = self.send_to_peer(index, table, shared, wire, &vnet, frame) {
            shared.count_drop(&table.peers[index], reason, 1);
        }
    }

    fn send_to_peer(
        &mut self,
        index: usize,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        vnet: &VnetHeader,
        frame: &mut [u8],
    ) -> Result<(), Dropped> {
        let peer = &table.peers[index];
        let inner = inner::parse(&frame[FRAME_HEAD..])?;
        if !inner.addresses.are_routable() {
            return Err(Dropped::NotRoutable);
        }

        let Some(route) = peer.route() else {
            return self.wait_for_session(peer, shared, frame);
        };
        if route.protection.is_some() && !self.protected.contains(&peer.number) {
            self.protected.push(peer.number);
        }
        let packet = &mut frame[FRAME_HEAD..FRAME_HEAD + inner.len];
        let route = if route.is_direct_udp() {
            route.leaving_by(peer.state.source_ports.pick(|| inner.flow(packet)))
        } else {
            route
        };

        let prepared = segment::prepare(vnet, packet, &inner)?;
        let (tos, lost) = if packet.len() > MAX_SPARED && wire.take_congestion(route.destination) {
            slow_down(peer, shared, packet, &inner)
        } else {
            (inner.tos, 0)
        };
        let tos = ecn::outer(shared.dscp, tos);

        let key = BatchKey {
            peer: index,
            source: route.destination.source,
        };
        let batch = self.batch_for(key, table, shared, wire);

        // TCP heeds CoDel. Asking once per batch is enough, and keeps small datagrams fast.
        if inner.protocol != inner::TCP
            && batch.is_empty()
            && !fits(packet.len(), wire.fill(route.destination))
        {
            shared.count_drop(peer, Dropped::Congested, 1);
            return Ok(());
        }

        match prepared {
            Prepared::Single { .. } if lost > 0 => {}
            Prepared::Single { partial } => {
                let len = packet.len();
                batch.add(route, shared, wire, Packet { len, partial, tos }, |out| {
                    out.copy_from_slice(packet);
                });
            }
            Prepared::Super(segments) => {
                for n in lost..segments.count() {
                    let segment = Packet {
                        len: segments.length(n),
                        partial: segments.is_partial(),
                        tos,
                    };
                    batch.add(route, shared, wire, segment, |out| {
                        segments.write(packet, n, out)
                    });
                }
            }
        }
        Ok(())
    }

    fn batch_for(
        &mut self,
        key: BatchKey,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
    ) -> &mut Batch {
        let found = self
            .slots
            .iter()
            .position(|slot| slot.key == Some(key))
            .or_else(|| self.slots.iter().position(|slot| slot.key.is_none()));
        let index = match found {
            Some(index) => index,
            None => {
                let victim = self.next_victim;
                self.next_victim = (victim + 1) % MAX_BATCHES;
                self.slots[victim].flush(table, shared, wire);
                victim
            }
        };

        let slot = &mut self.slots[index];
        slot.key = Some(key);
        &mut slot.batch
    }

    fn wait_for_session(
        &mut self,
        peer: &Peer,
        shared: &Shared,
        frame: &[u8],
    ) -> Result<(), Dropped> {
        shared.request_session(peer);
        if self.waiting.store(peer.number, frame, Instant::now()) {
            Ok(())
        } else {
            Err(Dropped::QueueFull)
        }
    }

    /// Sends all batches, and the parity that is due.
    pub(crate) fn flush(&mut self, table: &Table, shared: &Shared, wire: &impl Wire) {
        for slot in &mut self.slots {
            slot.flush(table, shared, wire);
        }
        if !self.protected.is_empty() {
            self.send_due_parity(Instant::now(), table, shared, wire);
        }
    }

    pub(crate) fn send_due_parity(
        &mut self,
        now: Instant,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
    ) {
        self.parity_due = None;
        for number in std::mem::take(&mut self.protected) {
            let index = table.index_of(number);
            let Some(route) = index.and_then(|index| table.peers[index].route()) else {
                continue;
            };
            let Some(protection) = route.protection else {
                continue;
            };

            let repair = &route.peer.state.repair;
            if let Some(parity) = repair.finish_due(now, route, protection) {
                send_parity(route, shared, wire, &parity);
            } else if let Some(due) = repair.due() {
                self.protected.push(number);
                self.parity_due = Some(self.parity_due.map_or(due, |other| other.min(due)));
            }
        }
    }

    /// When to call [`Self::flush`] even without new frames.
    pub(crate) fn parity_due(&self) -> Option<Instant> {
        self.parity_due
    }

    /// Whether packets are waiting for a session.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Sends packets whose session is ready, drops those that have waited too long, and requests
    /// the other sessions again.
    pub(crate) fn release_waiting(&mut self, table: &Table, shared: &Shared, wire: &impl Wire) {
        for (number, expired) in self.waiting.expire(Instant::now()) {
            match table.index_of(number) {
                Some(index) => {
                    shared.count_drop(&table.peers[index], Dropped::NoSession, expired);
                }
                None => shared.drops.count_many(Dropped::NoSession, expired),
            }
        }

        let peers: Vec<_> = self.waiting.peers().collect();
        for number in peers {
            let Some(index) = table.index_of(number) else {
                continue;
            };
            let peer = &table.peers[index];
            if peer.route().is_none() {
                shared.request_session(peer);
                continue;
            }

            for mut frame in self.waiting.take(number) {
                self.handle_frame(table, shared, wire, &mut frame);
            }
        }
    }
}

/// Finds the peer that a frame is addressed to. Returns its index in [`Table::peers`].
fn find_peer(table: &Table, frame: &[u8]) -> Result<(VnetHeader, usize), Dropped> {
    let vnet = VnetHeader::parse(frame).ok_or(Dropped::Malformed)?;
    let first = *frame.get(FRAME_HEAD).ok_or(Dropped::Malformed)?;
    let version_fits = first >> 4 == 4 || first >> 4 == 6;
    if frame[FRAME_HEAD - 2..FRAME_HEAD] != ether_type(first) || !version_fits {
        return Err(Dropped::NotIp);
    }

    let mut mac = [0; 6];
    mac.copy_from_slice(&frame[VNET_LEN..VNET_LEN + 6]);
    let index = layout::peer_of_mac(mac)
        .and_then(|number| table.index_of(number))
        .ok_or(Dropped::NotAPeer)?;
    Ok((vnet, index))
}

/// Whether a packet of this length may enter a send queue.
fn fits(len: usize, fill: Fill) -> bool {
    match fill {
        Fill::Normal => true,
        Fill::High => len <= MAX_SPARED,
        Fill::Full => false,
    }
}

/// Signals congestion to the sender of `packet`, by a mark or by dropping the first segment.
/// Returns the packet's new traffic class byte and the number of dropped segments.
fn slow_down(peer: &Peer, shared: &Shared, packet: &mut [u8], inner: &Inner) -> (u8, usize) {
    match ecn::mark(packet, inner) {
        Some(tos) => (tos, 0),
        None => {
            shared.count_drop(peer, Dropped::Congested, 1);
            (inner.tos, 1)
        }
    }
}

impl Slot {
    fn flush(&mut self, table: &Table, shared: &Shared, wire: &impl Wire) {
        let Some(key) = self.key.take() else {
            return;
        };
        if let Some(route) = table.peers[key.peer].route() {
            self.batch.flush(route.leaving_by(key.source), shared, wire);
        }
    }
}

#[cfg(test)]
mod tests;
