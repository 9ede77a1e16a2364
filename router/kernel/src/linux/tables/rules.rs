//! Keeps the table `inet weft` up to date with as few changes as possible.

use std::collections::BTreeMap;

use weft_model::nftables::Table;

use crate::error::{Doing, Result};
use crate::linux::netlink::transactions::ForeignChanges;
use crate::linux::tables::fingerprint::Fingerprint;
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
    table: Table,
    fingerprint: Fingerprint,
    /// Read before the fingerprint was taken or confirmed.
    foreign: ForeignChanges,
}

impl Rules {
    /// Brings the table to the union of these parts in one transaction. If the table is intact,
    /// only differences are sent, so that counters of unchanged rules continue. If another program
    /// has changed a rule or a set or has made the table dormant, or if the state is unknown, the
    /// whole table is replaced.
    ///
    /// # Errors
    /// nft can't be run or refuses the table. The table is unchanged.
    pub fn reconcile(&mut self, place: Where<'_>, parts: &[&Table]) -> Result<()> {
        let foreign = place.foreign_changes()?;
        // The state is unknown until everything succeeds. After a failure, the next call replaces
        // the whole table.
        let last = self.last.take();
        self.was_changed = last
            .as_ref()
            .is_some_and(|last| !last.is_intact(place, foreign));

        let last = match last.filter(|_| !self.was_changed) {
            Some(last) if is_union(&last.table, parts) => {
                self.last = Some(Applied { foreign, ..last });
                return Ok(());
            }
            other => other,
        };

        let table = Table::merged(parts.iter().copied());
        let is_updated = match &last {
            Some(last) => change(place, &last.table, &table)?,
            None => false,
        };
        if !is_updated {
            apply(place, &table)?;
        }

        let known = last.filter(|_| is_updated);
        let (old, mut fingerprint) = known
            .map(|last| (last.table, last.fingerprint))
            .unwrap_or_default();
        let foreign = if is_updated {
            foreign
        } else {
            place.foreign_changes()?
        };
        place
            .run(|| fingerprint.update(&old, &table))?
            .doing(|| "read the nft table inet weft".into())?;
        self.last = Some(Applied {
            table,
            fingerprint,
            foreign,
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
        place
            .foreign_changes()
            .is_ok_and(|foreign| last.is_intact(place, foreign))
    }
}

impl Applied {
    /// Whether the table is intact. `foreign` is the namespace's present value.
    fn is_intact(&self, place: Where<'_>, foreign: ForeignChanges) -> bool {
        if !self.fingerprint.covers(&self.table) {
            return false;
        }

        // With a thousand services, reading the table takes tens of milliseconds.
        if foreign == self.foreign {
            return true;
        }

        // During a change by others, the list may lack rules that exist before and after. So a
        // second attempt decides.
        let matches = || self.fingerprint.matches_kernel(&self.table);
        place.run(|| matches() || matches()).unwrap_or(false)
    }
}

/// Whether merging the parts gives this table. Most passes change nothing, and so copy nothing.
fn is_union(table: &Table, parts: &[&Table]) -> bool {
    let chains: BTreeMap<_, _> = parts.iter().flat_map(|part| &part.chains).collect();
    let sets: BTreeMap<_, _> = parts.iter().flat_map(|part| &part.sets).collect();
    table.chains.iter().eq(chains) && table.sets.iter().eq(sets)
}

/// Applies only the differences. Returns false if that is not possible, or if the kernel refuses it
/// because a set has changed.
fn change(place: Where<'_>, old: &Table, wanted: &Table) -> Result<bool> {
    let commands = match place {
        Where::Host(_) => table::commands_beside_others(old, wanted),
        Where::Netns(_) => table::commands(old, wanted),
    };
    let Some(commands) = commands else {
        return Ok(false);
    };
    if commands.is_empty() {
        return Ok(true);
    }

    let is_applied = place.run(|| feed(&commands))?.is_ok();
    if is_applied {
        place.transactions().count();
    }
    Ok(is_applied)
}
