//! Encoding of records. A record is verified over the received bytes, and never encoded again.
//!
//! The writer signs (Ed25519, strict) `"weft record 1"`, the cluster id and all bytes before the
//! signature. The first two are not sent. Numbers are big endian.
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 32 | writer |
//! | 32 | 8 | generation |
//! | 40 | 8 | sequence, from 1 |
//! | 48 | 8 | hybrid clock |
//! | 56 | 2 | network number |
//! | 58 | 1 | kind |
//! | 59 | 1 | flags: 1 = tombstone, others zero |
//! | 60 | 1 | length of the key, at most 80 |
//! | 61 | 2 | length of the value |
//! | 63 | | key, value |
//! | end | 64 | signature |

use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::crypto;
use crate::crypto::memo;
use crate::identity::Identity;
use weft_model::digest::sha256;
use weft_model::objects::{Kind, Lineage, Object};
use weft_model::{ClusterId, Generation, NodeId, Stamp};

/// Length of the longest record in bytes. With the header of a delta it fits one control frame.
pub const MAX_RECORD: usize = 1000;
/// Length of the longest key in bytes.
pub const MAX_KEY: usize = 80;

const TAG: &[u8] = b"weft record 1";
const HEADER: usize = 63;
const SIGNATURE: usize = 64;
const TOMBSTONE: u8 = 1;
/// Kinds from this number on are not valid in records, because the store uses them for its own
/// rows.
pub(crate) const RESERVED_KINDS: u8 = 0xf0;

/// Why bytes are not a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The length doesn't match the header, or exceeds [`MAX_RECORD`].
    #[error("a record's length is wrong")]
    Length,
    /// A flag, the kind or the sequence is invalid.
    #[error("a record's header is malformed")]
    Header,
}

/// A record before it is signed.
#[derive(Clone, Debug)]
pub struct Draft<'a> {
    /// Generation of the writer's current start.
    pub generation: Generation,
    /// The writer's next sequence.
    pub sequence: u64,
    pub stamp: Stamp,
    pub network: u16,
    pub kind: Kind,
    pub key: &'a [u8],
    /// `None` for a tombstone.
    pub value: Option<&'a [u8]>,
}

/// A signed record: its bytes, and the decoded header. Cloning is cheap.
#[derive(Clone)]
pub struct Record(Arc<Inner>);

struct Inner {
    bytes: Box<[u8]>,
    hash: [u8; 32],
    /// The decoded value, filled when it is first needed.
    decoded: OnceLock<Option<(Object, Lineage)>>,
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.0.bytes == other.0.bytes
    }
}

impl Eq for Record {}

impl Record {
    /// Reads a record's header. Check the signature with [`Self::verify`].
    pub fn parse(bytes: &[u8]) -> Result<Self, RecordError> {
        if bytes.len() < HEADER + SIGNATURE || bytes.len() > MAX_RECORD {
            return Err(RecordError::Length);
        }

        let hash = sha256(bytes);
        let record = Self(memo::share(
            || hash,
            || Inner {
                bytes: bytes.into(),
                hash,
                decoded: OnceLock::new(),
            },
        ));

        let value_len = usize::from(u16::from_be_bytes([bytes[61], bytes[62]]));
        if HEADER + record.key_len() + value_len + SIGNATURE != bytes.len() {
            return Err(RecordError::Length);
        }

        let tombstone_with_value = record.is_tombstone() && value_len > 0;
        let malformed = record.key_len() > MAX_KEY
            || bytes[59] & !TOMBSTONE != 0
            || tombstone_with_value
            || record.sequence() == 0
            || record.kind().0 >= RESERVED_KINDS;
        if malformed {
            Err(RecordError::Header)
        } else {
            Ok(record)
        }
    }

    /// Encodes and signs a record.
    pub fn sign(
        cluster: &ClusterId,
        identity: &Identity,
        draft: &Draft<'_>,
    ) -> Result<Self, RecordError> {
        let value = draft.value.unwrap_or_default();
        if !Self::has_room_for(draft.key, value) {
            return Err(RecordError::Length);
        }

        let mut bytes = Vec::with_capacity(MAX_RECORD);
        bytes.extend_from_slice(&identity.id().0);
        bytes.extend_from_slice(&draft.generation.0.to_be_bytes());
        bytes.extend_from_slice(&draft.sequence.to_be_bytes());
        bytes.extend_from_slice(&draft.stamp.0.to_be_bytes());
        bytes.extend_from_slice(&draft.network.to_be_bytes());
        bytes.push(draft.kind.0);
        bytes.push(if draft.value.is_none() { TOMBSTONE } else { 0 });
        bytes.push(draft.key.len() as u8);
        bytes.extend_from_slice(&(value.len() as u16).to_be_bytes());
        bytes.extend_from_slice(draft.key);
        bytes.extend_from_slice(value);

        let signature = identity.sign(&signed_part(cluster, &bytes));
        bytes.extend_from_slice(&signature);
        Self::parse(&bytes)
    }

    /// Whether a record has room for this key and value.
    pub(crate) fn has_room_for(key: &[u8], value: &[u8]) -> bool {
        key.len() <= MAX_KEY && Self::length(key, value) <= MAX_RECORD
    }

    /// Length of a record with this key and value, in bytes.
    pub(crate) fn length(key: &[u8], value: &[u8]) -> usize {
        HEADER + key.len() + value.len() + SIGNATURE
    }

    /// Whether the writer signed the record for this cluster.
    pub fn verify(&self, cluster: &ClusterId) -> bool {
        let (body, signature) = self.0.bytes.split_at(self.0.bytes.len() - SIGNATURE);
        crypto::verify(&self.writer(), &signed_part(cluster, body), signature)
    }

    /// The record's bytes, as sent and stored.
    pub fn bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// SHA-256 of the bytes.
    pub fn hash(&self) -> &[u8; 32] {
        &self.0.hash
    }

    /// First bytes of the hash, for digests.
    pub fn short_hash(&self) -> u64 {
        be_u64(&self.0.hash[..8])
    }

    pub fn writer(&self) -> NodeId {
        let mut id = [0; 32];
        id.copy_from_slice(&self.0.bytes[..32]);
        NodeId(id)
    }

    /// Generation of the writer's start.
    pub fn generation(&self) -> Generation {
        Generation(be_u64(&self.0.bytes[32..40]))
    }

    /// Number of the record in the writer's log.
    pub fn sequence(&self) -> u64 {
        be_u64(&self.0.bytes[40..48])
    }

    /// Time by the hybrid clock.
    pub fn stamp(&self) -> Stamp {
        Stamp(be_u64(&self.0.bytes[48..56]))
    }

    /// Number of the network.
    pub fn network(&self) -> u16 {
        u16::from_be_bytes([self.0.bytes[56], self.0.bytes[57]])
    }

    pub fn kind(&self) -> Kind {
        Kind(self.0.bytes[58])
    }

    pub fn is_tombstone(&self) -> bool {
        self.0.bytes[59] & TOMBSTONE != 0
    }

    pub fn key(&self) -> &[u8] {
        &self.0.bytes[HEADER..HEADER + self.key_len()]
    }

    /// The value; empty for a tombstone.
    pub fn value(&self) -> &[u8] {
        &self.0.bytes[HEADER + self.key_len()..self.0.bytes.len() - SIGNATURE]
    }

    /// The decoded object and its lineage; `None` for a tombstone, and for values that this version
    /// can't read.
    pub(crate) fn object(&self) -> Option<&(Object, Lineage)> {
        if self.is_tombstone() {
            return None;
        }

        self.0
            .decoded
            .get_or_init(|| Object::decode(self.kind(), &self.writer(), self.key(), self.value()))
            .as_ref()
    }

    /// Order among the writer's records: first by start, then by sequence. The higher one counts.
    pub(crate) fn place(&self) -> (Generation, u64) {
        (self.generation(), self.sequence())
    }

    fn key_len(&self) -> usize {
        usize::from(self.0.bytes[60])
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Record({} {}/{} kind {} {})",
            self.writer(),
            self.generation().0,
            self.sequence(),
            self.kind().0,
            if self.is_tombstone() { "gone" } else { "live" }
        )
    }
}

fn signed_part(cluster: &ClusterId, body: &[u8]) -> Vec<u8> {
    [TAG, cluster.0.as_slice(), body].concat()
}

pub(crate) fn be_u64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, b| (sum << 8) | u64::from(*b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Random;
    use proptest::prelude::*;

    const CLUSTER: ClusterId = ClusterId([9; 16]);

    fn identity() -> Identity {
        Identity::generate(&mut Random::from_seed([3; 32]))
    }

    fn sample(value: Option<&[u8]>) -> Record {
        let draft = Draft {
            generation: Generation(7),
            sequence: 12,
            stamp: Stamp(99),
            network: 3,
            kind: Kind::SERVICE,
            key: b"web",
            value,
        };
        Record::sign(&CLUSTER, &identity(), &draft).unwrap()
    }

    #[test]
    fn a_signed_record_is_read_back() {
        let record = Record::parse(sample(Some(b"hello")).bytes()).unwrap();
        assert_eq!(record.writer(), identity().id());
        assert_eq!(record.place(), (Generation(7), 12));
        assert_eq!((record.stamp(), record.network()), (Stamp(99), 3));
        assert_eq!(
            (record.kind(), record.key(), record.value()),
            (Kind::SERVICE, b"web".as_slice(), b"hello".as_slice())
        );
        assert!(record.verify(&CLUSTER) && !record.verify(&ClusterId([8; 16])));
        assert!(sample(None).is_tombstone());
    }

    #[test]
    fn ten_thousand_altered_records_are_refused() {
        let record = sample(Some(b"hello"));
        let mut random = Random::from_seed([1; 32]);
        for _ in 0..10_000 {
            let mut bytes = record.bytes().to_vec();
            let at = random.range(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << random.range(8);
            let accepted = Record::parse(&bytes).is_ok_and(|r| r.verify(&CLUSTER));
            assert!(!accepted, "byte {at}");
        }
    }

    #[test]
    fn records_that_are_too_long_are_refused_when_written() {
        let draft = |key: &'static [u8], value: &'static [u8]| Draft {
            generation: Generation(1),
            sequence: 1,
            stamp: Stamp(0),
            network: 0,
            kind: Kind::NAME,
            key,
            value: Some(value),
        };
        for draft in [draft(&[0; 81], b""), draft(b"", &[0; 900])] {
            assert_eq!(
                Record::sign(&CLUSTER, &identity(), &draft),
                Err(RecordError::Length)
            );
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..1100)) {
            if let Ok(record) = Record::parse(&bytes) {
                let _ = (record.key(), record.value(), record.place());
            }
        }

        #[test]
        fn parsing_altered_records_never_panics(
            at in 56usize..64, to in any::<u8>(), cut in 0usize..200,
        ) {
            let mut bytes = sample(Some(b"hello")).bytes().to_vec();
            bytes[at] = to;
            bytes.truncate(bytes.len() - cut.min(bytes.len()));
            if let Ok(record) = Record::parse(&bytes) {
                let _ = (record.key(), record.value());
            }
        }
    }
}
