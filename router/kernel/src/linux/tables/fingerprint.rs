//! Identifies the contents of `inet weft` in the calling thread's namespace, except counters and the
//! elements that packets add.

use std::collections::BTreeMap;
use std::io;

use weft_model::layout::NFT_TABLE;
use weft_model::nftables::Table;

use crate::linux::netlink::nfnetlink::{
    TableFamily, chains, elements_hash, is_dormant, rule_hashes,
};
use crate::table::is_dynamic;

/// With more changed chains, reading all rules is faster.
const MAX_CHANGED_CHAINS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Fingerprint {
    is_dormant: bool,
    /// Hashes of the rules, for each chain that has any.
    chains: BTreeMap<String, Vec<u64>>,
    /// Hash of each set's elements.
    sets: BTreeMap<String, u64>,
}

impl Fingerprint {
    /// Reads the chains and sets that differ between the tables. `self` must be that of `old`.
    pub(super) fn update(&mut self, old: &Table, new: &Table) -> io::Result<()> {
        self.is_dormant = is_dormant(TableFamily::Inet, NFT_TABLE)?;
        let chains = new.chains.iter();
        let changed = chains.filter(|(name, chain)| old.chains.get(*name) != Some(chain));
        let changed: Vec<&str> = changed.map(|(name, _)| name.as_str()).collect();
        if changed.len() > MAX_CHANGED_CHAINS {
            self.chains = rules(None)?;
        } else {
            self.chains.retain(|name, _| new.chains.contains_key(name));
            for name in changed {
                self.chains.remove(name);
                self.chains.extend(rules(Some(name))?);
            }
        }

        self.sets.retain(|name, _| new.sets.contains_key(name));
        for (name, set) in &new.sets {
            if !is_dynamic(set) && old.sets.get(name) != Some(set) {
                self.sets.insert(name.clone(), hash(name)?);
            }
        }
        Ok(())
    }

    /// False if another program had flushed a chain or made the table dormant before it was read.
    pub(super) fn covers(&self, table: &Table) -> bool {
        let mut chains = table.chains.iter();
        !self.is_dormant
            && chains.all(|(name, chain)| chain.rules.is_empty() || self.chains.contains_key(name))
    }

    pub(super) fn matches_kernel(&self, table: &Table) -> bool {
        let mut sets = self.sets.iter();
        is_dormant(TableFamily::Inet, NFT_TABLE).is_ok_and(|is_dormant| !is_dormant)
            && rules(None).is_ok_and(|chains| chains == self.chains)
            && has_policies_of(table)
            && sets.all(|(name, known)| hash(name).is_ok_and(|found| found == *known))
    }
}

fn has_policies_of(table: &Table) -> bool {
    let Ok(mut found) = chains() else {
        return false;
    };
    found.retain(|chain| chain.family == TableFamily::Inet && chain.table == NFT_TABLE);
    found.iter().all(|chain| {
        let base = table
            .chains
            .get(&chain.name)
            .and_then(|wanted| wanted.base.as_ref());
        chain.drops == base.is_some_and(|base| base.ends_with("policy drop;"))
    })
}

fn rules(chain: Option<&str>) -> io::Result<BTreeMap<String, Vec<u64>>> {
    rule_hashes(TableFamily::Inet, NFT_TABLE, chain)
}

fn hash(set: &str) -> io::Result<u64> {
    elements_hash(TableFamily::Inet, NFT_TABLE, set)
}
