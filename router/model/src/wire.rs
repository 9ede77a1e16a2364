//! Encoding of everything that is sent between nodes. This is the only module that uses bincode.
//!
//! All numbers are little-endian. Handshakes and control frames have at most [`MAX_DATAGRAM`]
//! bytes, so that they fit every path that IPv6 permits. The size of packets follows the path MTU.
//!
//! # Datagrams
//! | bytes | init 1, join-init 5 | response 2, join-response 6 | cookie 3 | data 4 |
//! |---|---|---|---|---|
//! | 0 | type | type | type | type |
//! | 1 | version | version | version | version |
//! | 2-3 | zero | zero | zero | zero |
//! | 4-7 | sender index | sender index | receiver index | receiver index |
//! | 8-11 | Noise message … | receiver index | nonce (12) … | counter (8) … |
//! | 12- | … | Noise message … | … encrypted cookie (16 + 16) | … encrypted frame |
//! | last 32 | mac1 (16), mac2 (16) | mac1 (16), mac2 (16) | last 16: mac1 | tag (16) |
//!
//! The 16 bytes before an encrypted frame are its AAD.
//!
//! A join-init has the signed body of the invitation between its index and the Noise message: a u16
//! length, and that many bytes. mac1 covers everything before it, with the cluster secret (or the
//! invitation's) as key. mac2 covers mac1 as well, with the cookie as key, and is zero without a
//! cookie.
//!
//! A response whose receiver index is 0 is no response, but a key share: its sender index is 0,
//! too, and 1,088 bytes of an ML-KEM public key or ciphertext follow.
//!
//! # Frames, inside the encryption of a data datagram
//! The first byte is the kind, and the body follows:
//!
//! * 1, packet: one inner IP packet.
//! * 2, bundle: inner IP packets. Before each is a u16 with its length in the low 15 bits and
//!   "partial" in the highest.
//! * 3, partial: one inner IP packet whose TCP or UDP checksum is not filled in.
//! * 4, fragment: id u32, flags u8 (1 second, 2 partial), one of the two fragments of an inner
//!   packet that is too long for the path.
//! * 5, group: id u32, part u8, number of parts u8, flags u8 (1 partial), a part of a multicast or
//!   broadcast packet.
//! * 6, parity: first counter u64, number of shards u8, index u8, part u8, length of the bitmap
//!   u8, bitmap of the block's counters, a shard or half of it.
//! * 16, control: a bincode [`Message`]; in a joining node's session a `JoinMessage`.
//! * 17, probe: an echo request has flag 0, nonce u64, padding. An echo reply has flag 1, nonce
//!   u64, and the source of the request: u16 port, 4 or 16 bytes of address, or nothing. Flag 2
//!   requests a receipt for a range of counters, and flag 3 is the receipt.
//! * 18, relay: number of relays so far u8, first 8 bytes of the recipient's id, a whole datagram
//!   for it.
//!
//! A receiver counts and drops unknown kinds, so later versions can add some.

mod byte_block;
mod frugal;

use bincode::config::{self, Config};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::NodeId;

/// Version of all formats in this module.
pub const VERSION: u8 = 1;
/// Length of the longest datagram without packets, in bytes.
pub const MAX_DATAGRAM: usize = 1200;
/// Length of the field before each datagram in a TCP connection. It has the datagram's length in
/// network order.
pub const STREAM_HEAD: usize = 2;
/// Length of the longest datagram in a TCP connection: one with the largest inner packet that the
/// devices accept. The kernels segment the stream, so fewer and larger datagrams cost less. A
/// longer one is invalid.
pub const MAX_STREAMED: usize = crate::layout::DEVICE_MTU as usize + OVERHEAD;
/// First byte of an echo request.
pub const ECHO_REQUEST: u8 = 0;
/// First byte of an echo reply.
pub const ECHO_REPLY: u8 = 1;
/// Length of the header of a data datagram. The header is the AAD of its encryption.
pub const DATA_HEADER: usize = 16;
/// Bytes that a data datagram adds to one inner packet: header, tag and kind.
pub const OVERHEAD: usize = DATA_HEADER + 16 + 1;
/// Length of the longest body of a control frame.
pub const MAX_CONTROL: usize = 1120;
/// Bytes that a relay adds to a datagram.
pub const RELAY_OVERHEAD: usize = OVERHEAD + RelayHead::LEN;
/// Length of the longest relayed datagram with a handshake or control frame.
pub const MAX_RELAYED: usize = MAX_DATAGRAM - RELAY_OVERHEAD;
/// Length of the longest body of a [`Message`]: what is left beside variant, id and length.
pub const MAX_BODY: usize = MAX_CONTROL - 13;
/// Longest input of [`decode`]. The decoded numbers and texts may have no more bytes either.
pub const MAX_DECODE: usize = 64 * 1024;
/// Longest input of [`decode_long`]: more than the roster of 4,094 hosts that joined and were
/// removed.
pub const MAX_LONG: usize = 16 << 20;
/// Most bytes of decoded numbers and texts in it. A small number counts as the largest of its type.
const MAX_LONG_SUM: usize = 4 * MAX_LONG;

/// Type of a datagram: its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DatagramType {
    /// Initiation of a handshake between members.
    Init = 1,
    /// Response to [`Self::Init`].
    Response = 2,
    /// Demand to repeat the handshake with a cookie, which proves the sender's address.
    Cookie = 3,
    /// An encrypted frame.
    Data = 4,
    /// Initiation of a joining node's handshake.
    JoinInit = 5,
    /// Response to [`Self::JoinInit`].
    JoinResponse = 6,
}

impl DatagramType {
    /// Type of a datagram of this version; `None` for anything else.
    pub fn of(datagram: &[u8]) -> Option<Self> {
        match datagram {
            [kind, VERSION, 0, 0, ..] => match kind {
                1 => Some(Self::Init),
                2 => Some(Self::Response),
                3 => Some(Self::Cookie),
                4 => Some(Self::Data),
                5 => Some(Self::JoinInit),
                6 => Some(Self::JoinResponse),
                _ => None,
            },
            _ => None,
        }
    }

    /// First four bytes of a datagram of this type.
    pub fn head(self) -> [u8; 4] {
        [self as u8, VERSION, 0, 0]
    }
}

/// Kind of an encrypted frame: its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// One inner IP packet.
    Packet = 1,
    /// Several inner packets, complete or partial.
    Bundle = 2,
    /// One inner TCP or UDP packet without its transport checksum. The encryption protects it on
    /// the way, and the receiving kernel fills it in where it is still needed.
    Partial = 3,
    /// One of two fragments of an inner packet that is too long for the path, although IPv6 permits
    /// its size everywhere (RFC 8200 §5).
    Fragment = 4,
    /// A part of a container's multicast or broadcast packet.
    Group = 5,
    /// Reed-Solomon parity of earlier datagrams.
    Parity = 6,
    Control = 16,
    /// An echo request or reply.
    Probe = 17,
    /// A relayed datagram, for this node or another one.
    Relay = 18,
}

impl FrameKind {
    /// The kind, if this version knows it.
    pub fn of(kind: u8) -> Option<Self> {
        match kind {
            1 => Some(Self::Packet),
            2 => Some(Self::Bundle),
            3 => Some(Self::Partial),
            4 => Some(Self::Fragment),
            5 => Some(Self::Group),
            6 => Some(Self::Parity),
            16 => Some(Self::Control),
            17 => Some(Self::Probe),
            18 => Some(Self::Relay),
            _ => None,
        }
    }
}

/// Header of a data datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataHeader {
    /// Index of the session at the receiver.
    pub receiver: u32,
    /// The sender's counter.
    pub counter: u64,
}

impl DataHeader {
    /// Reads the header; `None` if this is no complete data datagram of this version.
    pub fn parse(datagram: &[u8]) -> Option<Self> {
        if DatagramType::of(datagram)? != DatagramType::Data || datagram.len() < OVERHEAD {
            return None;
        }
        Some(Self {
            receiver: u32::from_le_bytes(datagram[4..8].try_into().ok()?),
            counter: u64::from_le_bytes(datagram[8..16].try_into().ok()?),
        })
    }

    pub fn to_bytes(self) -> [u8; DATA_HEADER] {
        let mut bytes = [0; DATA_HEADER];
        bytes[..4].copy_from_slice(&DatagramType::Data.head());
        bytes[4..8].copy_from_slice(&self.receiver.to_le_bytes());
        bytes[8..].copy_from_slice(&self.counter.to_le_bytes());
        bytes
    }
}

/// Header of a relayed datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelayHead {
    hops: u8,
    to: [u8; 8],
}

impl RelayHead {
    /// Length in bytes.
    pub const LEN: usize = 9;

    /// Header for the first relay of a datagram to `to`.
    pub fn first(to: &NodeId) -> Self {
        Self {
            hops: 0,
            to: to.prefix(),
        }
    }

    /// Header for the next relay.
    pub fn next(self) -> Self {
        Self {
            hops: self.hops.saturating_add(1),
            ..self
        }
    }

    /// Whether no relay has passed it on yet.
    pub fn is_first(self) -> bool {
        self.hops == 0
    }

    /// Whether the datagram is for this node. If two keys have the same first bytes, which takes
    /// 2^64 tries to create, one of the nodes gets datagrams that it can't decrypt.
    pub fn is_for(self, node: &NodeId) -> bool {
        self.to == node.prefix()
    }

    /// First bytes of the recipient's id.
    pub fn to(self) -> [u8; 8] {
        self.to
    }

    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [self.hops; Self::LEN];
        bytes[1..].copy_from_slice(&self.to);
        bytes
    }

    /// The frame's body: header and datagram.
    pub fn with(self, datagram: &[u8]) -> Vec<u8> {
        let mut body = self.to_bytes().to_vec();
        body.extend_from_slice(datagram);
        body
    }

    /// Splits a frame's body into header and datagram.
    pub fn split(body: &[u8]) -> Option<(Self, &[u8])> {
        let (head, datagram) = body.split_first_chunk::<{ Self::LEN }>()?;
        let hops = head[0];
        let to = head[1..].try_into().ok()?;
        Some((Self { hops, to }, datagram))
    }
}

/// Messages between members, in control frames. Each recipient decodes the bytes inside with a
/// format of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Failure detection.
    Membership(#[serde(with = "byte_block")] Vec<u8>),
    /// Replication of roster and catalog.
    Sync(#[serde(with = "byte_block")] Vec<u8>),
    /// A request. The answer has the same id.
    Request {
        /// Chosen by the sender.
        id: u64,
        #[serde(with = "byte_block")]
        body: Vec<u8>,
    },
    /// The answer to a [`Message::Request`].
    Answer {
        /// Id of the request.
        id: u64,
        #[serde(with = "byte_block")]
        body: Vec<u8>,
    },
    /// The sender is leaving: end the session.
    Bye,
    /// Choice of the carrier between the two nodes. Sent only to nodes that support unencrypted
    /// VXLAN.
    Carrier(#[serde(with = "byte_block")] Vec<u8>),
}

/// Why bytes can't be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// They exceed the limit.
    #[error("{0} bytes are more than a message may have")]
    TooLong(usize),
    /// They are no encoding of the type, or claim to be longer than they are.
    #[error("not a message of this kind")]
    Garbled,
    /// The value ends before the bytes do.
    #[error("{0} extra bytes after a message")]
    Trailing(usize),
}

/// Encodes a value with bincode.
///
/// # Panics
/// Only for a type that can't be encoded at all (a map of unknown length, say), or a value beyond
/// any bound.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, config::standard())
        .expect("our own types encode, and writing to memory does not fail")
}

/// Decodes a value that fills `bytes` completely. Allocates memory only for data that is present,
/// and never for a length that the bytes merely claim.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    decode_within(
        bytes,
        MAX_DECODE,
        config::standard().with_limit::<MAX_DECODE>(),
    )
}

/// Like [`decode`], for values that later versions may extend. Returns the value and the remaining
/// bytes.
pub fn decode_start<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), WireError> {
    let format = config::standard().with_limit::<MAX_DECODE>();
    let (value, used) = read_within(bytes, MAX_DECODE, format)?;
    Ok((value, &bytes[used..]))
}

/// Like [`decode`], for data that grows with the cluster, and comes from a proven member or this
/// node's disk.
pub fn decode_long<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    decode_within(
        bytes,
        MAX_LONG,
        config::standard().with_limit::<MAX_LONG_SUM>(),
    )
}

fn decode_within<T: DeserializeOwned>(
    bytes: &[u8],
    longest: usize,
    format: impl Config,
) -> Result<T, WireError> {
    let (value, used) = read_within(bytes, longest, format)?;
    match bytes.len() - used {
        0 => Ok(value),
        rest => Err(WireError::Trailing(rest)),
    }
}

/// Returns the value and its length in bytes.
fn read_within<T: DeserializeOwned>(
    bytes: &[u8],
    longest: usize,
    format: impl Config,
) -> Result<(T, usize), WireError> {
    if bytes.len() > longest {
        return Err(WireError::TooLong(bytes.len()));
    }
    frugal::decode(bytes, format).map_err(|_| WireError::Garbled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn messages_survive_encoding() {
        for message in [
            Message::Membership(vec![1, 2, 3]),
            Message::Request {
                id: u64::MAX,
                body: vec![9; 1000],
            },
            Message::Bye,
            Message::Carrier(vec![0; 11]),
        ] {
            assert_eq!(decode::<Message>(&encode(&message)), Ok(message));
        }
    }

    #[test]
    fn the_longest_body_fits_a_control_frame() {
        let body = vec![0; MAX_BODY];
        let id = u64::MAX;
        assert_eq!(encode(&Message::Request { id, body }).len(), MAX_CONTROL);
    }

    #[test]
    fn a_false_length_is_an_error_and_allocates_nothing() {
        // Variant 0, then the length 2^63-1 as an eight-byte integer, then nothing.
        let mut bytes = vec![0, 253];
        bytes.extend_from_slice(&(u64::MAX >> 1).to_le_bytes());
        bytes.extend_from_slice(&[0; 17]);
        assert_eq!(decode::<Message>(&bytes), Err(WireError::Garbled));
        assert_eq!(decode::<Vec<String>>(&bytes[1..]), Err(WireError::Garbled));
        assert_eq!(
            decode::<Vec<u8>>(&vec![0; MAX_DECODE + 1]),
            Err(WireError::TooLong(MAX_DECODE + 1))
        );
    }

    #[test]
    fn relaying_keeps_the_datagram_and_counts_the_relays() {
        let (to, other) = (NodeId([7; 32]), NodeId([8; 32]));
        let head = RelayHead::first(&to);
        let body = head.next().with(b"datagram");
        assert_eq!(body.len(), RelayHead::LEN + 8);
        let (read, datagram) = RelayHead::split(&body).unwrap();
        assert_eq!((read, datagram), (head.next(), &b"datagram"[..]));
        assert!(head.is_first() && !read.is_first());
        assert!(read.is_for(&to) && !read.is_for(&other));
        assert_eq!(RelayHead::split(&body[..RelayHead::LEN - 1]), None);
    }

    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = encode(&Message::Bye);
        bytes.push(0);
        assert_eq!(decode::<Message>(&bytes), Err(WireError::Trailing(1)));
        assert_eq!(decode_start(&bytes), Ok((Message::Bye, &[0][..])));
    }

    #[test]
    fn the_data_header_has_the_documented_layout() {
        let header = DataHeader {
            receiver: 0x0403_0201,
            counter: 0x0c0b_0a09_0807_0605,
        };
        let mut datagram = header.to_bytes().to_vec();
        assert_eq!(
            datagram,
            [4, 1, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
        );
        assert_eq!(DataHeader::parse(&datagram), None);
        datagram.resize(OVERHEAD, 0);
        assert_eq!(DataHeader::parse(&datagram), Some(header));
        datagram[1] = 2;
        assert_eq!(DataHeader::parse(&datagram), None);
    }

    proptest! {
        #[test]
        fn decoding_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode::<Message>(&bytes);
            let _ = decode::<Vec<(u32, String, Option<Vec<u8>>)>>(&bytes);
            let _ = DataHeader::parse(&bytes);
            let _ = DatagramType::of(&bytes);
        }
    }
}
