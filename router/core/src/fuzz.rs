//! Access for the fuzz targets in `tests/fuzz` and for benchmarks only: decoders that no public
//! function reaches directly, and handshakes with an encrypted payload of the caller's choice, so
//! that the code behind the decryption is tested, too.
//!
//! Each function decodes bytes, and returns the encoding of the result, or `None` if the bytes are
//! invalid.

pub use crate::node::io::{Answer, Request};
pub use crate::session::half::{
    Completed, HandshakeSide, KeyOffer, Parties, accept_key, without_key,
};
pub use crate::session::join::JoinMessage;

use crate::node;
use crate::session::{handshake, join};
use crate::store::Stored;
use weft_model::NodeId;
use weft_model::objects::{Kind, Object};
use weft_model::wire;

/// A body of `Message::Sync`.
pub fn sync_frame(bytes: &[u8]) -> Option<Vec<u8>> {
    crate::sync::reencode(bytes)
}

/// A body of `Message::Membership`.
pub fn membership_frame(bytes: &[u8]) -> Option<Vec<u8>> {
    crate::membership::reencode(bytes)
}

/// A body of `Message::Carrier`.
pub fn carrier_word(bytes: &[u8]) -> Option<Vec<u8>> {
    crate::carriers::reencode(bytes)
}

/// A roster record with its signature. A body of an unknown kind is returned unchanged.
pub fn roster_record(bytes: &[u8]) -> Option<Vec<u8>> {
    crate::roster::reencode(bytes)
}

/// A record's value. The other arguments are from the record's header.
pub fn value(kind: Kind, writer: &NodeId, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let (object, lineage) = Object::decode(kind, writer, key, value)?;
    Some(object.encode(lineage))
}

/// Types inside encrypted handshakes, control frames and rows on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plain {
    /// Payload of an initiation.
    Init,
    /// Payload of a response.
    Response,
    /// Payload of a joining node's initiation.
    JoinInit,
    /// Payload of the response to it.
    JoinResponse,
    /// Control frame of a joining node's session.
    Join,
    /// Body of `Message::Request`.
    Request,
    /// Body of `Message::Answer`.
    Answer,
    /// Welcome of a joining node.
    Welcome,
    /// Row of the cluster on disk.
    Cluster,
    /// Row of a used token on disk.
    Uses,
}

impl Plain {
    pub const ALL: [Plain; 10] = [
        Plain::Init,
        Plain::Response,
        Plain::JoinInit,
        Plain::JoinResponse,
        Plain::Join,
        Plain::Request,
        Plain::Answer,
        Plain::Welcome,
        Plain::Cluster,
        Plain::Uses,
    ];

    /// Decodes bytes as this type, and encodes the result.
    pub fn reencode(self, bytes: &[u8]) -> Option<Vec<u8>> {
        match self {
            Plain::Init => again::<handshake::InitPayload>(wire::decode(bytes)),
            Plain::Response => again::<handshake::ResponsePayload>(wire::decode(bytes)),
            Plain::JoinInit => again::<join::JoinPayload>(wire::decode(bytes)),
            Plain::JoinResponse => again::<join::JoinAnswer>(wire::decode(bytes)),
            Plain::Join => again::<join::JoinMessage>(wire::decode(bytes)),
            Plain::Request => again::<Request>(wire::decode(bytes)),
            Plain::Answer => again::<Answer>(wire::decode(bytes)),
            Plain::Welcome => again::<node::Welcome>(wire::decode_long(bytes)),
            Plain::Cluster => again::<node::Row>(wire::decode_long(bytes)),
            Plain::Uses => again::<node::Uses>(wire::decode(bytes)),
        }
    }
}

fn again<T: serde::Serialize>(read: Result<T, wire::WireError>) -> Option<Vec<u8>> {
    Some(wire::encode(&read.ok()?))
}

/// Processes a welcome like a joining node, and returns the rows that it writes. `None` if it
/// refuses the welcome.
pub fn welcome(bytes: &[u8], me: &NodeId) -> Option<Stored> {
    let meta = node::Meta::welcomed(wire::decode_long(bytes).ok()?, me).ok()?;
    let mut stored = Stored::default();
    stored.apply(&meta.batch());
    Some(stored)
}
