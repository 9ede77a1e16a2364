//! The node's name: the last one that an administrator set, or else the machine's name, which the
//! node then follows.

use super::cluster::Cluster;
use super::entry::meta::Meta;
use super::io::{NodeConfig, Output};
use crate::catalog::Catalog;
use crate::store::{Batch, Stored, Table};
use weft_model::{Label, NodeId, NodeName, Now};

/// Key of a row with the machine's name while the node follows it. The row is empty once an
/// administrator has named the node.
const FOLLOWED: &[u8] = b"machine-name";

/// Origin of a node's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Named {
    /// Set by a person. It replaces the node's previous name.
    ByPerson,
    /// The machine's name.
    ByMachine,
    /// A placeholder: the machine has no name at the moment.
    ByNobody,
}

/// Chooses the node's name at its start. Returns it with the row to store.
pub(super) fn own_name(
    config: &NodeConfig,
    catalog: &Catalog,
    meta: &Meta,
    stored: &Stored,
    me: &NodeId,
) -> (NodeName, Batch) {
    let written = catalog.nodes().remove(me).map(|info| info.name);
    let admitted = || meta.roster.member(me).map(|member| member.name.clone());
    let before = written.or_else(admitted);
    let before = before.unwrap_or_else(|| config.name.clone());
    let derived = stored.get(Table::Cluster, &[FOLLOWED]);
    let follows = match derived {
        Some(name) => name == before.as_str().as_bytes(),
        // An earlier version did not store the row.
        None => before == config.name,
    };
    match config.named {
        Named::ByPerson => (config.name.clone(), note(derived, b"")),
        Named::ByMachine if follows => {
            let name = config.name.clone();
            let batch = note(derived, name.as_str().as_bytes());
            (name, batch)
        }
        Named::ByMachine | Named::ByNobody => (before, Batch::new()),
    }
}

fn note(before: Option<&[u8]>, derived: &[u8]) -> Batch {
    let mut batch = Batch::new();
    if before != Some(derived) {
        batch.put(Table::Cluster.key(&[FOLLOWED]), derived);
    }
    batch
}

impl Cluster {
    /// Handles a new name of the machine, which the node takes on if it follows the machine's name.
    pub(super) fn on_machine_name(&mut self, now: Now, name: Label, out: &mut Vec<Output>) {
        if self.config.named != Named::ByMachine || name == self.config.name {
            return;
        }
        let batch = note(None, name.as_str().as_bytes());
        self.config.name = name;
        self.persist(now, batch, Vec::new(), out);
        self.write_node_info(now, out);
    }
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
