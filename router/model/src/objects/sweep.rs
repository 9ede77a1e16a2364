//! Sweeps: records by which a writer deletes its tombstones and replaced records of the kinds that
//! no checkpoint voids.
//!
//! A sweep lists the sequences that are still valid. So it also voids a record that returns from an
//! old backup after its tombstone was deleted, and valid records need not be written again.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::wire;

/// Limit of the encoded runs of one part, so that it fits into a record.
const PART_BYTES: usize = 800;

/// One part of a sweep. The statement of a part stays true, so parts may arrive in any order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sweep {
    /// Key of the record.
    pub part: u8,
    /// Sequences that this part is about.
    pub covered: Range<u64>,
    /// Valid sequences among the covered ones, in order.
    valid: Vec<Range<u64>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredSweep {
    part: u8,
    start: u64,
    end: u64,
    /// Alternating numbers of void and valid sequences. The rest is void.
    runs: Vec<(u64, u64)>,
}

impl Sweep {
    /// Returns the parts that void all sequences below `end` except the `valid` ones.
    pub fn parts(valid: impl IntoIterator<Item = u64>, end: u64) -> Vec<Self> {
        let ranges = valid
            .into_iter()
            .map(|sequence| sequence..sequence.saturating_add(1));
        Self::sparing(ranges.collect(), end, 0)
    }

    /// Returns the parts that void all sequences below `end` except the `valid` ranges, which may
    /// overlap. The parts are numbered from `first_part` on.
    pub fn sparing(mut valid: Vec<Range<u64>>, end: u64, first_part: u8) -> Vec<Self> {
        valid.sort_by_key(|range| range.start);
        let mut runs: Vec<Range<u64>> = Vec::new();
        for range in valid.into_iter().filter(|range| range.start < end) {
            let range = range.start..range.end.min(end);
            match runs.last_mut() {
                Some(run) if range.start <= run.end => run.end = run.end.max(range.end),
                _ => runs.push(range),
            }
        }

        let mut parts = Vec::new();
        let mut last = Self::voiding_all(first_part, 0..end);
        let mut bytes = 0;
        for run in runs {
            if bytes > PART_BYTES {
                last.covered.end = run.start;
                let next = Self::voiding_all(last.part.saturating_add(1), run.start..end);
                parts.push(last);
                last = next;
                bytes = 0;
            }

            let before = last.valid.last().map_or(last.covered.start, |run| run.end);
            bytes += wire::encode(&(run.start - before, run.end - run.start)).len();
            last.valid.push(run);
        }
        parts.push(last);
        parts
    }

    fn voiding_all(part: u8, covered: Range<u64>) -> Self {
        Self {
            part,
            covered,
            valid: Vec::new(),
        }
    }

    pub fn voids(&self, sequence: u64) -> bool {
        let next = self.valid.partition_point(|run| run.end <= sequence);
        let is_valid = self
            .valid
            .get(next)
            .is_some_and(|run| run.start <= sequence);
        self.covered.contains(&sequence) && !is_valid
    }

    /// Returns the sequences that this part voids. Some ranges may be empty.
    pub fn void_ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let starts =
            std::iter::once(self.covered.start).chain(self.valid.iter().map(|run| run.end));
        let ends = self
            .valid
            .iter()
            .map(|run| run.start)
            .chain([self.covered.end]);
        starts
            .zip(ends)
            .map(|(start, end)| start..end.min(self.covered.end))
    }

    pub(super) fn stored(&self) -> StoredSweep {
        let mut runs = Vec::with_capacity(self.valid.len());
        let mut end = self.covered.start;
        for run in &self.valid {
            runs.push((run.start - end, run.end - run.start));
            end = run.end;
        }

        StoredSweep {
            part: self.part,
            start: self.covered.start,
            end: self.covered.end,
            runs,
        }
    }

    pub(super) fn read(stored: &StoredSweep) -> Option<Self> {
        let mut valid = Vec::new();
        let mut end = stored.start;
        for &(void_count, valid_count) in &stored.runs {
            let start = end.checked_add(void_count)?;
            end = start.checked_add(valid_count)?;
            valid.push(start..end);
        }

        Some(Self {
            part: stored.part,
            covered: stored.start..stored.end,
            valid,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn exactly_the_unlisted_sequences_are_void(
            valid in proptest::collection::btree_set(0u64..5000, 0..2000),
            end in 0u64..5000,
        ) {
            let parts = Sweep::parts(valid.iter().copied(), end);
            for part in &parts {
                prop_assert!(wire::encode(&part.stored()).len() < 860);
                prop_assert_eq!(Sweep::read(&part.stored()), Some(part.clone()));
            }
            for sequence in 0..5000 {
                let is_void = parts.iter().any(|part| part.voids(sequence));
                prop_assert_eq!(is_void, sequence < end && !valid.contains(&sequence));
            }
        }
    }
}
