//! Resolves two checkpoints of the own log that supersede each other.
//!
//! Two copies of a node may each write a checkpoint. If the later generation has the lower
//! sequences, its checkpoint replaces the other one, but is also below the other one's floor. A
//! reader of any version keeps the checkpoint that it has applied first, so only the writer can
//! make the readers agree. The writer accepts the checkpoint of the later generation, and with it
//! the copy's grants. If a peer still has the other checkpoint, the writer replaces both.

use super::log::{floor_of, slot_of};
use super::{Catalog, Written};
use crate::identity::Identity;
use crate::record::Record;
use weft_model::WallMicros;
use weft_model::objects::{Kind, WriteError};

impl Catalog {
    /// Whether this is an own checkpoint of a later generation than the stored one. The floor does
    /// not void such a checkpoint.
    pub(super) fn is_later_own_checkpoint(&self, record: &Record) -> bool {
        self.own_checkpoint_beside(record)
            .is_some_and(|stored| stored.generation() < record.generation())
    }

    /// Notes an own checkpoint that makes a peer refuse the stored one.
    pub(super) fn note_rival(&mut self, record: &Record) {
        if let Some(stored) = self.own_checkpoint_beside(record)
            && let Some(floor) = floor_of(record)
            && stored.generation() > record.generation()
            && stored.sequence() < floor
            && record.verify(&self.cluster)
        {
            self.rival_floor = self.rival_floor.max(floor);
        }
    }

    /// Writes a checkpoint that all readers accept, if a peer refuses the stored one.
    pub(crate) fn replace_rivals(
        &mut self,
        identity: &Identity,
        wall: WallMicros,
    ) -> Result<Written, WriteError> {
        let floor = std::mem::take(&mut self.rival_floor);
        let stored = self.stored(&self.me, &(Kind::CHECKPOINT, Vec::new()));
        // This start can't replace the checkpoint of a later one.
        let is_due = stored.is_some_and(|stored| {
            stored.sequence() < floor && stored.generation() <= self.generation
        });

        let mut written = Written::default();
        if is_due {
            self.compact(identity, wall, &mut written)?;
        }
        Ok(written)
    }

    /// The stored record in the slot of `record`, if that is an own checkpoint.
    fn own_checkpoint_beside(&self, record: &Record) -> Option<&Record> {
        if record.writer() != self.me || record.kind() != Kind::CHECKPOINT {
            return None;
        }
        self.stored(&self.me, &slot_of(record))
    }
}
