//! Policy rules, and the networks that enforce them.

use std::collections::BTreeSet;

use crate::catalog::Written;
use crate::node::io::CommandError;
use crate::node::replica::Replica;
use weft_model::objects::{ModeSpec, NetworkSettings, Object, PolicyChange, WriteError};
use weft_model::{ErrorKind, WallMicros};

/// Objects to write, and objects to remove after that.
#[derive(Default)]
pub(in crate::node) struct PolicyEdits {
    written: Vec<Object>,
    removed: Vec<Object>,
}

impl PolicyEdits {
    /// Checks that all of the changes can be made.
    pub(in crate::node) fn prepare(
        changes: &[PolicyChange],
        wall: WallMicros,
        replica: &Replica,
    ) -> Result<Self, CommandError> {
        let mut edits = Self::default();
        let mut keys = BTreeSet::new();

        for change in changes {
            match change {
                PolicyChange::Allow(rule) => {
                    let is_new = keys.insert(rule.key());
                    if !is_new {
                        return Err(CommandError::conflict(format!(
                            "{rule}: another rule differs only in having - for _; keep one of them"
                        )));
                    }
                    edits.written.push(Object::Rule(rule.clone()));
                }
                PolicyChange::Remove(rule) => {
                    let Some(stored) = replica.catalog.shared_object(rule.kind(), &rule.key())
                    else {
                        let text = format!("there is no rule \"{rule}\"; see: weft policy ls");
                        return Err(CommandError::new(ErrorKind::NotFound, text));
                    };
                    edits.removed.push(stored);
                }
                PolicyChange::Mode(spec) => edits.written.extend(with_mode(spec, replica)?),
            }
        }

        // A rule with an underscore replaces its form with a hyphen, which has the same key.
        edits.removed.retain(|rule| !keys.contains(&rule.key()));
        replica
            .catalog
            .check_room(&edits.written, &edits.removed, wall)?;
        Ok(edits)
    }

    /// Makes all changes in one batch.
    pub(in crate::node) fn write(
        &self,
        wall: WallMicros,
        replica: &mut Replica,
    ) -> Result<Written, WriteError> {
        let mut all = Written::default();
        for object in &self.written {
            all = all.and(replica.catalog.put(object, &replica.me, wall)?);
        }
        for object in &self.removed {
            let removal =
                replica
                    .catalog
                    .remove(object.kind(), &object.key(), &replica.me, wall)?;
            all = all.and(removal);
        }
        Ok(all)
    }
}

/// Returns the network's new settings, or `None` if it has this mode.
fn with_mode(spec: &ModeSpec, replica: &Replica) -> Result<Option<Object>, CommandError> {
    let ModeSpec { network, mode } = spec;
    if replica.network(network).is_none() {
        return Err(CommandError::no_network(network));
    }

    let present = replica.catalog.network_settings(network);
    let settings = NetworkSettings {
        policy: *mode,
        ..present
    };
    Ok((settings != present).then(|| replica.catalog.settings_object(network, settings)))
}
