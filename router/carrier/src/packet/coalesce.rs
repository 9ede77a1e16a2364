//! Merges consecutive TCP segments or UDP datagrams of one flow into a super-packet, as the
//! kernel's GRO does. So one write to the TAP and one pass through the kernel replace forty.
//!
//! INVARIANT: packets of one flow keep their order. A packet that can't be added to the flow's open
//! group closes it.
//!
//! INVARIANT: the receiving kernel treats a group's checksum as incomplete and does not verify the
//! payload. So a packet only joins if its checksum was verified here, or if its sender sealed it
//! without one.

mod frames;

use std::io::IoSlice;

use crate::counters::Dropped;
use crate::packet::inner::{Inner, TCP, UDP};
use crate::packet::offload::TapOffloads;
use crate::packet::segment::addresses;
use weft_model::checksum::{Sum, pseudo_header};

pub(crate) use frames::Frame;
use frames::Writer;

/// Maximum number of flows being merged; one more closes the oldest. A batch rarely has more, and
/// each packet is compared with all of them.
const MAX_OPEN: usize = 8;
/// Maximum number of segments in a group. A vectored write would take far more.
const MAX_SEGMENTS: usize = 64;
/// Length of a UDP header in bytes.
const UDP_LEN: usize = 8;

/// TCP's push flag: the receiver should not wait for more segments.
const PSH: u8 = 0x08;
const ACK: u8 = 0x10;
const ECE: u8 = 0x40;

/// A part of the receive buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: usize,
    pub(crate) len: usize,
}

impl Span {
    fn of(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.start..self.start + self.len]
    }
}

#[derive(Debug)]
enum Item {
    Single { packet: Span, from: usize },
    Group(usize),
}

#[derive(Debug)]
struct Group {
    /// The caller's number for the peer that sent the segments.
    from: usize,
    first: Span,
    protocol: u8,
    /// Whether the first segment's checksum is incomplete.
    partial: bool,
    /// Bit mask of the segments with incomplete checksums.
    partials: u64,
    /// Offset of the transport header in each packet.
    transport: usize,
    /// Offset of the payload in each packet.
    headers: usize,
    /// Bytes of payload in each segment but the last.
    size: usize,
    /// TCP sequence number that the next segment must have.
    next_sequence: u32,
    /// Bytes of payload in all segments.
    payload: usize,
    /// Whether the first segment's checksum was verified. This is delayed until a second segment
    /// arrives, because most groups have only one.
    verified: bool,
    ends_with_push: bool,
    /// Payload of each segment.
    spans: Vec<Span>,
}

/// Merges the packets of one batch. `from` is the caller's number for a peer.
#[derive(Debug)]
pub(crate) struct Coalescer {
    offloads: TapOffloads,
    items: Vec<Item>,
    /// The first `used` entries belong to this batch. The others are kept to reuse their memory.
    groups: Vec<Group>,
    used: usize,
    /// Indices of the groups that can still grow, oldest first.
    open: Vec<usize>,
}

/// A parsed TCP segment or UDP datagram.
#[derive(Clone, Copy)]
struct Segment<'a> {
    packet: &'a [u8],
    protocol: u8,
    transport: usize,
    /// Offset of the payload.
    headers: usize,
    /// Whether the checksum is incomplete.
    partial: bool,
}

impl<'a> Segment<'a> {
    fn read(packet: &'a [u8], inner: &Inner, partial: bool) -> Option<Self> {
        let at = inner.transport;
        let (headers, fits) = match inner.protocol {
            TCP => {
                let words = usize::from(*packet.get(at + 12)? >> 4);
                (at + words * 4, words >= 5)
            }
            UDP => {
                let len = packet.get(at + 4..at + 6)?;
                let len = usize::from(u16::from_be_bytes([len[0], len[1]]));
                (at + UDP_LEN, len == packet.len() - at)
            }
            _ => return None,
        };

        (fits && headers <= packet.len() && !inner.fragment).then_some(Self {
            packet,
            protocol: inner.protocol,
            transport: at,
            headers,
            partial,
        })
    }

    /// Returns the transport header.
    fn head(&self) -> &'a [u8] {
        &self.packet[self.transport..self.headers]
    }

    fn payload(&self) -> usize {
        self.packet.len() - self.headers
    }

    /// Returns TCP's sequence number. For UDP, the value is meaningless.
    fn sequence(&self) -> u32 {
        let head = self.head();
        u32::from_be_bytes([head[4], head[5], head[6], head[7]])
    }

    fn is_pushed(&self) -> bool {
        self.protocol == TCP && self.head()[13] & PSH != 0
    }

    fn is_v6(&self) -> bool {
        self.packet[0] >> 4 == 6
    }

    /// Whether the segment can belong to a group at all.
    fn may_join(&self) -> bool {
        let has_plain_ip_header = if self.is_v6() {
            self.transport == 40
        } else {
            self.transport == 20
        };

        let head = self.head();
        let fits = match self.protocol {
            // ECE is set in every segment until the sender has reacted (RFC 3168 §6.1.3).
            TCP => head[13] & !(PSH | ECE) == ACK,
            // In a group, a datagram without a checksum (RFC 768) would get one.
            _ => self.partial || head[6..8] != [0, 0],
        };
        has_plain_ip_header && self.payload() > 0 && fits
    }

    fn same_flow(&self, other: &Self) -> bool {
        self.packet[0] >> 4 == other.packet[0] >> 4
            && self.protocol == other.protocol
            && self.head()[..4] == other.head()[..4]
            && addresses(self.packet) == addresses(other.packet)
    }

    /// Whether the headers only differ as those of consecutive segments do.
    fn same_headers(&self, first: &Self, position: usize) -> bool {
        if self.transport != first.transport || self.headers != first.headers {
            return false;
        }

        self.same_ip_header(first, position)
            && (self.protocol == UDP || self.same_tcp_header(first))
    }

    /// Compares all fields but the length, the checksum and the addresses.
    fn same_ip_header(&self, first: &Self, position: usize) -> bool {
        let a = self.packet;
        let b = first.packet;
        if self.is_v6() {
            a[..4] == b[..4] && a[6..8] == b[6..8]
        } else {
            a[..2] == b[..2] && a[6..10] == b[6..10] && self.id_follows(first, position)
        }
    }

    /// Compares all fields but the ports, the sequence number, the push flag and the checksum.
    fn same_tcp_header(&self, first: &Self) -> bool {
        let a = self.head();
        let b = first.head();
        a[8..13] == b[8..13]
            && (a[13] ^ b[13]) & !PSH == 0
            && a[14..16] == b[14..16]
            && a[18..] == b[18..]
    }

    fn ipv4_id(&self) -> u16 {
        u16::from_be_bytes([self.packet[4], self.packet[5]])
    }

    /// Checks the IPv4 ID. With "don't fragment" it is meaningless (RFC 6864 §4.1); otherwise it
    /// must increase by one.
    fn id_follows(&self, first: &Self, position: usize) -> bool {
        let dont_fragment = self.packet[6] & 0x40 != 0;
        dont_fragment || self.ipv4_id() == first.ipv4_id().wrapping_add(position as u16)
    }

    fn is_intact(&self) -> bool {
        let (header, rest) = self.packet.split_at(self.transport);
        if !self.is_v6() && !Sum::default().add(header).is_valid() {
            return false;
        }

        self.partial
            || pseudo_header(addresses(header), self.protocol, rest.len())
                .add(rest)
                .is_valid()
    }
}

impl Group {
    fn first_of<'a>(&self, bytes: &'a [u8]) -> Segment<'a> {
        Segment {
            packet: self.first.of(bytes),
            protocol: self.protocol,
            transport: self.transport,
            headers: self.headers,
            partial: self.partial,
        }
    }

    /// Adds `segment` to the group if it is the next one. Returns whether it was added.
    fn join(&mut self, bytes: &[u8], span: Span, segment: &Segment<'_>) -> bool {
        let first = self.first_of(bytes);
        let payload = segment.payload();
        let fits = payload <= self.size
            && self.headers + self.payload + payload <= usize::from(u16::MAX)
            && self.spans.len() < MAX_SEGMENTS;
        let follows = segment.may_join()
            && (segment.protocol == UDP || segment.sequence() == self.next_sequence)
            && segment.same_headers(&first, self.spans.len());
        if !(fits && follows) {
            return false;
        }

        if !self.verified && !first.is_intact() {
            return false;
        }
        self.verified = true;
        if !segment.is_intact() {
            return false;
        }

        self.partials |= u64::from(segment.partial) << self.spans.len();
        self.spans.push(Span {
            start: span.start + segment.headers,
            len: payload,
        });
        self.payload += payload;
        self.next_sequence = self.next_sequence.wrapping_add(payload as u32);
        self.ends_with_push = segment.is_pushed();
        true
    }

    /// Whether the last segment ends the group, because it is short or has the push flag.
    fn is_complete(&self) -> bool {
        self.ends_with_push || self.spans.last().is_some_and(|last| last.len < self.size)
    }
}

impl Coalescer {
    pub(crate) fn new(offloads: TapOffloads) -> Self {
        Self {
            offloads,
            items: Vec::new(),
            groups: Vec::new(),
            used: 0,
            open: Vec::new(),
        }
    }

    /// Sets which offloads the TAP supports. May only be called while nothing is collected.
    pub(crate) fn set_offloads(&mut self, offloads: TapOffloads) {
        self.offloads = offloads;
    }

    /// Adds the packet at `span` of `bytes`, whose header is `inner`. Refuses a packet with an
    /// incomplete checksum (`partial`) that can't be completed.
    pub(crate) fn push(
        &mut self,
        bytes: &[u8],
        span: Span,
        from: usize,
        inner: &Inner,
        partial: bool,
    ) -> Result<(), Dropped> {
        match Segment::read(span.of(bytes), inner, partial) {
            Some(segment) => self.push_segment(bytes, span, from, &segment),
            None if partial => return Err(Dropped::Malformed),
            None => self.push_single(span, from),
        }
        Ok(())
    }

    fn push_segment(&mut self, bytes: &[u8], span: Span, from: usize, segment: &Segment<'_>) {
        if let Some(position) = self.find(bytes, from, segment) {
            let index = self.open[position];
            let joined = self.groups[index].join(bytes, span, segment);
            if !joined || self.groups[index].is_complete() {
                self.open.remove(position);
            }
            if joined {
                return;
            }
        }

        let may_grow = segment.may_join()
            && !segment.is_pushed()
            && match segment.protocol {
                UDP => self.offloads.udp,
                _ => self.offloads.tcp,
            };
        if may_grow || segment.partial {
            self.begin_group(span, from, segment, may_grow);
        } else {
            self.push_single(span, from);
        }
    }

    /// Returns the position in `open` of the group with this segment's flow.
    fn find(&self, bytes: &[u8], from: usize, segment: &Segment<'_>) -> Option<usize> {
        self.open.iter().position(|index| {
            let group = &self.groups[*index];
            group.from == from && group.first_of(bytes).same_flow(segment)
        })
    }

    fn push_single(&mut self, packet: Span, from: usize) {
        self.items.push(Item::Single { packet, from });
    }

    fn begin_group(&mut self, span: Span, from: usize, segment: &Segment<'_>, may_grow: bool) {
        let mut spans = match self.groups.get_mut(self.used) {
            Some(old) => std::mem::take(&mut old.spans),
            None => Vec::with_capacity(MAX_SEGMENTS),
        };
        spans.clear();
        let payload = segment.payload();
        spans.push(Span {
            start: span.start + segment.headers,
            len: payload,
        });

        let group = Group {
            from,
            first: span,
            protocol: segment.protocol,
            partial: segment.partial,
            partials: segment.partial.into(),
            transport: segment.transport,
            headers: segment.headers,
            size: payload,
            next_sequence: segment.sequence().wrapping_add(payload as u32),
            payload,
            verified: false,
            ends_with_push: segment.is_pushed(),
            spans,
        };
        match self.groups.get_mut(self.used) {
            Some(old) => *old = group,
            None => self.groups.push(group),
        }

        if may_grow {
            if self.open.len() == MAX_OPEN {
                self.open.remove(0);
            }
            self.open.push(self.used);
        }
        self.items.push(Item::Group(self.used));
        self.used += 1;
    }

    /// Writes all collected packets in order. `mac_of` returns the source MAC for a `from`. If
    /// `write` refuses a super-packet, its segments are written one by one.
    pub(crate) fn drain(
        &mut self,
        bytes: &[u8],
        to: [u8; 6],
        mac_of: impl Fn(usize) -> [u8; 6],
        mut write: impl FnMut(Frame<'_>) -> bool,
    ) {
        for item in &self.items {
            let from = match item {
                Item::Single { from, .. } => *from,
                Item::Group(index) => self.groups[*index].from,
            };
            let mut writer = Writer {
                bytes,
                from_mac: mac_of(from),
                to_mac: to,
                checksums: self.offloads.checksums,
                write: |pieces: &[IoSlice<'_>], offload| {
                    write(Frame {
                        from,
                        pieces,
                        offload,
                    })
                },
            };

            match item {
                Item::Single { packet, .. } => writer.single(packet.of(bytes)),
                Item::Group(index) => writer.group(&self.groups[*index]),
            }
        }

        self.items.clear();
        self.open.clear();
        self.used = 0;
    }
}

#[cfg(test)]
mod tests;
