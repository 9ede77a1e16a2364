//! Deletes the records of removed nodes, which can't sweep their own logs.
//!
//! Each node derives from the records which ones are obsolete, so nodes with the same records
//! agree. A node that judged from incomplete records gets the deleted ones back, because the sums
//! of its logs differ from those of its peers.

use weft_model::NodeId;
use weft_model::objects::Kind;

use super::Catalog;
use super::log::slot_of;
use super::read::{decode, forced};
use crate::record::Record;
use crate::store::Batch;

/// The part of a log that is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Retention {
    #[default]
    All,
    /// The lasting records, and those that decide who inherits addresses.
    Votes,
    /// Grants, votes by force, cluster-wide objects, and unknown kinds.
    Lasting,
}

impl Retention {
    pub(super) fn includes(self, record: &Record) -> bool {
        match record.kind() {
            _ if self == Self::All => true,
            Kind::ENDPOINT
            | Kind::PUBLISH_CONFLICT
            | Kind::ACCEPTED_SECRET
            | Kind::PENDING_REMOVAL
            | Kind::TOKEN_USES => false,
            Kind::NODE_INFO | Kind::VOTERS | Kind::VOTE => {
                self == Self::Votes
                    || decode(record).is_some_and(|(object, _)| forced(object).is_some())
            }
            _ => true,
        }
    }
}

impl Catalog {
    /// Sets which records of each other writer are stored, and deletes the rest.
    pub(crate) fn retain(&mut self, retention_of: impl Fn(&NodeId) -> Retention) -> Batch {
        let mut obsolete = Vec::new();
        for (writer, log) in self.logs.iter_mut().filter(|(id, _)| **id != self.me) {
            let retention = retention_of(writer);
            if log.retention != retention {
                log.retention = retention;
                let records = log.after(0).filter(|record| !retention.includes(record));
                obsolete.extend(records.map(|record| (*writer, slot_of(record))));
            }
        }

        let mut batch = Batch::new();
        for (writer, slot) in obsolete {
            self.erase(&writer, &slot, &mut batch);
        }
        batch
    }
}
