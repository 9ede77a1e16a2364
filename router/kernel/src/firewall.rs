//! Evaluates the host's own firewall rules for weft's packets: those of nftables, and of iptables,
//! firewalld, ufw and Docker. Pure.
//!
//! The first packet of a connection passes every base chain, so each chain is evaluated on its own:
//! an accept in one does not end the evaluation of the next. Only some properties of the packet are
//! known, such as its output device. A rule that may match only some of weft's packets is an
//! administrator's deliberate restriction and is left alone. Only a rule or policy that drops all
//! of them is a problem.

pub(crate) mod saved;

use std::collections::{BTreeMap, BTreeSet};

use weft_model::layout::HOST_VETH;

/// Comment that marks weft's own rules in other programs' chains.
pub(crate) const RULE_COMMENT: &str = "weft";
/// Maximum depth of jumps, as in the kernel.
const MAX_DEPTH: usize = 16;
/// Bytes of a device name in a register.
const IFNAMSIZ: usize = 16;
/// `NF_CT_STATE_BIT(IP_CT_NEW)`.
const CT_STATE_NEW: u32 = 8;
/// `IPS_DST_NAT`.
const IPS_DST_NAT: u32 = 0x20;

/// The chains of one table, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chains {
    pub(crate) chains: BTreeMap<String, Vec<Rule>>,
    /// Elements of the sets and maps that rules look up with a known value.
    pub(crate) sets: BTreeMap<String, Vec<Element>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) handle: u64,
    pub(crate) comment: Option<String>,
    pub(crate) expressions: Vec<Expression>,
}

impl Rule {
    pub(crate) fn is_ours(&self) -> bool {
        self.comment.as_deref() == Some(RULE_COMMENT)
    }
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
    /// Matches if the destination port is in one of these inclusive ranges.
    Ports(Vec<(u16, u16)>),
    Verdict(Verdict),
    /// An unknown expression, which may or may not match.
    Unknown,
}

/// Packet properties that may be known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    /// Name of the input device.
    In,
    /// Name of the output device.
    Out,
    /// `NFPROTO_IPV4` or `NFPROTO_IPV6`.
    Version,
    Protocol,
    Port,
    /// Connection tracking state.
    State,
    Status,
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
    /// Includes packets that are queued to a program, which decides about them.
    Accept,
    /// Includes packets that are rejected.
    Drop,
    Jump(String),
    Goto(String),
    Return,
}

/// The known properties of a connection's first packet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Packet {
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
    pub(crate) is_v6: bool,
    /// Transport protocol and destination port.
    pub(crate) port: Option<(u8, u16)>,
    /// Whether the packet was translated (DNAT), as for published ports.
    pub(crate) is_translated: bool,
}

impl Packet {
    /// Returns the packets that weft needs the host to forward: from containers to each uplink, and
    /// from each uplink to published ports.
    pub(crate) fn forwarded(uplinks: &BTreeSet<String>, is_v6: bool) -> Vec<Self> {
        let mut uplinks: Vec<_> = uplinks.iter().cloned().map(Some).collect();
        if uplinks.is_empty() {
            uplinks.push(None);
        }

        let mut packets = Vec::new();
        for uplink in uplinks {
            let out = Self {
                from: Some(HOST_VETH.to_owned()),
                to: uplink.clone(),
                is_v6,
                ..Self::default()
            };
            let published = Self {
                from: uplink,
                to: Some(HOST_VETH.to_owned()),
                is_v6,
                is_translated: true,
                ..Self::default()
            };
            packets.extend([out, published]);
        }
        packets
    }

    fn value(&self, field: Field) -> Option<Vec<u8>> {
        match field {
            Field::In => self.from.as_deref().map(padded_name),
            Field::Out => self.to.as_deref().map(padded_name),
            Field::Version => Some(vec![if self.is_v6 { 10 } else { 2 }]),
            Field::Protocol => self.port.map(|(protocol, _)| vec![protocol]),
            Field::Port => self.port.map(|(_, port)| port.to_be_bytes().to_vec()),
            Field::State => Some(CT_STATE_NEW.to_ne_bytes().to_vec()),
            Field::Status => {
                let status = if self.is_translated { IPS_DST_NAT } else { 0 };
                Some(status.to_ne_bytes().to_vec())
            }
            Field::Unknown => None,
        }
    }

    /// Whether a match on this value singles out weft's packets.
    fn is_identified_by(&self, field: Field, value: &[u8]) -> bool {
        match field {
            Field::In | Field::Out => value.starts_with(HOST_VETH.as_bytes()),
            Field::Port => true,
            _ => false,
        }
    }
}

/// Returns a device name as a register holds it.
fn padded_name(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(IFNAMSIZ, 0);
    bytes
}

/// Result of evaluating a chain for a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Accepted {
        /// Whether the rule matches weft's packets specifically.
        is_specific: bool,
    },
    Dropped(Position),
    /// Returned to the calling chain, or reached the policy.
    Returned,
}

impl Outcome {
    /// Returns the result for all packets, if `self` is the result for those that had not returned
    /// earlier.
    fn after_returns(self) -> Self {
        match self {
            // An explicit accept for some of weft's packets shows that the others were considered,
            // too.
            Outcome::Accepted { is_specific: true } => self,
            _ => Outcome::Returned,
        }
    }
}

/// The point in a table where all packets of a kind are dropped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) chain: String,
    /// Handle of the rule that drops them. `None` for the chain's policy.
    pub(crate) rule: Option<u64>,
    /// Whether the rule matches weft's packets specifically, by device or port.
    pub(crate) is_specific: bool,
}

/// The verdict of a matching rule.
struct RuleResult {
    verdict: Verdict,
    /// Whether the rule matches all packets of the kind.
    matches_all: bool,
    /// Whether the rule matches weft's packets specifically.
    is_specific: bool,
}

/// Contents of a register.
#[derive(Clone)]
struct Register {
    field: Field,
    value: Option<Vec<u8>>,
}

/// The registers that a rule has written so far.
#[derive(Default)]
struct Registers(BTreeMap<u32, Register>);

impl Registers {
    fn get(&self, number: u32) -> Register {
        self.0.get(&number).cloned().unwrap_or(Register {
            field: Field::Unknown,
            value: None,
        })
    }

    fn set(&mut self, number: u32, field: Field, value: Option<Vec<u8>>) {
        self.0.insert(number, Register { field, value });
    }
}

impl Chains {
    /// Returns where a base chain drops all of these packets. `None` if some may pass, or if
    /// another rule explicitly accepts them. `drops` is the chain's policy. `include_ours` includes
    /// weft's own rules.
    pub(crate) fn drops_all(
        &self,
        base: &str,
        drops: bool,
        packet: &Packet,
        include_ours: bool,
    ) -> Option<Position> {
        match self.evaluate_chain(base, packet, include_ours, 0) {
            Outcome::Accepted { .. } => None,
            Outcome::Dropped(position) => Some(position),
            Outcome::Returned => drops.then(|| Position {
                chain: base.to_owned(),
                rule: None,
                is_specific: false,
            }),
        }
    }

    fn evaluate_chain(
        &self,
        chain: &str,
        packet: &Packet,
        include_ours: bool,
        depth: usize,
    ) -> Outcome {
        if depth > MAX_DEPTH {
            return Outcome::Returned;
        }

        let mut some_returned = false;
        let rules = self.chains.get(chain).into_iter().flatten();
        for rule in rules.filter(|rule| include_ours || !rule.is_ours()) {
            let Some(RuleResult {
                verdict,
                matches_all,
                is_specific,
            }) = self.evaluate_rule(rule, packet)
            else {
                continue;
            };

            let end = match verdict {
                Verdict::Accept if matches_all || is_specific => Outcome::Accepted { is_specific },
                // A return from a base chain ends at its policy.
                Verdict::Return if !matches_all => {
                    some_returned |= depth > 0;
                    continue;
                }
                _ if !matches_all => continue,
                Verdict::Drop => Outcome::Dropped(Position {
                    chain: chain.to_owned(),
                    rule: Some(rule.handle),
                    is_specific,
                }),
                Verdict::Jump(to) => {
                    match self.evaluate_chain(&to, packet, include_ours, depth + 1) {
                        Outcome::Returned => continue,
                        end => end,
                    }
                }
                Verdict::Goto(to) => self.evaluate_chain(&to, packet, include_ours, depth + 1),
                Verdict::Accept | Verdict::Return => Outcome::Returned,
            };

            return if some_returned {
                end.after_returns()
            } else {
                end
            };
        }
        Outcome::Returned
    }

    /// Returns `None` if the rule matches none of these packets or has no verdict.
    fn evaluate_rule(&self, rule: &Rule, packet: &Packet) -> Option<RuleResult> {
        let mut registers = Registers::default();
        let mut matches_all = true;
        let mut is_specific = false;

        for expression in &rule.expressions {
            // `passes` is `None` if the result depends on an unknown property of the packet.
            let (passes, identifies) = match expression {
                Expression::Load { to, field } => {
                    registers.set(*to, *field, packet.value(*field));
                    continue;
                }
                Expression::Mask {
                    from,
                    to,
                    mask,
                    xor,
                } => {
                    let Register { field, value } = registers.get(*from);
                    let value = value.map(|value| masked(&value, mask, xor));
                    registers.set(*to, field, value);
                    continue;
                }
                Expression::Verdict(verdict) => {
                    return Some(RuleResult {
                        verdict: verdict.clone(),
                        matches_all,
                        is_specific,
                    });
                }
                Expression::Unknown => (None, false),
                Expression::Ports(ports) => {
                    let passes = packet.port.map(|(_, port)| {
                        ports.iter().any(|(from, to)| (*from..=*to).contains(&port))
                    });
                    (passes, true)
                }
                Expression::Compare {
                    register,
                    is,
                    value,
                } => {
                    let Register { field, value: own } = registers.get(*register);
                    let identifies =
                        *is != Comparison::Unequal && packet.is_identified_by(field, value);
                    (own.map(|own| compare(&own, *is, value)), identifies)
                }
                Expression::Range {
                    register,
                    is_negated,
                    from,
                    to,
                } => {
                    let Register { field, value } = registers.get(*register);
                    let is_within = value.map(|own| {
                        compare(&own, Comparison::AtLeast, from)
                            && compare(&own, Comparison::AtMost, to)
                    });
                    let identifies = !is_negated && packet.is_identified_by(field, from);
                    let passes = is_within.map(|is_within| is_within != *is_negated);
                    (passes, identifies)
                }
                Expression::LookUp {
                    register,
                    set,
                    is_negated,
                    is_verdict_map,
                } => {
                    let Register { field, value } = registers.get(*register);
                    let found = value
                        .as_ref()
                        .and_then(|value| find(self.sets.get(set)?, value));
                    if *is_verdict_map {
                        // The element is unknown if the packet's value is.
                        let verdict = found.as_ref()?.as_ref()?.verdict.clone()?;
                        return Some(RuleResult {
                            verdict,
                            matches_all,
                            is_specific,
                        });
                    }

                    let identifies = !is_negated
                        && value.is_some_and(|value| packet.is_identified_by(field, &value));
                    let passes = found.map(|found| found.is_some() != *is_negated);
                    (passes, identifies)
                }
            };

            match passes {
                Some(false) => return None,
                Some(true) => is_specific |= identifies,
                None => matches_all = false,
            }
        }
        None
    }
}

pub(crate) struct Base<'a> {
    pub(crate) name: &'a str,
    /// Whether the policy is `drop`.
    pub(crate) drops: bool,
}

/// Accept rules that a table needs so that packets get through.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Openings {
    /// Where to insert the accept rules: directly before the rule, or at the end of the chain, that
    /// drops the packets. So earlier decisions of other rules about some of these packets remain in
    /// force.
    pub(crate) positions: BTreeSet<Position>,
    /// Rules that drop weft's packets on purpose. These are left alone.
    pub(crate) deliberate: BTreeSet<Position>,
    /// Whether weft's existing rules are already right.
    pub(crate) is_complete: bool,
}

/// Number of weft's rules at each position: one for packets from the overlay and one for packets to
/// it.
pub(crate) const RULES_PER_POSITION: usize = 2;

impl Chains {
    /// Computes the accept rules that the base chains of this table need.
    pub(crate) fn openings(&self, bases: &[Base<'_>], packets: &[Packet]) -> Openings {
        let (deliberate, positions): (BTreeSet<_>, BTreeSet<_>) = self
            .drop_positions(bases, packets, false)
            .partition(|position| position.is_specific);

        let ours = self.chains.values().flatten().filter(|rule| rule.is_ours());
        let is_complete = ours.count() == RULES_PER_POSITION * positions.len()
            && self
                .drop_positions(bases, packets, true)
                .all(|position| position.is_specific);
        Openings {
            positions,
            deliberate,
            is_complete,
        }
    }

    /// Returns where each base chain drops each kind of packet.
    fn drop_positions(
        &self,
        bases: &[Base<'_>],
        packets: &[Packet],
        include_ours: bool,
    ) -> impl Iterator<Item = Position> {
        bases.iter().flat_map(move |base| {
            packets.iter().filter_map(move |packet| {
                self.drops_all(base.name, base.drops, packet, include_ours)
            })
        })
    }
}

fn masked(value: &[u8], mask: &[u8], xor: &[u8]) -> Vec<u8> {
    let bytes = value.iter().zip(mask).zip(xor);
    bytes
        .map(|((value, mask), xor)| value & mask ^ xor)
        .collect()
}

/// Compares only as many bytes as the rule has, because names may be prefixes (`weft*`).
fn compare(own: &[u8], is: Comparison, value: &[u8]) -> bool {
    let own = &own[..own.len().min(value.len())];
    match is {
        Comparison::Equal => own == value,
        Comparison::Unequal => own != value,
        Comparison::Less => own < value,
        Comparison::AtMost => own <= value,
        Comparison::More => own > value,
        Comparison::AtLeast => own >= value,
    }
}

/// Finds the element that contains the value. Returns `None` if the keys consist of more than this
/// value.
fn find<'a>(elements: &'a [Element], value: &[u8]) -> Option<Option<&'a Element>> {
    if elements.iter().any(|e| e.key.len() != value.len()) {
        return None;
    }

    let has_ranges = elements.iter().any(|element| element.is_end);
    let found = if has_ranges {
        let before = elements.iter().filter(|element| *element.key <= *value);
        // Where one range ends and another begins, the beginning counts.
        let last = before.max_by_key(|element| (&element.key, !element.is_end));
        last.filter(|element| !element.is_end)
    } else {
        elements.iter().find(|element| element.key == value)
    };
    Some(found)
}

#[cfg(test)]
mod tests;
