//! Companions of [`ProjectPart`](super::ProjectPart): the file from which a host runs a project,
//! and the homes that releases up to 0.7.0 have stored. [`crate::placement`] converts those.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::project::{MAX_PART, part_key};
use crate::digest::sha256;
use crate::{NodeId, wire};

/// Label of an endpoint with the [`service_tag`] of its Compose service.
pub const SERVICE_TAG_LABEL: &str = "weft.compose";

/// Part of one host's entries for a project (kind 138).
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
    /// Above the ranks of the groups that a user has replaced by its group; otherwise 0.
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
    /// A command is about to create the containers, or they have not started since a user asked
    /// for them.
    Planned,
    /// A container waits for its first start, or for a restart by its policy.
    Waiting,
    Running,
    Stopped,
    Removed,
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
    /// By service. They follow the other fields in the record, where 0.6.0 ignores them.
    #[serde(skip)]
    pub traits: BTreeMap<String, CopyTraits>,
}

/// Facts about a host's copy that [`ServiceCopy`] has no room for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyTraits {
    /// The host's file has `mode: global`.
    pub is_global: bool,
    /// It is global, and has all of its data on file servers.
    pub is_shared: bool,
    pub storage: BTreeSet<StorageId>,
}

/// Hash that identifies a volume or directory of a project on all hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StorageId([u8; 4]);

impl StorageId {
    /// `name` is the volume's name in Docker.
    pub fn of_volume(name: &str) -> Self {
        let [a, b, c, d, ..] = sha256(name.as_bytes());
        Self([a, b, c, d])
    }

    /// `path` is relative for a directory below that of the project.
    pub fn of_directory(path: &str) -> Self {
        // The name of a volume has no slash.
        Self::of_volume(&format!("{path}/"))
    }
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
    pub(super) fn key(&self) -> Vec<u8> {
        part_key(&self.project, self.index)
    }
}

impl ProjectFile {
    /// Distributes the services among as few parts as necessary.
    pub fn split(project: &str, services: &[ServiceDefinition]) -> Vec<Self> {
        let mut parts: Vec<Self> = Vec::new();
        for service in services {
            let part = Self::with_room(&mut parts, project, wire::encode(service).len());
            part.services.push(service.clone());
        }
        parts
    }

    /// Returns the last part, or a new one if the last has no room for `size` bytes.
    fn with_room<'a>(parts: &'a mut Vec<Self>, project: &str, size: usize) -> &'a mut Self {
        let is_full = |last: &Self| wire::encode(last).len() + last.tail().len() + size > MAX_PART;
        if parts.last().is_none_or(is_full) {
            parts.push(Self {
                project: project.to_owned(),
                index: u8::try_from(parts.len()).unwrap_or(u8::MAX),
                ..Self::default()
            });
        }
        let last = parts.len() - 1;
        &mut parts[last]
    }

    /// Returns the fields after those of 0.6.0.
    pub(super) fn tail(&self) -> Vec<u8> {
        if self.traits.is_empty() {
            return Vec::new();
        }
        wire::encode(&self.traits)
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (file, tail) = wire::decode_start(value).ok()?;
        let (traits, _) = wire::decode_start(tail).unwrap_or_default();
        Some(Self { traits, ..file })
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
    use crate::objects::{Kind, Object};

    #[test]
    fn traits_keep_their_format() {
        let traits = CopyTraits {
            is_global: true,
            is_shared: false,
            storage: [
                StorageId::of_volume("shop_data"),
                StorageId::of_directory("logs"),
            ]
            .into(),
        };
        let object = Object::ProjectFile(ProjectFile {
            project: "shop".to_owned(),
            traits: [("db".to_owned(), traits)].into(),
            ..ProjectFile::default()
        });
        let value = object.encode(Default::default());

        let text = format!("    {}\n", data_encoding::HEXLOWER.encode(&value));
        let golden = include_str!("../../../../tests/vectors/0.7.0/values.txt");
        assert!(golden.contains(&text), "{text}");
        let read = Object::decode(Kind::PROJECT_FILE, &NodeId([1; 32]), &object.key(), &value);
        assert_eq!(read.unwrap().0, object);
    }

    #[test]
    fn tag_never_changes() {
        assert_eq!(service_tag("shop", "db"), "ad9c1afeaa0f");
    }
}
