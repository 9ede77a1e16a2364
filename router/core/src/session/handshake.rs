//! The handshake between members: two datagrams with Noise IK under the keys from the roster,
//! protected by MACs.
//!
//! ```text
//! A                                                     B
//! | init: index, {id, generation, counter, caps, chain} | length, mac1, cookie under load,
//! |---------------------------------------------------->| DH, roster, (generation, counter)
//! |          response: both indices, {caps, generation} |
//! |<----------------------------------------------------| may open now, sends nothing yet
//! |                        or: why not (`Refusal`)      | there is no session
//! | data: a probe                                       |
//! |---------------------------------------------------->| sends from now on
//! ```
//!
//! Each of the two messages is followed by a datagram of the ML-KEM exchange (`hybrid.rs`).
//!
//! An initiation can be replayed (Noise §7.7, payload security property 1 to 2). So the pair
//! (generation, counter) must increase, and a session counts only once its first datagram arrived.
//! No clock is involved: a host whose clock was set back is not locked out.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::cookie::{Cookie, Keyring, MACS, MacKeys, index_at};
use super::drops::DropReason;
use super::noise::{FIRST_OVERHEAD, Noise, Terms};
use super::transport::TransportKeys;
use crate::crypto::{Cipher, Random};
use crate::identity::Identity;
use weft_model::wire;
use weft_model::wire::{DatagramType, VERSION};
use weft_model::{ClusterId, Generation, NodeId, Secret};

/// Value of `framing` that all releases send.
const FIRST_FRAMES: u16 = 0b11;
/// Bits of `framing`: the node wants parity frames, and it answers requests for receipts.
pub(super) const PARITY: u16 = 1 << 5;
pub(super) const RECEIPTS: u16 = 1 << 14;

/// Features of a node, sent in both directions. The layout is fixed: later versions add fields to
/// the `extra` bytes of the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    /// Highest protocol version.
    pub version: u8,
    /// Preferred AEAD.
    pub cipher: Cipher,
    /// Bit n announces frames of kind n + 1. Every member accepts 1 to 4 and 16 to 18. Bit 14
    /// announces receipts.
    pub framing: u16,
    /// The node lists trusted subnets. The addresses for unencrypted VXLAN are exchanged in the
    /// session.
    pub plain_vxlan: bool,
    /// The node's kernel supports ESP, and its configuration permits it.
    pub esp: bool,
    /// The node relays for others.
    pub relay: bool,
}

impl Capabilities {
    pub fn new(cipher: Cipher) -> Self {
        Self {
            version: VERSION,
            cipher,
            framing: FIRST_FRAMES,
            plain_vxlan: false,
            esp: false,
            relay: false,
        }
    }

    /// AEAD of a session between two nodes: AES only if both compute it fast.
    pub fn agree(&self, other: &Self) -> Cipher {
        match (self.cipher, other.cipher) {
            (Cipher::Aes256Gcm, Cipher::Aes256Gcm) => Cipher::Aes256Gcm,
            _ => Cipher::ChaCha20Poly1305,
        }
    }
}

/// Encrypted payload of an initiation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InitPayload {
    pub(super) node: NodeId,
    pub(super) generation: Generation,
    /// Increases with every initiation of a generation.
    pub(super) counter: u64,
    /// Random number of this start. Two different ones in one generation mean that the node was
    /// copied.
    pub(super) instance: u64,
    pub(super) capabilities: Capabilities,
    /// Records that prove the membership, for peers that don't know it yet.
    pub(super) chain: Vec<u8>,
    /// See [`super::extra`].
    pub(super) extra: Vec<u8>,
}

/// Reason why there is no session. Only the initiator can read it, and only the addressed peer can
/// have written it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The peer has seen a later generation of the initiator. The initiator was restored from a
    /// backup and its clock is behind, or it runs twice.
    Outdated(Generation),
    /// The initiator is no member. The value is a roster record that proves it: the one that
    /// removed the initiator, or the node that admitted it; or another record in the place of one
    /// that the initiator showed. It has the form of a chain in a handshake: each record follows
    /// its length of two bytes, and the admissions of its issuer come first.
    NoMember(Vec<u8>),
}

/// Encrypted payload of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResponsePayload {
    pub(super) generation: Generation,
    pub(super) instance: u64,
    pub(super) capabilities: Capabilities,
    pub(super) refusal: Option<Refusal>,
    /// See [`super::extra`].
    pub(super) extra: Vec<u8>,
}

/// State that all handshakes of a node share.
pub(super) struct Context {
    pub(super) identity: Identity,
    pub(super) macs: Keyring,
    pub(super) prologue: Vec<u8>,
}

/// An initiation that was created here.
pub(super) struct Initiation {
    pub(super) noise: Noise,
    pub(super) datagram: Vec<u8>,
    pub(super) mac1: [u8; 16],
    /// For the key share.
    pub(super) macs: Arc<MacKeys>,
}

/// An initiation that arrived and was decrypted. The sender has the private key of `noise_key`;
/// nothing else is checked.
pub(super) struct Received {
    pub(super) index: u32,
    pub(super) noise_key: [u8; 32],
    pub(super) payload: InitPayload,
    noise: Noise,
    /// For the response.
    pub(super) macs: Arc<MacKeys>,
}

pub(super) fn session_prologue(cluster: &ClusterId) -> Vec<u8> {
    [b"weft session ", &[VERSION][..], &cluster.0].concat()
}

impl Context {
    pub(super) fn new(identity: Identity, cluster: &ClusterId, macs: Keyring) -> Self {
        Self {
            identity,
            macs,
            prologue: session_prologue(cluster),
        }
    }

    fn terms(&self) -> Terms<'_> {
        Terms {
            identity: &self.identity,
            prologue: &self.prologue,
            psk: None,
        }
    }

    /// Creates an initiation with this index, of at most `max_len` bytes. Leaves out a chain that
    /// is too long: the peer may know this node already.
    pub(super) fn initiate(
        &self,
        noise_key: &[u8; 32],
        index: u32,
        max_len: usize,
        payload: &mut InitPayload,
        cookie: Option<&Cookie>,
        random: &mut Random,
    ) -> Option<Initiation> {
        let mut noise = Noise::initiator(&self.terms(), noise_key, random).ok()?;
        let mut plaintext = wire::encode(payload);
        if 8 + FIRST_OVERHEAD + plaintext.len() + MACS > max_len {
            payload.chain.clear();
            plaintext = wire::encode(payload);
        }

        let mut datagram = DatagramType::Init.head().to_vec();
        datagram.extend_from_slice(&index.to_le_bytes());
        datagram.extend_from_slice(&noise.write(&plaintext).ok()?);

        let macs = self.macs.choose(random).clone();
        let mac1 = macs.finish(&mut datagram, cookie);
        Some(Initiation {
            noise,
            datagram,
            mac1,
            macs,
        })
    }

    /// Decrypts an initiation whose MACs are removed.
    pub(super) fn read_initiation(
        &self,
        body: &[u8],
        macs: Arc<MacKeys>,
        random: &mut Random,
    ) -> Result<Received, DropReason> {
        let index = index_at(body, 4).ok_or(DropReason::Malformed)?;
        let mut noise =
            Noise::responder(&self.terms(), random).map_err(|_| DropReason::BadHandshake)?;
        let plaintext = noise
            .read(&body[8..])
            .map_err(|_| DropReason::BadHandshake)?;

        let payload = wire::decode(&plaintext).map_err(|_| DropReason::BadHandshake)?;
        let noise_key = noise.remote_static().ok_or(DropReason::BadHandshake)?;
        Ok(Received {
            index,
            noise_key,
            payload,
            noise,
            macs,
        })
    }

    /// Creates the response to an initiation, and the keys of the session. `shared` is the secret
    /// of the ML-KEM exchange.
    pub(super) fn answer(
        &self,
        arrived: Received,
        index: u32,
        payload: &ResponsePayload,
        shared: Option<&Secret<32>>,
    ) -> Option<(Vec<u8>, TransportKeys)> {
        let mut noise = arrived.noise;
        let mut datagram = DatagramType::Response.head().to_vec();
        datagram.extend_from_slice(&index.to_le_bytes());
        datagram.extend_from_slice(&arrived.index.to_le_bytes());
        datagram.extend_from_slice(&noise.write(&wire::encode(payload)).ok()?);
        arrived.macs.finish(&mut datagram, None);

        let cipher = payload.capabilities.agree(&arrived.payload.capabilities);
        Some((datagram, noise.into_keys(cipher, shared)))
    }
}

/// Decrypts a response whose MACs are removed. Returns the peer's index and payload.
pub(super) fn read_answer(
    noise: &mut Noise,
    body: &[u8],
) -> Result<(u32, ResponsePayload), DropReason> {
    let index = index_at(body, 4).ok_or(DropReason::Malformed)?;
    let message = body.get(12..).ok_or(DropReason::Malformed)?;
    let plaintext = noise.read(message).map_err(|_| DropReason::BadHandshake)?;
    let payload = wire::decode(&plaintext).map_err(|_| DropReason::BadHandshake)?;
    Ok((index, payload))
}
