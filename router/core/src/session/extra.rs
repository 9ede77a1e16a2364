//! Fields that later versions added to handshakes, in the bytes called `extra`: each has a type (1
//! byte), a length (1 byte) and a value. Readers skip unknown types. An incomplete field ends the
//! list.
//!
//! | type | field |
//! |---|---|
//! | 1 | [`Level`] of the sender, big endian |
//! | 2 | for joining nodes: the cluster's range, as address (4 bytes) and prefix length (1) |
//! | 3 | id of the sender's [key share](super::hybrid) (16 bytes) |
//! | 4 | from joining nodes: the [`Proof`] of their token (16 bytes) |
//!
//! In an initiation, the last 96 bytes of the public key follow the id of the share.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::hybrid::ShareId;
use crate::token::Proof;
use weft_model::objects::Level;

const LEVEL: u8 = 1;
const RANGE: u8 = 2;
const SHARE: u8 = 3;
const PROOF: u8 = 4;

pub(super) fn of_level(level: Level) -> Vec<u8> {
    field(LEVEL, &level.to_bits().to_be_bytes())
}

/// Level of the sender.
pub(super) fn level(extra: &[u8]) -> Level {
    let bytes = find(extra, LEVEL).and_then(|value| value.first_chunk());
    Level::from_bits(bytes.map_or(0, |bytes| u32::from_be_bytes(*bytes)))
}

pub(super) fn of_proof(proof: &Proof) -> Vec<u8> {
    field(PROOF, proof.expose())
}

pub(super) fn proof(extra: &[u8]) -> Option<Proof> {
    Proof::from_bytes(find(extra, PROOF)?)
}

/// Field that announces a key share, with the bytes that the share lacks.
pub(super) fn of_share(id: &ShareId, rest: &[u8]) -> Vec<u8> {
    field(SHARE, &[id, rest].concat())
}

/// The id and the additional bytes in [`of_share`].
pub(super) fn share(extra: &[u8]) -> Option<(&ShareId, &[u8])> {
    find(extra, SHARE)?.split_first_chunk()
}

/// The other fields of a handshake.
#[cfg(feature = "fuzz")]
pub(super) fn without_share(extra: &[u8]) -> Vec<u8> {
    let others = fields(extra).filter(|(kind, _)| *kind != SHARE);
    others
        .flat_map(|(kind, value)| field(kind, value))
        .collect()
}

/// Fields for a joining node.
pub(super) fn with_range(range: &Ipv4Net) -> Vec<u8> {
    let [a, b, c, d] = range.network().octets();
    field(RANGE, &[a, b, c, d, range.prefix_len()])
}

/// Range of the cluster, if the member sent it.
pub(super) fn range(extra: &[u8]) -> Option<Ipv4Net> {
    let [a, b, c, d, prefix_len] = find(extra, RANGE)?.first_chunk()?;
    Ipv4Net::new(Ipv4Addr::new(*a, *b, *c, *d), *prefix_len).ok()
}

fn field(kind: u8, value: &[u8]) -> Vec<u8> {
    let length =
        u8::try_from(value.len()).expect("fields are short: they share a datagram with much else");
    [&[kind, length], value].concat()
}

fn find(extra: &[u8], wanted: u8) -> Option<&[u8]> {
    let (_, value) = fields(extra).find(|(kind, _)| *kind == wanted)?;
    Some(value)
}

fn fields(mut extra: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let ([kind, length], rest) = extra.split_first_chunk()?;
        let (value, after) = rest.split_at_checked(usize::from(*length))?;
        extra = after;
        Some((*kind, value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joining_node_reads_the_range() {
        let net: Ipv4Net = "10.48.0.0/12".parse().unwrap();
        assert_eq!(range(&with_range(&net)), Some(net));
        assert_eq!(range(&of_level(Level::OURS)), None);
        assert_eq!(range(&field(RANGE, &[10, 48, 0, 0, 33])), None);
        assert_eq!(range(&field(RANGE, &[10, 48])), None);
    }

    #[test]
    fn unknown_fields_are_skipped() {
        let later = [
            field(9, b"of a later version"),
            field(LEVEL, &[5, 0xf1, 0xff, 0xff, 7]),
        ]
        .concat();
        assert_eq!(level(&later), Level(9));
        for cut in 0..later.len() {
            assert!(level(&later[..cut]) < Level::PREVIOUS);
        }
    }
}
