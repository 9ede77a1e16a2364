//! Numbers that this host gives to its peers. The marks of established connections contain them, so
//! they never change, and those of removed peers are reused only when no other is left.

use std::collections::BTreeMap;

use crate::store::{Batch, Stored, Table};
use weft_model::{NodeId, PeerNumber};

const MAX: u16 = PeerNumber::MAX.0;

#[derive(Debug, Default)]
pub(in crate::node) struct Numbers(BTreeMap<NodeId, PeerNumber>);

impl Numbers {
    pub(in crate::node) fn restore(stored: &Stored) -> Self {
        let rows = stored.rows(Table::PeerNumbers).filter_map(|(key, value)| {
            let id = NodeId(key.try_into().ok()?);
            Some((id, PeerNumber(u16::from_be_bytes(value.try_into().ok()?))))
        });
        Self(rows.collect())
    }

    /// Returns the number of `peer`. A new number comes with the batch that stores it. `None` if
    /// all 4,094 numbers are in use.
    pub(super) fn assign(
        &mut self,
        peer: NodeId,
        is_in_use: impl Fn(&NodeId) -> bool,
    ) -> Option<(PeerNumber, Option<Batch>)> {
        if let Some(number) = self.0.get(&peer) {
            return Some((*number, None));
        }

        let mut batch = Batch::new();
        if self.0.len() >= MAX.into() {
            let unused: Vec<NodeId> = self.0.keys().copied().filter(|id| !is_in_use(id)).collect();
            for id in unused {
                self.0.remove(&id);
                batch.delete(Table::PeerNumbers.key(&[&id.0]));
            }
        }

        let mut is_taken = [false; MAX as usize + 1];
        for taken in self.0.values() {
            is_taken[usize::from(taken.0.min(MAX))] = true;
        }
        let free = PeerNumber((1..=MAX).find(|number| !is_taken[usize::from(*number)])?);

        self.0.insert(peer, free);
        batch.put(Table::PeerNumbers.key(&[&peer.0]), free.0.to_be_bytes());
        Some((free, Some(batch)))
    }

    pub(in crate::node) fn of(&self, peer: &NodeId) -> Option<PeerNumber> {
        self.0.get(peer).copied()
    }

    pub(super) fn peer(&self, number: PeerNumber) -> Option<NodeId> {
        self.0
            .iter()
            .find(|(_, n)| **n == number)
            .map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Random;

    #[test]
    fn numbers_of_removed_peers_are_reused_last() {
        let (mut numbers, mut stored) = (Numbers::default(), Stored::default());
        let mut random = Random::from_seed([0; 32]);
        let ids = Vec::from_iter((0..=MAX).map(|_| NodeId(random.bytes())));
        for (id, expected) in ids.iter().zip((1..=MAX).chain([2])) {
            if numbers.0.len() == usize::from(MAX) {
                assert!(numbers.assign(*id, |_| true).is_none());
            }
            let (number, batch) = numbers.assign(*id, |id| *id == ids[0]).unwrap();
            assert_eq!(number, PeerNumber(expected));
            stored.apply(&batch.unwrap());
        }
        assert_eq!(numbers.0.len(), 2);
        assert_eq!(Numbers::restore(&stored).0, numbers.0);
    }
}
