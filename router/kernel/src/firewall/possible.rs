//! Finds all verdicts that a packet can get. An unknown condition is neither a match nor a miss, so
//! the packet continues in both ways. The verdict is known if all ways end alike.

use super::evaluate::MAX_DEPTH;
use super::matching::Sets;
use super::ranges::Ranges;
use super::{Base, Chains, Packet, Verdict};

/// The possible results of a base chain. A client can be in both sets.
pub(super) struct Possible {
    pub(super) accepted: Ranges,
    pub(super) dropped: Ranges,
}

struct Walk<'a> {
    chains: &'a Chains,
    packet: &'a Packet,
    accepted: Vec<(u128, u128)>,
    dropped: Vec<(u128, u128)>,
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

            for verdict in &found.verdicts {
                let back = self.follow(verdict, &matched, depth);
                if !matches!(verdict, Verdict::Jump(_)) {
                    returned.extend(back.iter());
                } else if !back.is_empty() {
                    clients = clients.iter().chain(back.iter()).collect();
                }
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
            packet,
            accepted: Vec::new(),
            dropped: Vec::new(),
        };
        let rest = walk.chain(&base.name, clients.clone(), 0);
        let policy = if base.drops {
            Verdict::Drop
        } else {
            Verdict::Accept
        };
        walk.follow(&policy, &rest, 0);

        Possible {
            accepted: walk.accepted.into_iter().collect(),
            dropped: walk.dropped.into_iter().collect(),
        }
    }
}
