//! Keeps a node that was restored from a backup from forking its own chain.
//!
//! The backup lacks the records that the node has signed since. A new record would get the index of
//! one of these, and divide the cluster (`branch.rs`). So the node signs nothing until a peer has
//! shown its roster, or the user declares all peers lost.

use super::{Roster, RosterError};
use crate::mutation::{self, Mutation};
use crate::store::{Batch, Stored, Table};

/// Key of a row without a value, which older versions ignore.
const ROW: &[u8] = b"restored";

/// Returns the change that marks a database as a backup.
pub fn mark_restored() -> Batch {
    let mut batch = Batch::new();
    batch.put(Table::Cluster.key(&[ROW]), []);
    batch
}

pub(super) fn is_marked(stored: &Stored) -> bool {
    stored.get(Table::Cluster, &[ROW]).is_some() && !mutation::is_on(Mutation::TrustBackup)
}

impl Roster {
    /// Whether the roster is from a backup, and may lack records of this node.
    pub(crate) fn is_restored(&self) -> bool {
        self.is_restored
    }

    /// Fails if another member may have such records.
    pub(crate) fn check_current(&self) -> Result<(), RosterError> {
        if self.is_restored && (self.has_unknown_callers || self.members().len() > 1) {
            return Err(RosterError::Restored);
        }
        Ok(())
    }

    /// Lets this node sign again. Returns the change to write.
    pub(crate) fn end_restore(&mut self) -> Batch {
        let mut batch = Batch::new();
        if std::mem::take(&mut self.is_restored) {
            batch.delete(Table::Cluster.key(&[ROW]));
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_keeps_its_format() {
        let row = (b"\x04restored".to_vec(), Some(Vec::new()));
        assert_eq!(mark_restored().0, [row]);
    }
}
