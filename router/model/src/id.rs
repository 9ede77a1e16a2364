//! Identities of clusters, nodes and endpoints, and a node's numbers for its peers.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use serde::{Deserialize, Serialize};

use crate::NameError;

/// A node's id: its Ed25519 public key. Addresses never identify a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeId(pub [u8; 32]);

impl Ord for NodeId {
    /// Orders ids by their bytes. Keys differ within the first eight, so one comparison of integers
    /// is nearly always enough. Most maps use this order.
    fn cmp(&self, other: &Self) -> Ordering {
        self.head()
            .cmp(&other.head())
            .then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for NodeId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl NodeId {
    fn head(&self) -> u64 {
        u64::from_be_bytes(self.prefix())
    }

    /// First eight bytes, which identify the node in relayed datagrams.
    pub fn prefix(&self) -> [u8; 8] {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        [a, b, c, d, e, f, g, h]
    }

    /// Eight characters for people: the first five bytes in base32, in lower case.
    pub fn short(&self) -> String {
        BASE32_NOPAD.encode(&self.0[..5]).to_ascii_lowercase()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({})", self.short())
    }
}

/// Id of a cluster: the first 16 bytes of the SHA-256 of its founding record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0[..6]))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

/// Number of a node's start: `max(stored + 1, unix seconds)`. It is durable before it is used.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Generation(pub u64);

/// Id of an endpoint, unique in the cluster. The node that creates the endpoint draws it at random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointId(pub [u8; 8]);

impl fmt::Display for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EndpointId({self})")
    }
}

impl FromStr for EndpointId {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        let bytes = HEXLOWER
            .decode(text.as_bytes())
            .map_err(|_| NameError::EndpointId)?;
        Ok(Self(bytes.try_into().map_err(|_| NameError::EndpointId)?))
    }
}

// A string in JSON, and eight bytes in binary encodings.
impl Serialize for EndpointId {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        if s.is_human_readable() {
            s.collect_str(self)
        } else {
            self.0.serialize(s)
        }
    }
}

impl<'de> Deserialize<'de> for EndpointId {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        if d.is_human_readable() {
            let text = String::deserialize(d)?;
            text.parse().map_err(serde::de::Error::custom)
        } else {
            Ok(Self(<[u8; 8]>::deserialize(d)?))
        }
    }
}

/// Number that this host gave to a peer, from 1 to 4094; 0 is the host itself. It identifies the
/// peer in MAC addresses, next hops, marks and conntrack zones. It is kept on disk, because
/// established connections contain it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PeerNumber(pub u16);

impl PeerNumber {
    /// Marks have 12 bits for the number, and 4095 is reserved.
    pub const MAX: Self = Self(4094);
}

/// A hash of a pod's namespace and UID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PodId(u64);

impl PodId {
    pub fn new(namespace: &str, uid: &str) -> Self {
        Self(crate::digest::short_hash(&format!("{namespace}/{uid}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ids_are_ordered_by_their_bytes() {
        let with = |at: usize, byte: u8| {
            let mut id = [0x80; 32];
            id[at] = byte;
            NodeId(id)
        };
        let ids: Vec<NodeId> = (0..32)
            .flat_map(|at| [with(at, 0), with(at, 0x7f), with(at, 0x80), with(at, 0xff)])
            .collect();
        for (a, b) in ids.iter().flat_map(|a| ids.iter().map(move |b| (a, b))) {
            assert_eq!(a.cmp(b), a.0.cmp(&b.0));
        }
    }
}
