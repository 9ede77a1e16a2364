//! The rules for commands of users and programs. These modules check a command and prepare its
//! records.

pub(super) mod bindings;
pub(super) mod endpoints;
pub(super) mod invitations;
pub(super) mod names;
pub(super) mod networks;
pub(super) mod occupancy;
pub(super) mod policy;
pub(super) mod services;

use super::io::{Command, CommandError};
use crate::roster::Rights;
use weft_model::objects::PUBLISH_LABEL;

/// Whether the command needs a disk that accepts writes.
pub(super) fn needs_disk(command: &Command) -> bool {
    // These commands work without a write: a released endpoint is gone already, a token is
    // stored when it is used, and a node that leaves deletes its state.
    !matches!(
        command,
        Command::Release(_)
            | Command::MintToken(_)
            | Command::Call(..)
            | Command::Confirm
            | Command::Query { .. }
            | Command::WithOldSecret
            | Command::AfterTheft(_)
            | Command::LeaveForGood
    )
}

/// Fails if a node with these rights may not carry out the command.
pub(super) fn check_rights(command: &Command, rights: Rights) -> Result<(), CommandError> {
    let (right, why) = match command {
        Command::CreateService(_)
        | Command::UpdateService(_)
        | Command::RemoveService(_)
        | Command::AddName(_)
        | Command::RemoveName(..)
        | Command::CreateNetwork(..)
        | Command::RemoveNetwork(_)
        | Command::ChangePolicy(_)
        | Command::CheckPolicy(_)
        | Command::StoreBindings { .. }
        | Command::Rehearse(..)
        | Command::CheckPublished(_)
        | Command::RevokeKey(_)
        | Command::SetMulticast(..) => (
            Rights::PUBLISH,
            "this host was invited without the right to change services, networks, names and \
             policies; use another host",
        ),
        Command::Attach { labels, .. } if labels.contains_key(PUBLISH_LABEL) => (
            Rights::PUBLISH,
            "this host was invited without the right to publish ports",
        ),
        Command::StartLevel(_) => (
            Rights::INVITE,
            "this host is a worker, and can't shut others out; use an administrator",
        ),
        Command::MintToken(_) | Command::Call(..) => (
            Rights::INVITE,
            "this host was invited without the right to invite others; use an administrator",
        ),
        Command::RemoveNode { .. } | Command::RemoveStolen { .. } => (
            Rights::REVOKE,
            "this host was invited without the right to remove others; use an administrator",
        ),
        Command::ReplaceSecret => (
            Rights(Rights::PUBLISH.0 | Rights::REVOKE.0),
            "this host was invited with fewer rights; use another host",
        ),
        _ => return Ok(()),
    };

    if rights.has(right) {
        Ok(())
    } else {
        Err(CommandError::conflict(why))
    }
}
