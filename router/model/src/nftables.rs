//! An nftables table as data. The packet filter and the load balancer each build a part of
//! `inet weft`. weft-kernel merges the parts, and sends either the whole table or the differences
//! from the previous one. Rules and elements are text in the syntax of nft(8).

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};

use crate::AddressPlan;

/// Builds a list of rules. A string literal is one rule, formatted like `format!`. Any other item
/// is an iterator of rules.
#[macro_export]
macro_rules! rules {
    (@add $all:ident) => {};
    (@add $all:ident $rule:literal $(, $($rest:tt)*)?) => {
        $all.push(format!($rule));
        $crate::rules!(@add $all $($($rest)*)?);
    };
    (@add $all:ident $rules:expr $(, $($rest:tt)*)?) => {
        $all.extend($rules);
        $crate::rules!(@add $all $($($rest)*)?);
    };
    ($($items:tt)+) => {{
        let mut all = Vec::<String>::new();
        $crate::rules!(@add all $($items)+);
        all
    }};
}

/// An IP version, with nft's words for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Family {
    /// Name of the header: `ip` or `ip6`.
    pub ip: &'static str,
    /// 4 or 6. The names of sets end with it.
    pub version: u8,
    /// Type of an address in a set.
    pub addr: &'static str,
}

impl Family {
    pub const V4: Self = Self {
        ip: "ip",
        version: 4,
        addr: "ipv4_addr",
    };
    pub const V6: Self = Self {
        ip: "ip6",
        version: 6,
        addr: "ipv6_addr",
    };
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns an address of the cluster in this IP version.
    pub fn address(self, plan: &AddressPlan, ip: Ipv4Addr) -> IpAddr {
        match self.version {
            4 => ip.into(),
            _ => plan.v6(ip).into(),
        }
    }

    /// Returns an address block of the cluster in this IP version.
    pub fn block(self, plan: &AddressPlan, net: Ipv4Net) -> IpNet {
        match self.version {
            4 => net.into(),
            _ => plan.v6_cover(net).into(),
        }
    }
}

/// Chains, sets and maps by name. Adding an object replaces one of the same name. The text form is
/// the inside of `table inet weft { … }`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub chains: BTreeMap<String, Chain>,
    /// Sets and maps, which share their names in the kernel.
    pub sets: BTreeMap<String, Set>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// Type, hook, priority and policy of a base chain, in nft's syntax.
    pub base: Option<String>,
    pub rules: Vec<String>,
}

/// Verdict for packets that reach the end of a base chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Accept,
    Drop,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    pub kind: SetKind,
    /// Type of the elements, such as `ipv4_addr . inet_service`, or `inet_service : verdict` for a
    /// map.
    pub types: String,
    pub elements: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetKind {
    Plain,
    /// Each element has a packet counter.
    Counted,
    /// Elements are ranges.
    Interval,
    /// Rules add up to this many elements.
    Dynamic(u32),
    /// Like `Dynamic`, with a packet counter for each element. Unless the set declares it, nft 0.9.8
    /// crashes when it loads a saved rule set with such elements.
    Counting(u32),
    /// Like `Dynamic`, but elements expire: after the time that the rule gives, or else after this
    /// time.
    Expiring(u32, Option<&'static str>),
    /// An `Expiring` set whose type is given as an expression, such as `tcp ackseq`.
    ExpiringTypeof(u32, &'static str),
    /// An `Expiring` set of addresses, whose elements survive when the table is replaced.
    Remembered(u32),
    Map,
    /// A map whose types are given as expressions, such as `ether saddr : ct zone`.
    MapTypeof,
}

impl Table {
    /// Adds a regular chain, for jumps from other chains.
    pub fn chain(&mut self, name: impl Into<String>, rules: Vec<String>) {
        self.chains.insert(name.into(), Chain { base: None, rules });
    }

    /// Adds a base chain. `hook` has the form `filter hook input priority filter`.
    pub fn base_chain(&mut self, name: &str, hook: &str, policy: Policy, rules: Vec<String>) {
        let base = Some(match policy {
            Policy::Accept => format!("type {hook}; policy accept;"),
            Policy::Drop => format!("type {hook}; policy drop;"),
        });
        self.chains.insert(name.into(), Chain { base, rules });
    }

    /// Adds a set or a map.
    pub fn set(
        &mut self,
        name: impl Into<String>,
        kind: SetKind,
        types: impl Into<String>,
        elements: impl IntoIterator<Item = impl ToString>,
    ) {
        let set = Set {
            kind,
            types: types.into(),
            elements: elements.into_iter().map(|one| one.to_string()).collect(),
        };
        self.sets.insert(name.into(), set);
    }

    /// Adds an empty set that rules fill.
    pub fn dynamic_set(&mut self, name: &str, kind: SetKind, types: &str) {
        self.set(name, kind, types, [""; 0]);
    }

    /// Returns a table with the objects of all parts.
    pub fn merged<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut table = Self::default();
        for part in parts {
            table.add(part.clone());
        }
        table
    }

    /// Adds all objects of another table.
    pub fn add(&mut self, other: Self) {
        self.chains.extend(other.chains);
        self.sets.extend(other.sets);
    }
}

impl Set {
    /// Returns `set` or `map`.
    pub fn keyword(&self) -> &'static str {
        match self.kind {
            SetKind::Map | SetKind::MapTypeof => "map",
            _ => "set",
        }
    }

    /// Returns the statements that declare the set, without its elements.
    pub fn declaration(&self) -> String {
        let types = &self.types;
        match self.kind {
            SetKind::Plain | SetKind::Map => format!("type {types};"),
            SetKind::MapTypeof => format!("typeof {types};"),
            SetKind::Counted => format!("type {types}; counter;"),
            SetKind::Interval => format!("type {types}; flags interval;"),
            SetKind::Dynamic(size) => format!("type {types}; size {size}; flags dynamic;"),
            SetKind::Counting(size) => {
                format!("type {types}; size {size}; flags dynamic; counter;")
            }
            SetKind::Remembered(size) => {
                format!("type {types}; flags dynamic,timeout; size {size};")
            }
            SetKind::ExpiringTypeof(size, time) => {
                format!("typeof {types}; flags dynamic,timeout; size {size}; timeout {time};")
            }
            SetKind::Expiring(size, timeout) => {
                let timeout = timeout.map_or(String::new(), |time| format!(" timeout {time};"));
                format!("type {types}; flags dynamic,timeout; size {size};{timeout}")
            }
        }
    }
}

impl fmt::Display for Table {
    /// Writes sets before chains, as `nft list` does.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, set) in &self.sets {
            write!(f, "{} {name} {{ {}", set.keyword(), set.declaration())?;
            // nft refuses an empty list.
            if !set.elements.is_empty() {
                write!(f, " elements = {{ {} }};", set.elements.join(", "))?;
            }
            writeln!(f, " }}")?;
        }

        for (name, chain) in &self.chains {
            writeln!(f, "chain {name} {{")?;
            for line in chain.base.iter().chain(&chain.rules) {
                writeln!(f, "  {line}")?;
            }
            writeln!(f, "}}")?;
        }
        Ok(())
    }
}

/// Returns the elements of an anonymous set or map: `{ a, b }`. nft refuses an empty one.
pub fn anonymous(elements: impl IntoIterator<Item = impl ToString>) -> String {
    let elements: Vec<String> = elements.into_iter().map(|one| one.to_string()).collect();
    format!("{{ {} }}", elements.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_written_in_the_syntax_of_nft() {
        let (mut table, port) = (Table::default(), 80);
        table.set("nets", SetKind::Interval, "ipv4_addr", ["192.0.2.0/24"]);
        table.set("to", SetKind::Map, "inet_service : verdict", [""; 0]);
        let accept = Family::BOTH.map(|Family { ip, .. }| format!("{ip} dscp 0 accept"));
        let rules = rules!["tcp dport {{ {port} }} drop", accept, None];
        table.base_chain("in", "filter hook input priority 0", Policy::Drop, rules);
        assert_eq!(
            table.to_string(),
            "set nets { type ipv4_addr; flags interval; elements = { 192.0.2.0/24 }; }
map to { type inet_service : verdict; }
chain in {
  type filter hook input priority 0; policy drop;
  tcp dport { 80 } drop
  ip dscp 0 accept
  ip6 dscp 0 accept
}
"
        );
    }
}
