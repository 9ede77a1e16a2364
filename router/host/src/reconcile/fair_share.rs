//! Shrinks a table that all containers share, at the cost of the containers with the most entries.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Keeps `limit` entries: the latest one of each owner, then the second latest, and so on. Returns
/// the other entries.
pub(super) fn shrink<T, Owner: Ord>(
    entries: &mut Vec<T>,
    limit: usize,
    owner: impl Fn(&T) -> Owner,
    time: impl Fn(&T) -> u64,
) -> Vec<T> {
    entries.sort_by_key(|entry| Reverse(time(entry)));

    let mut counts: BTreeMap<Owner, usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    for entry in entries.drain(..) {
        let count = counts.entry(owner(&entry)).or_default();
        *count += 1;
        ranked.push((*count, entry));
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    entries.extend(ranked.into_iter().map(|(_, entry)| entry));
    entries.split_off(limit.min(entries.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_owner_loses_its_oldest_entries() {
        let mut entries = vec![("quiet", 1), ("noisy", 2), ("noisy", 3), ("noisy", 4)];
        let removed = shrink(&mut entries, 3, |entry| entry.0, |entry| entry.1);
        assert_eq!(removed, [("noisy", 2)]);
    }
}
