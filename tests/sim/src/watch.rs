//! Invariants that are checked after every step of a node, if its visible state has changed.

mod heirs;
mod logs;
mod word;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use weft_core::catalog::Catalog;
use weft_core::ipam::Ring;
use weft_core::node::{Node, TableSize};
use weft_core::roster::Roster;
use weft_model::objects::endpoint_key;
use weft_model::wire::MAX_DATAGRAM;
use weft_model::{EndpointId, NodeId, Now};

use crate::nodes::Shell;
use crate::promises::Ledger;
use crate::world::World;
use logs::{Newest, Start};

/// Maximum number of records about others that a node writes in one world. More means that nodes
/// provoke each other endlessly.
const MAX_CHAIN: u32 = 300;

/// A member and its state.
#[derive(Clone, Copy)]
struct Known<'a> {
    host: usize,
    me: NodeId,
    node: &'a Node,
    catalog: &'a Catalog,
    ring: &'a Ring,
    roster: &'a Roster,
}

impl<'a> Known<'a> {
    fn of(host: usize, shell: &'a Shell) -> Option<Self> {
        let node = shell.node();
        Some(Self {
            host,
            me: shell.id(),
            node,
            catalog: node.catalog()?,
            ring: node.ring()?,
            roster: node.roster()?,
        })
    }
}

/// Intervals that a ready node considers its own, by first and last address.
struct Owned {
    boots: u64,
    parts: Vec<(u32, u32)>,
}

/// Observations during one start of a host: released endpoints, all logs, its own log, and
/// removals.
#[derive(Default)]
struct Seen {
    live: BTreeSet<EndpointId>,
    gone: BTreeSet<EndpointId>,
    newest: Newest,
    own: Option<u64>,
    removed: BTreeSet<NodeId>,
    /// Intervals it owned according to its disk, before it heard from others.
    at_start: Option<Vec<(u32, u32)>>,
}

/// Checks the nodes one after the other.
#[derive(Default)]
pub struct Watch {
    owned: BTreeMap<usize, Owned>,
    seen: BTreeMap<(usize, u64), Seen>,
    /// Last observed generation of each host.
    starts: BTreeMap<usize, Start>,
}

impl Watch {
    /// A host did something. Returns the violated invariants.
    pub fn check(
        &mut self,
        world: &mut World<Shell>,
        host: usize,
        ledger: &mut Ledger,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        let (now, boots) = (world.now, world.hosts[host].boots());
        let (key, turns) = (world.hosts[host].key(), world.hosts[host].turns());
        let Some(shell) = world.hosts[host].machine.as_mut() else {
            return lines;
        };
        let seen = self.seen.entry((host, boots)).or_default();
        if seen.at_start.is_none() {
            seen.at_start = Known::of(host, shell).map(|known| known.ring.parts(&known.me));
        }
        if !shell.ready || ledger.evicted.contains(&host) {
            return lines;
        }
        let changed = shell.take_changed();
        let Some(known) = Known::of(host, shell) else {
            return lines;
        };
        let disk = (key, turns);
        let owned = self.owned.get(&host).filter(|owned| owned.boots == boots);
        let had = [
            seen.at_start.as_deref().unwrap_or_default(),
            owned.map_or(&[], |owned| &owned.parts),
        ];
        heirs::inherits_by_right(known, ledger, had, &mut seen.own, &mut lines);
        if !changed {
            return lines;
        }
        heirs::keeps_its_space(known, ledger, had[1], &mut lines);
        // A restored disk contains an older generation.
        let number = known.node.generation();
        let before = self.starts.insert(host, (disk, boots, number));
        logs::counts_on(host, before, (disk, boots, number), &mut lines);
        logs::keeps_the_newest(known, ledger, &mut seen.newest, &mut lines);
        knows_no_removed(known, now, &mut lines);
        stays_removed(known, ledger, &mut seen.removed, &mut lines);
        // If one copy overwrote a record of the other, that one writes it again after a while.
        if !(ledger.cloned.contains(&known.me) && known.catalog.needs_repair()) {
            word::keeps_endpoints(known, ledger, &mut lines);
            word::keeps_services(known, ledger, &mut lines);
        }
        nothing_returns(known, ledger, seen, &mut lines);
        let parts = known.ring.parts(&known.me);
        let before = self.owned.get(&host);
        if before.is_none_or(|before| before.parts != parts) {
            ledger.steal(gifts_of_liars(known, ledger));
        }
        if before.is_none_or(|before| before.boots != boots || before.parts != parts) {
            self.owned.insert(host, Owned { boots, parts });
            self.owns_alone(world, host, ledger, &mut lines);
        }
        lines
    }

    /// No two running nodes may consider the same address theirs.
    fn owns_alone(
        &self,
        world: &World<Shell>,
        host: usize,
        ledger: &Ledger,
        lines: &mut Vec<String>,
    ) {
        let Some((me, mine)) = self.present(world, host) else {
            return;
        };
        for other in self.owned.keys().copied() {
            let Some((they, theirs)) = self.present(world, other) else {
                continue;
            };
            let ids = [me.me, they.me];
            let void =
                ledger.evicted.contains(&other) || ids.iter().any(|id| ledger.liars.contains(id));
            if me.me == they.me || void {
                continue;
            }
            let both = overlap(mine, theirs).map(Ipv4Addr::from);
            if let Some(ip) = both.filter(|ip| !may_both_own(ledger, *ip, [me, they])) {
                let grants = [me, they].map(|known| history(known.catalog, ip.into()));
                lines.push(format!(
                    "{host} and {other} both believe to own {ip}: {grants:?}"
                ));
            }
        }
    }

    /// Intervals that a host considers its own, if it still runs.
    fn present<'a>(
        &'a self,
        world: &'a World<Shell>,
        host: usize,
    ) -> Option<(Known<'a>, &'a [(u32, u32)])> {
        let owned = self.owned.get(&host)?;
        let there = &world.hosts[host];
        let known = Known::of(host, there.machine.as_ref()?)?;
        (there.boots() == owned.boots).then_some((known, &owned.parts))
    }
}

/// Space that lying members granted and a removed node had owned: taking it over has an effect once
/// that node is removed.
fn gifts_of_liars(known: Known<'_>, ledger: &Ledger) -> Vec<(u32, u32)> {
    let removed = known.roster.revoked();
    if ledger.liars.is_empty() || removed.is_empty() {
        return Vec::new();
    }
    let grants = known.catalog.grants();
    // Initially the founder owns everything.
    let was_removed_s = |address: u32| {
        removed.contains_key(&known.roster.founder())
            || grants.iter().any(|(_, grant)| {
                (grant.start..=grant.last).contains(&address) && removed.contains_key(&grant.to)
            })
    };
    let gifts = grants
        .iter()
        .filter(|(by, grant)| grant.to == known.me && ledger.liars.contains(by));
    gifts
        .map(|(_, grant)| (grant.start, grant.last))
        .filter(|(start, _)| was_removed_s(*start))
        .collect()
}

/// A grant to a node just before its removal is overridden only once it is known.
fn may_both_own(ledger: &Ledger, ip: Ipv4Addr, both: [Known<'_>; 2]) -> bool {
    let forced = || both.iter().any(|known| known.ring.was_forced(ip));
    ledger.excuses(ip) || (ledger.in_dispute() && forced())
}

/// All grants of an address, in order of precedence.
pub(crate) fn history(catalog: &Catalog, ip: u32) -> String {
    let mut grants = catalog.grants();
    grants.retain(|(_, grant)| (grant.start..=grant.last).contains(&ip));
    grants.sort_by_key(|(_, grant)| (grant.epoch, grant.version));
    let texts = grants.iter().map(|(writer, grant)| {
        let (first, last) = grant.addresses();
        let (epoch, version, to) = (grant.epoch, grant.version, grant.to);
        format!("{writer} gave {first}-{last} to {to} ({epoch}, {version})")
    });
    texts.collect::<Vec<_>>().join("; ")
}

/// A removed object must never be shown again by the same node.
fn nothing_returns(known: Known<'_>, ledger: &Ledger, seen: &mut Seen, lines: &mut Vec<String>) {
    let Known {
        host,
        catalog,
        roster,
        ..
    } = known;
    for (id, writer) in &ledger.gone {
        // The last records of a removed node may be void, and then no host shows their contents.
        if ledger.cloned.contains(writer) || roster.revoked().contains_key(writer) {
            continue;
        }
        let stored = catalog.endpoint(writer, &endpoint_key(id));
        match stored {
            None => {
                if seen.live.remove(id) {
                    seen.gone.insert(*id);
                }
            }
            Some(_) if seen.gone.remove(id) => {
                lines.push(format!("{host} saw {id} go, and shows it again"));
            }
            Some(_) => {
                seen.live.insert(*id);
            }
        }
    }
}

/// A host that knows of a revoked key has no session with it, and no record that the key signed
/// later.
fn knows_no_removed(known: Known<'_>, now: Now, lines: &mut Vec<String>) {
    let Known {
        host,
        catalog,
        roster,
        ..
    } = known;
    if roster.revoked().is_empty() || !roster.is_member(&known.me) {
        return;
    }
    for peer in known.node.peers(now) {
        if !roster.is_member(&peer.id) {
            let id = peer.id;
            lines.push(format!(
                "{host} has a session with {id}, which is no member"
            ));
        }
    }
    for (id, revoked) in roster.revoked() {
        if !catalog.records_after(id, revoked.last_sequence).is_empty() {
            lines.push(format!("{host} took words of {id} after its removal"));
        }
    }
}

/// A removal that took effect stays in effect, whatever other members are removed or admitted. But
/// it waits again if a member that approved its precondition is removed by one that had not heard
/// of it, until another member approves.
fn stays_removed(
    known: Known<'_>,
    ledger: &Ledger,
    seen: &mut BTreeSet<NodeId>,
    lines: &mut Vec<String>,
) {
    let Known { host, roster, .. } = known;
    let revoked = roster.revoked();
    if !ledger.divided {
        let waits = |id: &NodeId| roster.pending().iter().any(|p| p.subject == *id);
        let back = seen
            .iter()
            .filter(|id| !revoked.contains_key(*id) && !waits(id));
        lines.extend(back.map(|id| format!("{host} knew that {id} was removed, and not any more")));
    }
    seen.extend(revoked.keys().copied());
}

/// All tables of a node, and its datagrams, stay within their limits.
pub fn sizes(world: &World<Shell>) -> Vec<String> {
    let mut lines = Vec::new();
    for (host, shell) in world.running() {
        for table in shell.node().sizes() {
            let TableSize { what, size, limit } = table;
            if size > limit {
                lines.push(format!("{host}: {size} {what}, at most {limit}"));
            }
        }
    }
    let rosters = world
        .running()
        .filter_map(|(_, shell)| shell.node().roster());
    let longest = rosters.flat_map(|roster| roster.heads().into_values().map(|head| head.length));
    if let Some(length) = longest.max().filter(|length| *length > MAX_CHAIN) {
        lines.push(format!("a chain of {length} roster records"));
    }
    if world.largest > MAX_DATAGRAM {
        lines.push(format!("a datagram of {} bytes", world.largest));
    }
    lines
}

/// First address that is in both lists.
fn overlap(a: &[(u32, u32)], b: &[(u32, u32)]) -> Option<u32> {
    let shared = |(start, last): &(u32, u32)| {
        let others = b.iter();
        let common = others.map(|(s, l)| ((*start).max(*s), (*last).min(*l)));
        common
            .filter(|(start, last)| start <= last)
            .map(|(start, _)| start)
            .min()
    };
    a.iter().filter_map(shared).min()
}
