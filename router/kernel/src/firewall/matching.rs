//! Matches one rule against a packet.

use std::collections::BTreeMap;

use weft_model::layout::HOST_VETH;

use super::ranges::{Ranges, aligned, host_bits};
use super::{Chains, Comparison, Element, Expression, Field, Packet, Rule, Verdict};

/// The sets whose elements count as known.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sets {
    AsRead,
    Exact,
}

/// A rule that matches at least some of the packets.
pub(super) struct Match {
    /// Has several entries for a verdict map with an unknown key.
    pub(super) verdicts: Vec<Verdict>,
    /// Source addresses that the rule matches.
    pub(super) clients: Ranges,
    /// Whether the rule has a condition on an unknown property.
    pub(super) is_uncertain: bool,
    /// Whether weft can't read one of the rule's conditions, even for a packet that it knows.
    pub(super) is_opaque: bool,
    /// Whether the rule exempts the members of an unreadable list.
    pub(super) has_exemptions: bool,
    /// Whether the rule has an unknown condition that most packets meet.
    pub(super) is_assumed: bool,
    /// Whether the rule names `weft0` or the packet's port.
    pub(super) is_specific: bool,
    /// Ports that the rule names, if the packet's port is unknown.
    pub(super) ports: Vec<Ranges>,
    /// Destinations that the rule names, if the packet's destination is unknown.
    pub(super) destinations: Vec<Ranges>,
}

#[derive(Clone, Default)]
struct Register {
    field: Field,
    value: Option<Vec<u8>>,
    /// Bits that a mask has cleared, aligned to the left.
    cleared: u128,
}

impl Register {
    fn masked(self, mask: &[u8], xor: &[u8]) -> Self {
        let cleared = self.cleared | !aligned(mask);
        let is_prefix = cleared & cleared.wrapping_add(1) == 0 && aligned(xor) == 0;
        if self.value.is_none() && !is_prefix {
            return Self::default();
        }

        let value = self.value.map(|value| {
            let bytes = value.iter().zip(mask).zip(xor);
            bytes
                .map(|((value, mask), xor)| value & mask ^ xor)
                .collect()
        });
        Self {
            field: self.field,
            value,
            cleared,
        }
    }

    /// Returns the highest value that equals these bytes. Names and addresses may be prefixes.
    fn last_equal(&self, bytes: &[u8]) -> u128 {
        let cleared = if self.value.is_none() {
            self.cleared
        } else {
            0
        };
        aligned(bytes) | host_bits(8 * bytes.len() as u32) | cleared
    }

    /// Returns the values that pass a comparison, or for `Unequal` those that fail it.
    fn compared(&self, is: Comparison, value: &[u8]) -> Ranges {
        let first = aligned(value);
        let last = self.last_equal(value);
        match is {
            Comparison::Equal | Comparison::Unequal => Ranges::between(first, last),
            Comparison::AtLeast => Ranges::between(first, u128::MAX),
            Comparison::Less => Ranges::between(first, u128::MAX).complement(),
            Comparison::AtMost => Ranges::between(0, last),
            Comparison::More => Ranges::between(0, last).complement(),
        }
    }

    /// Returns the values that each element of a sorted set stands for. `None` if the keys consist
    /// of more than this register.
    fn spans<'a>(
        &self,
        set: &'a [Element],
        is_v6: bool,
    ) -> Option<Vec<((u128, u128), &'a Element)>> {
        let length = match (&self.value, self.field) {
            (Some(value), _) => value.len(),
            (None, Field::Source | Field::Destination) if is_v6 => 16,
            (None, Field::Source | Field::Destination) => 4,
            (None, _) => 2,
        };
        if set.iter().any(|element| element.key.len() != length) {
            return None;
        }

        let has_ranges = set.iter().any(|element| element.is_end);
        let starts = set
            .iter()
            .enumerate()
            .filter(|(_, element)| !element.is_end);
        let spans = starts.map(|(at, element)| {
            let last = if has_ranges {
                let next = set[at..].iter().find(|next| next.key > element.key);
                next.map_or(u128::MAX, |next| aligned(&next.key) - 1)
            } else {
                self.last_equal(&element.key)
            };
            ((aligned(&element.key), last), element)
        });
        Some(spans.collect())
    }
}

impl Match {
    fn of_all() -> Self {
        Self {
            verdicts: Vec::new(),
            clients: Ranges::all(),
            is_uncertain: false,
            is_opaque: false,
            has_exemptions: false,
            is_assumed: false,
            is_specific: false,
            ports: Vec::new(),
            destinations: Vec::new(),
        }
    }

    fn add_opaque_condition(&mut self) {
        self.is_uncertain = true;
        self.is_opaque = true;
    }

    /// Adds the condition that a register has one of these values. Returns `None` if no packet
    /// meets it.
    fn require(&mut self, register: &Register, values: Ranges, is_negated: bool) -> Option<()> {
        let values = values.negated_if(is_negated);
        match (&register.value, register.field) {
            (Some(value), field) => {
                self.is_specific |= !is_negated && singles_out(field, &values, value);
                return values.contains(aligned(value)).then_some(());
            }
            (None, Field::Source) => self.clients = self.clients.intersection(&values),
            (None, Field::Port | Field::OriginalPort) => {
                self.is_uncertain = true;
                let ports = values
                    .iter()
                    .map(|(first, last)| (first >> 112, last >> 112));
                self.ports.push(ports.collect());
            }
            (None, Field::Destination) => {
                self.is_uncertain = true;
                self.destinations.push(values);
            }
            (None, Field::Unknown) => self.add_opaque_condition(),
            (None, _) => self.is_uncertain = true,
        }
        Some(())
    }

    /// Takes the verdict from a map, or all its verdicts if the key is unknown.
    fn look_up_verdict(&mut self, register: &Register, map: &[Element], is_v6: bool) {
        let Some(spans) = register.spans(map, is_v6) else {
            self.add_opaque_condition();
            self.verdicts
                .extend(map.iter().filter_map(|element| element.verdict.clone()));
            return;
        };

        for ((first, last), element) in spans {
            let keys = Ranges::between(first, last);
            match &register.value {
                Some(value) if !keys.contains(aligned(value)) => continue,
                Some(_) => {}
                None if register.field == Field::Source => self.is_uncertain = true,
                None => _ = self.require(register, keys, false),
            }
            self.verdicts.extend(element.verdict.clone());
        }
    }
}

/// Whether a match of these values singles out weft's packets.
fn singles_out(field: Field, values: &Ranges, own: &[u8]) -> bool {
    match field {
        // A shorter prefix, such as `w*`, is meant for other devices.
        Field::In | Field::Out => {
            own.starts_with(HOST_VETH.as_bytes())
                && values.iter().any(|(first, _)| first == aligned(own))
        }
        Field::Port => true,
        _ => false,
    }
}

impl Chains {
    /// Returns `None` if the rule matches none of these packets.
    pub(super) fn matches(&self, rule: &Rule, packet: &Packet) -> Option<Match> {
        self.matches_with(rule, packet, Sets::AsRead)
    }

    /// Also matches a rule that names the packet's second port.
    pub(super) fn matches_either(&self, rule: &Rule, packet: &Packet, sets: Sets) -> Option<Match> {
        self.matches_with(rule, packet, sets).or_else(|| {
            let (proto, _) = packet.port?;
            let alias = Packet {
                port: Some((proto, packet.alias?)),
                ..packet.clone()
            };
            self.matches_with(rule, &alias, sets)
                .filter(|found| found.is_specific)
        })
    }

    fn matches_with(&self, rule: &Rule, packet: &Packet, sets: Sets) -> Option<Match> {
        let mut registers: BTreeMap<u32, Register> = BTreeMap::new();
        let mut found = Match::of_all();
        let elements = |set: &String| {
            let is_known = sets == Sets::AsRead || !self.inexact.contains(set);
            self.sets.get(set).filter(|_| is_known)
        };
        let load = |field| Register {
            field,
            value: packet.value(field),
            cleared: 0,
        };

        for expression in &rule.expressions {
            let read = |number| registers.get(number).cloned().unwrap_or_default();
            match expression {
                Expression::Load { to, field } => {
                    registers.insert(*to, load(packet.resolve(*field)));
                }
                Expression::Mask {
                    from,
                    to,
                    mask,
                    xor,
                } => {
                    registers.insert(*to, read(from).masked(mask, xor));
                }
                Expression::Compare {
                    register,
                    is,
                    value,
                } => {
                    let register = read(register);
                    let is_negated = *is == Comparison::Unequal;
                    let values = register.compared(*is, value);
                    found.require(&register, values, is_negated)?;
                }
                Expression::Range {
                    register,
                    is_negated,
                    from,
                    to,
                } => {
                    let register = read(register);
                    let values = Ranges::between(aligned(from), register.last_equal(to));
                    found.require(&register, values, *is_negated)?;
                }
                Expression::Among {
                    field,
                    values,
                    is_negated,
                } => {
                    found.require(&load(*field), values.clone(), *is_negated)?;
                }
                Expression::LookUp {
                    register,
                    set,
                    is_verdict_map: true,
                    ..
                } => {
                    if let Some(map) = elements(set) {
                        found.look_up_verdict(&read(register), map, packet.is_v6);
                    } else {
                        // A map that was not read can have any verdict.
                        found.add_opaque_condition();
                        found.verdicts.extend([Verdict::Drop, Verdict::Unknown]);
                    }
                }
                Expression::LookUp {
                    register,
                    set,
                    is_negated,
                    ..
                } => {
                    let register = read(register);
                    match elements(set).and_then(|set| register.spans(set, packet.is_v6)) {
                        Some(spans) => {
                            let values = spans.into_iter().map(|(span, _)| span).collect();
                            found.require(&register, values, *is_negated)?;
                        }
                        None if *is_negated => found.has_exemptions = true,
                        None => found.add_opaque_condition(),
                    }
                }
                Expression::NotListed => found.has_exemptions = true,
                Expression::Assumed => found.is_assumed = true,
                Expression::Verdict(verdict) => found.verdicts.push(verdict.clone()),
                Expression::Unknown => {
                    found.add_opaque_condition();
                    // The expression may have written any register.
                    registers.clear();
                }
            }
        }
        Some(found)
    }
}
