//! Data on disk. Batches of keys and values are written in one transaction each. The daemon owns
//! the file.
//!
//! | table | key after the table's byte | value | owner |
//! |---|---|---|---|
//! | 1 | kind, key | own record | catalog |
//! | 2 | writer, kind, key | another's record | catalog |
//! | 3 | issuer, index (big endian) | roster record | roster |
//! | 4 | name | state of the cluster and of this node | node |
//! | 5 | peer | number that this host gave to it | node |
//! | 6 | token id | nodes that used it | node |
//! | 7 | endpoint id | local attachment | daemon |
//! | 8 | address | released and resting | ipam |
//! | 9 | a container engine's id of a network | the network | daemon |
//! | 10 | endpoint id | the container's details | daemon |
//! | 11 | name of a Compose project | the networks that this host keeps on weft for it | daemon |
//! | 12 | id of a running container | the names that its project has had | daemon |
//! | 13 | none | the containers that are stopped while their project moves | daemon |
//! | 16 | none | the ports that bypass the host's firewall | daemon |
//!
//! Table 4 also has the format of the whole store: two bytes, big endian, followed by the version of
//! weft that wrote it. A store without that row has format 1. The format rises by one with each
//! [`Level`] after 7 that the cluster starts, so that older programs refuse the store. Unknown rows
//! and tables are kept.

use std::collections::BTreeMap;

use weft_model::objects::{Kind, Level, Object};

use crate::record::Record;

const FORMAT_ROW: &[u8] = b"format";
/// Difference between a level and its format.
const LEVEL_OF_FORMAT_0: u8 = 6;

/// The store has a later format, so nothing in it was read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this state was written by weft {0}; use weft {0} or later")]
pub struct Later(pub String);

/// Tables of the store. Their numbers are the first byte of every key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Table {
    /// Records of this node.
    OwnRecords = 1,
    /// Records of others.
    Records = 2,
    Roster = 3,
    /// Cluster id, secret, range, generation and the like.
    Cluster = 4,
    /// Numbers that this host gave to its peers.
    PeerNumbers = 5,
    /// Uses of this node's tokens.
    SpentTokens = 6,
    /// Containers and other endpoints on this host.
    Attachments = 7,
    /// Resting addresses, and addresses that were requested from other members.
    Resting = 8,
    /// Networks of container engines.
    EngineNetworks = 9,
    /// Labels and other details of the containers on this host.
    Details = 10,
    /// Compose projects that `weft compose` has started on this host.
    HeldProjects = 11,
    /// Names that the project of each running container has had since the container started.
    ProjectNames = 12,
    /// One row with the containers that are stopped while their project moves.
    InterruptedContainers = 13,
    /// Where the published ports of each of Docker's containers open.
    PortScopes = 14,
    /// The source of the records of homes up to 0.7.0. These records have all that is still needed.
    Homes = 15,
    /// One row with the ports that bypass the host's firewall.
    PortExceptions = 16,
}

impl Table {
    /// A key in this table.
    pub fn key(self, parts: &[&[u8]]) -> Vec<u8> {
        let mut key = vec![self as u8];
        for part in parts {
            key.extend_from_slice(part);
        }
        key
    }
}

/// A key of the store. Its first byte is the table.
pub type Key = Vec<u8>;

/// Changes to write in one transaction. Later entries replace earlier ones, and `None` deletes a
/// row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch(pub Vec<(Key, Option<Vec<u8>>)>);

impl Batch {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn put(&mut self, key: Key, value: impl Into<Vec<u8>>) {
        self.0.push((key, Some(value.into())));
    }

    pub fn delete(&mut self, key: Key) {
        self.0.push((key, None));
    }

    /// Adds the changes of `other` after the existing ones.
    pub fn append(&mut self, other: Batch) {
        self.0.extend(other.0);
    }
}

/// Returns the row of a store whose cluster has started this level.
pub(crate) fn format_batch(level: Level) -> Batch {
    let format = [0, level.0 - LEVEL_OF_FORMAT_0];
    let mut batch = Batch::new();
    let row = [&format, env!("CARGO_PKG_VERSION").as_bytes()].concat();
    batch.put(format_key(), row);
    batch
}

pub(crate) fn format_key() -> Key {
    Table::Cluster.key(&[FORMAT_ROW])
}

/// Content of the store at the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored(pub BTreeMap<Vec<u8>, Vec<u8>>);

impl Stored {
    /// Applies a batch like the disk.
    pub fn apply(&mut self, batch: &Batch) {
        for (key, value) in &batch.0 {
            match value {
                Some(value) => self.0.insert(key.clone(), value.clone()),
                None => self.0.remove(key),
            };
        }
    }

    pub fn get(&self, table: Table, parts: &[&[u8]]) -> Option<&[u8]> {
        self.0.get(&table.key(parts)).map(Vec::as_slice)
    }

    /// Returns the level that the cluster has started, if the format is readable.
    pub(crate) fn started_level(&self) -> Level {
        match self.get(Table::Cluster, &[FORMAT_ROW]) {
            Some([0, format, ..]) => {
                Level(format.saturating_add(LEVEL_OF_FORMAT_0)).max(Level::PREVIOUS)
            }
            _ => Level::PREVIOUS,
        }
    }

    /// Returns the level of the release that has run last. `None` for a new node.
    pub fn own_level(&self) -> Option<Level> {
        let mut records = self.rows(Table::OwnRecords);
        let (_, bytes) = records.find(|(key, _)| key.first() == Some(&Kind::NODE_INFO.0))?;
        match Record::parse(bytes).ok()?.object()? {
            (Object::NodeInfo(info), _) => Some(info.level()),
            _ => None,
        }
    }

    /// Checks that this weft can read the store's format.
    pub fn check_format(&self) -> Result<(), Later> {
        let Some(row) = self.get(Table::Cluster, &[FORMAT_ROW]) else {
            return Ok(());
        };

        match row.split_first_chunk() {
            Some(([0, format], _)) if *format <= Level::OURS.0 - LEVEL_OF_FORMAT_0 => Ok(()),
            Some((_, version)) => Err(Later(String::from_utf8_lossy(version).into_owned())),
            None => Err(Later("of an unknown version".to_owned())),
        }
    }

    /// Rows of a table in the order of their keys, without the table's byte.
    pub fn rows(&self, table: Table) -> impl Iterator<Item = (&[u8], &[u8])> {
        let from = table as u8;
        self.0
            .range(vec![from]..vec![from + 1])
            .map(|(key, value)| (&key[1..], value.as_slice()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_applied_batch_is_read_back_table_by_table() {
        let mut stored = Stored::default();
        let mut batch = Batch::new();
        batch.put(Table::Cluster.key(&[b"id"]), *b"1");
        batch.put(Table::Cluster.key(&[b"name"]), *b"2");
        batch.put(Table::PeerNumbers.key(&[b"id"]), *b"3");
        batch.delete(Table::Cluster.key(&[b"name"]));
        stored.apply(&batch);
        let rows: Vec<_> = stored.rows(Table::Cluster).collect();
        assert_eq!(rows, [(b"id".as_slice(), b"1".as_slice())]);
        assert_eq!(
            stored.get(Table::PeerNumbers, &[b"id"]),
            Some(b"3".as_slice())
        );
        assert_eq!(stored.get(Table::Cluster, &[b"name"]), None);
    }

    #[test]
    fn a_store_of_a_later_format_names_the_version_that_can_read_it() {
        let mut stored = Stored::default();
        assert_eq!(
            stored.check_format(),
            Ok(()),
            "written before formats had a row"
        );
        assert_eq!(stored.started_level(), Level(7));
        stored.apply(&format_batch(Level(8)));
        assert!(stored.0.values().all(|row| row.starts_with(&[0, 2])));
        assert_eq!(stored.started_level(), Level(8));
        assert_eq!(stored.check_format(), Ok(()));
        let row = [&[0, 99][..], b"9.1.0"].concat();
        stored.0.insert(Table::Cluster.key(&[FORMAT_ROW]), row);
        let later = stored.check_format().unwrap_err().to_string();
        assert!(later.contains("use weft 9.1.0 or later"), "{later}");
        stored.0.insert(Table::Cluster.key(&[FORMAT_ROW]), vec![0]);
        assert!(stored.check_format().is_err());
    }
}
