//! Moves packets between the WireGuard port and the TAPs of the devices, in batches.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{IoSliceMut, Read, Write};

use quinn_udp::RecvMeta;
use weft_model::layout::{GATEWAY_MAC, container_mac};
use weft_model::underlay::UdpEnds;

use super::sessions::{Device, MAX_DATAGRAM, OVERHEAD, Sessions};
use crate::packet::coalesce::{Coalescer, Span};
use crate::packet::inner;
use crate::packet::offload::TapOffloads;
use crate::packet::run::Run;
use crate::packet::segment::{self, Prepared};
use crate::packet::vnet::{FRAME_HEAD, VNET_LEN, VnetHeader};
use crate::socket::udp::{MAX_RUN, UdpPort};

/// Bytes of the longest frame, and of the most datagrams that the kernel merges.
const MAX_READ: usize = FRAME_HEAD + (64 << 10);
/// Reads of one source before the others get a turn.
const BATCH: usize = 16;
/// Bytes of one send, which must fit a UDP datagram.
const MAX_SEND: usize = 60_000;

/// One socket for each IP version that the host has.
pub(super) struct Ports(pub(super) Vec<UdpPort>);

impl Ports {
    fn send(&self, to: UdpEnds, run: Run<'_>) {
        let Some(port) = self.0.get(usize::from(to.to.is_ipv6())) else {
            return;
        };

        // As on any link, the ends repeat lost packets.
        let error = port.send(to, run).err();
        if run.is_many() && error.and_then(|error| error.raw_os_error()) == Some(libc::EMSGSIZE) {
            let _ = port.send_singly(to, run);
        }
    }

    pub(super) fn sender(&self) -> impl Fn(UdpEnds, &[u8]) {
        |to, datagram| self.send(to, Run::of_one(datagram))
    }
}

pub(super) struct Worker {
    pub(super) ports: Ports,
    pub(super) sessions: Sessions,
    /// By the number of the device.
    pub(super) taps: BTreeMap<u32, (Device, File)>,
    coalescer: Coalescer,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl Worker {
    pub(super) fn new(ports: Ports, sessions: Sessions) -> Self {
        Self {
            ports,
            sessions,
            taps: BTreeMap::new(),
            coalescer: Coalescer::new(TapOffloads {
                tcp: true,
                udp: false,
                checksums: true,
            }),
            input: vec![0; BATCH * MAX_READ],
            output: vec![0; BATCH * MAX_READ + MAX_DATAGRAM],
        }
    }

    /// Handles one batch from a socket. Returns false if it had none.
    pub(super) fn read_port(&mut self, port: usize) -> bool {
        let mut meta = [RecvMeta::default(); BATCH];
        let mut buffers: Vec<_> = self
            .input
            .chunks_mut(MAX_READ)
            .map(IoSliceMut::new)
            .collect();
        let Ok(count) = self.ports.0[port].receive(&mut buffers, &mut meta) else {
            return false;
        };

        let mut start = 0;
        for (meta, buffer) in meta.iter().zip(&buffers).take(count) {
            let from = UdpEnds {
                to: meta.addr,
                from: meta.dst_ip,
            };
            for datagram in buffer[..meta.len.min(MAX_READ)].chunks(meta.stride.max(1)) {
                let Some(out) = self.output[start..].first_chunk_mut() else {
                    continue;
                };
                let opened = self.sessions.open(from, datagram, out, self.ports.sender());
                let Some((number, len)) = opened else {
                    continue;
                };

                let Ok(inner) = inner::parse(&self.output[start..start + len]) else {
                    continue;
                };
                if !inner.addresses.are_routable() {
                    continue;
                }

                let span = Span { start, len };
                let pushed =
                    self.coalescer
                        .push(&self.output, span, number as usize, &inner, false);
                if pushed.is_ok() {
                    start += len;
                }
            }
        }

        self.write_to_taps();
        true
    }

    /// Writes the collected packets to the TAPs of the devices that sent them.
    fn write_to_taps(&mut self) {
        self.coalescer.drain(
            &self.output,
            GATEWAY_MAC,
            |number| match self.taps.get(&(number as u32)) {
                Some((device, _)) => container_mac(device.ip),
                None => [0; 6],
            },
            |frame| match self.taps.get(&(frame.from as u32)) {
                Some((_, tap)) => (&*tap).write_vectored(frame.pieces).is_ok(),
                None => false,
            },
        );
    }

    /// Handles one batch from a device's TAP. Returns whether it may have more.
    pub(super) fn read_tap(&mut self, number: u32) -> bool {
        for _ in 0..BATCH {
            let Some((device, tap)) = self.taps.get_mut(&number) else {
                return false;
            };
            let Ok(length) = tap.read(&mut self.input[..MAX_READ]) else {
                return false;
            };

            // Only unicast is sent, because multicast would wake a phone.
            if length > FRAME_HEAD && self.input[VNET_LEN..].starts_with(&container_mac(device.ip))
            {
                self.send_frame(number, length);
            }
        }
        true
    }

    /// Sends the frame in the first `length` bytes of `input`. Returns `None` if it is dropped.
    fn send_frame(&mut self, number: u32, length: usize) -> Option<()> {
        let vnet = VnetHeader::parse(&self.input)?;
        let inner = inner::parse(&self.input[FRAME_HEAD..length]).ok()?;
        let packet = &mut self.input[FRAME_HEAD..FRAME_HEAD + inner.len];

        let segments = match segment::prepare(&vnet, packet, &inner).ok()? {
            Prepared::Super(segments) => segments.with_checksums(),
            Prepared::Single { partial } => {
                if partial {
                    segment::complete(&vnet, packet, &inner).ok()?;
                }
                let (to, length) =
                    self.sessions
                        .seal(number, packet, self.output.first_chunk_mut()?)?;
                self.ports.send(to, Run::of_one(&self.output[..length]));
                return Some(());
            }
        };

        let mut buffer = [0; MAX_DATAGRAM];
        let mut used = 0;
        let mut stride = 0;
        for n in 0..segments.count() {
            let part = buffer.get_mut(..segments.length(n))?;
            segments.write(packet, n, part);

            let (to, length) =
                self.sessions
                    .seal(number, part, self.output[used..].first_chunk_mut()?)?;
            used += length;
            stride = stride.max(length);

            let is_handshake = length != part.len() + OVERHEAD;
            if is_handshake || n + 1 == segments.count() || used >= MAX_SEND.min(stride * MAX_RUN) {
                let run = Run {
                    bytes: &self.output[..used],
                    stride,
                    tos: 0,
                };
                self.ports.send(to, run);
                used = 0;
            }
        }
        Some(())
    }
}
