//! Selects the records that may be sent: all of other writers, and own ones that are durable.

use crate::record::Record;
use weft_model::NodeId;

use super::Catalog;

impl Catalog {
    /// The next records of [`Self::records_after`] that may be sent.
    pub(crate) fn next_records(&self, writer: &NodeId, sequence: u64, limit: usize) -> Vec<Record> {
        let log = self.logs.get(writer).into_iter();
        let mut records: Vec<&Record> = log
            .flat_map(|log| log.after(sequence))
            .take_while(|record| self.may_be_sent(record))
            .take(limit)
            .collect();

        // Without these, the receiver would take its log for complete, and lack their objects.
        if *writer == self.me && self.unsynced.is_some() {
            let displaced = self.displaced.values().flatten();
            records.extend(displaced.filter(|r| r.sequence() > sequence && self.may_be_sent(r)));
            records.sort_by_key(|record| record.sequence());
            records.truncate(limit);
        }
        records.into_iter().cloned().collect()
    }

    /// Whether the record is another writer's, or durable.
    pub(crate) fn may_be_sent(&self, record: &Record) -> bool {
        record.writer() != self.me
            || record.generation() != self.generation
            || self.unsynced.is_none_or(|first| record.sequence() < first)
    }

    /// How much of a log is known and may be sent.
    pub(crate) fn complete_to_send(&self, writer: &NodeId) -> u64 {
        let complete = self.state_of(writer).complete;
        match self.unsynced {
            Some(first) if *writer == self.me => complete.min(first.saturating_sub(1)),
            _ => complete,
        }
    }

    /// Marks own records as not durable yet, so that they are not sent.
    pub(crate) fn hold_back(&mut self, records: &[Record]) {
        if let Some(first) = records.first() {
            self.unsynced.get_or_insert(first.sequence());
        }
    }

    /// Marks own records up to this one as durable.
    pub(crate) fn on_synced(&mut self, record: &Record) {
        let next = record.sequence().saturating_add(1);
        self.displaced = self.displaced.split_off(&next);
        self.unsynced = self
            .unsynced
            .map(|first| first.max(next))
            .filter(|first| *first <= self.last_sequence(&self.me));
    }
}
