//! Finds the place for a rule that lets packets pass one drop. A chain such as `LOGDROP` drops for
//! every rule that jumps to it, so an accept inside that chain would void all of these rules.

use super::evaluate::{Dropped, Position};
use super::ranges::Ranges;
use super::table::{Base, Hook, Owner, Table};
use super::{Chains, Expression, Field, Packet, Rule, Verdict};

impl Table {
    /// Returns the rule that stands for a drop: the jump to its chain, if other rules use that
    /// chain too.
    pub(super) fn cause<'a>(&self, dropped: &'a Dropped) -> &'a Position {
        let mut at = &dropped.at;
        let mut callers = &dropped.callers[..];
        while let [outer @ .., caller] = callers {
            let mut path = callers.iter().chain([at]);
            if !path.any(|step| self.is_shared(&step.chain))
                || (self.rules.restricts_before(at) && !self.always_drops(&at.chain))
            {
                break;
            }
            at = caller;
            callers = outer;
        }
        at
    }

    /// Returns the rule before which the administrator should accept the packet.
    pub(super) fn advised<'a>(&self, dropped: &'a Dropped, packet: &Packet) -> &'a Position {
        if self.serves_other_rules(dropped, packet) {
            self.before_shared(dropped)
        } else {
            self.cause(dropped)
        }
    }

    /// Returns the last rule on the path to a drop that precedes all shared chains.
    pub(super) fn before_shared<'a>(&self, dropped: &'a Dropped) -> &'a Position {
        let path = dropped.callers.iter().chain([&dropped.at]);
        let own = path.take_while(|step| !self.is_shared(&step.chain));
        own.last().unwrap_or(&dropped.at)
    }

    /// Whether no packet passes the chain. Its rules then only select how to log and refuse.
    fn always_drops(&self, chain: &str) -> bool {
        let rules = self.rules.without_openings();
        let base = Base {
            name: chain.to_owned(),
            hook: Hook::Elsewhere,
            drops: false,
            reroutes: false,
        };
        self.family.versions().iter().all(|&is_v6| {
            [false, true].into_iter().all(|is_reply| {
                let packet = Packet {
                    is_v6,
                    is_reply,
                    ..Packet::default()
                };
                rules
                    .possible(&base, &packet, &Ranges::all())
                    .accepted
                    .is_empty()
            })
        })
    }

    /// Whether an accept before the [cause](Self::cause) would still void a rule that sends only
    /// some of these packets to the same chain.
    pub(super) fn serves_other_rules(&self, dropped: &Dropped, packet: &Packet) -> bool {
        let chain = &self.cause(dropped).chain;
        let mut path = dropped.callers.iter().chain([&dropped.at]);
        let Some(base) = dropped.callers.first() else {
            return false;
        };
        if !path.any(|step| self.is_shared(&step.chain)) {
            return false;
        }

        let mut rules = self.rules.reachable(&base.chain, packet);
        rules.retain(|rule| {
            // Only a ban is meant for replies. A list of a port's clients is not.
            if packet.is_reply {
                return !rule.clients.is_majority();
            }
            rule.is_uncertain || rule.has_exemptions || rule.clients != Ranges::all()
        });
        let verdicts = rules.iter().flat_map(|rule| &rule.verdicts);
        verdicts
            .filter_map(Verdict::target)
            .any(|to| to == chain || self.rules.leads_to(to, chain, packet))
    }

    fn is_shared(&self, chain: &str) -> bool {
        // The rules of a zone, and those of the command `ufw`, mean the same for each caller.
        let is_of_ufw = chain.starts_with("ufw-user-") || chain.starts_with("ufw6-user-");
        if is_of_ufw || self.owner() == Owner::Firewalld {
            return false;
        }

        let of_rules = self.rules.chains.values().flatten().filter_map(verdict);
        let elements = self.rules.sets.values().flatten();
        let all = of_rules.chain(elements.filter_map(|element| element.verdict.as_ref()));
        all.filter(|one| one.target() == Some(chain)).count() > 1
    }
}

impl Chains {
    /// Whether an earlier rule of the chain can keep particular packets from being accepted here.
    fn restricts_before(&self, at: &Position) -> bool {
        let chain = self.chains.get(&at.chain).into_iter().flatten();
        let mut earlier = chain.take_while(|rule| Some(rule.handle) != at.rule);
        earlier.any(|rule| {
            [false, true]
                .into_iter()
                .any(|is_v6| self.restricts(rule, is_v6))
        })
    }

    fn restricts(&self, rule: &Rule, is_v6: bool) -> bool {
        let packet = Packet {
            is_v6,
            ..Packet::default()
        };
        let Some(found) = self.matches(rule, &packet) else {
            return false;
        };

        // A chain that refuses all packets often has a rule for each protocol.
        let is_for_protocol = rule.expressions.iter().all(|expression| match expression {
            Expression::Load { field, .. } => matches!(
                field,
                Field::Protocol | Field::Version | Field::Header { length: 1, .. }
            ),
            Expression::Compare { .. } | Expression::Assumed => true,
            Expression::Verdict(verdict) => *verdict == Verdict::Drop,
            _ => false,
        });
        let leaves = |verdict: &Verdict| matches!(verdict, Verdict::Return | Verdict::Goto(_));
        found.verdicts.iter().any(leaves)
            || (!is_for_protocol && self.can_end_in(&found, &Verdict::Drop, &packet))
    }
}

fn verdict(rule: &Rule) -> Option<&Verdict> {
    match rule.expressions.last()? {
        Expression::Verdict(verdict) => Some(verdict),
        _ => None,
    }
}
