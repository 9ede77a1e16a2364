//! Counts dropped datagrams by reason. Nothing is logged per datagram, because an attacker could
//! flood the log.

use std::collections::BTreeMap;

/// Why a datagram or its content was dropped. The session's state did not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DropReason {
    /// Too short, too long, of another version or of an unknown type.
    Malformed,
    /// mac1 is wrong: the sender does not have the cluster's secret.
    NoSecret,
    /// The sender exceeded its rate of handshakes.
    TooMany,
    /// The sender must repeat the handshake with a cookie.
    CookieAsked,
    /// The handshake can't be decrypted or decoded.
    BadHandshake,
    /// The sender is no member, or not the node that it claims to be.
    NotAMember,
    /// The sender's version is too old for the cluster.
    TooOld,
    /// The handshake is a replay, or older than the last one.
    Stale,
    /// The handshake has waited too long on this host.
    Overdue,
    /// Both sides started a handshake, and this node's goes first.
    Yielded,
    /// No session or handshake has this index.
    UnknownSession,
    /// Decryption failed.
    Forged,
    /// The counter was received before, or is too old to tell.
    Replayed,
    /// This version does not know the kind of frame.
    UnknownKind,
    /// The body does not match the kind of frame.
    BadFrame,
    Full,
    /// This node can't reach the recipient of a relayed datagram, or does not relay.
    NotRelayed,
    /// An own message is too long.
    Oversized,
    /// An own message was dropped from a full queue, or has no path.
    Unsendable,
}

/// Counters per reason.
#[derive(Clone, Debug, Default)]
pub struct Drops(BTreeMap<DropReason, u64>);

impl Drops {
    pub fn count(&mut self, reason: DropReason) {
        *self.0.entry(reason).or_default() += 1;
    }

    pub fn of(&self, reason: DropReason) -> u64 {
        self.0.get(&reason).copied().unwrap_or_default()
    }

    /// All reasons with a count above zero.
    pub fn iter(&self) -> impl Iterator<Item = (DropReason, u64)> + '_ {
        self.0.iter().map(|(reason, count)| (*reason, *count))
    }
}
