//! Receives from one socket: reads datagrams, passes them to [`Inbound`], and writes frames to the
//! TAP.

use std::io::{self, IoSliceMut};
use std::time::Instant;

use quinn_udp::{BATCH_SIZE, RecvMeta};
use weft_model::underlay::{Offload, OffloadState};

use crate::counters::Dropped;
use crate::load::{Depth, Load};
use crate::packet::coalesce::{Frame, Span};
use crate::packet::ecn::NOT_ECT;
use crate::packet::offload::GroWatch;
use crate::path::inbound::{DatagramCounts, Inbound, Outer};
use crate::path::shared::Shared;
use crate::path::table::Table;
use crate::socket::udp::UdpPort;
use crate::socket::underlay::Underlay;
use crate::thread::tap::Tap;

/// Buffer size for one run that the kernel has merged.
const RECEIVE_BUFFER: usize = 65_536;
/// Number of buffers in a batch while they are large. No packet is written before its whole batch
/// is decrypted.
const LARGE_BATCH: usize = 4;
/// Bytes of one batch.
const BATCH_BYTES: usize = BATCH_SIZE * RECEIVE_BUFFER;
/// Space after the batch for reassembled packets. Each has at least one fragment in the batch.
/// Unused pages take no memory.
const REASSEMBLY_BYTES: usize = 2 * BATCH_BYTES;

/// Receive state of one socket. Any thread may use it.
pub(crate) struct Reception {
    inbound: Inbound,
    watch: GroWatch,
    bytes: Box<[u8]>,
    meta: [RecvMeta; BATCH_SIZE],
    /// Number of buffers in the next batch.
    batch: usize,
}

impl Reception {
    pub(crate) fn new(shared: &Shared) -> Self {
        Self {
            inbound: Inbound::new(shared.offloads.for_tap()),
            watch: GroWatch::default(),
            bytes: vec![0; BATCH_BYTES + REASSEMBLY_BYTES].into_boxed_slice(),
            meta: [RecvMeta::default(); BATCH_SIZE],
            batch: BATCH_SIZE,
        }
    }

    /// Reads and handles one batch. There may be nothing to read, or an error from an earlier ICMP
    /// message, which reading clears.
    pub(crate) fn take_batch(
        &mut self,
        shared: &Shared,
        tap: &Tap,
        underlay: &Underlay,
        socket: &UdpPort,
        depth: Depth,
    ) -> Load {
        let batch = match depth {
            Depth::Shallow => 1,
            Depth::Full => self.batch,
        };
        let Ok(count) = receive(socket, &mut self.bytes, &mut self.meta[..batch]) else {
            return Load::Light;
        };

        let has_large = self.meta[..count]
            .iter()
            .any(|meta| meta.len > RECEIVE_BUFFER / 2);
        self.batch = if has_large { LARGE_BATCH } else { BATCH_SIZE };

        let merged = self.handle(shared, tap, underlay, socket, count);
        self.watch_gro(shared, underlay, merged);
        Load::of(count, self.meta[0].len)
    }

    fn watch_gro(&mut self, shared: &Shared, underlay: &Underlay, merged: DatagramCounts) {
        let is_broken = self.watch.record(merged.authentic, merged.forged);
        if is_broken {
            shared
                .offloads
                .step_down(Offload::Gro, OffloadState::Failing);
            underlay.set_gro(&shared.offloads);
            self.watch.schedule_retry(Instant::now());
        } else if self.watch.take_retry(Instant::now) {
            shared.offloads.step_up(Offload::Gro);
            underlay.set_gro(&shared.offloads);
        }
    }

    /// Handles the first `count` buffers. Returns the numbers of authentic and forged datagrams in
    /// merged buffers.
    fn handle(
        &mut self,
        shared: &Shared,
        tap: &Tap,
        underlay: &Underlay,
        socket: &UdpPort,
        count: usize,
    ) -> DatagramCounts {
        let inbound = &mut self.inbound;
        let bytes = &mut self.bytes;
        let table = shared.table();
        inbound.set_offloads(shared.offloads.for_tap());
        inbound.set_room(BATCH_BYTES);

        let mut merged = DatagramCounts::default();
        for (buffer, meta) in self.meta[..count].iter().enumerate() {
            let start = buffer * RECEIVE_BUFFER;
            let end = start + meta.len.min(RECEIVE_BUFFER);
            let from = socket.came_by(meta);
            for at in (start..end).step_by(meta.stride.max(1)) {
                let span = Span {
                    start: at,
                    len: meta.stride.min(end - at),
                };
                // The kernel only merges datagrams with equal ECN fields.
                let ecn = meta.ecn.map_or(NOT_ECT, |ecn| ecn as u8);
                let outer = Outer::new(from, ecn);
                inbound.handle_datagram(&table, shared, underlay, bytes, span, outer);
            }

            let counts = inbound.take_counts();
            if meta.stride < meta.len {
                merged.authentic += counts.authentic;
                merged.forged += counts.forged;
            }
        }

        inbound.pass_on(&table, shared, underlay);
        inbound.flush(&table, bytes, |frame| write(shared, tap, &table, &frame));
        merged
    }
}

fn receive(socket: &UdpPort, bytes: &mut [u8], meta: &mut [RecvMeta]) -> io::Result<usize> {
    if meta.len() == 1 {
        return socket.receive(&mut [IoSliceMut::new(&mut bytes[..RECEIVE_BUFFER])], meta);
    }

    let mut chunks = bytes.chunks_exact_mut(RECEIVE_BUFFER);
    let mut buffers: [IoSliceMut<'_>; BATCH_SIZE] =
        std::array::from_fn(|_| IoSliceMut::new(chunks.next().unwrap_or_default()));
    socket.receive(&mut buffers[..meta.len()], meta)
}

/// Writes a frame. Returns false for a super-packet that the kernel refuses; that offload is not
/// used any more.
pub(crate) fn write(shared: &Shared, tap: &Tap, table: &Table, frame: &Frame<'_>) -> bool {
    let queue = match tap.queues() {
        1 => 0,
        // The same thread then reads the reply, without waking another one.
        _ if shared.threads.is_single() => 0,
        queues => frame.flow() as usize % queues,
    };

    match (tap.write(queue, frame.pieces), frame.offload) {
        (Ok(_), _) => {}
        (Err(err), Some(offload)) if err.raw_os_error() == Some(libc::EINVAL) => {
            shared.offloads.step_down(offload, OffloadState::Refused);
            return false;
        }
        (Err(_), _) => shared.count_drop(&table.peers[frame.from], Dropped::TapRefused, 1),
    }
    true
}
