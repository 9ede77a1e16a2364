//! Selects DNS queries over UDP by the end of their name.
//!
//! nftables compares bytes only at fixed offsets. So there is one rule for each offset at which a
//! domain can begin. A rule whose offset is beyond the packet ends at its first expression.

use crate::linux::netlink::raw::push;
use crate::linux::nftables::encode::{
    ACCEPT, AT_LEAST, REG, TRANSPORT_HEADER, VALUE, compare, expression, is_equal, nested, numbers,
    payload, verdict,
};

/// Offset of the name: after the headers of UDP and DNS (RFC 1035 §4.1).
const NAME_OFFSET: u16 = 8 + 12;
/// Largest offset that all supported kernels accept.
const MAX_OFFSET: u16 = 255;
/// Bytes of type and class, which follow the name.
const TYPE_AND_CLASS: u16 = 4;
const UDP_LENGTH_OFFSET: u32 = 4;
/// The bit in which a small ASCII letter differs from its capital.
const CASE_BIT: u8 = 0x20;

/// The queries over UDP that are redirected. A domain includes the names below it, and has at most
/// 14 characters. `Only` also selects datagrams that are too long to search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queries {
    All,
    Only(&'static str),
    Except(&'static str),
}

impl Queries {
    /// Returns the rules of a chain that gives these queries the verdict `redirect`.
    pub(super) fn rules(self, redirect: &[u8]) -> Vec<Vec<u8>> {
        let (mut rules, last_condition) = match self {
            Self::All => (Vec::new(), Vec::new()),
            Self::Only(domain) => (domain_rules(domain, redirect), is_too_long(domain)),
            Self::Except(domain) => (domain_rules(domain, &verdict(ACCEPT)), Vec::new()),
        };
        rules.push([&last_condition, redirect].concat());
        rules
    }
}

/// Returns the rules that give the queries for a domain this verdict.
fn domain_rules(domain: &str, verdict: &[u8]) -> Vec<Vec<u8>> {
    let name = wire_name(&domain.to_ascii_uppercase());
    let length = name.len() as u32;

    let mask = name.iter().map(|byte| match byte {
        b'A'..=b'Z' => !CASE_BIT,
        _ => u8::MAX,
    });
    let mask: Vec<u8> = mask.collect();
    let mut to_capitals = numbers(&[(1, REG), (2, REG), (3, length)]);
    push(&mut to_capitals, 4, &nested(VALUE, &mask));
    push(&mut to_capitals, 5, &nested(VALUE, &vec![0; name.len()]));
    let is_domain = [expression("bitwise", &to_capitals), is_equal(&name)].concat();

    let rules = (NAME_OFFSET..=MAX_OFFSET).map(|offset| {
        let bytes = payload(TRANSPORT_HEADER, offset.into(), length, REG);
        [&bytes, &is_domain, verdict].concat()
    });
    rules.collect()
}

/// Matches datagrams in which the domain may begin beyond [`MAX_OFFSET`].
fn is_too_long(domain: &str) -> Vec<u8> {
    let min_length = MAX_OFFSET + 1 + wire_name(domain).len() as u16 + TYPE_AND_CLASS;
    [
        payload(TRANSPORT_HEADER, UDP_LENGTH_OFFSET, 2, REG),
        compare(AT_LEAST, &min_length.to_be_bytes()),
    ]
    .concat()
}

/// Encodes a name with the root's empty label, so that it matches only the end of another name.
fn wire_name(domain: &str) -> Vec<u8> {
    let mut name = Vec::new();
    for label in domain.split('.').chain([""]) {
        name.push(label.len() as u8);
        name.extend(label.bytes());
    }
    name
}
