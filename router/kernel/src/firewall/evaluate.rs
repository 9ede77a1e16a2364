//! Follows a packet through the chains of one table, for all source addresses at once. The result
//! is the likely one: `possible.rs` finds out whether it is certain.

use std::collections::BTreeSet;

use super::matching::{Match, Sets};
use super::ranges::Ranges;
use super::{Base, Chains, Packet, Verdict};

/// Maximum depth of jumps, as in the kernel.
pub(super) const MAX_DEPTH: usize = 16;

/// A rule of a table, or the end of a chain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) chain: String,
    /// Handle of the rule. `None` for the end, where the policy applies.
    pub(crate) rule: Option<u64>,
}

/// The place where a base chain drops packets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dropped {
    pub(super) at: Position,
    /// The jumps that lead there, beginning in the base chain.
    pub(super) callers: Vec<Position>,
    /// Whether the rule, or a jump to it, names `weft0` or the packet's port.
    pub(super) is_specific: bool,
}

/// The result of a base chain. Rules with unknown conditions count as not matching.
#[derive(Debug, Default)]
pub(super) struct Fate {
    /// Each drop with its clients.
    pub(super) drops: Vec<(Dropped, Ranges)>,
    /// Rules with an unknown condition that can lead to a drop.
    pub(super) skipped: BTreeSet<Position>,
    /// Whether a rule with an unknown condition lets some of the dropped packets pass.
    pub(super) has_exceptions: bool,
    /// Whether a rule that names `weft0` or the packet's port accepts some packets.
    pub(super) has_specific_accept: bool,
}

impl Fate {
    pub(super) fn admitted(&self) -> Ranges {
        let dropped: Ranges = self
            .drops
            .iter()
            .flat_map(|(_, clients)| clients.iter())
            .collect();
        dropped.complement()
    }

    /// Returns where the clients are dropped that no rule lists.
    pub(super) fn default_drop(&self) -> Option<&Dropped> {
        let found = self.drops.iter().find(|(_, clients)| clients.is_majority());
        found.map(|(dropped, _)| dropped)
    }

    /// Like `default_drop`, unless the administrator has selected among these packets.
    pub(super) fn unconsidered_drop(&self) -> Option<&Dropped> {
        if self.has_specific_accept {
            return None;
        }
        self.default_drop()
    }

    /// Whether no packet passes, whatever its unknown properties are.
    pub(super) fn is_closed(&self) -> bool {
        !self.has_exceptions && self.admitted().is_empty()
    }
}

/// How to treat a chain from which only some packets return, and that drops the rest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Checks {
    /// The chain sorts out unusual packets, and weft's pass it.
    Passed,
    /// Lists of addresses apply, and weft's packets pass all other conditions.
    OfClients,
    /// Only the listed clients pass it.
    Applied,
}

struct Walk<'a> {
    chains: &'a Chains,
    packet: &'a Packet,
    callers: Vec<Position>,
    checks: Checks,
    fate: Fate,
}

impl Walk<'_> {
    /// Returns the clients whose packets return from the chain.
    fn chain(&mut self, chain: &str, mut clients: Ranges, is_specific: bool) -> Ranges {
        let depth = self.callers.len();
        if depth > MAX_DEPTH {
            return clients;
        }

        let mut returned = Vec::new();
        let mut is_check = false;
        for rule in self.chains.chains.get(chain).into_iter().flatten() {
            let Some(found) = self.chains.matches_either(rule, self.packet, Sets::AsRead) else {
                continue;
            };
            let matched = clients.intersection(&found.clients);
            if matched.is_empty() {
                continue;
            }
            let Some(verdict) = found.verdicts.first() else {
                continue;
            };

            let is_specific = is_specific || found.is_specific;
            self.fate.has_specific_accept |=
                is_specific && matches!(verdict, Verdict::Accept | Verdict::Unknown);
            self.fate.has_exceptions |= found.has_exemptions;
            let position = || Position {
                chain: chain.to_owned(),
                rule: Some(rule.handle),
            };
            if is_check || !self.applies(&found) {
                if found.is_uncertain && self.chains.can_end_in(&found, &Verdict::Drop, self.packet)
                {
                    self.fate.skipped.insert(position());
                }
                self.fate.has_exceptions |= found.verdicts != [Verdict::Drop];
                // A return from a base chain ends at its policy.
                is_check |=
                    self.checks != Checks::Applied && *verdict == Verdict::Return && depth > 0;
                continue;
            }

            clients = clients.without(&matched);
            match verdict {
                Verdict::Accept | Verdict::SourceNat | Verdict::Unknown => {}
                Verdict::Return => returned.push(matched),
                Verdict::Goto(to) => returned.push(self.call(position(), to, matched, is_specific)),
                Verdict::Jump(to) => {
                    let back = self.call(position(), to, matched, is_specific);
                    if !back.is_empty() {
                        clients = clients.iter().chain(back.iter()).collect();
                    }
                }
                Verdict::Drop => {
                    self.fate.drops.push((
                        Dropped {
                            at: position(),
                            callers: self.callers.clone(),
                            is_specific,
                        },
                        matched,
                    ));
                }
            }
        }
        returned
            .iter()
            .flat_map(Ranges::iter)
            .chain(clients.iter())
            .collect()
    }

    fn call(&mut self, from: Position, to: &str, clients: Ranges, is_specific: bool) -> Ranges {
        self.callers.push(from);
        let returned = self.chain(to, clients, is_specific);
        self.callers.pop();
        returned
    }

    fn applies(&self, found: &Match) -> bool {
        let is_for_all = !found.has_exemptions && found.clients == Ranges::all();
        !found.is_uncertain && (is_for_all || self.checks != Checks::Passed)
    }
}

impl Chains {
    pub(super) fn fate(&self, base: &Base, packet: &Packet, checks: Checks) -> Fate {
        let mut walk = Walk {
            chains: self,
            packet,
            callers: Vec::new(),
            checks,
            fate: Fate::default(),
        };
        let rest = walk.chain(&base.name, Ranges::all(), false);

        if base.drops {
            let at = Position {
                chain: base.name.clone(),
                rule: None,
            };
            walk.fate.drops.push((
                Dropped {
                    at,
                    callers: Vec::new(),
                    is_specific: false,
                },
                rest,
            ));
        }
        walk.fate
    }

    /// Returns the rules that the packet can match, in a chain and in those that it jumps to.
    pub(super) fn reachable(&self, chain: &str, packet: &Packet) -> Vec<Match> {
        let mut all = Vec::new();
        let mut seen = BTreeSet::from([chain.to_owned()]);
        let mut pending = vec![chain.to_owned()];
        while let Some(chain) = pending.pop() {
            let rules = self.chains.get(&chain).into_iter().flatten();
            for found in rules.filter_map(|rule| self.matches(rule, packet)) {
                for to in found.verdicts.iter().filter_map(Verdict::target) {
                    if seen.insert(to.to_owned()) {
                        pending.push(to.to_owned());
                    }
                }
                all.push(found);
            }
        }
        all
    }

    /// Whether the packet can get from one chain to another.
    pub(super) fn leads_to(&self, chain: &str, to: &str, packet: &Packet) -> bool {
        let rules = self.reachable(chain, packet);
        let mut verdicts = rules.iter().flat_map(|found| &found.verdicts);
        verdicts.any(|verdict| verdict.target() == Some(to))
    }

    /// Whether a rule has this verdict, or jumps to a rule with it.
    pub(super) fn can_end_in(&self, rule: &Match, verdict: &Verdict, packet: &Packet) -> bool {
        let targets = rule.verdicts.iter().filter_map(Verdict::target);
        let mut later = targets.flat_map(|to| self.reachable(to, packet));
        rule.verdicts.contains(verdict) || later.any(|found| found.verdicts.contains(verdict))
    }

    /// Returns the IPv6 networks that this chain selects for source NAT.
    pub(crate) fn masqueraded(&self, chain: &str) -> Ranges {
        let packet = Packet {
            is_v6: true,
            ..Packet::default()
        };
        let mut rules = self.reachable(chain, &packet);
        rules.retain(|found| {
            !found.clients.is_majority() && self.can_end_in(found, &Verdict::SourceNat, &packet)
        });
        rules
            .iter()
            .flat_map(|found| found.clients.iter())
            .collect()
    }
}
