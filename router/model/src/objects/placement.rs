//! The records of a Compose project's layout. [`crate::placement`] combines those of all hosts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::home::{HostPrefix, StorageId};
use super::version::Version;
use crate::digest::sha256;

/// One host's part in the layout of a service (kind 140). It needs level 8.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub project: String,
    pub service: String,
    /// The list of hosts that this host follows.
    pub list: HostList,
    pub role: ListRole,
    /// `None` leaves the number of containers to the file.
    pub count: Option<Count>,
    /// The volumes and directories of the host's copy, by which a renamed service is recognized.
    pub storage: BTreeSet<StorageId>,
    /// `None` unless `weft compose up -d` has started the host's containers.
    pub version: Option<Version>,
}

/// A list of hosts. Each host says in its own record whether it is on the list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostList {
    /// Random number. A service with data gets a new list whenever its hosts change.
    pub id: u32,
    /// The lists that it follows, from the latest one.
    pub replaces: Vec<u32>,
    /// Hosts that are on the list until their own records name it.
    pub adopts: BTreeSet<HostPrefix>,
    pub data: Data,
}

/// No variant can be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ListRole {
    /// The host has only clients of the service.
    #[default]
    Follower,
    Listed,
    /// The host has the data of a spare copy, which must stay spare when the listed ones end.
    Replaced,
}

/// No variant can be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Data {
    #[default]
    None,
    /// The file says that clients can use any copy, whatever it stores.
    Replicated,
    /// Each copy has its own.
    Own,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    pub containers: u16,
    /// The file's `replicas` when the number was stated.
    pub replicas: Option<u16>,
}

impl Placement {
    /// These limits make a record fit.
    pub const MAX_REPLACED: usize = 24;
    pub const MAX_ADOPTED: usize = 32;
    pub const MAX_STORAGE: usize = 16;

    pub(super) fn key(&self) -> Vec<u8> {
        hashed(&format!("{}/{}", self.project, self.service))
    }
}

/// A host wants or has the turn for a change of a project (kind 141).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Turn {
    pub project: String,
    /// The service whose containers are replaced, or `None` for the layout.
    pub service: Option<String>,
}

impl Turn {
    /// Returns the flag of a command that deploys a project. Nobody waits for it, because no service
    /// can have its name.
    pub fn of_rollout(project: &str) -> Self {
        Self {
            project: project.to_owned(),
            service: Some("*".to_owned()),
        }
    }

    pub(super) fn key(&self) -> Vec<u8> {
        let service = self.service.as_deref().unwrap_or_default();
        hashed(&format!("{}/{service}", self.project))
    }
}

/// Names may be longer than a key.
pub(super) fn hashed(name: &str) -> Vec<u8> {
    sha256(name.as_bytes())[..12].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::project::MAX_PART;
    use crate::objects::{Image, Object, Settings};
    use crate::wire;

    fn version(number: u32, hashes: usize) -> Option<Version> {
        Some(Version {
            settings: Settings {
                number,
                id: number - 1,
                lineage: number - 2,
            },
            image: Some(Image {
                hashes: (1..).take(hashes).map(|byte| [byte; 8]).collect(),
                created: 1_800_000_000,
                since: 1_800_000_001,
                is_shared: true,
            }),
        })
    }

    #[test]
    fn the_encodings_are_stable() {
        let placement = Placement {
            project: "shop".to_owned(),
            service: "db".to_owned(),
            list: HostList {
                id: 7,
                replaces: vec![5],
                adopts: [HostPrefix([2; 8])].into(),
                data: Data::Own,
            },
            role: ListRole::Listed,
            count: Some(Count {
                containers: 1,
                replicas: Some(2),
            }),
            storage: [StorageId::of_volume("shop_data")].into(),
            version: version(3, 1),
        };
        let turn = Turn {
            project: "shop".to_owned(),
            service: Some("web".to_owned()),
        };

        let golden = include_str!("../../../../tests/vectors/unreleased.txt");
        let all = [Object::Placement(placement), Object::Turn(turn)];
        let texts =
            all.map(|object| data_encoding::HEXLOWER.encode(&object.encode(Default::default())));
        assert!(
            texts
                .iter()
                .all(|text| golden.contains(&format!("    {text}\n"))),
            "{texts:?}"
        );
    }

    #[test]
    fn the_largest_placement_fits_a_record() {
        let numbers = 0..u8::MAX;
        let placement = Placement {
            project: "p".repeat(100),
            service: "s".repeat(100),
            list: HostList {
                id: u32::MAX,
                replaces: vec![u32::MAX; Placement::MAX_REPLACED],
                adopts: numbers
                    .clone()
                    .take(Placement::MAX_ADOPTED)
                    .map(|n| HostPrefix([n; 8]))
                    .collect(),
                data: Data::Own,
            },
            storage: numbers
                .take(Placement::MAX_STORAGE)
                .map(|n| StorageId::of_volume(&n.to_string()))
                .collect(),
            version: version(u32::MAX, Image::MAX_HASHES),
            ..Placement::default()
        };
        assert!(wire::encode(&placement).len() <= MAX_PART);
    }
}
