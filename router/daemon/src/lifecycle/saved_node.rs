//! Reads from the state directory what a start of the daemon would find.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result};
use weft_core::node;
use weft_core::store::Stored;
use weft_host::store::database;
use weft_model::NodeId;

use super::membership::MEMBER;
use super::state::{self, DATABASE, IDENTITY, StateDir, parse_identity};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedNode {
    /// The host is in no cluster.
    Absent,
    Member {
        /// The cluster has only this host's containers, so the host can join another one.
        is_movable: bool,
    },
    /// The node has learned of its removal, so that no daemon starts with it.
    Removed,
}

impl SavedNode {
    /// Fails while a daemon runs, and if the state is damaged.
    pub fn read(state_dir: &Path) -> Result<Self> {
        let state = StateDir::open(state_dir)?;
        state.settle_identity()?;
        if !state::examine(state_dir)? {
            return Ok(Self::Absent);
        }

        let me = state.identity_id()?;
        // If the database were opened, the next daemon would not trust it to be complete.
        let stored = database::from_bytes(&fs::read(state.database())?)?;
        if node::is_removed(&stored, &me) {
            Ok(Self::Removed)
        } else {
            let is_movable = node::holds(&stored, &me).is_none();
            Ok(Self::Member { is_movable })
        }
    }
}

/// Whether the saved node is the only administrator of other hosts. Changes no file.
pub fn is_last_administrator(state_dir: &Path) -> Result<bool> {
    holds(state_dir, node::is_last_administrator)
}

/// Whether the saved node has learned of its removal. Changes no file.
pub fn is_removed(state_dir: &Path) -> Result<bool> {
    holds(state_dir, node::is_removed)
}

fn holds(state_dir: &Path, condition: fn(&Stored, &NodeId) -> bool) -> Result<bool> {
    let identity = parse_identity(&fs::read(state_dir.join(IDENTITY))?).context("damaged key")?;
    let stored = database::from_bytes(&fs::read(state_dir.join(DATABASE))?)?;
    Ok(condition(&stored, &identity.id()))
}

/// Returns when this host created or joined its cluster.
pub fn member_since(state_dir: &Path) -> Option<SystemTime> {
    state_dir.join(MEMBER).metadata().ok()?.modified().ok()
}
