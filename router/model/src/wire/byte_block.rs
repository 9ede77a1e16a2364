//! Encodes bytes as one block. The result equals serde's default, a sequence of small numbers,
//! which takes one call per byte.

use std::fmt;

use serde::de::{Deserializer, Error, Visitor};
use serde::ser::Serializer;

pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    // Borrow from the input, so that no claimed length is allocated.
    from.deserialize_bytes(ByteBlock)
}

struct ByteBlock;

impl Visitor<'_> for ByteBlock {
    type Value = Vec<u8>;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::super::{Message, decode, encode};

    /// [`Message`] as it would be without this module.
    #[derive(Serialize, Deserialize)]
    enum Plain {
        Membership(Vec<u8>),
        Sync(Vec<u8>),
        Request { id: u64, body: Vec<u8> },
        Answer { id: u64, body: Vec<u8> },
    }

    #[test]
    fn the_encoding_equals_that_of_a_sequence() {
        for length in [0, 1, 250, 251, 1100] {
            let body: Vec<u8> = (0..length).map(|n| n as u8).collect();
            let id = 77;
            let pairs = [
                (
                    encode(&Plain::Membership(body.clone())),
                    Message::Membership(body.clone()),
                ),
                (
                    encode(&Plain::Sync(body.clone())),
                    Message::Sync(body.clone()),
                ),
                (
                    encode(&Plain::Request {
                        id,
                        body: body.clone(),
                    }),
                    Message::Request {
                        id,
                        body: body.clone(),
                    },
                ),
                (
                    encode(&Plain::Answer {
                        id,
                        body: body.clone(),
                    }),
                    Message::Answer { id, body },
                ),
            ];
            for (plain, message) in pairs {
                assert_eq!(plain, encode(&message));
                assert_eq!(decode::<Message>(&plain), Ok(message));
                assert!(decode::<Message>(&plain[..plain.len() - 1]).is_err());
            }
        }
    }
}
