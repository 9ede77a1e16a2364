//! Commands that turn one nftables table into another. Loading a table of 1,000 services takes nft
//! and the kernel most of a second; adding one service takes some milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use weft_model::layout::NFT_TABLE;
use weft_model::nftables::{Set, SetKind, Table, anonymous};

/// Maximum number of elements per command, so that large changes can be split into several
/// transactions.
const MAX_PER_COMMAND: usize = 200;

/// Most elements that are sent again to avoid `delete element`.
const MAX_REFILLED: usize = 4096;

/// Returns the commands that turn `old` into `new`, or `None` if the table must be replaced as a
/// whole.
pub(crate) fn commands(old: &Table, new: &Table) -> Option<String> {
    commands_with(old, new, put_elements)
}

/// Like [`commands`], for a namespace with other programs' tables. Before `add element` and `delete
/// element`, nft 1.0 reads all sets of all tables, which takes a second for 100,000 prefixes.
pub(crate) fn commands_beside_others(old: &Table, new: &Table) -> Option<String> {
    commands_with(old, new, declare_elements)
}

fn commands_with(
    old: &Table,
    new: &Table,
    fill: fn(&str, Option<&Set>, &Set, &mut String),
) -> Option<String> {
    let is_possible = common(&old.chains, &new.chains).all(|(old, new)| old.base == new.base)
        && common(&old.sets, &new.sets).all(|(old, new)| {
            // Not every kernel handles ranges correctly that are removed and added in one
            // transaction.
            (old.kind, &old.types) == (new.kind, &new.types)
                && (new.kind != SetKind::Interval || sorted(old) == sorted(new))
        });
    if !is_possible {
        return None;
    }

    let mut out = String::new();
    // Objects are created before their references and deleted after them.
    declare_new(old, new, &mut out);
    fill_chains(old, new, &mut out);
    for (name, set) in &new.sets {
        let before = old.sets.get(name);
        if before != Some(set) {
            fill(name, before, set, &mut out);
        }
    }
    delete_strays(old, new, &mut out);
    shrink_new(old, new, &mut out);
    Some(out)
}

/// Whether packets add elements to the set.
pub(crate) fn is_dynamic(set: &Set) -> bool {
    matches!(
        set.kind,
        SetKind::Dynamic(_)
            | SetKind::Counting(_)
            | SetKind::Expiring(..)
            | SetKind::ExpiringTypeof(..)
            | SetKind::Remembered(_)
    )
}

/// Appends commands that reduce the memory of new dynamic sets. The kernel allocates a set for its
/// maximum size (2 MB for 65,535 addresses) and scans it every second. It shrinks the set when an
/// element is removed. These commands must follow those that create the sets.
pub(crate) fn shrink_new(old: &Table, new: &Table, out: &mut String) {
    let created = missing(&new.sets, &old.sets).filter(|(_, set)| is_dynamic(set));
    // A full set would refuse the element.
    let has_room = |set: &Set| !matches!(set.kind, SetKind::Remembered(max) if set.elements.len() >= max as usize);
    for (name, set) in created.filter(|(_, set)| has_room(set)) {
        // No packet adds this element.
        let unspecified = match set.types.as_str() {
            "ipv4_addr" => "0.0.0.0",
            "ipv6_addr" => "::",
            "ipv4_addr . inet_service" => "0.0.0.0 . 0",
            "ipv6_addr . inet_service" => ":: . 0",
            "tcp ackseq" | "tcp sequence" => "0",
            _ => continue,
        };
        change(out, "add", name, [&unspecified]);
        change(out, "delete", name, [&unspecified]);
    }
}

fn declare_new(old: &Table, new: &Table, out: &mut String) {
    for (name, set) in missing(&new.sets, &old.sets) {
        let kind = set.keyword();
        let head = set.declaration();
        let _ = writeln!(out, "add {kind} inet {NFT_TABLE} {name} {{ {head} }}");
    }

    for (name, chain) in missing(&new.chains, &old.chains) {
        let _ = match &chain.base {
            Some(base) => writeln!(out, "add chain inet {NFT_TABLE} {name} {{ {base} }}"),
            None => writeln!(out, "add chain inet {NFT_TABLE} {name}"),
        };
    }
}

fn fill_chains(old: &Table, new: &Table, out: &mut String) {
    for (name, chain) in &new.chains {
        let rules = old.chains.get(name).map(|old| &old.rules);
        if rules == Some(&chain.rules) {
            continue;
        }

        if rules.is_some() {
            let _ = writeln!(out, "flush chain inet {NFT_TABLE} {name}");
        }
        for rule in &chain.rules {
            let _ = writeln!(out, "add rule inet {NFT_TABLE} {name} {rule}");
        }
    }
}

fn put_elements(name: &str, old: Option<&Set>, set: &Set, out: &mut String) {
    let before = old.map(sorted).unwrap_or_default();
    let now = sorted(set);
    // Deletions come first, because an element of a map may have a new value.
    change(out, "delete", name, before.difference(&now));
    change(out, "add", name, now.difference(&before));
}

/// Adds elements by declaring their set again. Removes elements by emptying the set first.
fn declare_elements(name: &str, old: Option<&Set>, set: &Set, out: &mut String) {
    let kind = set.keyword();
    let mut before = old.map(sorted).unwrap_or_default();
    let now = sorted(set);
    if !before.is_subset(&now) {
        // Elements of other kinds have a state, such as a counter.
        if !matches!(set.kind, SetKind::Plain | SetKind::Map) || now.len() > MAX_REFILLED {
            return put_elements(name, old, set, out);
        }
        let _ = writeln!(out, "flush {kind} inet {NFT_TABLE} {name}");
        before.clear();
    }

    if now != before {
        let head = set.declaration();
        let added = anonymous(now.difference(&before));
        let _ = writeln!(
            out,
            "add {kind} inet {NFT_TABLE} {name} {{ {head} elements = {added}; }}"
        );
    }
}

fn delete_strays(old: &Table, new: &Table, out: &mut String) {
    // Strays may refer to each other, and maps may refer to them.
    for (name, _) in missing(&old.chains, &new.chains) {
        let _ = writeln!(out, "flush chain inet {NFT_TABLE} {name}");
    }
    for (name, set) in missing(&old.sets, &new.sets) {
        let _ = writeln!(out, "delete {} inet {NFT_TABLE} {name}", set.keyword());
    }
    for (name, _) in missing(&old.chains, &new.chains) {
        let _ = writeln!(out, "delete chain inet {NFT_TABLE} {name}");
    }
}

fn sorted(set: &Set) -> BTreeSet<&str> {
    set.elements.iter().map(String::as_str).collect()
}

/// Returns the pairs of values that have the same name in both maps.
fn common<'a, T>(
    one: &'a BTreeMap<String, T>,
    other: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a T, &'a T)> {
    one.iter()
        .filter_map(|(name, own)| Some((own, other.get(name)?)))
}

/// Returns the entries of `one` whose name is not in `other`.
fn missing<'a, T>(
    one: &'a BTreeMap<String, T>,
    other: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    one.iter().filter(|(name, _)| !other.contains_key(*name))
}

fn change<'a>(
    out: &mut String,
    verb: &str,
    name: &str,
    elements: impl IntoIterator<Item = &'a &'a str>,
) {
    let elements: Vec<_> = elements.into_iter().collect();
    for chunk in elements.chunks(MAX_PER_COMMAND) {
        let elements = anonymous(chunk);
        let _ = writeln!(out, "{verb} element inet {NFT_TABLE} {name} {elements}");
    }
}

#[cfg(test)]
mod tests {
    use weft_model::nftables::Policy;
    use weft_model::rules;

    use super::*;

    const VERDICTS: &str = "inet_service : verdict";

    fn input(table: &mut Table, policy: Policy, last: &str) {
        let rules = rules!["iifname {{ \"lo\", \"wl*\" }} accept", "{last}"];
        table.base_chain(
            "base_in",
            "filter hook input priority filter",
            policy,
            rules,
        );
    }

    fn hosts(table: &mut Table, elements: [&str; 2]) {
        table.set("hosts", SetKind::Plain, "ipv4_addr", elements);
    }

    fn table() -> Table {
        let mut table = Table::default();
        hosts(&mut table, ["192.0.2.1", "192.0.2.2"]);
        table.set("to", SetKind::Map, VERDICTS, ["80 : goto web"]);
        input(&mut table, Policy::Drop, "tcp dport vmap @to");
        table.chain("web", rules!["accept"]);
        table
    }

    fn after(change: impl FnOnce(&mut Table)) -> Option<String> {
        let mut new = table();
        change(&mut new);
        commands(&table(), &new)
    }

    #[test]
    fn equal_tables_need_no_commands() {
        assert_eq!(after(|_| {}).as_deref(), Some(""));
        let other_order = after(|table| hosts(table, ["192.0.2.2", "192.0.2.1"]));
        assert_eq!(other_order.as_deref(), Some(""));
    }

    #[test]
    fn elements_and_chains_change_in_an_order_that_the_kernel_accepts() {
        let moved = after(|table| {
            hosts(table, ["192.0.2.1", "192.0.2.3"]);
            let elements = ["80 : goto new", "81 : goto new"];
            table.set("to", SetKind::Map, VERDICTS, elements);
            table.chains.remove("web");
            table.chain("new", rules!["accept"]);
        });
        assert_eq!(
            moved.unwrap(),
            "add chain inet weft new
add rule inet weft new accept
delete element inet weft hosts { 192.0.2.2 }
add element inet weft hosts { 192.0.2.3 }
delete element inet weft to { 80 : goto web }
add element inet weft to { 80 : goto new, 81 : goto new }
flush chain inet weft web
delete chain inet weft web
"
        );
    }

    #[test]
    fn a_new_dynamic_set_is_shrunk() {
        let mut clients = Table::default();
        clients.dynamic_set("had", SetKind::Expiring(65_535, None), "ipv4_addr");
        let with_it = Table::merged([&table(), &clients]);
        assert_eq!(
            commands(&table(), &with_it).unwrap(),
            "add set inet weft had { type ipv4_addr; flags dynamic,timeout; size 65535; }
add element inet weft had { 0.0.0.0 }
delete element inet weft had { 0.0.0.0 }
"
        );
        let retained = commands(&with_it, &clients).unwrap();
        assert!(!retained.contains("element inet weft had"), "{retained}");
    }

    #[test]
    fn a_chain_with_other_rules_is_flushed_and_refilled() {
        assert_eq!(
            after(|table| input(table, Policy::Drop, "tcp dport 80 drop")).unwrap(),
            "flush chain inet weft base_in
add rule inet weft base_in iifname { \"lo\", \"wl*\" } accept
add rule inet weft base_in tcp dport 80 drop
"
        );
    }

    #[test]
    fn a_changed_type_policy_or_range_replaces_the_whole_table() {
        let policy = after(|table| input(table, Policy::Accept, "tcp dport vmap @to"));
        assert_eq!(policy, None);
        let retype = |table: &mut Table| table.set("hosts", SetKind::Plain, "ipv6_addr", ["::1"]);
        assert_eq!(after(retype), None);
        let [old, wider] = ["192.0.2.0/25", "192.0.2.0/24"].map(|net| {
            let mut table = Table::default();
            table.set("nets", SetKind::Interval, "ipv4_addr", [net]);
            table
        });
        assert_eq!(commands(&old, &wider), None);
        assert_eq!(commands(&old, &old).as_deref(), Some(""));
    }
}
