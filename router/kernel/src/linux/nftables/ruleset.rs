//! Parses other programs' nftables rules for [`crate::firewall`].

use std::collections::BTreeMap;
use std::io;

use crate::firewall::{Chains, Comparison, Element, Expression, Field, MAX_LIST, Rule, Verdict};
use crate::linux::netlink::nfnetlink::{self, TableFamily};
use crate::linux::netlink::raw::{attribute, attributes, be32, text};
use crate::linux::nftables::encode::{NETWORK_HEADER, TRANSPORT_HEADER};
use crate::linux::nftables::xtables;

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
const NFT_NAT_SNAT: u32 = 0;

/// `NFT_FIB_RESULT_ADDRTYPE` and `NFTA_FIB_F_DADDR`.
const FIB_TYPE: u32 = 3;
const FIB_DESTINATION: u32 = 2;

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
    let mut requested = BTreeMap::new();
    for (set, field) in rules.flat_map(|rule| relevant_sets(&rule.expressions)) {
        *requested.entry(set).or_insert(true) &= matches!(field, Field::Header { .. });
    }
    if !requested.is_empty() {
        found.inexact = nfnetlink::changing_sets(family, table)?;
    }

    for (set, is_of_addresses) in requested {
        // The kernel needs a second to list 100,000 prefixes.
        // A range has two elements, and a set of ranges begins with an end.
        let max = if is_of_addresses {
            2 * MAX_LIST + 1
        } else {
            usize::MAX
        };
        let Some(answers) = nfnetlink::list_elements_up_to(family, table, &set, max)? else {
            found.inexact.insert(set);
            continue;
        };

        let mut elements: Vec<_> = nfnetlink::each_element(&answers)
            .filter_map(element)
            .collect();
        // A catch-all element has no key.
        if elements.len() < nfnetlink::each_element(&answers).count() {
            found.inexact.insert(set.clone());
        }
        elements.sort();
        found.sets.insert(set, elements);
    }
    Ok(found)
}

/// Returns the sets that rules look up with a known packet property.
fn relevant_sets(expressions: &[Expression]) -> impl Iterator<Item = (String, Field)> + '_ {
    expressions
        .iter()
        .enumerate()
        .filter_map(|(at, expression)| {
            let Expression::LookUp { register, set, .. } = expression else {
                return None;
            };
            let loaded =
                expressions[..at]
                    .iter()
                    .rev()
                    .find_map(|expression| match expression {
                        Expression::Load { to, field } if to == register => Some(*field),
                        _ => None,
                    })?;
            let is_relevant = match loaded {
                Field::Header {
                    length: 1 | 4 | 16, ..
                } => true,
                Field::Header { .. } | Field::Unknown => false,
                _ => true,
            };
            is_relevant.then(|| (set.clone(), loaded))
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
    let mut rule = Rule {
        handle: nfnetlink::handle_of(attributes_of_rule)?,
        comment: nfnetlink::comment_of(attributes_of_rule),
        expressions: Vec::new(),
    };

    let mut has_both_ports = false;
    for (_, expression) in attributes(list) {
        let name = attribute(expression, NFTA_EXPR_NAME)
            .map(text)
            .unwrap_or_default();
        let data = attribute(expression, NFTA_EXPR_DATA).unwrap_or_default();
        match name.as_str() {
            "match" => xtables::add_match(&mut rule, data),
            name => rule.expressions.extend(parse_expression(name, data)),
        }

        // One comparison covers source and destination port, as in ufw's rule for DHCP.
        if has_both_ports
            && let Some(Expression::Compare {
                is: Comparison::Equal,
                value,
                ..
            }) = rule.expressions.last()
            && let [_, _, high, low] = value[..]
        {
            let port = u16::from_be_bytes([high, low]);
            rule.expressions
                .push(Expression::ports(Field::Port, &[(port, port)], false));
        }
        has_both_ports = name == "payload"
            && [2, 3, 4].map(|kind| number(data, kind)) == [TRANSPORT_HEADER, 0, 4].map(Some);
    }
    Some(rule)
}

/// Parses an expression. Returns `None` if it only counts, logs or modifies the packet.
fn parse_expression(name: &str, data: &[u8]) -> Option<Expression> {
    match name {
        // The flag stands for `limit rate over`.
        "limit" if number(data, 5).unwrap_or(0) == 0 => Some(Expression::Assumed),
        "counter" | "log" | "notrack" | "last" => None,
        "immediate" => decision(data),
        "reject" => Some(Expression::Verdict(Verdict::Drop)),
        "masq" => Some(Expression::Verdict(Verdict::SourceNat)),
        "nat" if number(data, 1) == Some(NFT_NAT_SNAT) => {
            Some(Expression::Verdict(Verdict::SourceNat))
        }
        "queue" => Some(Expression::Verdict(Verdict::Unknown)),
        "meta" | "ct" | "payload" => load(name, data),
        "fib" => address_type(data).or(Some(Expression::Unknown)),
        "bitwise" => mask(data).or(Some(Expression::Unknown)),
        "cmp" => compare(data).or(Some(Expression::Unknown)),
        "range" => range(data).or(Some(Expression::Unknown)),
        "lookup" => look_up(data).or(Some(Expression::Unknown)),
        "target" => xtables::xt_target(data),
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
        1 => Some(Verdict::Accept),
        // Stolen or queued.
        2 | 3 => Some(Verdict::Unknown),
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
            4 => Field::InIndex,
            6 => Field::In,
            7 => Field::Out,
            15 => Field::Version,
            16 => Field::Protocol,
            _ => Field::Unknown,
        },
        "ct" => match number(data, 2)? {
            0 => Field::State,
            1 => Field::Direction,
            2 => Field::Status,
            12 if attribute(data, 3) == Some(&[0]) => Field::OriginalPort,
            _ => Field::Unknown,
        },
        _ => match (number(data, 2)?, number(data, 3)?, number(data, 4)?) {
            (NETWORK_HEADER, offset, length) => Field::Header { offset, length },
            (TRANSPORT_HEADER, 2, 2) => Field::Port,
            (TRANSPORT_HEADER, 13, 1) => Field::TcpFlags,
            _ => Field::Unknown,
        },
    };

    let to = register(data, 1)?;
    Some(Expression::Load { to, field })
}

fn address_type(data: &[u8]) -> Option<Expression> {
    let to = register(data, 1)?;
    let field = Field::DestinationType;
    let is_type = (number(data, 2)?, number(data, 3)?) == (FIB_TYPE, FIB_DESTINATION);
    is_type.then_some(Expression::Load { to, field })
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
