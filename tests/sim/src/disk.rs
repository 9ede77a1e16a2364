//! A disk that stores whole batches in order, and loses unsynced ones when the power fails.

use std::collections::VecDeque;

use weft_core::crypto::Random;

/// The disk of one host.
#[derive(Clone)]
pub struct Disk<B> {
    durable: Vec<B>,
    written: VecDeque<(u64, B)>,
}

impl<B> Default for Disk<B> {
    fn default() -> Self {
        Self {
            durable: Vec::new(),
            written: VecDeque::new(),
        }
    }
}

impl<B> Disk<B> {
    /// Contents that a start would find.
    pub fn durable(&self) -> &[B] {
        &self.durable
    }

    /// Current number of batches, for [`Self::turn_back`].
    pub fn mark(&self) -> usize {
        self.durable.len()
    }

    /// Restores an earlier state.
    pub fn turn_back(&mut self, mark: usize) {
        self.written.clear();
        self.durable.truncate(mark);
    }

    /// Accepts a batch without syncing it.
    pub fn write(&mut self, id: u64, batch: B) {
        self.written.push_back((id, batch));
    }

    /// Syncs all batches up to `id`, in order, and returns those that must be acknowledged.
    pub fn sync(&mut self, id: u64) -> Vec<u64> {
        let Some(last) = self.written.iter().position(|(written, _)| *written == id) else {
            return Vec::new();
        };
        let retained = self.written.drain(..=last);
        let mut ids = Vec::new();
        for (id, batch) in retained {
            ids.push(id);
            self.durable.push(batch);
        }
        ids
    }

    /// The power fails. An unknown number of the unsynced batches may have reached the disk, in
    /// order. Each batch is complete or missing, as an ACID store guarantees.
    pub fn lose_power(&mut self, random: &mut Random) {
        let retained = random.range(self.written.len() as u64 + 1) as usize;
        let retained = self.written.drain(..retained).map(|(_, batch)| batch);
        self.durable.extend(retained);
        self.written.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_synced_batch_survives_and_the_rest_is_a_prefix() {
        for seed in 0..50 {
            let mut random = Random::from_seed([seed; 32]);
            let mut disk = Disk::default();
            (0..6).for_each(|id| disk.write(id, id));
            assert_eq!(disk.sync(2), [0, 1, 2]);
            disk.lose_power(&mut random);
            let found = disk.durable();
            assert!(found.len() >= 3);
            assert!(found.iter().copied().eq(0..found.len() as u64));
            assert!(disk.sync(5).is_empty());
        }
    }
}
