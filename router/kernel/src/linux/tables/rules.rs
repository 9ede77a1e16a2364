//! Keeps the table `inet weft` up to date with as few changes as possible.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use weft_model::layout::NFT_TABLE;
use weft_model::nftables::Table;

use crate::error::{Doing, Result};
use crate::linux::netlink::nfnetlink::{self, TableFamily};
use crate::linux::tables::nft::{Where, apply, feed};
use crate::table;

/// Manages the table `inet weft` of one namespace.
#[derive(Debug, Default)]
pub struct Rules {
    last: Option<Applied>,
    was_changed: bool,
}

/// The table as last applied, with the means to detect changes by others.
#[derive(Debug)]
struct Applied {
    parts: Vec<Table>,
    fingerprint: Fingerprint,
    /// nftables generation of the namespace, read before the fingerprint was taken or confirmed.
    generation: u32,
}

/// Identifies the table's contents in the kernel, except counters.
#[derive(Debug, PartialEq, Eq)]
struct Fingerprint {
    /// Handles of all rules ([`nfnetlink::handles`]).
    handles: Vec<u64>,
    /// Hash of each set's elements, by set name.
    sets: Vec<(String, u64)>,
}

impl Rules {
    /// Brings the table to the union of these parts in one transaction. If the table is intact,
    /// only differences are sent, so that counters of unchanged rules continue. If another program
    /// has changed a rule or a set, or the state is unknown, the whole table is replaced.
    ///
    /// # Errors
    /// nft can't be run or refuses the table. The table is unchanged.
    pub fn reconcile(&mut self, place: Where<'_>, parts: &[&Table]) -> Result<()> {
        let generation = generation(place)?;
        // The state is unknown until everything succeeds. After a failure, the next call replaces
        // the whole table.
        let last = self.last.take();
        let is_intact = last
            .as_ref()
            .is_none_or(|last| last.is_intact(place, generation));
        self.was_changed = !is_intact;

        let old_parts = match last {
            Some(last) if is_intact => {
                if last.parts.iter().eq(parts.iter().copied()) {
                    self.last = Some(Applied { generation, ..last });
                    return Ok(());
                }
                Some(last.parts)
            }
            _ => None,
        };

        let wanted = Table::merged(parts.iter().copied());
        let is_updated = match old_parts {
            Some(old_parts) => change(place, old_parts, &wanted)?,
            None => false,
        };
        if !is_updated {
            apply(place, &wanted)?;
        }

        let generation = self::generation(place)?;
        let sets = wanted
            .sets
            .iter()
            .filter(|(_, set)| !table::is_dynamic(set));
        let sets: Vec<&str> = sets.map(|(name, _)| name.as_str()).collect();
        let fingerprint = Fingerprint::take(place, &sets)?;
        self.last = Some(Applied {
            parts: parts.iter().copied().cloned().collect(),
            fingerprint,
            generation,
        });
        Ok(())
    }

    /// Whether another program had changed the table before the last call of [`Self::reconcile`].
    pub fn was_changed(&self) -> bool {
        self.was_changed
    }

    /// Whether the table is as last applied. False after the ruleset was flushed, for example.
    pub fn is_intact(&self, place: Where<'_>) -> bool {
        let Some(last) = &self.last else {
            return false;
        };
        generation(place).is_ok_and(|generation| last.is_intact(place, generation))
    }
}

impl Applied {
    /// Whether the table is intact. `generation` is the namespace's present nftables generation.
    fn is_intact(&self, place: Where<'_>, generation: u32) -> bool {
        // The table was flushed before its fingerprint was taken.
        if self.fingerprint.handles.is_empty() {
            return false;
        }

        // The table is only read if something has changed since. With a thousand services, reading
        // takes tens of milliseconds.
        if generation == self.generation {
            return true;
        }

        // During a change by others, the list may lack rules that exist before and after. So a
        // second attempt decides.
        self.matches_kernel(place) || self.matches_kernel(place)
    }

    fn matches_kernel(&self, place: Where<'_>) -> bool {
        let sets: Vec<&str> = self
            .fingerprint
            .sets
            .iter()
            .map(|(name, _)| &**name)
            .collect();
        Fingerprint::take(place, &sets).is_ok_and(|fingerprint| fingerprint == self.fingerprint)
    }
}

fn generation(place: Where<'_>) -> Result<u32> {
    place
        .run(nfnetlink::generation)?
        .doing(|| "read the generation of the nftables rules".into())
}

impl Fingerprint {
    /// Reads the rules' handles and the elements of these sets.
    fn take(place: Where<'_>, sets: &[&str]) -> Result<Self> {
        place
            .run(|| Self::read(sets))?
            .doing(|| "read the nft table inet weft".into())
    }

    fn read(sets: &[&str]) -> io::Result<Self> {
        let handles = nfnetlink::handles(TableFamily::Inet, NFT_TABLE, None)?;
        let sets = sets.iter().map(|name| {
            let elements = nfnetlink::elements(TableFamily::Inet, NFT_TABLE, name)?;
            Ok(((*name).to_owned(), hash(elements)))
        });
        let sets = sets.collect::<io::Result<_>>()?;
        Ok(Self { handles, sets })
    }
}

/// Hashes the elements in sorted order, because the kernel lists them in any order.
fn hash(mut elements: Vec<Vec<u8>>) -> u64 {
    elements.sort_unstable();
    let mut hasher = DefaultHasher::new();
    elements.hash(&mut hasher);
    hasher.finish()
}

/// Applies only the differences. Returns false if that is not possible, or if the kernel refuses it
/// because a set has changed.
fn change(place: Where<'_>, parts: Vec<Table>, wanted: &Table) -> Result<bool> {
    let mut old = Table::default();
    for part in parts {
        old.add(part);
    }

    let Some(commands) = table::commands(&old, wanted) else {
        return Ok(false);
    };
    Ok(commands.is_empty() || place.run(|| feed(&commands))?.is_ok())
}
