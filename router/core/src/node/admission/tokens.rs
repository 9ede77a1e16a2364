//! Uses of this node's join tokens. Only the issuer counts them, and stores each use before the
//! node is admitted. A node that uses a token twice counts once, so it may try again after a lost
//! answer. The counts are also replicated ([`TokenUses`]), so that a backup does not make a token
//! valid again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::store::{Batch, Stored, Table};
use weft_model::objects::{TokenUse, TokenUses};
use weft_model::{NodeId, wire};

/// Most tokens that are remembered. The ones that expired first are dropped.
const MAX: usize = 4096;

/// Number of records with counts, and of tokens per record. Together they take at most 8 KiB of the
/// log.
const GROUPS: u8 = 8;
const PER_GROUP: usize = 45;

pub(super) fn group_of(token: &[u8; 16]) -> u8 {
    token[0] % GROUPS
}

/// Number of a token's uses according to the replicated record.
pub(super) fn recorded(uses: &TokenUses, token: &[u8; 16]) -> u32 {
    let found = uses.tokens.iter().find(|used| token.starts_with(&used.id));
    found.map_or(0, |used| used.count)
}

/// Returns the record with a token's new count. Expired tokens are dropped, and if it is full, the
/// one that expires first.
pub(super) fn with_use(
    mut uses: TokenUses,
    token: &[u8; 16],
    expiry: u64,
    count: u32,
    seconds: u64,
) -> TokenUses {
    uses.tokens
        .retain(|used| used.expiry > seconds && !token.starts_with(&used.id));
    uses.tokens
        .sort_by_key(|used| std::cmp::Reverse(used.expiry));
    uses.tokens.truncate(PER_GROUP - 1);

    let id = std::array::from_fn(|at| token[at]);
    uses.tokens.push(TokenUse { id, expiry, count });
    uses
}

/// Uses of one token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Uses {
    /// Seconds since 1970.
    expiry: u64,
    by: BTreeSet<NodeId>,
}

/// Uses of all tokens of this node.
#[derive(Debug, Default)]
pub(in crate::node) struct Tokens {
    known: BTreeMap<[u8; 16], Uses>,
    /// Tokens whose rows can't be read. They count as used up, and their rows are kept.
    unreadable: BTreeSet<[u8; 16]>,
}

/// Result of [`Tokens::count`].
#[derive(Debug)]
pub(in crate::node) enum Count {
    /// The use counts. The batch must be durable first; `None` if the same node was counted before.
    Counted(Option<Batch>),
    /// No uses are left.
    UsedUp,
}

impl Tokens {
    pub(in crate::node) fn restore(stored: &Stored) -> Self {
        let mut tokens = Self::default();
        for (key, value) in stored.rows(Table::SpentTokens) {
            let Ok(id) = key.try_into() else { continue };
            match wire::decode(value) {
                Ok(uses) => drop(tokens.known.insert(id, uses)),
                Err(_) => drop(tokens.unreadable.insert(id)),
            }
        }
        tokens
    }

    pub(super) fn uses_of(&self, token: &[u8; 16]) -> u32 {
        self.known.get(token).map_or(0, |uses| uses.by.len() as u32)
    }

    /// Counts a use by `joiner`. `uses` is the number of permitted uses.
    pub(in crate::node) fn count(
        &mut self,
        token: [u8; 16],
        expiry: u64,
        uses: u32,
        joiner: NodeId,
    ) -> Count {
        if self.unreadable.contains(&token) {
            return Count::UsedUp;
        }

        let entry = self.known.entry(token).or_insert_with(|| Uses {
            expiry,
            by: BTreeSet::new(),
        });
        if entry.by.contains(&joiner) {
            return Count::Counted(None);
        }
        if entry.by.len() >= uses as usize {
            return Count::UsedUp;
        }

        entry.by.insert(joiner);
        let mut rows = vec![(Table::SpentTokens.key(&[&token]), Some(wire::encode(entry)))];
        if let Some(oldest) = self.forget_oldest(&token) {
            rows.push((Table::SpentTokens.key(&[&oldest]), None));
        }
        Count::Counted(Some(Batch(rows)))
    }

    fn forget_oldest(&mut self, but: &[u8; 16]) -> Option<[u8; 16]> {
        if self.known.len() <= MAX {
            return None;
        }

        let oldest = *self
            .known
            .iter()
            .filter(|(id, _)| *id != but)
            .min_by_key(|(_, uses)| uses.expiry)?
            .0;
        self.known.remove(&oldest);
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_use_token_admits_one_key_however_often_it_requests() {
        let mut tokens = Tokens::default();
        let (a, b) = (NodeId([1; 32]), NodeId([2; 32]));
        assert!(matches!(
            tokens.count([7; 16], 100, 1, a),
            Count::Counted(Some(_))
        ));
        assert!(matches!(
            tokens.count([7; 16], 100, 1, a),
            Count::Counted(None)
        ));
        assert!(matches!(tokens.count([7; 16], 100, 1, b), Count::UsedUp));
    }

    /// Several members pass the requests on, each more than once, and the issuer restarts
    /// meanwhile.
    #[test]
    fn of_fifty_nodes_at_once_a_token_admits_as_many_as_it_permits() {
        for uses in [1, 7, 49, 50] {
            let mut tokens = Tokens::default();
            let mut stored = Stored::default();
            let mut admitted = BTreeSet::new();
            for request in 0..200u8 {
                let joiner = NodeId([request.wrapping_mul(7) % 50; 32]);
                match tokens.count([7; 16], 100, uses, joiner) {
                    Count::Counted(batch) => {
                        batch.iter().for_each(|batch| stored.apply(batch));
                        admitted.insert(joiner);
                    }
                    Count::UsedUp => assert!(!admitted.contains(&joiner)),
                }
                if request % 16 == 15 {
                    tokens = Tokens::restore(&stored);
                }
            }
            assert_eq!(admitted.len(), uses as usize);
        }
    }

    #[test]
    fn uses_survive_a_restart() {
        let mut tokens = Tokens::default();
        let Count::Counted(Some(batch)) = tokens.count([7; 16], 100, 1, NodeId([1; 32])) else {
            panic!("the first use counts")
        };
        let mut stored = Stored::default();
        stored.apply(&batch);
        let mut tokens = Tokens::restore(&stored);
        assert!(matches!(
            tokens.count([7; 16], 100, 1, NodeId([2; 32])),
            Count::UsedUp
        ));
    }

    #[test]
    fn unreadable_uses_count_as_uses() {
        let mut stored = Stored::default();
        let key = Table::SpentTokens.key(&[&[7; 16]]);
        stored.0.insert(key, vec![0xff, 1, 2]);
        let mut tokens = Tokens::restore(&stored);
        let count = tokens.count([7; 16], 100, 5, NodeId([1; 32]));
        assert!(matches!(count, Count::UsedUp));
        let other = tokens.count([8; 16], 100, 1, NodeId([1; 32]));
        assert!(matches!(other, Count::Counted(Some(_))));
    }

    #[test]
    fn memory_is_bounded() {
        let mut tokens = Tokens::default();
        for n in 0..(MAX as u64 + 100) {
            let mut id = [0; 16];
            id[..8].copy_from_slice(&n.to_be_bytes());
            tokens.count(id, n, 1, NodeId([1; 32]));
        }
        assert!(tokens.known.len() <= MAX);
    }
}
