//! Finds the parts of a deployment that could lose data or settings, or that leave a host behind.
//! The refusals of the layout come from each host's planner.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use weft_compose::mounts::is_data_path;
use weft_compose::plan::{Refusal, Risk};
use weft_compose::preview::Preview;
use weft_model::NodeName;

use crate::history::History;
use crate::host::Inventory;
use crate::paths::{dotted, relative};
use crate::settings::Targets;
use crate::store_of;
use crate::version::Version;

/// The meaning of `~` for the hosts' Compose.
const ROOT_HOME: &str = "/root";

/// Hashes that a host's file may have without holding anything that this machine lacks, by its path.
pub type Inputs = BTreeMap<PathBuf, BTreeSet<String>>;

/// A deployment that no consent makes possible.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Incomplete {
    #[error(
        "the project also runs on {0}, which would keep the old version; add it to the hosts, or \
         leave it out: --without {0}"
    )]
    ForgottenHosts(String),
    #[error("none of these hosts may run {0}; check its constraints, or add its host")]
    NoHost(String),
    #[error("{0} is no host of this deployment; check --without")]
    UnknownHost(String),
    #[error(
        "the constraint {1:?} of {0} names no host of the cluster; to see their names: weft --on HOST node ls"
    )]
    Misplaced(String, String),
}

/// Returns the hosts of the layout that are no part of the deployment. Names for ssh need not be
/// those of nodes, so only their number can be compared with the hosts that the user has left out.
pub fn absent_hosts(
    previews: &[&Preview],
    targets: &Targets,
) -> Result<BTreeSet<NodeName>, Incomplete> {
    if let Some((service, constraint)) = previews.iter().flat_map(|one| &one.misplaced).next() {
        return Err(Incomplete::Misplaced(service.clone(), constraint.clone()));
    }

    let listed = previews.iter().flat_map(|one| &one.listed);
    let mut absent: BTreeSet<NodeName> = listed.cloned().collect();
    absent.retain(|node| previews.iter().all(|one| one.node != *node));
    let left_out = targets.left_out.len();
    if let Some(name) = targets.unknown.get(absent.len()) {
        return Err(Incomplete::UnknownHost(name.clone()));
    }
    if absent.len() > left_out {
        let names: Vec<&str> = absent.iter().map(NodeName::as_str).collect();
        return Err(Incomplete::ForgottenHosts(names.join(",")));
    }

    let unplaced = previews.last().into_iter().flat_map(|one| &one.unplaced);
    let mut homeless =
        unplaced.filter(|name| previews.iter().all(|one| !one.here.contains_key(*name)));
    match homeless.next() {
        Some(name) if left_out == 0 => Err(Incomplete::NoHost(name.clone())),
        _ => Ok(absent),
    }
}

/// Finds variables that are blank now, as when CI lacks the `.env` of the last deployment.
pub fn of_variables(version: &Version, history: &History) -> Option<Refusal> {
    let last = history.versions.last()?;
    let mut names: BTreeSet<&str> = version
        .unset
        .difference(&last.unset)
        .map(String::as_str)
        .collect();
    // Compose does not warn of a name without a value in `environment`.
    for (name, service) in version.file["services"].as_object().into_iter().flatten() {
        let before = &last.file["services"][name]["environment"];
        let variables = service["environment"].as_object().into_iter().flatten();
        let lost = variables.filter(|(key, value)| value.is_null() && !before[key].is_null());
        names.extend(lost.map(|(key, _)| key.as_str()));
    }

    let names: Vec<&str> = names.into_iter().collect();
    let first = names.first()?;
    Some(Risk::UnsetVariable.because(format!(
        "these variables are not set here, and would be blank on the hosts: {}. Set them, or give \
         them a default in the file, as in ${{{first}:-}}",
        names.join(", ")
    )))
}

/// Finds a deployment with another environment's files, as when those of staging lack a project
/// name. A release changes the content of the same files instead.
pub fn of_selected_files(version: &Version, history: &History) -> Option<Refusal> {
    let last = history.versions.last()?;
    if version.selected == last.selected {
        return None;
    }

    let changed = changed_services(version, last);
    let files = |version: &Version| {
        let names = version
            .selected
            .iter()
            .map(|path| path.display().to_string());
        let names = names.reduce(|all, name| format!("{all}, {name}"));
        names.unwrap_or_else(|| "the default files".to_owned())
    };
    (!changed.is_empty()).then(|| {
        Risk::OtherFile.because(format!(
            "{} was deployed with {}, but this command uses {}, and would change {}. For a second \
             environment, choose another project name by -p or COMPOSE_PROJECT_NAME",
            version.file["name"].as_str().unwrap_or_default(),
            files(last),
            files(version),
            changed.join(", ")
        ))
    })
}

/// Finds a deployment from a second directory, as when `staging/` and `production/` have one project
/// name. A checkout that has replaced the last one is no second directory.
pub fn of_source(
    version: &Version,
    history: &History,
    has_project: impl Fn(&Path) -> bool,
) -> Option<Refusal> {
    let last = history.versions.last()?;
    // On a colleague's machine, only the end of the path is the same.
    let sibling = version.source.with_file_name(last.source.file_name()?);
    let mut others = [&last.source, &sibling].into_iter();
    let other = others.find(|path| **path != version.source && has_project(path))?;

    let changed = changed_services(version, last);
    (!changed.is_empty()).then(|| {
        Risk::OtherDirectory.because(format!(
            "{} was deployed from {}, but this command uses {}, and would change {}. For a second \
             environment, choose another project name by -p or COMPOSE_PROJECT_NAME",
            version.file["name"].as_str().unwrap_or_default(),
            other.display(),
            version.source.display(),
            changed.join(", ")
        ))
    })
}

fn changed_services<'a>(version: &'a Version, last: &Version) -> Vec<&'a str> {
    let services = version.file["services"].as_object().into_iter().flatten();
    let changed = services.filter(|(name, service)| **service != last.file["services"][name]);
    changed.map(|(name, _)| name.as_str()).collect()
}

/// The facts about one host.
pub struct Site<'a> {
    /// As the user has named it.
    pub name: &'a str,
    pub directory: &'a Path,
    pub inventory: &'a Inventory,
    pub preview: &'a Preview,
    pub version: &'a Version,
}

impl Site<'_> {
    /// `found` has the hashes of the host's files at the paths of `inputs`.
    pub fn of_files(&self, inputs: &Inputs, found: &BTreeMap<PathBuf, String>) -> Option<Refusal> {
        let differing = found.iter().filter(|(path, hash)| {
            self.inventory.record.superseded.get(*path) != Some(*hash)
                && !inputs.get(*path).is_some_and(|own| own.contains(*hash))
        });
        let names: Vec<String> = differing.map(|(path, _)| dotted(path)).collect();
        (!names.is_empty()).then(|| {
            Risk::HostFile.because(format!(
                "{} has files in {} that weft did not write, and that differ from those here: {}. \
                 The project would no longer use them. Copy what you need of them to this machine",
                self.name,
                self.directory.display(),
                names.join(", ")
            ))
        })
    }

    /// Returns the host's path of each writable bind mount of a service, by its path in the container.
    fn writable_binds(
        version: &Version,
        service: &str,
        directory: &Path,
    ) -> BTreeMap<PathBuf, PathBuf> {
        let mounts = version.file["services"][service]["volumes"]
            .as_array()
            .into_iter()
            .flatten();
        let binds = mounts.filter(|mount| mount["type"] == "bind" && mount["read_only"] != true);
        let pairs = binds.filter_map(|mount| {
            let source = mount["source"].as_str()?;
            let path = match source.strip_prefix('~') {
                Some(rest) => PathBuf::from(format!("{ROOT_HOME}{rest}")),
                None => directory.join(source),
            };
            let normal = relative(path.to_str()?.trim_start_matches('/'))?;
            Some((
                mount["target"].as_str()?.into(),
                Path::new("/").join(normal),
            ))
        });
        pairs.collect()
    }

    /// Finds services whose data is at another path than the one that they would get. That path can
    /// depend on the project's directory, and on variables such as `HOME` of the deploying machine.
    pub fn of_data_paths(&self, has_stated_directory: bool) -> Vec<Refusal> {
        let record = &self.inventory.record;
        let is_known = has_stated_directory
            || record.directory.is_some()
            || !self.inventory.containers.is_empty();
        let store = store_of("");
        let mut found = Vec::new();
        for service in self.preview.here.keys() {
            let recorded = record.history.latest().zip(record.directory.as_deref());
            let mut old = recorded
                .map(|(last, directory)| Self::writable_binds(last, service, directory))
                .unwrap_or_default();
            old.extend(
                self.inventory
                    .containers_of(service)
                    .flat_map(|one| one.binds.clone()),
            );
            old.retain(|_, path| is_data_path(path, self.directory) && !path.starts_with(&store));

            for (target, new) in Self::writable_binds(self.version, service, self.directory) {
                let is_lost = !is_known
                    && self.preview.removed.contains(service)
                    && new.starts_with(self.directory);
                let place = match old.get(&target) {
                    Some(old) if *old != new => old.display().to_string(),
                    None if is_lost => "another directory".to_owned(),
                    _ => continue,
                };
                found.push(Risk::EmptyData.because(format!(
                    "{service} has its data in {place} on {}, but this deployment would mount {} instead. \
                     Write the path of the existing data into the service's volumes, or set the directory \
                     from which the project runs on that host: x-weft: {{ directory: PATH }}",
                    self.name,
                    new.display()
                )));
            }
        }
        found
    }

    /// Finds services with data that `--back` would give another image.
    pub fn of_old_images(&self) -> Vec<Refusal> {
        let with_data = self.preview.here.iter().filter(|(_, part)| part.has_data);
        let refusals = with_data.filter_map(|(service, _)| {
            let pin = self.version.pins.get(service)?;
            let last = self
                .inventory
                .record
                .history
                .latest()
                .and_then(|last| last.pins.get(service));
            let mut running = self
                .inventory
                .containers_of(service)
                .map(|one| &one.image)
                .peekable();
            let differs = match running.peek() {
                Some(_) => running.any(|image| *image != pin.name),
                None => last.is_some_and(|last| last.name != pin.name),
            };
            differs.then(|| {
                Risk::OldImage.because(format!(
                    "{service} on {} would get an earlier image of {}, which may not be able to read the \
                     current data. To keep the current image, list only the services that should go back: \
                     weft deploy --back SERVICE...",
                    self.name, pin.source
                ))
            })
        });
        refusals.collect()
    }

    /// Returns the paths that a service here needs, and that neither this host nor the deploying
    /// machine has.
    pub fn missing_paths(&self, exists: impl Fn(&Path) -> bool) -> Vec<&PathBuf> {
        let needed = self.version.needed.iter().filter(|(path, services)| {
            !exists(path)
                && services
                    .iter()
                    .any(|name| self.preview.here.contains_key(name))
        });
        needed.map(|(path, _)| path).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use weft_compose::preview::Part;

    use super::*;
    use crate::host::Container;

    fn version(db: &Value) -> Version {
        Version {
            file: json!({"services": {"db": db}}),
            ..Version::default()
        }
    }

    #[test]
    fn other_files_are_refused_only_if_they_change_a_service() {
        let made = |files: &[&str], password| Version {
            selected: files.iter().map(PathBuf::from).collect(),
            ..version(&json!({"environment": {"PASSWORD": password}}))
        };
        let history = History {
            versions: vec![made(&["production.env"], "a")],
            ..History::default()
        };
        for (files, password, is_refused) in [
            (&["production.env"][..], "b", false),
            (&["renamed.env"], "a", false),
            (&["staging.env"], "b", true),
            (&["production.env", "staging.yaml"], "b", true),
            (&[], "b", true),
        ] {
            let next = made(files, password);
            assert_eq!(of_selected_files(&next, &history).is_some(), is_refused);
            assert_eq!(of_selected_files(&next, &History::default()), None);
        }
    }

    #[test]
    fn another_directory_is_refused_only_beside_the_last_one() {
        let made = |source: &str, password| Version {
            source: source.into(),
            ..version(&json!({"environment": {"PASSWORD": password}}))
        };
        let history = History {
            versions: vec![made("/ann/prod", "a")],
            ..History::default()
        };
        for (source, other, password, is_refused) in [
            ("/ann/prod", "/ann/staging", "b", false),
            ("/ann/staging", "/ann/prod", "b", true),
            ("/ann/staging", "/ann/prod", "a", false),
            ("/ann/prod/staging", "/ann/prod", "b", true),
            ("/bob/prod", "/bob/staging", "b", false),
            ("/bob/staging", "/bob/prod", "b", true),
            ("/ci/build-17", "/ci/other", "b", false),
        ] {
            let has_project = |path: &Path| [source, other].map(Path::new).contains(&path);
            let refusal = of_source(&made(source, password), &history, has_project);
            assert_eq!(refusal.is_some(), is_refused, "{source} {other}");
        }
    }

    #[test]
    fn data_must_stay_at_its_path() {
        let preview = Preview {
            node: "h1".parse().unwrap(),
            here: [(
                "db".to_owned(),
                Part {
                    count: 1,
                    has_data: true,
                },
            )]
            .into(),
            placements: Vec::new(),
            refusals: Vec::new(),
            listed: BTreeSet::new(),
            unplaced: BTreeSet::new(),
            misplaced: BTreeMap::new(),
            removed: BTreeSet::new(),
        };
        for (present, source, is_refused) in [
            ("/srv/shop/data", "./data", false),
            ("/srv/data", "../data", false),
            ("/root/pg", "~/pg", false),
            ("/home/ada/pg", "~/pg", true),
            ("/home/ada/pg", "/home/runner/pg", true),
            ("/mnt/data", "./data", true),
        ] {
            let container = Container {
                service: "db".to_owned(),
                binds: [("/pg".into(), present.into())].into(),
                ..Container::default()
            };
            let site = Site {
                name: "h1",
                directory: "/srv/shop".as_ref(),
                inventory: &Inventory {
                    containers: vec![container],
                    ..Inventory::default()
                },
                preview: &preview,
                version: &version(
                    &json!({"volumes": [{"type": "bind", "source": source, "target": "/pg"}]}),
                ),
            };
            assert_eq!(
                !site.of_data_paths(false).is_empty(),
                is_refused,
                "{present} {source}"
            );
        }
    }

    #[test]
    fn variable_that_is_passed_through_must_keep_a_value() {
        let with = |key: Value| version(&json!({"environment": {"KEY": key, "DEBUG": null}}));
        let history = History {
            versions: vec![with("secret".into())],
            ..History::default()
        };
        assert_eq!(of_variables(&with("other".into()), &history), None);
        let text = of_variables(&with(Value::Null), &history).unwrap().text;
        assert!(text.contains("hosts: KEY."), "{text}");
    }
}
