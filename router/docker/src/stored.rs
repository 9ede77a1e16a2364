//! Tables of the database with texts as keys and JSON as values.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_core::store::{Batch, Stored, Table};

/// Unreadable rows stay on disk.
pub(super) fn read_rows<T: DeserializeOwned>(stored: &Stored, table: Table) -> BTreeMap<String, T> {
    let rows = stored.rows(table).filter_map(|(key, value)| {
        let key = String::from_utf8(key.to_vec()).ok()?;
        Some((key, serde_json::from_slice(value).ok()?))
    });
    rows.collect()
}

pub(super) fn json_row(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain data always encodes")
}

/// Replaces all rows. The batch stores the difference.
pub(super) fn replace_rows<T: Serialize + PartialEq>(
    table: Table,
    rows: &mut BTreeMap<String, T>,
    new: BTreeMap<String, T>,
) -> Batch {
    let mut batch = Batch::new();
    for key in rows.keys().filter(|key| !new.contains_key(*key)) {
        batch.delete(table.key(&[key.as_bytes()]));
    }
    for (key, value) in new
        .iter()
        .filter(|(key, value)| rows.get(*key) != Some(value))
    {
        batch.put(table.key(&[key.as_bytes()]), json_row(value));
    }

    *rows = new;
    batch
}
