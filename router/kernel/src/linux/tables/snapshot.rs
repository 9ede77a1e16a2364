//! Detects changes by other programs in weft's tables with few rules, which are read as a whole.

use std::collections::BTreeMap;
use std::io;

use crate::error::{Doing, Result};
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::nfnetlink::{TableFamily, chains, is_dormant, rule_hashes};
use crate::linux::netlink::transactions::ForeignChanges;

/// The rules of a table that weft has just written. All its chains have the policy `accept`.
#[derive(Debug)]
pub(super) struct Snapshot {
    family: TableFamily,
    table: &'static str,
    rules: BTreeMap<String, Vec<u64>>,
}

impl Snapshot {
    /// Reads a table in the calling thread's namespace.
    pub(super) fn take(family: TableFamily, table: &'static str) -> io::Result<Self> {
        Ok(Self {
            family,
            table,
            rules: rule_hashes(family, table, None)?,
        })
    }

    /// Whether the table has the same rules, and they are in force.
    pub(super) fn matches_kernel(&self) -> io::Result<bool> {
        let Self { family, table, .. } = *self;
        if is_dormant(family, table)? || rule_hashes(family, table, None)? != self.rules {
            return Ok(false);
        }

        let mut chains = chains()?.into_iter();
        Ok(!chains.any(|chain| chain.family == family && chain.table == table && chain.drops))
    }
}

/// A table in weft's namespace that counts traffic, as weft has written it.
#[derive(Debug)]
pub struct CountingTable {
    snapshot: Snapshot,
    /// The namespace's value when the table was last found intact.
    foreign: Option<ForeignChanges>,
}

impl CountingTable {
    /// Reads a table in the calling thread's namespace.
    pub(super) fn read(family: TableFamily, table: &'static str) -> Result<Self> {
        let snapshot = Snapshot::take(family, table).doing(|| format!("read the table {table}"))?;
        Ok(Self {
            snapshot,
            foreign: None,
        })
    }

    /// Whether no other program has changed the table.
    pub fn is_intact(&mut self, netns: &WeftNetns) -> bool {
        let check = || -> io::Result<bool> {
            let foreign = Some(netns.transactions.foreign()?);
            // During a change by others, the list may lack rules that exist before and after. So a
            // second attempt decides.
            let is_intact = foreign == self.foreign
                || self.snapshot.matches_kernel()?
                || self.snapshot.matches_kernel()?;
            self.foreign = foreign.filter(|_| is_intact);
            Ok(is_intact)
        };
        matches!(netns.run(check), Ok(Ok(true)))
    }
}
