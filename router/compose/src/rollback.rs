//! Decides what `deploy.update_config.failure_action: rollback` restores. No I/O.
//!
//! Compose keeps nothing of a replaced container. So each host stores the file with which a service
//! has last worked there. That has passwords, and never leaves the host.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::{Model, Service};

/// Ids of containers by service.
pub type Containers = BTreeMap<String, BTreeSet<String>>;

/// A project's stored versions on one host, by service.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Versions {
    pub current: BTreeMap<String, Version>,
    /// Identifies the last command. It is the same on all hosts of one `weft --on`.
    rollout: String,
    /// The versions that ran before that command.
    previous: BTreeMap<String, Version>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Version {
    /// Ids of the containers that were created from `file`.
    pub containers: BTreeSet<String>,
    /// The project's directory.
    pub directory: String,
    /// The resolved file, with the id of the service's image.
    pub file: Value,
}

pub fn is_requested(service: &Service) -> bool {
    service.source["deploy"]["update_config"]["failure_action"] == "rollback"
}

/// Returns the file in which a service has exactly this image, because its tag can move.
pub fn pinned_file(model: &Model, service: &str, image: &str) -> Value {
    let mut file = model.source.clone();
    if let Some(keys) = file["services"][service].as_object_mut() {
        keys.remove("build");
        keys.insert("image".to_owned(), image.into());
        keys.insert("pull_policy".to_owned(), "never".into());
    }
    file
}

impl Versions {
    /// Notes the versions that run before a command. Each stage of the command may call this.
    /// Returns the services whose version is unknown, as after an update by plain Compose.
    pub fn begin<'a>(&mut self, rollout: &str, now: &'a Containers) -> Vec<&'a String> {
        if self.rollout == rollout {
            return Vec::new();
        }

        rollout.clone_into(&mut self.rollout);
        self.previous = self.current.clone();
        self.previous.retain(|name, version| {
            now.get(name)
                .is_some_and(|ids| !ids.is_disjoint(&version.containers))
        });
        let existing = now.iter().filter(|(_, ids)| !ids.is_empty());
        let names = existing.map(|(name, _)| name);
        names
            .filter(|name| !self.previous.contains_key(*name))
            .collect()
    }

    /// Returns the previous versions of the services whose containers this command has replaced.
    pub fn replaced(&self, rollout: &str, now: &Containers) -> Vec<(&String, &Version)> {
        let previous = self.previous.iter().filter(|(name, version)| {
            let ids = now.get(*name);
            self.rollout == rollout && ids.is_some_and(|ids| ids.is_disjoint(&version.containers))
        });
        previous.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored data stays readable, so this text never changes.
    const STORED: &str = r#"{"current":{"web":{"containers":["1"],"directory":"/srv","file":{}}},"rollout":"old","previous":{}}"#;

    fn web(id: &str) -> Containers {
        [("web".to_owned(), [id.to_owned()].into())].into()
    }

    #[test]
    fn only_containers_that_this_command_has_replaced_are_restored() {
        let mut versions: Versions = serde_json::from_str(STORED).unwrap();
        assert_eq!(serde_json::to_string(&versions).unwrap(), STORED);
        assert!(versions.begin("a", &web("1")).is_empty());
        assert!(versions.replaced("a", &web("1")).is_empty());

        assert!(versions.begin("a", &web("2")).is_empty());
        assert_eq!(versions.replaced("a", &web("2")).len(), 1);
        assert!(versions.replaced("b", &web("2")).is_empty());
    }

    #[test]
    fn version_from_before_an_update_by_plain_compose_is_not_restored() {
        let mut versions: Versions = serde_json::from_str(STORED).unwrap();
        assert_eq!(versions.begin("a", &web("2")), ["web"]);
        assert!(versions.replaced("a", &web("3")).is_empty());
    }
}
