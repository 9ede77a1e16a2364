//! A service, rule, name or network that a user created, and that a surviving host has stored,
//! exists until a user deletes or replaces it.
//!
//! A simulated disk lists all batches that it ever took, and loses them when it is wiped or
//! restored. So the disks show what the surviving hosts have stored, even if they deleted it later.

use std::collections::{BTreeMap, BTreeSet};

use weft_core::record::Record;
use weft_core::roster::{Roster, Status};
use weft_core::store::{Batch, Table};
use weft_model::objects::Kind;

use crate::nodes::Shell;
use crate::world::World;

/// Objects that users have tried to create, and have not tried to delete.
#[derive(Default)]
pub struct Objects(BTreeMap<(Kind, Vec<u8>), String>);

impl Objects {
    pub fn create(&mut self, kind: Kind, key: Vec<u8>, description: String) {
        self.0.insert((kind, key), description);
    }

    pub fn delete(&mut self, kind: Kind, key: Vec<u8>) {
        self.0.remove(&(kind, key));
    }

    /// Returns the violations among the `survivors`, at a time when all should agree.
    pub fn lost(&self, world: &World<Shell>, survivors: &[usize]) -> BTreeSet<String> {
        let disks = survivors.iter().map(|host| world.hosts[*host].disk());
        let stored: BTreeSet<&[u8]> = disks.flat_map(records_ever_on).collect();
        let records = stored
            .into_iter()
            .filter_map(|bytes| Record::parse(bytes).ok());

        let mut lines = BTreeSet::new();
        for record in records.filter(|record| !record.is_tombstone()) {
            let Some(description) = self.0.get(&(record.kind(), record.key().to_vec())) else {
                continue;
            };
            for (host, shell) in world.running() {
                if survivors.contains(&host) && lacks(shell, &record) {
                    lines.insert(format!(
                        "{host} has lost {description}, which no user deleted"
                    ));
                }
            }
        }
        lines
    }
}

fn records_ever_on(disk: &[Batch]) -> impl Iterator<Item = &[u8]> {
    let tables = [Table::OwnRecords as u8, Table::Records as u8];
    let rows = disk.iter().flat_map(|batch| &batch.0);
    rows.filter(move |(key, _)| tables.contains(&key[0]))
        .filter_map(|(_, value)| value.as_deref())
}

fn lacks(shell: &Shell, record: &Record) -> bool {
    let node = shell.node();
    let Some((catalog, roster)) = node.catalog().zip(node.roster()) else {
        return false;
    };
    !is_revoked(record, roster) && catalog.shared_object(record.kind(), record.key()).is_none()
}

/// A user who removes a node also deletes those of its records that the removing host doesn't
/// have. No host can tell them from records that a thief has signed after the removal.
fn is_revoked(record: &Record, roster: &Roster) -> bool {
    match roster.status(&record.writer()) {
        Status::Member(_) => false,
        // A node whose admission is void has no rights, also if it was removed besides.
        Status::Revoked(last, rights) => record.sequence() > last || rights.0 == 0,
        Status::Unknown => true,
    }
}
