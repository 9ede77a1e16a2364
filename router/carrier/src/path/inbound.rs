//! From the underlay to the TAP: checks a datagram's type, session and seal, and whether the peer
//! may send the packet in it. Does no I/O itself.
//!
//! INVARIANT: packets stay in the receive buffer until [`Inbound::flush`]. Neither the buffer nor
//! the table may be replaced before.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weft_core::session::drops::DropReason;
use weft_model::layout::UDP_CARRIER_MAC;
use weft_model::path::Path;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire::{
    DATA_HEADER, DataHeader, DatagramType, FrameKind, MAX_DATAGRAM, MAX_STREAMED, RelayHead,
};

use crate::counters::Dropped;
use crate::packet::bundle::{Invalid, Items};
use crate::packet::coalesce::{Coalescer, Frame, Span};
use crate::packet::ecn;
use crate::packet::fragments::{self, MAX_WHOLE, Reassembly};
use crate::packet::inner;
use crate::packet::offload::TapOffloads;
use crate::packet::parts::Assembly;
use crate::path::batch::Wire;
use crate::path::group;
use crate::path::limit::{HANDSHAKES, HandshakeGate, JOINS, WELCOMES};
use crate::path::relay::RelayBatch;
use crate::path::route::Relayed;
use crate::path::shared::{CarrierEvent, Shared};
use crate::path::table::{Receiver, Table};

const PACKET: u8 = FrameKind::Packet as u8;
const BUNDLE: u8 = FrameKind::Bundle as u8;
const PARTIAL: u8 = FrameKind::Partial as u8;
const FRAGMENT: u8 = FrameKind::Fragment as u8;
const GROUP: u8 = FrameKind::Group as u8;
const PARITY: u8 = FrameKind::Parity as u8;
const RELAY: u8 = FrameKind::Relay as u8;
const PROBE: u8 = FrameKind::Probe as u8;
/// Frames of this kind and higher are not packets.
const CONTROL: u8 = FrameKind::Control as u8;

/// Minimum length of a handshake or cookie datagram.
const MIN_HANDSHAKE: usize = 48;

/// Properties of a datagram's outer header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outer {
    addr: UnderlayAddr,
    /// The path on which it arrived.
    path: Path,
    ecn: u8,
    /// The datagram itself was lost, and these are the properties of its parity.
    is_rebuilt: bool,
}

impl Outer {
    /// Describes a datagram that a socket has received from `addr`.
    pub(crate) fn new(addr: UnderlayAddr, ecn: u8) -> Self {
        Self {
            addr,
            path: Path::Direct(addr),
            ecn,
            is_rebuilt: false,
        }
    }
}

/// A data datagram of a known session, before it is authenticated.
#[derive(Clone, Copy)]
struct Sealed<'a> {
    span: Span,
    counter: u64,
    receiver: &'a Receiver,
    outer: Outer,
}

/// Numbers of data datagrams, by the result of their authentication.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DatagramCounts {
    pub(crate) authentic: u32,
    pub(crate) forged: u32,
}

/// An inner packet in the receive buffer.
#[derive(Clone, Copy, Debug)]
struct Packet {
    span: Span,
    /// The sender, as an index in [`Table::peers`].
    index: usize,
    /// Whether the transport checksum is incomplete.
    partial: bool,
    /// ECN field of the outer header.
    ecn: u8,
}

/// The state of one reader of the underlay.
pub(crate) struct Inbound {
    gate: HandshakeGate,
    /// Limits join-inits before their sender is verified, which costs more than for other
    /// handshakes.
    join_gate: HandshakeGate,
    welcome_gate: HandshakeGate,
    coalescer: Coalescer,
    reassembly: Reassembly,
    assembly: Assembly,
    /// Where the free part of the buffer for reassembled packets begins.
    room: usize,
    /// The path of the last datagram in this batch, and the path for replies to it.
    last_paths: Option<(Path, Path)>,
    relay_batch: RelayBatch,
    counts: DatagramCounts,
    /// A datagram before its decryption, for a peer that sends parity.
    copy: Vec<u8>,
}

impl Inbound {
    pub(crate) fn new(offloads: TapOffloads) -> Self {
        Self {
            gate: HandshakeGate::new(HANDSHAKES, Instant::now()),
            join_gate: HandshakeGate::new(JOINS, Instant::now()),
            welcome_gate: HandshakeGate::new(WELCOMES, Instant::now()),
            coalescer: Coalescer::new(offloads),
            reassembly: Reassembly::default(),
            assembly: Assembly::default(),
            room: usize::MAX,
            last_paths: None,
            relay_batch: RelayBatch::default(),
            counts: DatagramCounts::default(),
            copy: Vec::new(),
        }
    }

    /// Sets which offloads the TAP supports. Must follow [`Self::flush`].
    pub(crate) fn set_offloads(&mut self, offloads: TapOffloads) {
        self.coalescer.set_offloads(offloads);
    }

    /// Begins a batch. The buffer is free for reassembled packets from `room` on. Must follow
    /// [`Self::flush`].
    pub(crate) fn set_room(&mut self, room: usize) {
        self.room = room;
        self.last_paths = None;
    }

    /// Returns the path for replies to a datagram. Only called for authentic datagrams, because it
    /// may look up routes.
    fn path_back(&mut self, wire: &impl Wire, arrival: Path) -> Path {
        let Path::Direct(addr @ UnderlayAddr::UdpFrom(..)) = arrival else {
            return arrival;
        };
        if let Some((last_arrival, back)) = self.last_paths
            && last_arrival == arrival
        {
            return back;
        }

        let back = wire.path_back(addr).into();
        self.last_paths = Some((arrival, back));
        back
    }

    /// Returns the number of authentic and forged data datagrams since the last call.
    pub(crate) fn take_counts(&mut self) -> DatagramCounts {
        std::mem::take(&mut self.counts)
    }

    /// Handles the datagram at `span` of the buffer, with its sender and ECN field. Its packets are
    /// written by [`Self::flush`], which must be called before the buffer changes.
    pub(crate) fn handle_datagram(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        bytes: &mut [u8],
        span: Span,
        outer: Outer,
    ) {
        if let Err(reason) = self.try_datagram(table, shared, wire, bytes, span, outer) {
            shared.drops.count(reason);
        }
    }

    fn try_datagram(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        bytes: &mut [u8],
        span: Span,
        outer: Outer,
    ) -> Result<(), Dropped> {
        let datagram = &mut bytes[span.start..span.start + span.len];
        match DatagramType::of(datagram) {
            Some(DatagramType::Data) => self.handle_data(table, shared, wire, bytes, span, outer),
            Some(kind) => self.handle_handshake(table, shared, wire, kind, datagram, outer),
            None => Err(Dropped::UnknownDatagram),
        }
    }

    /// INVARIANT: a datagram without the cluster's secret does not count against any host's rate
    /// limit. Otherwise, a flood with a forged source address would lock that host out.
    fn handle_handshake(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        kind: DatagramType,
        datagram: &[u8],
        outer: Outer,
    ) -> Result<(), Dropped> {
        if !(MIN_HANDSHAKE..=MAX_DATAGRAM).contains(&datagram.len()) {
            return Err(Dropped::UnknownDatagram);
        }

        let is_join = kind == DatagramType::JoinInit;
        if is_join && !self.join_gate.admits(outer.addr.ip(), Instant::now()) {
            return Err(Dropped::HandshakeFlood);
        }
        if !table.is_known(datagram) {
            return Err(Dropped::NotAMember);
        }
        if !self.gate.admits(outer.addr.ip(), Instant::now()) {
            return Err(Dropped::HandshakeFlood);
        }

        self.pass_to_core(shared, wire, datagram, outer);
        Ok(())
    }

    /// Passes on data datagrams in the session of a joining node. The core opens them.
    fn handle_joiner(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        session: u32,
        datagram: &[u8],
        outer: Outer,
    ) -> Result<(), Dropped> {
        if !table.is_joiner(session) || datagram.len() > MAX_DATAGRAM {
            return Err(Dropped::UnknownSession);
        }
        if !self.welcome_gate.admits(outer.addr.ip(), Instant::now()) {
            return Err(Dropped::HandshakeFlood);
        }

        self.pass_to_core(shared, wire, datagram, outer);
        Ok(())
    }

    fn pass_to_core(&mut self, shared: &Shared, wire: &impl Wire, datagram: &[u8], outer: Outer) {
        shared.report(CarrierEvent::Handshake {
            from: self.path_back(wire, outer.path),
            bytes: datagram.to_vec(),
        });
    }

    fn handle_data(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        bytes: &mut [u8],
        span: Span,
        outer: Outer,
    ) -> Result<(), Dropped> {
        let datagram = &mut bytes[span.start..span.start + span.len];
        let header = DataHeader::parse(datagram).ok_or(Dropped::UnknownDatagram)?;
        let Some(receiver) = table.receiver(header.receiver) else {
            return self.handle_joiner(table, shared, wire, header.receiver, datagram, outer);
        };

        let sealed = Sealed {
            span,
            counter: header.counter,
            receiver,
            outer,
        };
        if let Err(reason) = self.handle_sealed(table, shared, wire, bytes, sealed) {
            match receiver.peer {
                Some(index) => shared.count_drop(&table.peers[index], reason, 1),
                None => shared.drops.count(reason),
            }
        }
        Ok(())
    }

    /// Returns the kind and body of a datagram's frame, or nothing if parity has replaced the
    /// datagram before it arrived.
    fn open<'a>(
        &mut self,
        table: &Table,
        shared: &Shared,
        datagram: &'a mut [u8],
        sealed: Sealed<'_>,
    ) -> Result<Option<(u8, &'a mut [u8])>, Dropped> {
        let transport = &sealed.receiver.transport;
        let peer = sealed.receiver.peer.map(|index| &table.peers[index]);
        let repair = peer
            .map(|peer| &peer.state.repair)
            .filter(|repair| repair.is_storing() && datagram.len() <= MAX_STREAMED);
        if repair.is_some() {
            self.copy.clear();
            self.copy.reserve_exact(datagram.len());
            self.copy.extend_from_slice(datagram);
        }

        let frame = match transport.open(datagram) {
            Ok(frame) => frame,
            Err(DropReason::Replayed) if transport.note_late(sealed.counter) => return Ok(None),
            Err(reason) => {
                self.counts.forged += u32::from(reason == DropReason::Forged);
                return Err(counter_for(reason));
            }
        };
        self.counts.authentic += 1;

        if sealed.outer.is_rebuilt {
            transport.note_rebuilt(sealed.counter);
        }
        if let Some(repair) = repair {
            repair.store(shared.now_ms(), &mut self.copy);
        }
        Ok(Some(frame))
    }

    /// Opens a datagram and handles its frame.
    fn handle_sealed(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        bytes: &mut [u8],
        sealed: Sealed<'_>,
    ) -> Result<(), Dropped> {
        let Sealed {
            span,
            receiver,
            outer,
            ..
        } = sealed;
        let datagram = &mut bytes[span.start..span.start + span.len];
        let Some((kind, body)) = self.open(table, shared, datagram, sealed)? else {
            return Ok(());
        };

        // INVARIANT: from here on, the datagram is authentic and was not received before.
        let outer = Outer {
            path: self.path_back(wire, outer.path),
            ..outer
        };
        report_if_moved(table, shared, receiver, outer.path);

        let body_span = Span {
            start: span.start + DATA_HEADER + 1,
            len: body.len(),
        };
        let packet = |partial| {
            Ok(Packet {
                span: body_span,
                index: receiver.peer.ok_or(Dropped::UnknownPeer)?,
                partial,
                ecn: outer.ecn,
            })
        };

        match kind {
            PACKET => self.handle_packet(table, bytes, packet(false)?),
            PARTIAL => self.handle_packet(table, bytes, packet(true)?),
            BUNDLE => self.handle_bundle(table, shared, bytes, packet(false)?),
            FRAGMENT => self.handle_fragment(
                table,
                bytes,
                packet(false)?,
                receiver.transport.local_index(),
            ),
            GROUP => {
                let peer = receiver.peer.ok_or(Dropped::UnknownPeer)?;
                let session = receiver.transport.local_index();
                self.handle_group(table, shared, body, peer, session)
            }
            // Only datagrams with packets have parity, so nothing else may nest within it.
            PARITY.. if outer.is_rebuilt => Err(Dropped::Malformed),
            PARITY => {
                let peer = &table.peers[receiver.peer.ok_or(Dropped::UnknownPeer)?];
                let repair = &peer.state.repair;
                let rebuilt = repair.rebuild(shared.now_ms(), &receiver.transport, body);
                let rebuilt = rebuilt.or(Err(Dropped::Malformed))?;
                self.handle_rebuilt(table, shared, wire, bytes, &rebuilt, outer)
            }
            RELAY => self.handle_relayed(table, shared, wire, bytes, packet(false)?, outer),
            PROBE if take_trial_reply(table, receiver, body) => Ok(()),
            // The core handles everything that is not a packet.
            CONTROL.. => {
                shared.report(CarrierEvent::Frame {
                    local_index: receiver.transport.local_index(),
                    from: outer.path,
                    kind,
                    body: body.to_vec(),
                });
                Ok(())
            }
            _ => Err(Dropped::UnknownFrame),
        }
    }

    /// Writes datagrams after the received data, and handles them like any other.
    fn handle_rebuilt(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        bytes: &mut [u8],
        datagrams: &[Vec<u8>],
        parity: Outer,
    ) -> Result<(), Dropped> {
        let outer = Outer {
            ecn: ecn::NOT_ECT,
            is_rebuilt: true,
            ..parity
        };
        for datagram in datagrams {
            let span = Span {
                start: self.room,
                len: datagram.len(),
            };
            let room = bytes
                .get_mut(span.start..)
                .and_then(|room| room.get_mut(..span.len));
            room.ok_or(Dropped::TooBig)?.copy_from_slice(datagram);
            self.room += span.len;
            self.handle_data(table, shared, wire, bytes, span, outer)?;
        }
        Ok(())
    }

    /// Handles a part of a multicast or broadcast packet from the peer with this index, in this
    /// session.
    fn handle_group(
        &mut self,
        table: &Table,
        shared: &Shared,
        body: &[u8],
        peer: usize,
        session: u32,
    ) -> Result<(), Dropped> {
        let whole = self.assembly.take(session, body);
        let Some((packet, partial)) = whole.map_err(|fragments::Invalid| Dropped::Malformed)?
        else {
            return Ok(());
        };

        let peer = &table.peers[peer];
        let received = group::receive(&packet, partial, &table.plan, &peer.sources)?;
        peer.state.traffic.received(packet.len());
        shared.report(CarrierEvent::Group(received));
        Ok(())
    }

    /// Handles a relayed datagram, which is either for this node or forwarded. A relayed datagram
    /// can't contain another one.
    fn handle_relayed(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        bytes: &mut [u8],
        body: Packet,
        outer: Outer,
    ) -> Result<(), Dropped> {
        let Span { start, len } = body.span;
        let frame = &bytes[start..start + len];
        let (head, datagram) = RelayHead::split(frame).ok_or(Dropped::Malformed)?;
        let via = &table.peers[body.index];
        if outer.path.relay().is_some() {
            return Err(Dropped::NotRelayed);
        }

        if !head.is_for(&table.me) {
            let relayed = Relayed {
                head,
                datagram,
                tos: outer.ecn,
            };
            return self.relay_batch.pass(table, shared, wire, via, relayed);
        }

        let span = Span {
            start: start + RelayHead::LEN,
            len: datagram.len(),
        };
        let inner = Outer {
            path: Path::Relayed(via.id),
            ..outer
        };
        self.try_datagram(table, shared, wire, bytes, span, inner)
    }

    /// Handles the packets of a bundle, whose body is `whole`.
    fn handle_bundle(
        &mut self,
        table: &Table,
        shared: &Shared,
        bytes: &mut [u8],
        whole: Packet,
    ) -> Result<(), Dropped> {
        let Span { start, len } = whole.span;
        let mut items = Items::default();
        while let Some(item) = items.next_in(&bytes[start..start + len]) {
            let item = item.map_err(|Invalid| Dropped::Malformed)?;
            let packet = Packet {
                span: Span {
                    start: start + item.range.start,
                    len: item.range.len(),
                },
                partial: item.partial,
                ..whole
            };

            // An invalid packet does not affect the others.
            if let Err(reason) = self.handle_packet(table, bytes, packet) {
                shared.count_drop(&table.peers[whole.index], reason, 1);
            }
        }
        Ok(())
    }

    /// Handles a fragment from the session `session`. A reassembled packet is written after the
    /// received data and handled like any other.
    fn handle_fragment(
        &mut self,
        table: &Table,
        bytes: &mut [u8],
        fragment: Packet,
        session: u32,
    ) -> Result<(), Dropped> {
        let (received, room) = bytes
            .split_at_mut_checked(self.room)
            .filter(|(_, room)| room.len() >= MAX_WHOLE)
            .ok_or(Dropped::UnknownFrame)?;

        let Span { start, len } = fragment.span;
        let body = &received[start..start + len];
        let whole = self.reassembly.take(session, body, room);
        let Some(whole) = whole.map_err(|fragments::Invalid| Dropped::Malformed)? else {
            return Ok(());
        };

        let span = Span {
            start: self.room,
            len: whole.len,
        };
        self.room += whole.len;
        let packet = Packet {
            span,
            partial: whole.partial,
            ..fragment
        };
        self.handle_packet(table, bytes, packet)
    }

    fn handle_packet(
        &mut self,
        table: &Table,
        buffer: &mut [u8],
        packet: Packet,
    ) -> Result<(), Dropped> {
        let Packet { span, index, .. } = packet;
        let peer = &table.peers[index];
        let bytes = &mut buffer[span.start..span.start + span.len];
        let inner = inner::police(bytes, &table.plan, &peer.sources)?;
        ecn::decapsulate(packet.ecn, bytes, &inner)?;

        self.coalescer
            .push(buffer, span, index, &inner, packet.partial)?;
        peer.state.traffic.received(span.len);
        Ok(())
    }

    /// Sends the datagrams that this node relays.
    pub(crate) fn pass_on(&mut self, table: &Table, shared: &Shared, wire: &impl Wire) {
        self.relay_batch.flush(table, shared, wire);
    }

    /// Writes the frames of all packets since the last call. If `write` refuses a super-packet, its
    /// segments are written one by one.
    pub(crate) fn flush(
        &mut self,
        table: &Table,
        bytes: &[u8],
        write: impl FnMut(Frame<'_>) -> bool,
    ) {
        self.coalescer.drain(
            bytes,
            UDP_CARRIER_MAC,
            |index| table.peers[index].mac,
            write,
        );
    }
}

/// Records a reply to one of this carrier's trials. Returns false for any other body.
fn take_trial_reply(table: &Table, receiver: &Receiver, body: &[u8]) -> bool {
    let Some(index) = receiver.peer else {
        return false;
    };
    table.peers[index].state.echoes.take(body)
}

fn counter_for(reason: DropReason) -> Dropped {
    match reason {
        DropReason::Forged => Dropped::Forged,
        DropReason::Replayed => Dropped::Replayed,
        DropReason::UnknownSession => Dropped::UnknownSession,
        _ => Dropped::UnknownDatagram,
    }
}

fn report_if_moved(table: &Table, shared: &Shared, receiver: &Receiver, from: Path) {
    let Some(peer) = receiver.peer.map(|index| &table.peers[index]) else {
        return;
    };
    let Some(path) = peer.path else {
        return;
    };

    if path == from {
        // Loading first avoids a store, which would slow down the other threads' next load.
        if !peer.state.on_path.load(Ordering::Relaxed) {
            peer.state.on_path.store(true, Ordering::Relaxed);
        }
        return;
    }

    if !peer.state.moved.is_due(shared.now_ms()) {
        return;
    }

    // A peer may use several source ports. Then some of its datagrams still come from the main
    // port.
    if is_same_host(path, from) {
        let was_on_path = peer.state.on_path.swap(false, Ordering::Relaxed);
        if was_on_path {
            return;
        }
    }

    shared.report(CarrierEvent::Moved {
        local_index: receiver.transport.local_index(),
        from,
    });
}

fn is_same_host(one: Path, other: Path) -> bool {
    udp_ip(one).is_some_and(|ip| udp_ip(other) == Some(ip))
}

/// Returns the remote address of a direct UDP path.
fn udp_ip(path: Path) -> Option<IpAddr> {
    Some(path.direct()?.udp()?.ip())
}

#[cfg(test)]
mod tests;
