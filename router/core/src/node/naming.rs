//! The node's name: the last one that an administrator set, or else the machine's name, which the
//! node then follows.

use super::entry::meta::Meta;
use super::io::{Named, NodeConfig};
use crate::catalog::Catalog;
use crate::store::{Batch, Stored, Table};
use weft_model::{Label, NodeId, NodeName};

/// Key of a row with the machine's name while the node follows it. The row is empty once an
/// administrator has named the node.
const FOLLOWED: &[u8] = b"machine-name";

/// Chooses the node's name at its start. Returns it with the row to store.
pub(super) fn own_name(
    config: &NodeConfig,
    catalog: &Catalog,
    meta: &Meta,
    stored: &Stored,
    me: &NodeId,
) -> (NodeName, Batch) {
    let recorded = catalog.nodes().remove(me).map(|info| info.name);
    let before = recorded
        .or_else(|| meta.roster.member(me).map(|member| member.name.clone()))
        .unwrap_or_else(|| config.name.clone());

    let followed = stored.get(Table::Cluster, &[FOLLOWED]);
    let follows = match followed {
        Some(name) => name == before.as_str().as_bytes(),
        // An earlier version did not store the row.
        None => before == config.name,
    };

    match config.named {
        Named::ByPerson => (config.name.clone(), note(followed, b"")),
        Named::ByMachine if follows => {
            let name = config.name.clone();
            let batch = note(followed, name.as_str().as_bytes());
            (name, batch)
        }
        Named::ByMachine | Named::ByNobody => (before, Batch::new()),
    }
}

/// Takes on the machine's new name, if the node follows that name. Returns the row to store.
pub(super) fn follow_machine_name(config: &mut NodeConfig, name: Label) -> Option<Batch> {
    if config.named != Named::ByMachine || name == config.name {
        return None;
    }

    let batch = note(None, name.as_str().as_bytes());
    config.name = name;
    Some(batch)
}

fn note(before: Option<&[u8]>, followed: &[u8]) -> Batch {
    let mut batch = Batch::new();
    if before != Some(followed) {
        batch.put(Table::Cluster.key(&[FOLLOWED]), followed);
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_written_only_if_it_changed() {
        assert!(note(Some(b"h1"), b"h1").is_empty());
        assert!(!note(None, b"").is_empty());
        assert!(!note(Some(b"h1"), b"h2").is_empty());
    }
}
