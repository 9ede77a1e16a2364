//! Collects packets for one peer. Small packets share a frame (a *bundle*), frames are sealed, and
//! datagrams of equal length form a *run*, which one system call sends.
//!
//! ```text
//! | sealed | sealed | sealed | header, kind, packets of the open bundle ...        |
//! |<------- the run ------->|end                                                    |
//! ```
//!
//! Datagrams through a relay are sealed twice in place. Room for the outer header, the kind and the
//! relay header is left before them.

use std::io;

use weft_core::crypto::TAG_LEN;
use weft_model::underlay::{Offload, OffloadState, UnderlayAddr};
use weft_model::wire::{DATA_HEADER, FrameKind, RELAY_OVERHEAD};

use crate::counters::Dropped;
use crate::packet::bundle::{ITEM_HEAD, MAX_ITEM, write_head};
use crate::packet::fragments::{self, Fragmented, MAX_WHOLE};
use crate::packet::parts::Parts;
use crate::packet::run::{Fill, Run, Sent};
use crate::path::repair::Parity;
use crate::path::route::{Destination, RELAY_LEAD, Relayed, Route, seal_relayed};
use crate::path::shared::{CarrierEvent, Shared};

/// Maximum bytes of a run, slightly less than UDP allows.
const MAX_RUN_BYTES: usize = 65_000;
/// Buffer size: a run and one more datagram with the largest packet.
const ROOM: usize = MAX_RUN_BYTES + DATA_HEADER + 1 + 40 + 65_535 + TAG_LEN + RELAY_OVERHEAD;

/// Sends runs. Tests implement it without sockets.
pub(crate) trait Wire {
    /// Returns the maximum number of datagrams in one run.
    fn max_run(&self, to: UnderlayAddr) -> usize;
    /// Returns the path for replies to a received datagram.
    fn path_back(&self, came: UnderlayAddr) -> UnderlayAddr {
        came
    }
    fn send(&self, destination: Destination, run: Run<'_>) -> io::Result<Sent>;
    /// Whether the send queue is too long. Returns true once for each packet that should be marked
    /// or dropped.
    fn take_congestion(&self, destination: Destination) -> bool;
    /// How far the send queue exceeds its limit.
    fn fill(&self, _destination: Destination) -> Fill {
        Fill::Normal
    }
}

/// Returns the maximum number of datagrams in one run to this peer.
fn max_run(route: Route<'_>, shared: &Shared, wire: &impl Wire) -> usize {
    if route.destination.to.tcp().is_some()
        || (shared.offloads.is_on(Offload::Gso) && route.peer.state.gso.is_on())
    {
        wire.max_run(route.destination.to)
    } else {
        1
    }
}

pub(crate) fn send_parity(route: Route<'_>, shared: &Shared, wire: &impl Wire, parity: &Parity) {
    for run in parity.runs(max_run(route, shared, wire), MAX_RUN_BYTES) {
        if wire.send(route.destination, run).is_ok() {
            route.peer.state.traffic.sent_parity(run.bytes.len());
        }
    }
}

/// Number of inner packets, and their bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    packets: u64,
    bytes: u64,
}

impl Load {
    fn of_one(len: usize) -> Self {
        Load {
            packets: 1,
            bytes: len as u64,
        }
    }

    fn add(&mut self, other: Load) {
        self.packets += other.packets;
        self.bytes += other.bytes;
    }
}

/// Properties of a packet to add.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Packet {
    pub(crate) len: usize,
    /// Whether the transport checksum is incomplete (checksum offload).
    pub(crate) partial: bool,
    /// Traffic class and ECN field for the outer header. Packets with different values share
    /// neither a datagram nor a run.
    pub(crate) tos: u8,
}

impl Packet {
    fn kind(self) -> FrameKind {
        if self.partial {
            FrameKind::Partial
        } else {
            FrameKind::Packet
        }
    }
}

/// A frame that can take more packets.
#[derive(Clone, Copy, Debug)]
struct Bundle {
    /// Bytes of kind and body so far.
    frame_len: usize,
    first: Packet,
    load: Load,
}

pub(crate) struct Batch {
    buffer: Box<[u8]>,
    /// End of the run in `buffer`.
    end: usize,
    /// Length of the run's first datagram.
    stride: usize,
    /// Outer traffic class and ECN field of all collected packets.
    tos: u8,
    /// Number of datagrams in the run.
    count: usize,
    load: Load,
    bundle: Option<Bundle>,
}

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0 && self.bundle.is_none()
    }

    pub(crate) fn new() -> Self {
        Self {
            buffer: vec![0; ROOM].into_boxed_slice(),
            end: 0,
            stride: 0,
            tos: 0,
            count: 0,
            load: Load::default(),
            bundle: None,
        }
    }

    /// Adds a packet. `write` writes it to the slice that it receives.
    pub(crate) fn add(
        &mut self,
        route: Route<'_>,
        shared: &Shared,
        wire: &impl Wire,
        packet: Packet,
        write: impl FnOnce(&mut [u8]),
    ) {
        let len = packet.len;
        if packet.tos != self.tos {
            self.flush(route, shared, wire);
            self.tos = packet.tos;
        }

        // A bundle is only worthwhile if two packets of this length fit.
        if (len + ITEM_HEAD) * 2 <= route.peer.mtu && len <= MAX_ITEM {
            self.add_to_bundle(route, shared, wire, packet, write);
        } else if fragments::must_fragment(len, route.peer.mtu) {
            self.add_fragments(route, shared, wire, packet, write);
        } else {
            self.close_bundle(route, shared, wire);
            self.add_frame(
                route,
                shared,
                wire,
                packet.kind(),
                Load::of_one(len),
                |out| {
                    write(&mut out[..len]);
                    len
                },
            );
        }
    }

    /// Seals a separate frame. `write` writes the body to the slice that it receives, and returns
    /// its length.
    fn add_frame(
        &mut self,
        route: Route<'_>,
        shared: &Shared,
        wire: &impl Wire,
        kind: FrameKind,
        load: Load,
        write: impl FnOnce(&mut [u8]) -> usize,
    ) {
        let frame = self.end + route.lead() + DATA_HEADER;
        self.buffer[frame] = kind as u8;
        let len = write(&mut self.buffer[frame + 1..]);
        self.seal(route, shared, wire, 1 + len, load);
    }

    fn add_to_bundle(
        &mut self,
        route: Route<'_>,
        shared: &Shared,
        wire: &impl Wire,
        packet: Packet,
        write: impl FnOnce(&mut [u8]),
    ) {
        let len = packet.len;
        if let Some(bundle) = &self.bundle
            && bundle.frame_len + ITEM_HEAD + len > 1 + route.peer.mtu
        {
            self.close_bundle(route, shared, wire);
        }

        let bundle = self.bundle.get_or_insert(Bundle {
            frame_len: 1,
            first: packet,
            load: Load::default(),
        });
        let item = self.end + route.lead() + DATA_HEADER + bundle.frame_len;
        write_head(&mut self.buffer[item..], len, packet.partial);
        let start = item + ITEM_HEAD;
        write(&mut self.buffer[start..start + len]);

        bundle.frame_len += ITEM_HEAD + len;
        bundle.load.add(Load::of_one(len));
    }

    fn add_fragments(
        &mut self,
        route: Route<'_>,
        shared: &Shared,
        wire: &impl Wire,
        packet: Packet,
        write: impl FnOnce(&mut [u8]),
    ) {
        self.close_bundle(route, shared, wire);

        let mut whole = [0; MAX_WHOLE];
        let whole = &mut whole[..packet.len];
        write(whole);
        let fragmented = Fragmented {
            packet: whole,
            number: route.peer.state.fragment_ids.next(),
            partial: packet.partial,
        };

        // The packet is counted once, with its second fragment.
        for (second, load) in [(false, Load::default()), (true, Load::of_one(packet.len))] {
            self.add_frame(route, shared, wire, FrameKind::Fragment, load, |out| {
                fragmented.write(second, out)
            });
        }
    }

    /// Adds a multicast or broadcast packet.
    pub(crate) fn add_parts(
        &mut self,
        route: Route<'_>,
        shared: &Shared,
        wire: &impl Wire,
        parts: &Parts<'_>,
    ) {
        for n in 0..parts.count() {
            let load = match n {
                0 => Load::of_one(parts.length()),
                _ => Load::default(),
            };
            self.add_frame(route, shared, wire, FrameKind::Group, load, |out| {
                parts.write(n, out)
            });
        }
    }

    fn close_bundle(&mut self, route: Route<'_>, shared: &Shared, wire: &impl Wire) {
        let Some(bundle) = self.bundle.take() else {
            return;
        };

        let frame = self.end + route.lead() + DATA_HEADER;
        let mut len = bundle.frame_len;
        if bundle.load.packets == 1 {
            // A single packet needs no length field.
            self.buffer[frame] = bundle.first.kind() as u8;
            let item = frame + 1 + ITEM_HEAD..frame + len;
            self.buffer.copy_within(item, frame + 1);
            len -= ITEM_HEAD;
        } else {
            self.buffer[frame] = FrameKind::Bundle as u8;
        }

        self.seal(route, shared, wire, len, bundle.load);
    }

    fn seal(
        &mut self,
        route: Route<'_>,
        shared: &Shared,
        wire: &impl Wire,
        frame_len: usize,
        load: Load,
    ) {
        let room = &mut self.buffer[self.end..];
        match route.seal(room, frame_len) {
            Ok(len) => self.join_run(route, shared, wire, len, load),
            Err(_) => {
                shared.count_drop(route.peer, Dropped::SealRefused, load.packets);
                shared.request_session(route.peer);
            }
        }
    }

    /// Adds a relayed datagram: to the peer at the end of `route`, or to the next relay.
    pub(crate) fn pass_on(
        &mut self,
        route: Route<'_>,
        shared: &Shared,
        wire: &impl Wire,
        relayed: Relayed<'_>,
    ) {
        let Relayed {
            head,
            datagram,
            tos,
        } = relayed;
        if tos != self.tos {
            self.flush(route, shared, wire);
            self.tos = tos;
        }

        let start = self.end + RELAY_LEAD;
        let Some(room) = self.buffer.get_mut(start..start + datagram.len()) else {
            return shared.drops.count(Dropped::TooBig);
        };
        room.copy_from_slice(datagram);

        let room = &mut self.buffer[self.end..];
        match seal_relayed(route.transport, head, room, datagram.len()) {
            Ok(len) => self.join_run(route, shared, wire, len, Load::default()),
            Err(_) => shared.drops.count(Dropped::SealRefused),
        }
    }

    /// Extends the run by the datagram that follows it in the buffer, or starts a new run.
    fn join_run(
        &mut self,
        route: Route<'_>,
        shared: &Shared,
        wire: &impl Wire,
        len: usize,
        load: Load,
    ) {
        // A datagram larger than the path is sent alone, because the kernel refuses the whole run
        // with it.
        let is_large = len > route.peer.mtu + route.overhead();
        let joins = len <= self.stride && self.end + len <= MAX_RUN_BYTES && !is_large;
        if self.count > 0 && !joins {
            let start = self.end;
            self.send_run(route, shared, wire);
            self.buffer.copy_within(start..start + len, 0);
        }

        if self.count == 0 {
            self.stride = len;
        }
        self.end += len;
        self.count += 1;
        self.load.add(load);

        // Only the last datagram of a run may be shorter.
        if len < self.stride || is_large || self.count >= max_run(route, shared, wire) {
            self.send_run(route, shared, wire);
        }
    }

    /// Sends everything that was collected.
    pub(crate) fn flush(&mut self, route: Route<'_>, shared: &Shared, wire: &impl Wire) {
        self.close_bundle(route, shared, wire);
        self.send_run(route, shared, wire);
    }

    fn send_run(&mut self, route: Route<'_>, shared: &Shared, wire: &impl Wire) {
        if self.count == 0 {
            return;
        }

        let run = Run {
            bytes: &self.buffer[..self.end],
            stride: self.stride,
            tos: self.tos,
        };
        let result = wire.send(route.destination, run);

        let load = std::mem::take(&mut self.load);
        self.end = 0;
        self.count = 0;

        match result {
            Ok(sent) => {
                route.peer.state.traffic.sent(load.packets, load.bytes);
                if let Sent::OneByOne = sent {
                    route.peer.state.gso.set(OffloadState::Refused);
                }
                if let Some(protection) = route.protection {
                    for parity in route.peer.state.repair.protect(route, protection, run) {
                        send_parity(route, shared, wire, &parity);
                    }
                }
            }
            Err(err) if err.raw_os_error() == Some(libc::EMSGSIZE) => {
                shared.count_drop(route.peer, Dropped::TooBig, load.packets);
                let to = route.destination.to;
                if to.udp().is_some() && route.peer.state.too_big.is_due(shared.now_ms()) {
                    let number = route.peer.number;
                    shared.report(CarrierEvent::TooBig { number, to });
                }
            }
            Err(err)
                if route.destination.to.tcp().is_some()
                    && err.kind() == io::ErrorKind::WouldBlock =>
            {
                shared.count_drop(route.peer, Dropped::StreamFull, load.packets);
            }
            Err(_) => shared.count_drop(route.peer, Dropped::SendFailed, load.packets),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    /// Stores what is sent, or refuses it.
    #[derive(Default)]
    pub(crate) struct Recorder {
        pub(crate) runs: RefCell<Vec<(UnderlayAddr, Vec<Vec<u8>>)>>,
        /// Traffic class of each run.
        pub(crate) tos: RefCell<Vec<u8>>,
        /// Source port of each run.
        pub(crate) sources: RefCell<Vec<u8>>,
        pub(crate) refuse: Option<i32>,
        pub(crate) congested: Cell<bool>,
    }

    impl Wire for Recorder {
        fn max_run(&self, _: UnderlayAddr) -> usize {
            64
        }

        fn take_congestion(&self, _: Destination) -> bool {
            self.congested.take()
        }

        fn send(&self, destination: Destination, run: Run<'_>) -> io::Result<Sent> {
            if let Some(errno) = self.refuse {
                return Err(io::Error::from_raw_os_error(errno));
            }
            let datagrams = run.bytes.chunks(run.stride).map(<[u8]>::to_vec).collect();
            self.runs.borrow_mut().push((destination.to, datagrams));
            self.sources.borrow_mut().push(destination.source);
            self.tos.borrow_mut().push(run.tos);
            Ok(Sent::Whole)
        }
    }
}
