//! Decides which rules weft keeps in other programs' tables.
//!
//! Containers' outgoing connections pass every drop that is not meant for weft. Incoming
//! connections pass only the drop that Docker's own rules bypass for a bridge.

use std::collections::BTreeSet;

use weft_model::layout::{HOST_VETH, LOOP_VETH};

use super::evaluate::{Checks, Position};
use super::needs::{Device, uplinks};
use super::packet::OTHER_DEVICE;
use super::ranges::Ranges;
use super::table::{Hook, Owner, Table, TableFamily};
use super::{Base, Chains, Expression, Field, Packet, RULE_COMMENT, Rule, Verdict};

pub(crate) const DOCKER_USER: &str = "DOCKER-USER";
/// The table of Docker's nftables backend.
pub(crate) const DOCKER_BRIDGES: &str = "docker-bridges";
const FORWARD: &str = "FORWARD";

/// A kind of rule that weft adds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Opening {
    /// Sends packets to `weft0` through `DOCKER-USER`, while Docker has not linked that chain.
    DockerUser,
    /// Accepts packets from `weft0`.
    Outgoing,
    /// Accepts replies to them.
    Replies,
    /// Accepts all packets to `weft0`. weft's own table limits them to published ports and LANs.
    Incoming,
    /// Accepts the first packets of published ports, which the host sends to itself.
    Copies,
    /// A rule that an earlier release has added, and that no table needs.
    Obsolete,
}

impl Opening {
    /// Recognises one of weft's rules, also after a firewall has saved and restored it.
    pub(crate) fn of(rule: &Rule) -> Option<Self> {
        let [
            Expression::Load { field, .. },
            Expression::Compare { value, .. },
            rest @ ..,
        ] = &rule.expressions[..]
        else {
            return None;
        };
        if rule.comment.as_deref() != Some(RULE_COMMENT) {
            return None;
        }
        if !value.starts_with(HOST_VETH.as_bytes()) {
            return value
                .starts_with(LOOP_VETH.as_bytes())
                .then_some(Self::Copies);
        }

        match (field, rest) {
            (Field::In, [Expression::Verdict(Verdict::Accept)]) => Some(Self::Outgoing),
            (Field::Out, [Expression::Verdict(Verdict::Accept)]) => Some(Self::Incoming),
            (Field::Out, [Expression::Verdict(Verdict::Jump(to))]) if to == DOCKER_USER => {
                Some(Self::DockerUser)
            }
            (
                Field::In | Field::Out,
                [
                    Expression::Load {
                        field: Field::Direction,
                        ..
                    },
                    _,
                    _,
                ],
            ) => Some(if *field == Field::In {
                Self::Obsolete
            } else {
                Self::Replies
            }),
            _ => None,
        }
    }

    pub(super) fn describe(self) -> String {
        let (effect, device) = match self {
            Self::DockerUser => ("applies DOCKER-USER to", HOST_VETH),
            Self::Outgoing | Self::Obsolete => ("accepts packets from", HOST_VETH),
            Self::Replies => ("accepts replies to", HOST_VETH),
            Self::Incoming => ("accepts packets to", HOST_VETH),
            Self::Copies => ("accepts packets to", LOOP_VETH),
        };
        format!("{effect} {device}")
    }
}

impl Chains {
    pub(super) fn without_openings(&self) -> Self {
        let mut rules = self.clone();
        for chain in rules.chains.values_mut() {
            chain.retain(|rule| Opening::of(rule).is_none());
        }
        rules
    }
}

/// The rules that one table needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Openings {
    /// Each rule comes directly before the drop, so all earlier rules remain in force.
    pub(crate) wanted: BTreeSet<(Position, Opening)>,
    /// Rules that drop weft's packets on purpose.
    pub(super) deliberate: BTreeSet<Position>,
    /// Jumps to drops of outgoing connections that weft can't open without voiding another rule.
    pub(super) shared: BTreeSet<Position>,
}

impl Openings {
    /// Decides about one of the host's `tables`.
    pub(crate) fn of(table: &Table, tables: &[Table], devices: &[Device]) -> Self {
        let mut openings = Self::default();
        let rules = table.rules.without_openings();

        // With its nftables backend, Docker bypasses nothing in iptables.
        let is_docker_s = table.name == "filter"
            && table.family != TableFamily::Inet
            && tables.iter().all(|other| other.name != DOCKER_BRIDGES);
        let mut bases: Vec<Base> = table.bases(Hook::Forward).cloned().collect();
        if is_docker_s && !table.is_legacy {
            openings.link_docker_user(&rules, &mut bases);
        }

        let is_firewalld = table.owner() == Owner::Firewalld;
        for (opening, packet) in packets(table, devices) {
            let checks = match opening {
                Opening::Replies => Checks::Applied,
                _ => Checks::Passed,
            };
            for base in &bases {
                let fate = rules.fate(base, &packet, checks);
                // A list of clients says nothing about the servers that containers contact.
                let dropped = match opening {
                    Opening::Replies => fate.default_drop(),
                    _ => fate.unconsidered_drop(),
                };
                let Some(dropped) = dropped else {
                    continue;
                };

                let at = table.cause(dropped).clone();
                let published = Packet {
                    is_translated: true,
                    ..Packet::to_cluster(None, packet.is_v6)
                };
                let published = rules.fate(base, &published, Checks::Passed);
                // A drop that lets some clients pass belongs to a list of clients.
                if dropped.is_specific && (opening == Opening::Outgoing || published.is_closed()) {
                    openings.deliberate.insert(at);
                    continue;
                }

                let jump = table.before_shared(dropped);
                if opening != Opening::Incoming
                    && (openings.shared.contains(jump)
                        || table.serves_other_rules(dropped, &packet))
                {
                    openings.shared.insert(jump.clone());
                    continue;
                }

                let is_bypassed = match opening {
                    Opening::Incoming => is_docker_s && is_after_docker(&rules, &dropped.at),
                    // firewalld has accepted published ports before, so this only adds the LANs.
                    _ => is_firewalld && published.default_drop().is_none(),
                };
                // An administrator's selection for one device would be void for all.
                if is_bypassed && !dropped.is_specific && !published.has_specific_accept {
                    openings.wanted.insert((at.clone(), Opening::Incoming));
                }
                if opening != Opening::Incoming {
                    openings.wanted.insert((at, opening));
                }
            }
        }

        let all = openings.wanted.clone();
        openings.wanted.retain(|(at, opening)| {
            *opening != Opening::Replies || !all.contains(&(at.clone(), Opening::Incoming))
        });
        openings
    }

    /// Adds the rules that let the copies of first packets pass. A plain server needs no rule for
    /// outgoing traffic to accept a connection.
    pub(crate) fn admit_copies(&mut self, table: &Table) {
        let rules = table.rules.without_openings();
        for base in table
            .bases(Hook::Output)
            .chain(table.bases(Hook::Postrouting))
        {
            let mut packets = table.family.versions().iter().map(|v6| Packet::copy(*v6));
            let is_dropped = packets.any(|packet| {
                // Only a likely drop is worth a rule that the administrator may have to add.
                if table.is_legacy || table.owner() == Owner::Firewalld {
                    let fate = rules.fate(base, &packet, Checks::Applied);
                    return fate.default_drop().is_some();
                }
                let possible = rules.possible(base, &packet, &Ranges::all());
                !possible.dropped.is_empty()
            });
            let first = rules.chains.get(&base.name).and_then(|rules| rules.first());
            // A new route would follow the copy's destination, which is this host.
            if is_dropped || (base.reroutes && first.is_some()) {
                let at = Position {
                    chain: base.name.clone(),
                    rule: first.map(|rule| rule.handle),
                };
                self.wanted.insert((at, Opening::Copies));
            }
        }
    }

    /// Protects published ports at boot, when the firewall has filled `DOCKER-USER` and weft runs
    /// before Docker.
    fn link_docker_user(&mut self, rules: &Chains, bases: &mut Vec<Base>) {
        let Some(docker_user) = unlinked_docker_user(rules) else {
            return;
        };

        let first = rules.chains.get(FORWARD).and_then(|rules| rules.first());
        let at = Position {
            chain: FORWARD.to_owned(),
            rule: first.map(|rule| rule.handle),
        };
        self.wanted.insert((at, Opening::DockerUser));
        bases.push(docker_user);
    }

    /// Whether the table has exactly the wanted rules.
    pub(crate) fn are_in(&self, table: &Table) -> bool {
        let mut present: Vec<_> = Self::present_in(table).collect();
        present.sort();
        present.iter().eq(&self.wanted)
    }

    /// Returns weft's rules in a table, each with the next rule that is not weft's.
    pub(super) fn present_in(table: &Table) -> impl Iterator<Item = (Position, Opening)> {
        let mut present = Vec::new();
        for (chain, rules) in &table.rules.chains {
            let mut next = None;
            for rule in rules.iter().rev() {
                match Opening::of(rule) {
                    Some(opening) => present.push((
                        Position {
                            chain: chain.clone(),
                            rule: next,
                        },
                        opening,
                    )),
                    None => next = Some(rule.handle),
                }
            }
        }
        present.into_iter()
    }
}

/// Returns `DOCKER-USER` as a base chain, if it has rules that no packet reaches yet.
pub(super) fn unlinked_docker_user(rules: &Chains) -> Option<Base> {
    let has_rules = !rules.chains.get(DOCKER_USER)?.is_empty();
    let is_unlinked = has_rules && !rules.leads_to(FORWARD, DOCKER_USER, &Packet::default());
    is_unlinked.then(|| Base {
        name: DOCKER_USER.to_owned(),
        hook: Hook::Forward,
        drops: false,
        reroutes: false,
    })
}

/// Returns the packets that the host forwards for weft, each with the rule that would accept it.
fn packets(table: &Table, devices: &[Device]) -> Vec<(Opening, Packet)> {
    let mut packets = Vec::new();
    for &is_v6 in table.family.versions() {
        let incoming = |from| Packet {
            is_translated: true,
            ..Packet::to_cluster(from, is_v6)
        };
        packets.push((Opening::Incoming, incoming(Some(OTHER_DEVICE))));

        for uplink in uplinks(devices) {
            let name = uplink.map(|device| device.name.as_str());
            let outgoing = Packet {
                from: Some(HOST_VETH.to_owned()),
                to: name.map(str::to_owned),
                is_v6,
                ..Packet::default()
            };
            let reply = Packet {
                is_reply: true,
                from_index: uplink.map(|device| device.index),
                ..Packet::to_cluster(name, is_v6)
            };
            packets.extend([
                (Opening::Outgoing, outgoing),
                (Opening::Replies, reply),
                (Opening::Incoming, incoming(name)),
            ]);
        }
    }
    packets
}

/// Whether a drop is the default of `FORWARD`, which packets to a bridge never reach.
fn is_after_docker(rules: &Chains, at: &Position) -> bool {
    // ufw implements the policy `reject` in a chain of its own.
    if ![FORWARD, "ufw-reject-forward", "ufw6-reject-forward"].contains(&&*at.chain) {
        return false;
    }

    let chain = rules.chains.get(&at.chain).into_iter().flatten();
    let mut rest = chain.skip_while(|rule| Some(rule.handle) != at.rule);
    let is_unconditional = rest.next().is_none_or(|rule| rule.expressions.len() == 1);
    let precedes_docker = rest.flat_map(|rule| &rule.expressions).any(|expression| {
        matches!(expression, Expression::Verdict(Verdict::Jump(to)) if to.starts_with("DOCKER"))
    });
    is_unconditional && !precedes_docker
}
