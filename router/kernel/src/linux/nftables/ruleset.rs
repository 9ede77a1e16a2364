//! Parses other programs' nftables rules for [`crate::firewall`].

use std::collections::BTreeSet;
use std::io;

use crate::firewall::{Chains, Comparison, Element, Expression, Field, Rule, Verdict};
use crate::linux::netlink::nfnetlink::{self, TableFamily};
use crate::linux::netlink::raw::{attribute, attributes, be32, bytes_at, text};

const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_DATA_VALUE: u16 = 1;
const NFTA_DATA_VERDICT: u16 = 2;
const NFTA_VERDICT_CODE: u16 = 1;
const NFTA_VERDICT_CHAIN: u16 = 2;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_SET_ELEM_DATA: u16 = 2;
const NFTA_SET_ELEM_FLAGS: u16 = 3;
const NFT_SET_ELEM_INTERVAL_END: u32 = 1;
const NFT_REG_VERDICT: u32 = 0;
const TRANSPORT_HEADER: u32 = 2;
/// Offset and length of the destination port in TCP and UDP headers.
const DESTINATION_PORT: (u32, u32) = (2, 2);

/// Reads all chains of a table, and those sets and maps that may be looked up with a known value.
pub(crate) fn read(family: TableFamily, table: &str) -> io::Result<Chains> {
    let mut found = Chains::default();
    for message in nfnetlink::list_rules(family, table, None)? {
        let attributes = message.body.get(nfnetlink::HEADER..).unwrap_or_default();
        if let (Some(chain), Some(rule)) =
            (attribute(attributes, NFTA_RULE_CHAIN), rule(attributes))
        {
            found.chains.entry(text(chain)).or_default().push(rule);
        }
    }

    let rules = found.chains.values().flatten();
    let requested: BTreeSet<String> = rules
        .flat_map(|rule| relevant_sets(&rule.expressions))
        .collect();
    for set in requested {
        let answers = nfnetlink::list_elements(family, table, &set)?;
        let elements = nfnetlink::each_element(&answers)
            .filter_map(element)
            .collect();
        found.sets.insert(set, elements);
    }
    Ok(found)
}

/// Returns the sets that rules look up with a known packet property. Others, such as sets of
/// addresses, may be long and are not read.
fn relevant_sets(expressions: &[Expression]) -> impl Iterator<Item = String> + '_ {
    expressions
        .iter()
        .enumerate()
        .filter_map(|(at, expression)| {
            let Expression::LookUp { register, set, .. } = expression else {
                return None;
            };
            let loaded = expressions[..at]
                .iter()
                .rev()
                .find_map(|expression| match expression {
                    Expression::Load { to, field } if to == register => Some(*field),
                    _ => None,
                });
            (loaded? != Field::Unknown).then(|| set.clone())
        })
}

fn element(attributes: &[u8]) -> Option<Element> {
    let key = attribute(attribute(attributes, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE)?;
    let flags = attribute(attributes, NFTA_SET_ELEM_FLAGS).and_then(be32);
    Some(Element {
        key: key.to_vec(),
        is_end: flags.unwrap_or(0) & NFT_SET_ELEM_INTERVAL_END != 0,
        verdict: attribute(attributes, NFTA_SET_ELEM_DATA).and_then(verdict),
    })
}

fn rule(attributes_of_rule: &[u8]) -> Option<Rule> {
    let list = attribute(attributes_of_rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default();
    Some(Rule {
        handle: nfnetlink::handle_of(attributes_of_rule)?,
        comment: nfnetlink::comment_of(attributes_of_rule),
        expressions: attributes(list)
            .filter_map(|(_, expression)| parse_expression(expression))
            .collect(),
    })
}

/// Parses an expression. Returns `None` if it only counts, logs or modifies the packet.
fn parse_expression(expression: &[u8]) -> Option<Expression> {
    let name = attribute(expression, NFTA_EXPR_NAME)
        .map(text)
        .unwrap_or_default();
    let data = attribute(expression, NFTA_EXPR_DATA).unwrap_or_default();

    match name.as_str() {
        "counter" | "log" | "notrack" | "last" => None,
        "immediate" => decision(data),
        "reject" => Some(Expression::Verdict(Verdict::Drop)),
        "queue" => Some(Expression::Verdict(Verdict::Accept)),
        "meta" | "ct" | "payload" => load(&name, data),
        "bitwise" => mask(data).or(Some(Expression::Unknown)),
        "cmp" => compare(data).or(Some(Expression::Unknown)),
        "range" => range(data).or(Some(Expression::Unknown)),
        "lookup" => look_up(data).or(Some(Expression::Unknown)),
        "match" => xt_match(data),
        "target" => xt_target(data),
        _ => Some(Expression::Unknown),
    }
}

fn number(data: &[u8], kind: u16) -> Option<u32> {
    attribute(data, kind).and_then(be32)
}

/// Normalises register numbers: 1 to 4 are registers of 16 bytes, and numbers from 8 on are their
/// 4-byte words.
fn register(data: &[u8], kind: u16) -> Option<u32> {
    let number = number(data, kind)?;
    Some(match number {
        1..=4 => 8 + (number - 1) * 4,
        other => other,
    })
}

fn value(data: &[u8], kind: u16) -> Option<Vec<u8>> {
    Some(attribute(attribute(data, kind)?, NFTA_DATA_VALUE)?.to_vec())
}

fn decision(data: &[u8]) -> Option<Expression> {
    if number(data, 1)? != NFT_REG_VERDICT {
        return None;
    }
    verdict(attribute(data, 2)?).map(Expression::Verdict)
}

fn verdict(data: &[u8]) -> Option<Verdict> {
    let verdict = attribute(data, NFTA_DATA_VERDICT)?;
    let chain = attribute(verdict, NFTA_VERDICT_CHAIN).map(text);
    match number(verdict, NFTA_VERDICT_CODE)?.cast_signed() {
        0 => Some(Verdict::Drop),
        // Accepted, stolen or queued.
        1..=3 => Some(Verdict::Accept),
        -3 => chain.map(Verdict::Jump),
        -4 => chain.map(Verdict::Goto),
        -5 => Some(Verdict::Return),
        // NFT_CONTINUE: the next rule follows.
        _ => None,
    }
}

/// Parses an expression that loads a packet property. Returns `None` if it modifies the packet
/// instead.
fn load(name: &str, data: &[u8]) -> Option<Expression> {
    let field = match name {
        "meta" => match number(data, 2)? {
            6 => Field::In,
            7 => Field::Out,
            15 => Field::Version,
            16 => Field::Protocol,
            _ => Field::Unknown,
        },
        "ct" => match number(data, 2)? {
            0 => Field::State,
            2 => Field::Status,
            _ => Field::Unknown,
        },
        _ => {
            let position = (number(data, 3)?, number(data, 4)?);
            let is_port = number(data, 2)? == TRANSPORT_HEADER && position == DESTINATION_PORT;
            if is_port { Field::Port } else { Field::Unknown }
        }
    };

    let to = register(data, 1)?;
    Some(Expression::Load { to, field })
}

fn mask(data: &[u8]) -> Option<Expression> {
    let is_shift = number(data, 6).is_some_and(|operation| operation != 0);
    if is_shift {
        return None;
    }

    Some(Expression::Mask {
        from: register(data, 1)?,
        to: register(data, 2)?,
        mask: value(data, 4)?,
        xor: value(data, 5)?,
    })
}

fn compare(data: &[u8]) -> Option<Expression> {
    let is = match number(data, 2)? {
        0 => Comparison::Equal,
        1 => Comparison::Unequal,
        2 => Comparison::Less,
        3 => Comparison::AtMost,
        4 => Comparison::More,
        5 => Comparison::AtLeast,
        _ => return None,
    };
    Some(Expression::Compare {
        register: register(data, 1)?,
        is,
        value: value(data, 3)?,
    })
}

fn range(data: &[u8]) -> Option<Expression> {
    Some(Expression::Range {
        register: register(data, 1)?,
        is_negated: number(data, 2)? == 1,
        from: value(data, 3)?,
        to: value(data, 4)?,
    })
}

fn look_up(data: &[u8]) -> Option<Expression> {
    Some(Expression::LookUp {
        register: register(data, 2)?,
        set: attribute(data, 1).map(text)?,
        is_negated: number(data, 5).is_some_and(|flags| flags & 1 != 0),
        is_verdict_map: number(data, 3) == Some(NFT_REG_VERDICT),
    })
}

/// Parses iptables' extensions (xtables). Those for ports are supported: `struct xt_tcp`, `xt_udp`
/// and `xt_multiport_v1`.
fn xt_match(data: &[u8]) -> Option<Expression> {
    let info = attribute(data, 3).unwrap_or_default();
    let expression = match attribute(data, 1).map(text)?.as_str() {
        "comment" => return None,
        "tcp" => xt_tcp(info),
        "udp" => xt_port_range(info, 8),
        "multiport" => xt_multiport(info),
        _ => None,
    };
    Some(expression.unwrap_or(Expression::Unknown))
}

/// Parses `struct xt_tcp`. Returns `None` if it requires a TCP option, or flags that the first
/// packet of a connection does not have.
fn xt_tcp(info: &[u8]) -> Option<Expression> {
    const SYN: u8 = 2;

    let [option, mask, flags] = bytes_at(info, 8)?;
    if option != 0 || SYN & mask != flags {
        return None;
    }
    xt_port_range(info, 11)
}

/// Parses `struct xt_tcp` or `xt_udp`, whose flags for negation are at `inverted_at`. Returns
/// `None` if it restricts the source port or is negated.
fn xt_port_range(info: &[u8], inverted_at: usize) -> Option<Expression> {
    let source = (port_at(info, 0)?, port_at(info, 2)?);
    if source != (0, u16::MAX) || *info.get(inverted_at)? != 0 {
        return None;
    }

    let destination = (port_at(info, 4)?, port_at(info, 6)?);
    Some(Expression::Ports(vec![destination]))
}

/// Parses `struct xt_multiport_v1`. Returns `None` if it concerns source ports or is negated.
fn xt_multiport(info: &[u8]) -> Option<Expression> {
    if *info.first()? != 1 || *info.get(47)? != 0 {
        return None;
    }

    let count = usize::from(*info.get(1)?);
    // A flag for each port: whether it begins a range that the next port ends.
    let begins_range = info.get(32..47)?;
    let mut ports: Vec<(u16, u16)> = Vec::new();
    for at in 0..count.min(begins_range.len()) {
        let port = port_at(info, 2 + 2 * at)?;
        match ports.last_mut() {
            Some((_, end)) if begins_range[at - 1] != 0 => *end = port,
            _ => ports.push((port, port)),
        }
    }
    Some(Expression::Ports(ports))
}

fn port_at(info: &[u8], offset: usize) -> Option<u16> {
    bytes_at(info, offset).map(u16::from_ne_bytes)
}

fn xt_target(data: &[u8]) -> Option<Expression> {
    match attribute(data, 1).map(text)?.as_str() {
        "REJECT" | "DROP" => Some(Expression::Verdict(Verdict::Drop)),
        "NFQUEUE" => Some(Expression::Verdict(Verdict::Accept)),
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
