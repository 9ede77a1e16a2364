//! Deletes cluster-wide tombstones once all members have them and they are old enough.

use crate::record::Record;
use crate::store::Batch;
use crate::thresholds::Thresholds;
use weft_model::{Stamp, WallMicros};

use super::Catalog;
use super::log::Slot;

const MINUTE_MICROS: u64 = 60_000_000;

impl Catalog {
    /// Deletes cluster-wide tombstones. `settled` is the catalog's revision whose records all
    /// members have.
    pub fn collect(&mut self, wall: WallMicros, settled: u64) -> Batch {
        self.exclude_old_tombstones(wall);
        let slots: Vec<Slot> = self
            .shared
            .keys()
            .filter(|slot| slot.0.counts_for_all() && self.is_forgettable(slot, settled))
            .cloned()
            .collect();

        let mut batch = Batch::new();
        for slot in slots {
            for writer in self.shared.get(&slot).cloned().unwrap_or_default() {
                self.erase(&writer, &slot, &mut batch);
            }
        }
        batch
    }

    /// Whether [`Self::collect`] would delete tombstones if all members had them.
    pub(crate) fn has_collectable(&self) -> bool {
        let mut slots = self.shared.keys().filter(|slot| slot.0.counts_for_all());
        slots.any(|slot| self.is_forgettable(slot, u64::MAX))
    }

    /// Excludes old tombstones from the digest, because some members may have deleted them. Call it
    /// often: then all hosts with correct clocks exclude a tombstone at nearly the same moment.
    pub(crate) fn exclude_old_tombstones(&mut self, wall: WallMicros) {
        let age = Thresholds::current().tombstone_age;
        let old = wall.0.saturating_sub(age.as_micros() as u64);
        let forgettable = Stamp::at(WallMicros(old - old % MINUTE_MICROS));
        if self.forgettable == forgettable {
            return;
        }

        self.forgettable = forgettable;
        self.shared_sum = self
            .shared
            .keys()
            .fold(0, |sum, slot| sum ^ self.slot_sum(slot));
    }

    /// Timestamp below which the digest excludes tombstones.
    #[cfg(feature = "deviations")]
    pub fn tombstone_horizon(&self) -> Stamp {
        self.forgettable
    }

    /// The bits of the digest that change when the horizon advances to this timestamp.
    #[cfg(feature = "deviations")]
    pub fn digest_change_at(&self, horizon: Stamp) -> u64 {
        let slots = self.shared.keys();
        let excluded = slots.filter(|slot| self.is_tombstone_before(slot, horizon));
        excluded.fold(0, |sum, slot| sum ^ self.slot_sum(slot))
    }

    fn is_forgettable(&self, slot: &Slot, settled: u64) -> bool {
        let writers = self.shared.get(slot).into_iter().flatten();
        let mut logs = writers.filter_map(|writer| self.logs.get(writer));
        self.is_old_tombstone(slot)
            && logs.all(|log| {
                log.slots
                    .get(slot)
                    // Keep the last record of a log, which proves the log's length.
                    .is_none_or(|stored| {
                        stored.since <= settled && stored.record.sequence() < log.top
                    })
            })
    }

    pub(super) fn is_old_tombstone(&self, slot: &Slot) -> bool {
        self.is_tombstone_before(slot, self.forgettable)
    }

    fn is_tombstone_before(&self, slot: &Slot, horizon: Stamp) -> bool {
        let is_old = self
            .latest(slot)
            .is_some_and(|record| record.is_tombstone() && record.stamp() < horizon);
        // A record that replaced a tombstone from a clock that was ahead has an earlier timestamp,
        // and is in force.
        is_old && self.winner(slot).is_some_and(Record::is_tombstone)
    }
}
