//! The database file (redb): one table of rows. All checksums are verified when it is opened,
//! because redb may panic on a damaged page or return its content.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Result;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};
use nix::sys::memfd::{MFdFlags, memfd_create};
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{Builder, Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};
use weft_core::store::{Key, Stored};
use weft_model::command;

use crate::system::whole_file;

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("weft");
/// Disk space that is reserved for the file to grow, in bytes.
const RESERVED_BYTES: i64 = 1 << 20;

fn checking() -> Builder {
    let mut builder = Builder::new();
    builder.set_check_integrity_on_open(true);
    builder
}

/// Error message for a database that can't be opened.
pub fn way_back(path: &Path) -> String {
    format!(
        "can't open {0}. If it is damaged, restore a backup (weft restore FILE), or move it away \
         and join the cluster again: {1}",
        path.display(),
        command!(
            "mv {} {}.damaged && weft up --join TOKEN",
            path.display(),
            path.display()
        )
    )
}

/// Returns a database file with these rows.
pub fn to_bytes(rows: Stored) -> Result<Vec<u8>> {
    let mut file = File::from(memfd_create("weft-backup", MFdFlags::MFD_CLOEXEC)?);
    let mut database = Builder::new().create_with_backend(FileBackend::new(file.try_clone()?)?)?;
    let rows = rows.0.into_iter().map(|(key, value)| (key, Some(value)));
    commit(&database, &rows.collect())?;
    database.compact()?;
    drop(database);

    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads the rows from a copy in memory.
pub fn from_bytes(bytes: &[u8]) -> Result<Stored> {
    let memory = InMemoryBackend::new();
    memory.set_len(bytes.len() as u64)?;
    memory.write(0, bytes)?;
    read_all(&checking().create_with_backend(memory)?)
}

/// A new file is renamed to `path` only when it is complete. An empty one is therefore always a
/// damaged one.
pub fn open_or_create(path: &Path) -> Result<Database> {
    if fs::metadata(path).map_or(true, |file| file.is_file() && file.len() == 0) {
        let new = whole_file::beside(path);
        File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&new)?;
        drop(Database::create(&new)?);
        whole_file::put_in_place(&new, path)?;
    }

    reserve_space(path)?;
    Ok(checking().open(path)?)
}

/// Reserves disk space beyond the end of the file, because every start has to write something, even
/// if the disk has become full.
fn reserve_space(path: &Path) -> Result<()> {
    let file = File::options().write(true).open(path)?;
    let length = i64::try_from(file.metadata()?.len())? + RESERVED_BYTES;
    // Some file systems don't support this, and a full one has no space left.
    let _ = fallocate(&file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, length);
    Ok(())
}

/// Opens the file after a failed write. The kernel's cache may contain data that never reached the
/// disk, so it is dropped first.
pub(super) fn reopen(path: &Path) -> Result<Database> {
    let file = File::open(path)?;
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    Ok(checking().open(path)?)
}

pub(super) fn read_all(database: &Database) -> Result<Stored> {
    let mut found = BTreeMap::new();
    let transaction = database.begin_read()?;
    match transaction.open_table(TABLE) {
        Ok(table) => {
            for row in table.iter()? {
                let (key, value) = row?;
                found.insert(key.value().to_vec(), value.value().to_vec());
            }
        }
        Err(redb::TableError::TableDoesNotExist(_)) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(Stored(found))
}

pub(super) fn commit(database: &Database, rows: &BTreeMap<Key, Option<Vec<u8>>>) -> Result<()> {
    let transaction = database.begin_write()?;
    {
        let mut table = transaction.open_table(TABLE)?;
        for (key, value) in rows {
            match value {
                Some(value) => drop(table.insert(key.as_slice(), value.as_slice())?),
                None => drop(table.remove(key.as_slice())?),
            }
        }
    }
    Ok(transaction.commit()?)
}

#[cfg(test)]
mod tests {
    use weft_core::crypto::Random;

    use super::*;

    #[test]
    fn a_damaged_page_is_refused_or_harmless() {
        const PAGE: usize = 4096;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("weft.redb");
        let mut random = Random::from_seed([6; 32]);
        let database = open_or_create(&path).unwrap();
        for _ in 0..20 {
            let row = |_| {
                (
                    random.bytes::<12>().to_vec(),
                    Some(random.bytes::<32>().repeat(6)),
                )
            };
            commit(&database, &(0..40).map(row).collect()).unwrap();
        }
        let rows = read_all(&database).unwrap();
        drop(database);
        let whole = fs::read(&path).unwrap();
        let pages = whole.chunks(PAGE).enumerate();
        let used = Vec::from_iter(
            pages.filter_map(|(at, page)| page.iter().any(|byte| *byte != 0).then_some(at * PAGE)),
        );
        let mut refused = 0;
        for copy in 0..400 {
            let (mut bytes, start) = (whole.clone(), used[copy / 2 % used.len()]);
            match copy % 2 {
                0 => bytes[start..start + PAGE].fill(0),
                // Mostly in the page's header, where a wrong length does most harm.
                _ => {
                    bytes[start + random.range([PAGE as u64, 320][copy / 2 % 2]) as usize] ^=
                        1 << random.range(8)
                }
            }
            match from_bytes(&bytes) {
                Ok(found) => assert!(found.0 == rows.0, "copy {copy} has other rows"),
                Err(_) => refused += 1,
            }
        }
        assert!(refused > 100, "{refused}");
    }
}
