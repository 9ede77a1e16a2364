//! Evaluates the host's own firewall rules for weft's packets: those of nftables, and of iptables,
//! firewalld, ufw and Docker. Pure.
//!
//! The first packet of a connection passes every base chain, so each chain is evaluated on its own:
//! an accept in one does not end the evaluation of the next. Only some properties of the packet are
//! known, such as its output device.
//!
//! The kernel itself applies the rules for incoming traffic to published ports
//! (`filter/first_packet.rs`), so here they are evaluated only for reports and exceptions. For
//! forwarded traffic, Docker's bridge is the reference: a client that can't reach a port there must
//! not reach weft's.

pub(crate) mod access;
pub(crate) mod advice;
pub(crate) mod bridges;
mod bypassed;
pub(crate) mod diagnosis;
mod evaluate;
mod matching;
pub(crate) mod needs;
pub(crate) mod openings;
pub(crate) mod packet;
mod possible;
pub(crate) mod published;
pub(crate) mod ranges;
pub(crate) mod saved;
mod shared_chains;
pub(crate) mod table;

use std::collections::{BTreeMap, BTreeSet};

use self::packet::Packet;
use self::ranges::{Ranges, aligned, host_bits};
use self::table::Base;

/// Comment that marks weft's own rules in other programs' chains.
pub(crate) const RULE_COMMENT: &str = "weft";
/// Most ranges of addresses that weft reads from one list of clients.
pub(crate) const MAX_LIST: usize = 1024;
/// Bytes of a device name in a register.
const IFNAMSIZ: usize = 16;
/// The first register of four bytes.
const REGISTER: u32 = 8;

/// The chains of one table, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Chains {
    pub(crate) chains: BTreeMap<String, Vec<Rule>>,
    /// Sorted elements of the sets and maps that rules look up with a known value.
    pub(crate) sets: BTreeMap<String, Vec<Element>>,
    /// Sets whose elements can differ from `sets`: they are too long, they change without a
    /// transaction, or they have a catch-all element.
    pub(crate) inexact: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// In iptables-legacy, the rule's number in its chain.
    pub(crate) handle: u64,
    pub(crate) comment: Option<String>,
    pub(crate) expressions: Vec<Expression>,
}

/// An element of a set or map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Element {
    pub(crate) key: Vec<u8>,
    /// Whether this is the first value after a range.
    pub(crate) is_end: bool,
    pub(crate) verdict: Option<Verdict>,
}

/// An expression of a rule, as far as it affects the verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expression {
    Load {
        to: u32,
        field: Field,
    },
    Mask {
        from: u32,
        to: u32,
        mask: Vec<u8>,
        xor: Vec<u8>,
    },
    Compare {
        register: u32,
        is: Comparison,
        value: Vec<u8>,
    },
    Range {
        register: u32,
        is_negated: bool,
        from: Vec<u8>,
        to: Vec<u8>,
    },
    LookUp {
        register: u32,
        set: String,
        is_negated: bool,
        /// Whether this is a verdict map: the element determines the verdict.
        is_verdict_map: bool,
    },
    /// Matches if the field has one of these values, which are aligned to the left.
    Among {
        field: Field,
        values: Ranges,
        is_negated: bool,
    },
    /// Matches the packets outside a list that weft can't read, such as an ipset.
    NotListed,
    /// An unknown condition that most packets meet, such as a rate limit.
    Assumed,
    Verdict(Verdict),
    /// An unknown expression, which may or may not match.
    Unknown,
}

impl Expression {
    /// Matches no ordinary packet, like a condition on a routing header.
    pub(crate) fn never() -> Self {
        Self::Among {
            field: Field::Version,
            values: Ranges::default(),
            is_negated: false,
        }
    }

    /// Matches iptables' `--dst-type`. `has_local`: the types include `LOCAL`. Only packets to the
    /// host's own addresses have a known type.
    pub(crate) fn destination_types(has_local: bool, is_negated: bool) -> [Self; 2] {
        let local = packet::TYPE_LOCAL.to_ne_bytes().to_vec();
        Self::equals(Field::DestinationType, local, has_local == is_negated)
    }

    /// Matches inclusive ranges of ports.
    pub(crate) fn ports(field: Field, ports: &[(u16, u16)], is_negated: bool) -> Self {
        let ranges = ports.iter().map(|(first, last)| {
            (
                aligned(&first.to_be_bytes()),
                aligned(&last.to_be_bytes()) | host_bits(16),
            )
        });
        Self::Among {
            field,
            values: ranges.collect(),
            is_negated,
        }
    }

    pub(crate) fn equals(field: Field, value: Vec<u8>, is_negated: bool) -> [Self; 2] {
        let is = if is_negated {
            Comparison::Unequal
        } else {
            Comparison::Equal
        };
        [
            Self::Load {
                to: REGISTER,
                field,
            },
            Self::Compare {
                register: REGISTER,
                is,
                value,
            },
        ]
    }

    /// Matches any of these bits of iptables' `--ctstate`.
    pub(crate) fn states(bits: u32, is_negated: bool) -> [Self; 3] {
        let [load, compare] = Self::equals(Field::IptablesState, vec![0; 4], !is_negated);
        let mask = Self::Mask {
            from: REGISTER,
            to: REGISTER,
            mask: bits.to_ne_bytes().to_vec(),
            xor: vec![0; 4],
        };
        [load, mask, compare]
    }
}

/// Packet properties that may be known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    /// Name of the input device.
    In,
    InIndex,
    /// Name of the output device.
    Out,
    /// `NFPROTO_IPV4` or `NFPROTO_IPV6`.
    Version,
    /// Bytes of the IP header, whose meaning depends on the IP version.
    Header {
        offset: u32,
        length: u32,
    },
    Source,
    Destination,
    /// `RTN_LOCAL` or another type of the destination address.
    DestinationType,
    Protocol,
    Port,
    /// Destination port before any translation.
    OriginalPort,
    TcpFlags,
    /// Connection tracking state.
    State,
    /// The same with a bit for translated connections.
    IptablesState,
    Status,
    Direction,
    #[default]
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    Unequal,
    Less,
    AtMost,
    More,
    AtLeast,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Accept,
    /// The verdict of a program to which the packet is queued, or of a map that was not read.
    Unknown,
    /// Includes packets that are rejected.
    Drop,
    /// Translates the source address, and accepts the packet.
    SourceNat,
    Jump(String),
    Goto(String),
    Return,
}

impl Verdict {
    /// Returns the chain in which the packet continues.
    fn target(&self) -> Option<&str> {
        match self {
            Verdict::Jump(chain) | Verdict::Goto(chain) => Some(chain),
            _ => None,
        }
    }
}

/// Returns a device name as a register holds it.
fn padded_name(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(IFNAMSIZ, 0);
    bytes
}

#[cfg(test)]
mod tests;
