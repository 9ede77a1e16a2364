//! The version of a Compose service that a host runs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub settings: Settings,
    pub image: Option<Image>,
}

/// Stands for a service's definition, and the files of its secrets and configs. It is no hash of
/// them, because that would let its readers test guesses of a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Settings {
    /// Higher for a later change.
    pub number: u32,
    /// Random number, shared by hosts that have found their settings equal.
    pub id: u32,
    /// Random number, shared by hosts whose settings have ever been equal. Hosts with a `.env` of
    /// their own have different ones.
    pub lineage: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Hashes of its content, and of its digests in registries. The latter are the same for all
    /// processors.
    pub hashes: BTreeSet<[u8; 8]>,
    /// Seconds since the Unix epoch.
    pub created: u64,
    /// When the host first ran the service with it, likewise.
    pub since: u64,
    /// It is from a registry, or other hosts have had copies. Otherwise each host may build its own.
    pub is_shared: bool,
}

impl Settings {
    pub fn replaces(&self, other: &Self) -> bool {
        self.lineage == other.lineage && self.id != other.id && self > other
    }
}

impl Image {
    /// This limit makes a record fit.
    pub const MAX_HASHES: usize = 4;

    pub fn is(&self, other: &Self) -> bool {
        !self.hashes.is_disjoint(&other.hashes)
    }
}
