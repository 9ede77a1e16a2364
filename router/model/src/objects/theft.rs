//! The removal of a stolen host.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// One part of the list of a stolen node's valid records (weft-core: `catalog::inventory`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    pub subject: NodeId,
    /// Hash of the node's revocation.
    pub revocation: [u8; 32],
    /// First and last fingerprint that this part is about.
    pub covered: (u64, u64),
    /// Fingerprints of the valid records among the covered ones.
    pub valid: Vec<u64>,
}

impl Inventory {
    pub(super) fn key(&self) -> Vec<u8> {
        [&self.subject.0[..], &self.covered.0.to_be_bytes()].concat()
    }
}

/// The risks that remain after a stolen host was removed, and the secret was replaced. Hosts appear
/// as `weft node rm` accepts them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AfterTheft {
    /// Members that the stolen host has invited, directly or through others.
    pub invited: Vec<String>,
    /// Members that are too old to learn of the removal.
    pub older: Vec<String>,
    /// Members that don't have the new secret yet.
    pub waiting_for: Vec<String>,
    /// The stolen key can neither undo the removal nor add records.
    pub sealed: bool,
    /// The cluster has nodes of Kubernetes, whose Secret holds an invitation.
    pub kubernetes: bool,
    /// Why the host's addresses are not free yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addresses_blocked: Option<String>,
}
