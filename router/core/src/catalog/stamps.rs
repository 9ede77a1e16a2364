//! Corrects wrong timestamps of own records, which this host's clock caused, by writing the records
//! again.

use std::time::Duration;

use super::log::{Entry, Slot};
use super::{Catalog, Written};
use crate::hlc::is_credible;
use crate::identity::Identity;
use crate::mutation;
use crate::mutation::Mutation;
use crate::record::{Draft, Record};
use weft_model::objects::{Kind, Scope, WriteError};
use weft_model::{Stamp, WallMicros};

impl Catalog {
    /// Corrects own records. `excess` is how far this node's time was ahead lately.
    pub(crate) fn correct_stamps(
        &mut self,
        excess: Duration,
        identity: &Identity,
        time: WallMicros,
    ) -> Result<Written, WriteError> {
        let mut written = Written::default();
        if mutation::is_on(Mutation::KeepFalseStamps) {
            return Ok(written);
        }

        let log = self.logs.get(&self.me).into_iter();
        let own = log.flat_map(|log| log.slots.range((Kind::SERVICE, Vec::new())..));
        let shared = own.filter(|(slot, _)| slot.0.scope() == Scope::Shared);
        let wrong: Vec<(Record, Stamp)> = shared
            .filter_map(|(slot, stored)| {
                let stamp = self.better_stamp(slot, stored, excess, time)?;
                Some((stored.record.clone(), stamp))
            })
            .collect();

        for (record, stamp) in wrong {
            let draft = Draft {
                generation: self.generation,
                sequence: self.next_sequence()?,
                stamp,
                network: record.network(),
                kind: record.kind(),
                key: record.key(),
                value: (!record.is_tombstone()).then(|| record.value()),
            };
            self.append_draft(&draft, identity, time, &mut written)?;
        }
        Ok(written)
    }

    /// The timestamp that an own record should have; `None` if it is right, or no better one is
    /// known.
    fn better_stamp(
        &self,
        slot: &Slot,
        stored: &Entry,
        excess: Duration,
        time: WallMicros,
    ) -> Option<Stamp> {
        let record = &stored.record;
        let is_winner = self.winner(slot) == Some(record);
        let latest = self.latest(slot)?;
        let present = self.clock.clone().tick(time);

        if is_credible(record.stamp(), time) {
            // The record is in force because it names those that it replaced. By now it can also
            // have the latest timestamp.
            let is_late = is_winner && latest != record && is_credible(latest.stamp(), time);
            return is_late.then_some(present);
        }

        let others: Vec<&Record> = self
            .all_in(slot)
            .filter(|other| other.writer() != self.me)
            .collect();
        if record.is_tombstone() && others.iter().any(|other| !is_credible(other.stamp(), time)) {
            // Only its timestamp makes this tombstone remove the others.
            return None;
        }

        let moved = record.stamp().earlier(excess);
        let stamp = if is_credible(moved, time) {
            let known = others
                .into_iter()
                .filter(|other| self.since(other, slot) < stored.since);
            let last = known
                .map(Record::stamp)
                .filter(|s| is_credible(*s, time))
                .max();
            last.map_or(moved, |last| moved.max(last.next()))
        } else if is_winner {
            present
        } else {
            Stamp::default()
        };

        let winner = self.winner(slot)?.stamp();
        // If the record isn't in force, the writer that replaced it doesn't know the new one.
        let is_capped = !is_winner && is_credible(winner, time);
        Some(if is_capped {
            stamp.min(winner.previous())
        } else {
            stamp
        })
    }
}
