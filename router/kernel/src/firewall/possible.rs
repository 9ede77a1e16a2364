//! Finds all verdicts that a packet can get. An unknown condition is neither a match nor a miss, so
//! the packet continues in both ways. The verdict is known if all ways end alike.

use super::evaluate::{MAX_DEPTH, Position};
use super::matching::Sets;
use super::ranges::Ranges;
use super::table::{Hook, Table, bases};
use super::{Base, Chains, Packet, Verdict};

/// The possible results of a base chain. A client can be in both sets.
pub(super) struct Possible {
    pub(super) accepted: Ranges,
    dropped: Ranges,
    /// The base chain's first rule that can lead to a drop, or its policy.
    pub(super) first_drop: Option<Position>,
    /// The first chain in which an unknown condition selects a final verdict.
    unknown_in: Option<String>,
}

struct Walk<'a> {
    chains: &'a Chains,
    packet: &'a Packet,
    base: &'a Base,
    accepted: Vec<(u128, u128)>,
    dropped: Vec<(u128, u128)>,
    first_drop: Option<u64>,
    unknown_in: Option<String>,
}

impl Walk<'_> {
    /// Returns the clients whose packets can return from the chain.
    fn chain(&mut self, chain: &str, mut clients: Ranges, depth: usize) -> Ranges {
        if depth > MAX_DEPTH {
            return clients;
        }

        let mut returned = Vec::new();
        for rule in self.chains.chains.get(chain).into_iter().flatten() {
            let Some(found) = self.chains.matches_either(rule, self.packet, Sets::Exact) else {
                continue;
            };
            let matched = clients.intersection(&found.clients);
            if matched.is_empty() || found.verdicts.is_empty() {
                continue;
            }

            let is_known = !(found.is_uncertain || found.has_exemptions || found.is_assumed);
            if is_known {
                clients = clients.without(&matched);
            }

            let ended = self.accepted.len() + self.dropped.len();
            for verdict in &found.verdicts {
                let back = self.follow(verdict, &matched, depth);
                if !matches!(verdict, Verdict::Jump(_)) {
                    returned.extend(back.iter());
                } else if !back.is_empty() {
                    clients = clients.iter().chain(back.iter()).collect();
                }
            }

            if !is_known && self.accepted.len() + self.dropped.len() > ended {
                self.unknown_in.get_or_insert_with(|| chain.to_owned());
            }
            // A return from the base chain skips its other rules, and ends at its policy.
            let meets_policy = self.base.drops && !returned.is_empty();
            if depth == 0 && (meets_policy || !self.dropped.is_empty()) {
                self.first_drop.get_or_insert(rule.handle);
            }
        }
        returned.into_iter().chain(clients.iter()).collect()
    }

    /// Returns the clients that can be left without a final verdict.
    fn follow(&mut self, verdict: &Verdict, clients: &Ranges, depth: usize) -> Ranges {
        match verdict {
            Verdict::Return => return clients.clone(),
            Verdict::Jump(to) | Verdict::Goto(to) => {
                return self.chain(to, clients.clone(), depth + 1);
            }
            Verdict::Accept | Verdict::SourceNat => self.accepted.extend(clients.iter()),
            Verdict::Drop => self.dropped.extend(clients.iter()),
            Verdict::Unknown => {
                self.accepted.extend(clients.iter());
                self.dropped.extend(clients.iter());
            }
        }
        Ranges::default()
    }
}

impl Chains {
    pub(super) fn possible(&self, base: &Base, packet: &Packet, clients: &Ranges) -> Possible {
        let mut walk = Walk {
            chains: self,
            base,
            packet,
            accepted: Vec::new(),
            dropped: Vec::new(),
            first_drop: None,
            unknown_in: None,
        };
        let rest = walk.chain(&base.name, clients.clone(), 0);
        let policy = if base.drops {
            Verdict::Drop
        } else {
            Verdict::Accept
        };
        walk.follow(&policy, &rest, 0);

        Possible {
            first_drop: (!walk.dropped.is_empty()).then(|| Position {
                chain: base.name.clone(),
                rule: walk.first_drop,
            }),
            accepted: walk.accepted.into_iter().collect(),
            dropped: walk.dropped.into_iter().collect(),
            unknown_in: walk.unknown_in,
        }
    }
}

/// Why weft can't copy the verdict of a hook, with the full name of a responsible chain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    UnknownCondition(String),
    /// The verdict is known, but a copy would slow down each change of weft's rules.
    LongList(String),
}

/// Returns `None` if a short list of addresses says which outside IPv6 clients pass this hook.
pub(super) fn doubt(tables: &[Table], hook: Hook, packet: &Packet) -> Option<Doubt> {
    let clients = Ranges::routable_ipv6();
    let all: Vec<_> = bases(tables, hook, true)
        .map(|(table, base)| (table, base, table.rules.possible(base, packet, &clients)))
        .collect();

    // A client that one base chain drops for certain needs no verdict of the others.
    let passing = all.iter().fold(clients, |clients, (_, _, possible)| {
        clients.intersection(&possible.accepted)
    });
    for (table, base, possible) in &all {
        if !passing.intersection(&possible.dropped).is_empty() {
            let chain = possible.unknown_in.as_ref().unwrap_or(&base.name);
            return Some(Doubt::UnknownCondition(table.full_name(chain)));
        }
    }

    // weft's copy of the verdict sees only the first packet of a connection.
    let later = Packet {
        is_later: true,
        ..packet.clone()
    };
    for (table, base, _) in &all {
        if table
            .rules
            .possible(base, &later, &passing)
            .first_drop
            .is_some()
        {
            return Some(Doubt::UnknownCondition(table.full_name(&base.name)));
        }
    }

    let (table, base, _) = all
        .iter()
        .max_by_key(|(_, _, possible)| possible.accepted.len())?;
    (passing.len() > super::MAX_LIST).then(|| Doubt::LongList(table.full_name(&base.name)))
}
