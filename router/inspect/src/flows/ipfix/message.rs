//! Encodes flows in IPFIX messages (RFC 7011), each with both directions (RFC 5103).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_kernel::Volume;
use weft_model::owner::Via;

/// Limit for the length of a message, in bytes. With its headers, it fits the least MTU of IPv6,
/// 1,280 bytes.
pub(super) const MAX: usize = 1232;
const VERSION: u16 = 10;
const MESSAGE_HEADER: usize = 16;
const SET_HEADER: usize = 4;
const TEMPLATES: u16 = 2;
/// Ids of templates start at 256.
const FLOW4: u16 = 256;
const FLOW6: u16 = 257;
/// Length of fields with variable length.
const VARIABLE: u16 = 0xffff;
/// Flag for elements that are followed by an enterprise number.
const OF_ENTERPRISE: u16 = 0x8000;
/// Enterprise number with which an element refers to the reverse direction (RFC 5103).
const REVERSE: u32 = 29305;
/// Limit for texts, in bytes, because their length is encoded in one byte.
const LONGEST_TEXT: usize = 254;

/// Information element with its number in IANA's registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Field {
    element: u16,
    length: u16,
    is_reverse: bool,
}

impl Field {
    const fn of(element: u16, length: u16) -> Self {
        let is_reverse = false;
        Self {
            element,
            length,
            is_reverse,
        }
    }

    const fn reverse(element: u16, length: u16) -> Self {
        let is_reverse = true;
        Self {
            element,
            length,
            is_reverse,
        }
    }

    fn write(self, out: &mut Vec<u8>) {
        let flag = if self.is_reverse { OF_ENTERPRISE } else { 0 };
        out.extend((self.element | flag).to_be_bytes());
        out.extend(self.length.to_be_bytes());
        if self.is_reverse {
            out.extend(REVERSE.to_be_bytes());
        }
    }
}

/// Fields in the order in which [`Record::write`] writes them.
fn fields(is_ipv6: bool) -> [Field; 19] {
    let (address, from, to, translated_to) = if is_ipv6 {
        (16, 27, 28, 282)
    } else {
        (4, 8, 12, 226)
    };

    [
        Field::of(152, 8),                 // flowStartMilliseconds
        Field::of(153, 8),                 // flowEndMilliseconds
        Field::of(from, address),          // sourceIPv4Address, sourceIPv6Address
        Field::of(to, address),            // destinationIPv4Address, destinationIPv6Address
        Field::of(translated_to, address), // postNATDestinationIPv4Address, …IPv6Address
        Field::of(7, 2),                   // sourceTransportPort
        Field::of(11, 2),                  // destinationTransportPort
        Field::of(228, 2),                 // postNAPTDestinationTransportPort
        Field::of(4, 1),                   // protocolIdentifier
        Field::of(239, 1),                 // biflowDirection
        Field::of(136, 1),                 // flowEndReason
        Field::of(1, 8),                   // octetDeltaCount
        Field::of(2, 8),                   // packetDeltaCount
        Field::reverse(1, 8),
        Field::reverse(2, 8),
        Field::of(350, VARIABLE), // virtualStationName
        Field::reverse(350, VARIABLE),
        Field::of(96, VARIABLE),  // applicationName
        Field::of(300, VARIABLE), // observationDomainName
    ]
}

/// Reason for a record, with the values of flowEndReason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The connection was idle until the kernel removed it.
    Idle = 1,
    /// The connection continues.
    Active = 2,
    Ended = 3,
}

/// Traffic of a connection since its last record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(crate) proto: u8,
    pub(crate) from: SocketAddr,
    pub(super) via: Via,
    pub(crate) to: SocketAddr,
    pub(super) translated_to: SocketAddr,
    pub(crate) sent: Volume,
    pub(crate) received: Volume,
    /// Since 1970.
    pub(super) began: Duration,
    pub(crate) last: Duration,
    pub(crate) reason: Reason,
    /// Client, server and service. Empty if unknown.
    pub(crate) names: [String; 3],
}

impl Record {
    fn template(&self) -> u16 {
        if self.from.is_ipv6() { FLOW6 } else { FLOW4 }
    }

    /// `seen_by`: name of this node.
    fn write(&self, seen_by: &str, out: &mut Vec<u8>) {
        /// RFC 5103: the source of the record is the initiator.
        const INITIATOR: u8 = 1;

        for time in [self.began, self.last] {
            out.extend((time.as_millis() as u64).to_be_bytes());
        }

        let addresses = [self.from, self.to, self.translated_to];
        for address in addresses {
            match address.ip() {
                IpAddr::V4(ip) => out.extend(ip.octets()),
                IpAddr::V6(ip) => out.extend(ip.octets()),
            }
        }
        for address in addresses {
            out.extend(address.port().to_be_bytes());
        }

        out.extend([self.proto, INITIATOR, self.reason as u8]);
        for Volume { packets, bytes } in [self.sent, self.received] {
            out.extend(bytes.to_be_bytes());
            out.extend(packets.to_be_bytes());
        }

        for name in self.names.iter().map(String::as_str).chain([seen_by]) {
            text(name, out);
        }
    }
}

fn text(text: &str, out: &mut Vec<u8>) {
    let longest = text.len().min(LONGEST_TEXT);
    let mut lengths = (0..=longest).rev();
    let length = lengths.find(|length| text.is_char_boundary(*length));
    let length = length.unwrap_or(0);
    out.push(length as u8);
    out.extend(&text.as_bytes()[..length]);
}

/// Encodes the messages of one node for one collector.
#[derive(Clone, Debug)]
pub(super) struct Writer {
    /// Observation domain, by which the collector distinguishes the nodes.
    pub(crate) domain: u32,
    /// Name of this node.
    pub(crate) name: String,
    /// Number of data records so far, from which the collector can detect losses.
    pub(super) sequence: u32,
}

impl Writer {
    /// Templates for reading the records. They are repeated, because over UDP they can get lost,
    /// and collectors restart.
    pub(super) fn templates(&self, now: Duration) -> Vec<u8> {
        let mut message = Message::new(self, now);
        message.set(TEMPLATES, |out| {
            for (id, is_ipv6) in [(FLOW4, false), (FLOW6, true)] {
                let fields = fields(is_ipv6);
                out.extend(id.to_be_bytes());
                out.extend((fields.len() as u16).to_be_bytes());
                for field in fields {
                    field.write(out);
                }
            }
        });
        message.end()
    }

    /// Encodes records in as many messages as necessary.
    pub(super) fn flows(&mut self, now: Duration, records: &[Record]) -> Vec<Vec<u8>> {
        let mut messages = Vec::new();
        let mut message = Message::new(self, now);
        let mut written = Vec::new();

        for record in records {
            written.clear();
            record.write(&self.name, &mut written);
            if !message.has_room_for(written.len()) {
                let full = std::mem::replace(&mut message, Message::new(self, now));
                messages.push(full.end());
            }
            message.add(record.template(), &written);
            self.sequence = self.sequence.wrapping_add(1);
        }

        if !records.is_empty() {
            messages.push(message.end());
        }
        messages
    }
}

/// A message under construction.
struct Message {
    bytes: Vec<u8>,
    /// Start and id of the set to which records are added.
    open: Option<(usize, u16)>,
}

impl Message {
    fn new(writer: &Writer, now: Duration) -> Self {
        let mut bytes = Vec::with_capacity(MAX);
        bytes.extend(VERSION.to_be_bytes());
        // Placeholder for the length.
        bytes.extend([0; 2]);
        for number in [now.as_secs() as u32, writer.sequence, writer.domain] {
            bytes.extend(number.to_be_bytes());
        }
        debug_assert_eq!(bytes.len(), MESSAGE_HEADER);
        Self { bytes, open: None }
    }

    fn has_room_for(&self, record: usize) -> bool {
        self.bytes.len() + SET_HEADER + record <= MAX
    }

    fn add(&mut self, template: u16, record: &[u8]) {
        if self.open.is_none_or(|(_, id)| id != template) {
            self.close();
            self.open = Some((self.bytes.len(), template));
            self.bytes.extend(template.to_be_bytes());
            self.bytes.extend([0; 2]);
        }
        self.bytes.extend(record);
    }

    fn set(&mut self, id: u16, write: impl FnOnce(&mut Vec<u8>)) {
        let mut body = Vec::new();
        write(&mut body);
        self.add(id, &body);
        self.close();
    }

    fn close(&mut self) {
        if let Some((start, _)) = self.open.take() {
            let length = (self.bytes.len() - start) as u16;
            self.bytes[start + 2..start + 4].copy_from_slice(&length.to_be_bytes());
        }
    }

    fn end(mut self) -> Vec<u8> {
        self.close();
        let length = self.bytes.len() as u16;
        self.bytes[2..4].copy_from_slice(&length.to_be_bytes());
        self.bytes
    }
}

#[cfg(test)]
#[path = "message/tests.rs"]
mod tests;
