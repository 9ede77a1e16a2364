//! A host's directory and containers, and what a deployment changes there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_compose::watch::DIRECTORY_LABEL;
use weft_model::objects::COMPOSE_SERVICE_LABEL;

use crate::history::History;

/// Parent of the directories of new projects.
const PROJECTS: &str = "/srv/weft";

/// A host's stored data about a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub directory: Option<PathBuf>,
    pub history: History,
    /// Hashes of the files in the directory that weft did not write, and that a deployment has
    /// superseded.
    pub superseded: BTreeMap<PathBuf, String>,
    /// The result of the last complete deployment of each service.
    pub deployed: BTreeMap<String, Deployed>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployed {
    /// From [`Version::definitions`](crate::version::Version::definitions).
    pub definition: String,
    /// By the id of each container.
    pub containers: BTreeMap<String, State>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// It runs, and is not unhealthy.
    Running,
    /// It has ended with status 0.
    Finished,
    #[default]
    Other,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    pub id: String,
    pub service: String,
    /// The name of the image in the file that it was created from.
    pub image: String,
    pub image_id: String,
    pub directory: Option<PathBuf>,
    pub state: State,
    /// The host's path for each bind mount, by the path in the container.
    pub binds: BTreeMap<PathBuf, PathBuf>,
}

/// A host's record, containers, copies and images of a project before a deployment.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    pub record: Record,
    pub containers: Vec<Container>,
    /// Names of the copies of files.
    pub copies: BTreeSet<String>,
    /// weft's names of images.
    pub images: BTreeSet<String>,
}

/// The effect of a deployment on a service on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    None,
    Create,
    Update,
    /// Its containers are up to date, but have stopped or are unhealthy.
    Start,
    /// It is a job that runs again.
    Run,
    Remove,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the project runs from several directories ({0}); state the one to keep: x-weft: {{ \
     directory: PATH }}"
)]
pub struct SeveralDirectories(String);

impl Container {
    /// Reads an element of the output of `docker container inspect`.
    pub fn of(inspected: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let labels = &inspected["Config"]["Labels"];
        let state = &inspected["State"];
        let mounts = inspected["Mounts"].as_array().into_iter().flatten();
        let binds = mounts.filter(|mount| mount["Type"] == "bind");
        Self {
            id: text(&inspected["Id"]),
            service: text(&labels[COMPOSE_SERVICE_LABEL]),
            image: text(&inspected["Config"]["Image"]),
            image_id: text(&inspected["Image"]),
            directory: labels[DIRECTORY_LABEL].as_str().map(PathBuf::from),
            state: match state["Status"].as_str() {
                Some("running") if state["Health"]["Status"] != "unhealthy" => State::Running,
                Some("exited") if state["ExitCode"] == 0 => State::Finished,
                _ => State::Other,
            },
            binds: binds
                .map(|mount| {
                    (
                        text(&mount["Destination"]).into(),
                        text(&mount["Source"]).into(),
                    )
                })
                .collect(),
        }
    }
}

impl Inventory {
    /// Returns the project's directory on this host. `stated` is `x-weft.directory`.
    pub fn directory(
        &self,
        project: &str,
        stated: Option<&Path>,
    ) -> Result<PathBuf, SeveralDirectories> {
        let recorded = self.record.directory.as_deref();
        let in_use: BTreeSet<&Path> = self
            .containers
            .iter()
            .filter_map(|one| one.directory.as_deref())
            .collect();
        let chosen = match (stated, in_use.first()) {
            (Some(stated), _) => stated,
            (None, Some(only)) if in_use.len() == 1 => only,
            (None, Some(_)) => recorded
                .filter(|path| in_use.contains(path))
                .ok_or_else(|| {
                    let all: Vec<String> = in_use
                        .iter()
                        .map(|path| path.display().to_string())
                        .collect();
                    SeveralDirectories(all.join(", "))
                })?,
            (None, None) => {
                &recorded.map_or_else(|| Path::new(PROJECTS).join(project), Path::to_owned)
            }
        };
        Ok(chosen.to_owned())
    }

    pub fn containers_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Container> {
        self.containers
            .iter()
            .filter(move |one| one.service == service)
    }

    /// Returns the state of each container of a service.
    pub fn states(&self, service: &str) -> BTreeMap<String, State> {
        self.containers_of(service)
            .map(|one| (one.id.clone(), one.state))
            .collect()
    }

    /// `count` is the number of containers that the service is to have here.
    pub fn change(&self, service: &str, definition: &str, count: usize) -> Change {
        let now = self.states(service);
        match self.record.deployed.get(service) {
            _ if now.is_empty() && count == 0 => Change::None,
            _ if now.is_empty() => Change::Create,
            Some(last)
                if last.definition == definition
                    && now.len() == count
                    && last.containers.keys().eq(now.keys()) =>
            {
                match last.containers == now && now.values().all(|state| *state != State::Other) {
                    true => Change::None,
                    false => Change::Start,
                }
            }
            _ => Change::Update,
        }
    }

    /// Whether a service has containers here, and none of them runs.
    pub fn has_ended(&self, service: &str) -> bool {
        let states = self.states(service);
        !states.is_empty() && states.values().all(|state| *state != State::Running)
    }

    /// Whether a service has ended with status 0 in its last complete deployment.
    pub fn has_finished(&self, service: &str) -> bool {
        let last = self.record.deployed.get(service).into_iter();
        last.flat_map(|last| last.containers.values())
            .any(|state| *state == State::Finished)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(containers: &[(&str, &str, State)]) -> Inventory {
        let containers = containers.iter().map(|&(id, directory, state)| Container {
            id: id.to_owned(),
            service: "web".to_owned(),
            directory: Some(directory.into()),
            state,
            ..Container::default()
        });
        Inventory {
            containers: containers.collect(),
            ..Inventory::default()
        }
    }

    #[test]
    fn project_keeps_the_directory_of_its_containers() {
        let directory = |inventory: &Inventory| inventory.directory("shop", None);
        let old = ("a", "/root/shop", State::Running);
        assert_eq!(directory(&with(&[])), Ok("/srv/weft/shop".into()));
        assert_eq!(directory(&with(&[old])), Ok("/root/shop".into()));

        let mut both = with(&[old, ("b", "/opt/shop", State::Running)]);
        assert!(directory(&both).is_err());
        both.record.directory = Some("/opt/shop".into());
        assert_eq!(directory(&both), Ok("/opt/shop".into()));
    }

    #[test]
    fn service_is_unchanged_only_while_its_containers_are_as_they_were_left() {
        for (id, state, definition, count, expected) in [
            ("a", State::Running, "1", 1, Change::None),
            ("a", State::Finished, "1", 1, Change::Start),
            ("b", State::Running, "1", 1, Change::Update),
            ("a", State::Running, "2", 1, Change::Update),
            ("a", State::Running, "1", 2, Change::Update),
        ] {
            let mut inventory = with(&[(id, "/", state)]);
            let last = Deployed {
                definition: "1".to_owned(),
                containers: [("a".to_owned(), State::Running)].into(),
            };
            inventory.record.deployed.insert("web".to_owned(), last);
            assert_eq!(inventory.change("web", definition, count), expected);
        }
    }
}
