//! Errors of the roster.

use weft_model::NodeId;

/// Why a roster record was refused. The roster is unchanged, except that it remembers a fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RosterError {
    /// The record is malformed, or its signature is wrong.
    #[error("not a roster record, or its signature is wrong")]
    Bad,
    /// The record is not the founding record of this cluster.
    #[error("not the founding record of this cluster")]
    NotFounding,
    /// Earlier records of the issuer, or its admission, are missing.
    #[error("earlier roster records are missing")]
    Gap,
    /// The issuer signed two different records with the same index.
    #[error(
        "{issuer} signed two different roster records with number {index}: its key is in use in \
         two places"
    )]
    Forked { issuer: NodeId, index: u32 },
    /// The record admits a known node with other keys.
    #[error("{issuer} admits {subject} with other keys than it has")]
    OtherKeys { issuer: NodeId, subject: NodeId },
    /// The issuer admitted too many nodes within an hour, or has too many records. It may try again
    /// later.
    #[error("{0} has admitted too many nodes; try again in an hour")]
    TooMany(NodeId),
    #[error("this host has signed as many roster records as a host may; use another host")]
    Full,
    #[error(
        "this host was restored from a backup and is not up to date yet, so this could divide the \
         cluster; try again in a minute, and see: weft status. If all others are lost: weft token \
         --force"
    )]
    Restored,
    /// This node lacks the right, or is no member.
    #[error("this node has no right to do that")]
    NoRight,
    /// The subject is no member.
    #[error("{0} is no member")]
    NoMember(NodeId),
}
