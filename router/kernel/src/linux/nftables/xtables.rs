//! iptables' extensions (xtables) inside nftables rules.

use crate::firewall::packet::{SYN, TYPE_LOCAL};
use crate::firewall::{Expression, Field, Rule, Verdict};
use crate::linux::netlink::raw::{attribute, be32, bytes_at, push, terminated, text};
use crate::linux::nftables::encode::{expression, nested};

/// Revision, aligned size and offsets of `struct xt_conntrack_mtinfo3`.
const CONNTRACK_REVISION: u32 = 3;
const CONNTRACK_SIZE: usize = 168;
const FIRST_ORIGINAL_PORT: usize = 140;
const MATCH_FLAGS: usize = 146;
const INVERT_FLAGS: usize = 148;
const STATE_MASK: usize = 150;
const LAST_ORIGINAL_PORT: usize = 156;
/// Its flags, `XT_CONNTRACK_*`.
const STATE: u16 = 1;
const ORIGINAL_PORT: u16 = 1 << 9;
const DIRECTION: u16 = 1 << 12;
const STATE_ALIAS: u16 = 1 << 13;

/// Builds `-m conntrack --ctdir REPLY`.
pub(super) fn is_reply() -> Vec<u8> {
    let mut info = [0; CONNTRACK_SIZE];
    for at in [MATCH_FLAGS, INVERT_FLAGS] {
        info[at..at + 2].copy_from_slice(&DIRECTION.to_ne_bytes());
    }

    let mut data = nested(1, &terminated("conntrack"));
    push(&mut data, 2, &CONNTRACK_REVISION.to_be_bytes());
    push(&mut data, 3, &info);
    expression("match", &data)
}

/// Parses a match, and adds it to the rule.
pub(super) fn add_match(rule: &mut Rule, data: &[u8]) {
    let name = attribute(data, 1).map(text).unwrap_or_default();
    let revision = attribute(data, 2).and_then(be32).unwrap_or(0);
    let info = attribute(data, 3).unwrap_or_default();

    let expressions = match (name.as_str(), revision) {
        ("comment", _) => {
            rule.comment = info.split(|byte| *byte == 0).next().map(text);
            return;
        }
        ("limit", _) => Some(vec![Expression::Assumed]),
        ("addrtype", 1) => xt_addrtype(info),
        ("rt", _) => Some(vec![Expression::never()]),
        ("conntrack", CONNTRACK_REVISION) => xt_conntrack(info),
        ("tcp", _) => xt_tcp(info),
        ("udp", _) => xt_port_range(info, 8),
        ("multiport", _) => xt_multiport(info).map(|ports| vec![ports]),
        // `IPSET_INV_MATCH` in `struct xt_set_info`.
        ("set", 1..) if info.get(3).is_some_and(|flags| flags & 1 != 0) => {
            Some(vec![Expression::NotListed])
        }
        _ => None,
    };
    rule.expressions
        .extend(expressions.unwrap_or(vec![Expression::Unknown]));
}

/// Parses `struct xt_addrtype_info_v1`. Returns `None` if it concerns more than the destination.
fn xt_addrtype(info: &[u8]) -> Option<Vec<Expression>> {
    const INVERTED_DESTINATION: u32 = 2;

    let flags = u32::from_ne_bytes(bytes_at(info, 4)?);
    if u16_at(info, 0)? != 0 || flags & !INVERTED_DESTINATION != 0 {
        return None;
    }
    let has_local = u16_at(info, 2)? & 1 << TYPE_LOCAL != 0;
    Some(Expression::destination_types(has_local, flags != 0).into())
}

fn xt_conntrack(info: &[u8]) -> Option<Vec<Expression>> {
    let flags = u16_at(info, MATCH_FLAGS)?;
    let inverted = u16_at(info, INVERT_FLAGS)?;

    let mut expressions = Vec::new();
    if flags & STATE != 0 {
        let states = u16_at(info, STATE_MASK)?;
        expressions.extend(Expression::states(states.into(), inverted & STATE != 0));
    }
    if flags & DIRECTION != 0 {
        expressions.extend(Expression::equals(
            Field::Direction,
            vec![0],
            inverted & DIRECTION != 0,
        ));
    }
    if flags & ORIGINAL_PORT != 0 {
        let ports = (
            u16_at(info, FIRST_ORIGINAL_PORT)?,
            u16_at(info, LAST_ORIGINAL_PORT)?,
        );
        expressions.push(Expression::ports(
            Field::OriginalPort,
            &[ports],
            inverted & ORIGINAL_PORT != 0,
        ));
    }
    if flags & !(STATE | STATE_ALIAS | DIRECTION | ORIGINAL_PORT) != 0 {
        expressions.push(Expression::Unknown);
    }
    Some(expressions)
}

/// Parses `struct xt_tcp`. Returns `None` if it requires a TCP option, or flags that the first
/// packet of a connection does not have.
fn xt_tcp(info: &[u8]) -> Option<Vec<Expression>> {
    let [option, mask, flags] = bytes_at(info, 8)?;
    if option != 0 || SYN & mask != flags {
        return None;
    }
    xt_port_range(info, 11)
}

/// Parses `struct xt_tcp` or `xt_udp`, whose flags for negation are at `inverted_at`. Returns
/// `None` if it negates anything but the destination port.
fn xt_port_range(info: &[u8], inverted_at: usize) -> Option<Vec<Expression>> {
    const INVERTED_DESTINATION: u8 = 2;

    let inverted = *info.get(inverted_at)?;
    let source = (u16_at(info, 0)?, u16_at(info, 2)?);
    if inverted & !INVERTED_DESTINATION != 0 {
        return None;
    }

    let destination = (u16_at(info, 4)?, u16_at(info, 6)?);
    let ports = Expression::ports(Field::Port, &[destination], inverted != 0);
    let of_source = (source != (0, u16::MAX)).then_some(Expression::Unknown);
    Some([ports].into_iter().chain(of_source).collect())
}

/// Parses `struct xt_multiport_v1`. Returns `None` if it concerns source ports.
fn xt_multiport(info: &[u8]) -> Option<Expression> {
    if *info.first()? != 1 {
        return None;
    }

    let count = usize::from(*info.get(1)?);
    // A flag for each port: whether it begins a range that the next port ends.
    let begins_range = info.get(32..47)?;
    let mut ports: Vec<(u16, u16)> = Vec::new();
    for at in 0..count.min(begins_range.len()) {
        let port = u16_at(info, 2 + 2 * at)?;
        match ports.last_mut() {
            Some((_, end)) if begins_range[at - 1] != 0 => *end = port,
            _ => ports.push((port, port)),
        }
    }
    Some(Expression::ports(Field::Port, &ports, *info.get(47)? != 0))
}

fn u16_at(info: &[u8], offset: usize) -> Option<u16> {
    bytes_at(info, offset).map(u16::from_ne_bytes)
}

pub(super) fn xt_target(data: &[u8]) -> Option<Expression> {
    match attribute(data, 1).map(text)?.as_str() {
        "REJECT" | "DROP" => Some(Expression::Verdict(Verdict::Drop)),
        "MASQUERADE" | "SNAT" => Some(Expression::Verdict(Verdict::SourceNat)),
        "NFQUEUE" => Some(Expression::Verdict(Verdict::Unknown)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tcp_flags_of_a_first_packet_match() {
        // No condition, `--syn`, `--tcp-flags ALL NONE` and `--tcp-flags SYN,FIN SYN,FIN`.
        for (mask, flags, matches) in [
            (0, 0, true),
            (0x17, 2, true),
            (0x3f, 0, false),
            (3, 3, false),
        ] {
            let info = [0, 0, 255, 255, 0, 0, 255, 255, 0, mask, flags, 0];
            assert_eq!(xt_tcp(&info).is_some(), matches, "{mask} {flags}");
        }
    }
}
