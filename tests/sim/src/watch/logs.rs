//! Values that never decrease: the generation of a host, and the known length of each log.

use std::collections::BTreeMap;

use weft_model::{Generation, NodeId};

use super::Known;
use crate::promises::Ledger;
use crate::world::Key;

/// Position of a record: of two with the same key, the one with the higher position counts.
type Place = (Generation, u64);

/// Highest position in each log that one start of a host knows.
pub(super) type Newest = BTreeMap<NodeId, Place>;

/// A start of a host: its key, the state of its disk, its count, and its generation.
pub(super) type Start = ((Key, u64), u64, Generation);

/// Two starts must never have the same generation: records of the later one would count as records
/// of the earlier one.
pub(super) fn counts_on(
    host: usize,
    before: Option<Start>,
    (disk, boots, number): Start,
    lines: &mut Vec<String>,
) {
    let earlier = before.filter(|(of, other, _)| *of == disk && *other != boots);
    if earlier.is_some_and(|(_, _, last)| number <= last) {
        lines.push(format!(
            "{host} starts with the number {}, which is not above the last",
            number.0
        ));
    }
}

/// A node may replace the newest record of a member's log only with a newer one.
pub(super) fn keeps_the_newest(
    known: Known<'_>,
    ledger: &Ledger,
    newest: &mut Newest,
    lines: &mut Vec<String>,
) {
    let Known {
        host,
        catalog,
        roster,
        ..
    } = known;
    for writer in catalog.writers().copied() {
        // Some records of a removed node are void, and of two copies either may count.
        if !roster.is_member(&writer) || ledger.cloned.contains(&writer) {
            newest.remove(&writer);
            continue;
        }
        let before = newest.get(&writer).copied().unwrap_or_default();
        // A writer whose disk lost the end of its log may continue at a lower position.
        let stored = catalog
            .highest_after(&writer, before.1.saturating_sub(1))
            .filter(|stored| *stored >= before)
            .or_else(|| catalog.highest_after(&writer, 0))
            .unwrap_or_default();
        if stored < before {
            lines.push(format!(
                "{host} held {writer}'s record {} and has only {} now",
                before.1, stored.1
            ));
        }
        newest.insert(writer, stored);
    }
}
