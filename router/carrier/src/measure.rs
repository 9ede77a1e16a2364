//! Runs the packet path without a kernel, for benchmarks and tests. Frames from one host's TAP pass
//! both halves of the carrier and come out as frames for the other host's TAP.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use weft_core::crypto::Cipher;
use weft_core::session::transport::{Transport, TransportKeys};
use weft_model::layout;
use weft_model::underlay::{Dscp, UnderlayAddr};
use weft_model::wire::FrameKind;
use weft_model::{AddressPlan, NodeId, PeerNumber, Secret};

use crate::packet::coalesce::Span;
use crate::packet::ecn::NOT_ECT;
use crate::packet::fragments::MAX_WHOLE;
use crate::packet::inner::TCP;
use crate::packet::offload::{Offloads, TapOffloads};
use crate::packet::run::{Run, Sent};
use crate::packet::segment::{addresses, fill_v4_checksum};
use crate::packet::vnet::{ETHERNET_LEN, GSO_NONE, GSO_TCPV4, NEEDS_CSUM, VnetHeader};
use crate::path::batch::Wire;
use crate::path::inbound::{Inbound, Outer};
use crate::path::outbound::Outbound;
use crate::path::route::Destination;
use crate::path::shared::Shared;
use crate::path::table::{PeerEntry, PeerTable, States, Table};
use weft_model::checksum::pseudo_header;

const NEAR: UnderlayAddr = at(1);
const FAR: UnderlayAddr = at(2);

const fn at(host: u8) -> UnderlayAddr {
    let ip = IpAddr::V4(Ipv4Addr::new(192, 0, 2, host));
    UnderlayAddr::Udp(SocketAddr::new(ip, 6783))
}

/// Peer number that each host has for the other.
const NUMBER: PeerNumber = PeerNumber(9);
const MAX_RUN: usize = 64;

/// Stores the sent datagrams until they are received.
#[derive(Default)]
struct Memory {
    bytes: RefCell<Vec<u8>>,
    spans: RefCell<Vec<Span>>,
}

impl Wire for Memory {
    fn max_run(&self, _: UnderlayAddr) -> usize {
        MAX_RUN
    }

    fn take_congestion(&self, _: Destination) -> bool {
        false
    }

    fn send(&self, _: Destination, run: Run<'_>) -> io::Result<Sent> {
        let mut bytes = self.bytes.borrow_mut();
        for datagram in run.bytes.chunks(run.stride) {
            self.spans.borrow_mut().push(Span {
                start: bytes.len(),
                len: datagram.len(),
            });
            bytes.extend_from_slice(datagram);
        }
        Ok(Sent::Whole)
    }
}

/// One host, with the half of its carrier that is in use.
struct Side<Half> {
    shared: Shared,
    table: Table,
    half: Half,
}

impl<Half> Side<Half> {
    fn new(half: Half, transport: Arc<Transport>, path: UnderlayAddr, mtu: u16) -> Self {
        let table = PeerTable {
            me: NodeId([9; 32]),
            relays: false,
            plan: AddressPlan {
                range: AddressPlan::DEFAULT_RANGE,
                ula: [0xfd; 6],
            },
            peers: vec![PeerEntry {
                number: NUMBER,
                id: transport.peer(),
                transport: Some(transport.clone()),
                path: Some(path.into()),
                transit: None,
                protection: None,
                prefixes: vec![AddressPlan::DEFAULT_RANGE],
                mtu: Some(mtu),
            }],
            receivers: vec![transport],
            joiners: Vec::new(),
            guard: None,
        };

        Self {
            shared: Shared::new(Box::new(drop), Dscp::default(), Offloads::default()),
            table: Table::new(table, &mut States::new()),
            half,
        }
    }

    fn drops(&self) -> u64 {
        self.shared
            .drops
            .read()
            .iter()
            .map(|(_, count)| count)
            .sum()
    }
}

/// One direction between two hosts.
pub struct Path {
    near: Side<Outbound>,
    far: Side<Inbound>,
    wire: Memory,
    ours: Arc<Transport>,
    /// Whether the path is so narrow that packets may be fragmented.
    may_fragment: bool,
}

/// Totals of one call of [`Path::pass`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Round {
    pub datagrams: usize,
    pub frames: usize,
    /// Bytes of these frames.
    pub bytes: usize,
}

impl Path {
    /// Creates two hosts with a session. The path carries inner packets of up to `mtu` bytes.
    pub fn new(cipher: Cipher, mtu: u16) -> Self {
        let keys = |send, receive| TransportKeys {
            esp: None,
            cipher,
            send: Secret::new([send; 32]),
            receive: Secret::new([receive; 32]),
        };
        let ours = Arc::new(Transport::new(NodeId([2; 32]), 1, 2, &keys(1, 2)));
        let theirs = Arc::new(Transport::new(NodeId([1; 32]), 2, 1, &keys(2, 1)));

        Self {
            near: Side::new(Outbound::new(), ours.clone(), FAR, mtu),
            far: Side::new(Inbound::new(TapOffloads::ALL), theirs, NEAR, mtu),
            wire: Memory::default(),
            ours,
            may_fragment: usize::from(mtu) < MAX_WHOLE,
        }
    }

    /// Seals one frame with any body, and returns the resulting frames for the far TAP.
    pub fn receive(&mut self, kind: FrameKind, body: &[u8]) -> Vec<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut frames = Vec::new();
        if self.ours.seal(kind, body, &mut bytes).is_err() {
            return frames;
        }

        let span = Span {
            start: 0,
            len: bytes.len(),
        };
        let Side {
            shared,
            table,
            half: inbound,
        } = &mut self.far;
        let from = Outer::new(NEAR, NOT_ECT);
        inbound.set_room(bytes.len());
        bytes.resize(bytes.len() + MAX_WHOLE, 0);

        inbound.handle_datagram(table, shared, &Memory::default(), &mut bytes, span, from);
        inbound.flush(table, &bytes, |frame| {
            frames.push(whole(frame.pieces));
            true
        });
        frames
    }

    /// Passes frames from the near TAP, and returns those for the far TAP.
    pub fn pass_whole<'a>(&mut self, frames: impl Iterator<Item = &'a mut [u8]>) -> Vec<Vec<u8>> {
        let mut passed = Vec::new();
        self.pass_into(frames, |pieces| passed.push(whole(pieces)));
        passed
    }

    /// Passes frames from the near TAP, and returns the totals.
    pub fn pass<'a>(&mut self, frames: impl Iterator<Item = &'a mut [u8]>) -> Round {
        let mut round = Round::default();
        self.pass_into(frames, |pieces| {
            round.frames += 1;
            round.bytes += pieces.iter().map(|piece| piece.len()).sum::<usize>();
        });
        round.datagrams = self.wire.spans.borrow().len();
        round
    }

    /// Passes frames from the near TAP, and calls `write` with the pieces of each frame for the far
    /// TAP.
    pub(crate) fn pass_into<'a>(
        &mut self,
        frames: impl Iterator<Item = &'a mut [u8]>,
        mut write: impl FnMut(&[IoSlice<'_>]),
    ) {
        self.wire.bytes.borrow_mut().clear();
        self.wire.spans.borrow_mut().clear();

        let Side {
            shared,
            table,
            half: outbound,
        } = &mut self.near;
        for frame in frames {
            outbound.handle_frame(table, shared, &self.wire, frame);
        }
        outbound.flush(table, shared, &self.wire);

        let Side {
            shared,
            table,
            half: inbound,
        } = &mut self.far;
        let mut bytes = self.wire.bytes.borrow_mut();
        if self.may_fragment {
            let received = bytes.len();
            inbound.set_room(received);
            bytes.resize(received + self.wire.spans.borrow().len() * MAX_WHOLE, 0);
        }

        for span in self.wire.spans.borrow().iter() {
            let from = Outer::new(NEAR, NOT_ECT);
            inbound.handle_datagram(table, shared, &Memory::default(), &mut bytes, *span, from);
        }
        inbound.flush(table, &bytes, |frame| {
            write(frame.pieces);
            true
        });
    }

    /// Returns the number of drops at both ends.
    pub fn drops(&self) -> u64 {
        self.near.drops() + self.far.drops()
    }
}

fn whole(pieces: &[IoSlice<'_>]) -> Vec<u8> {
    pieces
        .iter()
        .flat_map(|piece| piece.iter().copied())
        .collect()
}

/// Builds a TCP frame with `payload` bytes as the TAP delivers it, to be cut into segments with
/// `size` bytes of payload each (0: no segmentation).
pub fn tcp_frame(payload: usize, size: u16, sequence: u32) -> Vec<u8> {
    let vnet = VnetHeader {
        flags: NEEDS_CSUM,
        gso_type: if size > 0 { GSO_TCPV4 } else { GSO_NONE },
        hdr_len: 0,
        gso_size: size,
        csum_start: (ETHERNET_LEN + 20) as u16,
        csum_offset: 16,
    };
    let mut frame = vnet.to_bytes().to_vec();
    frame.extend_from_slice(&layout::peer_mac(NUMBER));
    frame.extend_from_slice(&layout::UDP_CARRIER_MAC);
    frame.extend_from_slice(&[8, 0]);

    let start = frame.len();
    frame.extend_from_slice(&[0x45, 0]);
    frame.extend_from_slice(&((40 + payload) as u16).to_be_bytes());
    frame.extend_from_slice(&[0, 1, 0x40, 0, 64, TCP, 0, 0, 10, 32, 0, 1, 10, 33, 0, 1]);
    frame.extend_from_slice(&[0x1f, 0x90, 0xc0, 0x01]);
    frame.extend_from_slice(&sequence.to_be_bytes());
    frame.extend_from_slice(&[0, 0, 0, 9, 0x50, 0x10, 1, 0, 0, 0, 0, 0]);

    fill_v4_checksum(&mut frame[start..start + 20]);
    let sum = pseudo_header(addresses(&frame[start..]), TCP, 20 + payload).partial();
    frame[start + 36..start + 38].copy_from_slice(&sum);
    frame.extend((0..payload).map(|n| (n * 31) as u8));
    frame
}
