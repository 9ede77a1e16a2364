//! Companions of [`ProjectPart`](super::ProjectPart): the services that belong to a host, and the
//! file from which it runs them. [`crate::homes`] combines the records of all hosts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::project::{MAX_PART, part_key};
use crate::digest::sha256;
use crate::{NodeId, wire};

/// Label of an endpoint with the [`service_tag`] of its Compose service.
pub const SERVICE_TAG_LABEL: &str = "weft.compose";

/// Most bytes of a [`HomeEntry`] besides the name of its service.
const MAX_ENTRY: usize = 48;

/// Part of one host's entries for a project (kind 138).
///
/// INVARIANT: an entry stays in its part. Parts arrive one by one, so an entry that moved would be
/// missing for a moment, as if its home had ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectHomes {
    pub project: String,
    pub index: u8,
    /// `weft compose` has run for the project on this host.
    pub is_held: bool,
    /// The host is about to claim homes, so others must wait with their claims.
    pub is_claiming: bool,
    pub entries: Vec<HomeEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeEntry {
    pub service: String,
    pub copy: Option<ServiceCopy>,
    pub used: Option<UsedGroup>,
}

/// The containers and data that one host has of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceCopy {
    pub role: CopyRole,
    pub state: CopyState,
    /// It stores data on its host, and is not marked as replicated.
    pub has_data: bool,
    /// Random number, shared by copies that a user has started beside each other. The clients of a
    /// host use only one group.
    pub group: u32,
    /// Above the ranks of the copies that its host knew when a user asked for it; otherwise 0.
    pub rank: u32,
}

/// The reason why a host has a copy. No variant can be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyRole {
    /// The service had no home, or the copy had its own clients on a bridge.
    First,
    /// A user has asked for it.
    Requested,
    /// `weft compose` has added it. It is a home only while the service has no data.
    Replica,
    /// It is no home. If the service has data, clients don't use it.
    Spare,
}

/// No variant can be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyState {
    /// A command is about to create the containers.
    Planned,
    /// A container waits for its first start, or for a restart by its policy.
    Waiting,
    Running,
    Stopped,
    Removed,
}

impl CopyState {
    pub fn is_active(self) -> bool {
        matches!(self, Self::Waiting | Self::Running)
    }
}

/// The copies of a service with data that the clients of a host use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedGroup {
    pub group: u32,
    pub rank: u32,
    /// One of their hosts. Its records are gone once it is removed from the cluster.
    pub host: HostPrefix,
}

/// The first bytes of a node's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPrefix(pub [u8; 8]);

impl From<&NodeId> for HostPrefix {
    fn from(id: &NodeId) -> Self {
        Self(std::array::from_fn(|at| id.0[at]))
    }
}

/// Part of the file that a host has last started a project from (kind 139).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectFile {
    pub project: String,
    pub index: u8,
    pub services: Vec<ServiceDefinition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDefinition {
    pub name: String,
    /// Hash of the image's name without registry and tag.
    pub program: [u8; 4],
    /// Hash of the image's whole name.
    pub image: [u8; 4],
    /// Volumes and directories that it shares with other services, and that one of them writes to.
    pub shared: BTreeSet<String>,
}

impl ProjectHomes {
    /// Whether the entries of these services fit into one part, whatever their values become.
    pub fn has_room<'a>(project: &str, services: impl Iterator<Item = &'a String>) -> bool {
        let entries: usize = services.map(|name| name.len() + MAX_ENTRY).sum();
        project.len() + entries <= MAX_PART
    }

    pub(super) fn key(&self) -> Vec<u8> {
        part_key(&self.project, self.index)
    }
}

impl ProjectFile {
    /// Distributes the services among as few parts as necessary.
    pub fn split(project: &str, services: &[ServiceDefinition]) -> Vec<Self> {
        let mut parts: Vec<Self> = Vec::new();
        for service in services {
            let size = wire::encode(service).len();
            match parts.last_mut() {
                Some(last) if wire::encode(last).len() + size <= MAX_PART => {
                    last.services.push(service.clone());
                }
                _ => parts.push(Self {
                    project: project.to_owned(),
                    index: u8::try_from(parts.len()).unwrap_or(u8::MAX),
                    services: vec![service.clone()],
                }),
            }
        }
        parts
    }

    pub(super) fn key(&self) -> Vec<u8> {
        part_key(&self.project, self.index)
    }
}

/// Returns a text of fixed length that identifies a service. An endpoint's names can't do that,
/// because any container can have a service's name as an alias.
pub fn service_tag(project: &str, service: &str) -> String {
    let hash = sha256(format!("{project}/{service}").as_bytes());
    data_encoding::HEXLOWER.encode(&hash[..6])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_entry_fits_its_room() {
        let entry = HomeEntry {
            service: "s".repeat(300),
            copy: Some(ServiceCopy {
                role: CopyRole::Spare,
                state: CopyState::Removed,
                has_data: true,
                group: u32::MAX,
                rank: u32::MAX,
            }),
            used: Some(UsedGroup {
                group: u32::MAX,
                rank: u32::MAX,
                host: HostPrefix([255; 8]),
            }),
        };
        assert!(wire::encode(&entry).len() <= 300 + MAX_ENTRY);
    }

    #[test]
    fn tag_never_changes() {
        assert_eq!(service_tag("shop", "db"), "ad9c1afeaa0f");
    }
}
