//! The limits of this node's own log. That of later kinds depends on the cluster's level.

use super::Catalog;
use super::log::{Log, MAX_BYTES, MAX_LATER_BYTES};
use weft_model::objects::WriteError;
use weft_model::waits::Usage;

impl Catalog {
    /// Sets why this node may not exceed the limits of level 7.
    pub(crate) fn set_held_back(&mut self, why: Option<String>) {
        self.held_back = why;
    }

    /// Whether this node's log exceeds the limits of level 7 with permission. Records that return
    /// from peers after a restore can exceed them without.
    pub(crate) fn needs_level(&self) -> bool {
        self.held_back.is_none() && self.logs.get(&self.me).is_some_and(Log::needs_level)
    }

    pub(crate) fn usage(&self) -> [Usage; 3] {
        let empty = Log::default();
        let log = self.logs.get(&self.me).unwrap_or(&empty);
        log.usage(self.max_later())
    }

    /// Limit of the bytes of later kinds.
    pub(super) fn max_later(&self) -> usize {
        match self.held_back {
            Some(_) => MAX_LATER_BYTES,
            None => MAX_BYTES,
        }
    }

    /// Returns the error for the limit that is nearest.
    pub(super) fn full(&self) -> WriteError {
        let [records, bytes, _] = self.usage();
        match &self.held_back {
            Some(why) if !records.reaches(99) && !bytes.reaches(99) => {
                WriteError::HeldBack(why.clone())
            }
            _ => WriteError::Full,
        }
    }
}
