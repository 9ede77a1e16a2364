//! The facts about a service's containers from which the ledger derives its copy.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use weft_model::objects::StorageId;

/// The containers that this host has of a service.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// They are in one of weft's networks, or their project is held.
    pub is_on_weft: bool,
    pub is_running: bool,
    /// One of them waits for a restart by its policy.
    pub is_restarting: bool,
    /// Nobody has tried to start one of them.
    pub is_created: bool,
    /// A service with data in their network namespace has never started.
    pub awaits_sidecar: bool,
    /// Time of the last start, as the engine writes it. Empty if none has ever started.
    pub last_start: String,
    pub is_replicated: bool,
    pub storage: Storage,
    /// The service whose network namespace they share.
    pub parent: Option<String>,
}

impl Found {
    pub(super) fn has_data(&self) -> bool {
        !self.storage.is_empty() && !self.is_replicated
    }
}

/// The places in which containers store data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Storage {
    /// Names of the engine's volumes.
    pub volumes: BTreeSet<String>,
    /// A directory that seems deleted can be on a disk that is not mounted yet. So only a command
    /// ends the home of such data.
    pub has_directory: bool,
    /// Missing if 0.6.0 has last seen the containers.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub directories: BTreeSet<StorageId>,
}

impl Storage {
    pub(super) fn add(&mut self, other: &Self) {
        self.volumes.extend(other.volumes.iter().cloned());
        self.has_directory |= other.has_directory;
        self.directories.extend(&other.directories);
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = StorageId> {
        let volumes = self.volumes.iter().map(|name| StorageId::of_volume(name));
        volumes.chain(self.directories.iter().copied())
    }

    pub(super) fn has_only(&self, volumes: &BTreeSet<String>) -> bool {
        !self.has_directory && self.volumes.is_subset(volumes)
    }

    pub fn is_empty(&self) -> bool {
        self.volumes.is_empty() && !self.has_directory
    }
}
