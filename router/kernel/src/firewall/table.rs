//! A table of another program, and the program that manages it.

use super::evaluate::{Checks, Fate};
use super::{Chains, Expression, Field, Packet};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableFamily {
    Inet,
    Ip,
    Ip6,
    Netdev,
    Other(u8),
}

impl TableFamily {
    pub(crate) fn word(self) -> &'static str {
        match self {
            TableFamily::Inet => "inet",
            TableFamily::Ip => "ip",
            TableFamily::Ip6 => "ip6",
            TableFamily::Netdev => "netdev",
            TableFamily::Other(_) => "other",
        }
    }

    /// Returns the IP versions that a table processes, as values of `is_v6`.
    pub(crate) fn versions(self) -> &'static [bool] {
        match self {
            TableFamily::Ip => &[false],
            TableFamily::Ip6 => &[true],
            TableFamily::Inet => &[false, true],
            TableFamily::Netdev | TableFamily::Other(_) => &[],
        }
    }
}

/// Hook of a base chain, as far as it matters to weft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hook {
    Input,
    Forward,
    Output,
    Postrouting,
    NatPostrouting,
    Elsewhere,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Base {
    pub(crate) name: String,
    pub(crate) hook: Hook,
    /// Whether the policy is `drop`.
    pub(crate) drops: bool,
    /// Whether it has the type `route`, so that a changed mark gives a packet another route.
    pub(crate) reroutes: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) family: TableFamily,
    pub(crate) name: String,
    /// Whether the table belongs to iptables-legacy, whose rules weft can't change.
    pub(crate) is_legacy: bool,
    pub(crate) rules: Chains,
    pub(crate) bases: Vec<Base>,
}

/// The program that manages a table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    Firewalld,
    Ufw,
    Iptables,
    Nftables,
}

impl Table {
    pub(crate) fn bases(&self, hook: Hook) -> impl Iterator<Item = &Base> {
        self.bases.iter().filter(move |base| base.hook == hook)
    }

    /// Returns family, table and chain, as nft commands expect them.
    pub(super) fn full_name(&self, chain: &str) -> String {
        format!("{} {} {chain}", self.family.word(), self.name)
    }

    pub(crate) fn owner(&self) -> Owner {
        // iptables refuses a table in which nft has written these expressions.
        let rules = self.rules.chains.values().flatten();
        let is_native = rules.flat_map(|rule| &rule.expressions).any(|expression| {
            matches!(
                expression,
                Expression::Load {
                    field: Field::State | Field::Status,
                    ..
                }
            )
        });
        let has_iptables_names = self.family != TableFamily::Inet
            && ["filter", "mangle", "raw", "security"].contains(&&*self.name)
            && self
                .bases
                .iter()
                .all(|base| base.name == base.name.to_uppercase());
        let is_ufw = self
            .rules
            .chains
            .keys()
            .any(|chain| chain.starts_with("ufw"));

        match (has_iptables_names && !is_native, is_ufw) {
            (true, true) => Owner::Ufw,
            (true, false) => Owner::Iptables,
            _ if self.name == "firewalld" => Owner::Firewalld,
            _ => Owner::Nftables,
        }
    }

    pub(super) fn iptables(&self) -> &'static str {
        match (self.family == TableFamily::Ip6, self.is_legacy) {
            (false, false) => "iptables",
            (true, false) => "ip6tables",
            (false, true) => "iptables-legacy",
            (true, true) => "ip6tables-legacy",
        }
    }
}

/// Returns the base chains that a packet of this IP version passes at a hook.
pub(super) fn bases(
    tables: &[Table],
    hook: Hook,
    is_v6: bool,
) -> impl Iterator<Item = (&Table, &Base)> {
    let tables = tables
        .iter()
        .filter(move |table| table.family.versions().contains(&is_v6));
    tables.flat_map(move |table| table.bases(hook).map(move |base| (table, base)))
}

/// Returns the result of each base chain at a hook.
pub(super) fn fates<'a>(
    tables: &'a [Table],
    hook: Hook,
    packet: &Packet,
) -> Vec<(&'a Table, Fate)> {
    bases(tables, hook, packet.is_v6)
        .map(|(table, base)| (table, table.rules.fate(base, packet, Checks::Applied)))
        .collect()
}
