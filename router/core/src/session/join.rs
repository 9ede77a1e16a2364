//! The exchange by which a host with a token becomes a member: both sides of it.
//!
//! ```text
//! joiner                                              member
//! | join-init: signed body of the invitation in clear,   |  length, mac1 (keyed by the
//! |   Noise IKpsk1 {id, name, signature, proof}          |  invitation's secret), rate, cookie,
//! |----------------------------------------------------->|  Diffie-Hellman, signature, proof
//! |                                                      |  Request: the caller asks its issuer,
//! |                                                      |  and decides
//! |                                 join-response: status|
//! |<-----------------------------------------------------|
//! | Ready {signature over the handshake's hash}          |
//! |----------------------------------------------------->|  Confirmed: only now the caller admits
//! |                            Chunk, Chunk, Chunk, …    |
//! |<-----------------------------------------------------|
//! | Missing {…}, until whole; Done                       |
//! |----------------------------------------------------->|
//! ```
//!
//! With IKpsk2 instead of IKpsk1 a member would answer before it could detect a wrong secret. A
//! sender without a valid secret gets no answer; without the proof, or with an expired or used-up
//! token, it gets an encrypted refusal. The joining node repeats each message until it is answered.
//! Repeated messages have no further effect: one key counts as one use.
//!
//! A member that the node can't reach may begin with a [`Call`].

mod call;
mod joiner;
mod responder;

#[cfg(test)]
mod tests;

pub use call::Call;
pub use joiner::{JoinConfig, Joiner, JoinerEvent};
pub use responder::{JoinEvent, JoinHandle, JoinRequest, JoinResponder};

use ipnet::Ipv4Net;
pub(super) use responder::split_init;
use serde::{Deserialize, Serialize};

use super::handshake::Capabilities;
use super::registry::JOIN_BIT;
use weft_model::wire::{MAX_LONG, VERSION};
use weft_model::{ClusterId, Generation, NodeId, NodeName};

/// Bytes of a welcome per datagram.
pub const CHUNK: usize = 1000;
/// Most bytes of a welcome.
pub const MAX_WELCOME: usize = MAX_LONG;
/// Most chunks that one message requests.
const BURST: usize = 32;
/// Most bytes of a refusal's reason.
const MAX_REASON: usize = 300;

/// Whether the receiver index of a data datagram belongs to a joining node's session. If so, it
/// goes to [`JoinResponder`].
pub fn is_join_index(index: u32) -> bool {
    index & JOIN_BIT != 0
}

/// A member's answer to a joining node with a valid secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The node may join.
    Accepted,
    /// The token has expired, by the member's clock.
    Expired,
    /// The token has no uses left.
    UsedUp,
    /// Any other reason, as text for people.
    Refused(String),
}

/// Why a node could not join.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinRefusal {
    #[error("this invitation has expired; create a new one with: weft token")]
    Expired,
    #[error(
        "this invitation has no uses left; create a new one with: weft token (for several hosts: \
         weft token --uses N)"
    )]
    UsedUp,
    #[error("the cluster refused: {0}")]
    Refused(String),
    /// The cluster uses addresses that this host needs.
    #[error("{}", in_use_text(users, claimed, free.as_ref()))]
    InUse {
        /// Their user on this host.
        users: String,
        /// The cluster's default network and virtual IPs.
        claimed: [Ipv4Net; 2],
        /// A range without addresses in use on this host.
        free: Option<Ipv4Net>,
    },
}

fn in_use_text(users: &str, [network, vips]: &[Ipv4Net; 2], free: Option<&Ipv4Net>) -> String {
    let range = free.map_or(String::new(), |range| format!(" --range {range}"));
    format!(
        "the cluster's addresses {network} and {vips} are in use on this host: {users}. Change \
         them there and join again, or create the cluster again with free addresses: run weft \
         reset on all its hosts, then weft up{range} on the first"
    )
}

/// Payload of the joining node's first message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinPayload {
    node: NodeId,
    /// Signature over [`claim`] by `node`.
    signature: Vec<u8>,
    name: NodeName,
    generation: Generation,
    capabilities: Capabilities,
    extra: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinAnswer {
    verdict: Verdict,
    capabilities: Capabilities,
    extra: Vec<u8>,
}

/// Messages in a joining node's session, in control frames.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinMessage {
    /// Third message of the handshake: a signature over the handshake's hash. It prevents joining
    /// under another node's identity.
    Ready { signature: Vec<u8> },
    /// Part of the welcome.
    Chunk {
        /// Counted from 0.
        index: u16,
        /// Number of chunks.
        total: u16,
        bytes: Vec<u8>,
    },
    /// Requests chunks that did not arrive.
    Missing { indices: Vec<u16> },
    /// All chunks have arrived.
    Done,
}

pub(super) fn prologue(cluster: &ClusterId) -> Vec<u8> {
    let mut prologue = b"weft join ".to_vec();
    prologue.push(VERSION);
    prologue.extend_from_slice(&cluster.0);
    prologue
}

/// First signature of the joining node: this X25519 key, with this token and for this member, is
/// its own.
fn claim(cluster: &ClusterId, token: &[u8; 16], joiner: &[u8; 32], member: &[u8; 32]) -> Vec<u8> {
    [b"weft join claim 1", &cluster.0[..], token, joiner, member].concat()
}

/// Second signature: over the hash of the complete handshake.
fn ready(hash: &[u8]) -> Vec<u8> {
    [b"weft join ready 1", hash].concat()
}
