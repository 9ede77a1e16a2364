//! The node's name: the last one that an administrator set, or else the machine's name, which the
//! node then follows. Machines from one image get numbers when they are admitted: `debian-2`.

use std::collections::BTreeSet;

use super::entry::meta::Meta;
use super::io::{Named, NodeConfig};
use super::replica::Replica;
use crate::catalog::Catalog;
use crate::store::{Batch, Stored, Table};
use weft_model::{Label, NodeId, NodeName};

/// Key of a row with the machine's name while the node follows it. The row is empty once an
/// administrator has named the node.
const FOLLOWED: &[u8] = b"machine-name";
/// Length of the longest name (RFC 1035 §2.3.4).
const MAX_LABEL: usize = 63;

/// Returns the name under which a member admits a node. Members that are down keep their names,
/// because they may return.
pub(super) fn admitted_name(wanted: &NodeName, replica: &Replica) -> NodeName {
    let names = replica.roster().members().map(|member| {
        let record = replica.catalog.node(&member.id);
        record.map_or(&member.name, |info| &info.name)
    });
    let names: BTreeSet<&NodeName> = names.collect();

    let with_numbers = (2..u16::MAX).filter_map(|number| numbered(wanted.as_str(), number));
    let mut candidates = std::iter::once(wanted.clone()).chain(with_numbers);
    candidates
        .find(|name| !names.contains(name))
        .unwrap_or_else(|| wanted.clone())
}

fn numbered(name: &str, number: u16) -> Option<NodeName> {
    let suffix = format!("-{number}");
    let stem = name.get(..MAX_LABEL - suffix.len()).unwrap_or(name);
    Label::parse(&format!("{stem}{suffix}")).ok()
}

/// Whether `name` is the machine's name, with or without a number.
fn is_derived(name: &NodeName, machine: &str) -> bool {
    let number = name
        .as_str()
        .rsplit('-')
        .next()
        .and_then(|last| last.parse().ok());
    name.as_str() == machine
        || number.and_then(|number| numbered(machine, number)).as_ref() == Some(name)
}

/// Chooses the node's name at its start, and sets `config.named` to `ByMachine` only if the node
/// follows the machine's name. Returns the row to store.
pub(super) fn choose_name(
    config: &mut NodeConfig,
    catalog: &Catalog,
    meta: &Meta,
    stored: &Stored,
    me: &NodeId,
) -> Batch {
    let followed = stored.get(Table::Cluster, &[FOLLOWED]);
    let recorded = catalog.node(me).map(|info| &info.name);
    let admitted = meta.roster.member(me).map(|member| &member.name);
    let before = recorded.or(admitted).unwrap_or(&config.name).clone();

    let machine = config.name.clone();
    let former_machine = followed.map_or(machine.as_str().into(), String::from_utf8_lossy);
    match config.named {
        Named::ByPerson => note(followed, b""),
        Named::ByMachine if is_derived(&before, &former_machine) => {
            if former_machine == machine.as_str() {
                config.name = before;
            }
            note(followed, machine.as_str().as_bytes())
        }
        Named::ByMachine | Named::ByNobody => {
            config.name = before;
            config.named = Named::ByPerson;
            Batch::new()
        }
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
    fn numbered_name_fits_and_is_recognized() {
        for machine in ["debian", "ip-172-20-0-5", &"x".repeat(MAX_LABEL)] {
            let name = numbered(machine, 12).unwrap();
            assert!(name.as_str().ends_with("-12") && is_derived(&name, machine));
            assert!(!is_derived(&name, "other") && !is_derived(&name, ""));
        }
    }

    #[test]
    fn the_name_is_written_only_if_it_changed() {
        assert!(note(Some(b"h1"), b"h1").is_empty());
        assert!(!note(None, b"").is_empty());
        assert!(!note(Some(b"h1"), b"h2").is_empty());
    }
}
