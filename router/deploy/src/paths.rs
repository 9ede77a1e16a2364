//! Decides which files of a project are sent to the hosts, and points the Compose file at the copies.
//!
//! A copy has a name that depends on its content. So sending it changes nothing for running
//! containers, and an earlier version still finds its own files.
//!
//! The file is the output of `docker compose config --no-path-resolution`, in which `$$` stands for `$`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use serde_json::{Map, Value, json};

use crate::{hash, store_of};

/// Label that changes with a service's files. Compose does not notice another path of a secret.
const FILES_LABEL: &str = "weft-deploy.files";
/// The start of the relative value that Compose gets for `${PWD}`. Nobody would write it.
pub const PWD_MARK: &str = "././././.";
/// Top-level keys whose entries become files in containers.
const SECTIONS: [&str; 2] = ["secrets", "configs"];
const SECCOMP: &str = "seccomp";

/// The kind of entry at a path of the deploying machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    Nothing,
    File,
    Directory,
}

/// The origin of a file that the hosts get a copy of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Relative to the project's directory.
    Path(PathBuf),
    /// The `content` of a config.
    Text(String),
    /// The variable in the `environment` of a secret or config.
    Variable(String),
}

/// A project's files. All paths are relative to its directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Paths {
    pub sent: BTreeSet<Source>,
    /// Everything that a service can write to. It belongs to the host.
    pub writable: BTreeSet<PathBuf>,
    /// Writable single files, which a host gets only if it lacks them.
    pub initial: BTreeSet<PathBuf>,
    /// Read-only paths that this machine lacks, each with its services. Their hosts must have them.
    pub needed: BTreeMap<PathBuf, BTreeSet<String>>,
    /// Read-only paths that exist here, but lie in a writable directory.
    pub withheld: BTreeSet<PathBuf>,
}

/// Returns a path of the file without `.` and `..` in its middle. `None` for a path of the host.
pub fn relative(text: &str) -> Option<PathBuf> {
    if text.starts_with(['/', '~']) {
        return None;
    }

    let mut path = PathBuf::new();
    for component in Path::new(&text.replace("$$", "$")).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if path.file_name().is_some() => _ = path.pop(),
            other => path.push(other),
        }
    }
    Some(path)
}

/// Returns a relative path as people and Compose write it.
pub fn dotted(path: &Path) -> String {
    match path.components().next() {
        None => ".".to_owned(),
        Some(Component::ParentDir) => path.display().to_string(),
        Some(_) => format!("./{}", path.display()),
    }
}

/// Returns the rest of `inner` if it lies in `outer`.
fn below<'a>(inner: &'a Path, outer: &Path) -> Option<&'a Path> {
    let rest = inner.strip_prefix(outer).ok()?;
    (!rest.starts_with("..")).then_some(rest)
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn items_mut<'a>(value: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> {
    value
        .get_mut(key)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

/// Returns the relative source of a bind mount.
pub fn bound(mount: &Value) -> Option<PathBuf> {
    relative(
        mount["source"]
            .as_str()
            .filter(|_| mount["type"] == "bind")?,
    )
}

fn read_only(mount: &Value) -> Option<Source> {
    bound(mount)
        .filter(|_| mount["read_only"] == true)
        .map(Source::Path)
}

fn seccomp_profile(option: &Value) -> Option<Source> {
    let (name, value) = option.as_str()?.split_once(['=', ':'])?;
    let is_file = name == SECCOMP && !["unconfined", "builtin"].contains(&value);
    relative(value).filter(|_| is_file).map(Source::Path)
}

/// Returns the source of a secret or config.
fn defined(definition: &Value) -> Option<Source> {
    let text = |key: &str| definition[key].as_str();
    match (text("file"), text("environment"), text("content")) {
        (Some(file), ..) => relative(file).map(Source::Path),
        (_, Some(name), _) => Some(Source::Variable(name.to_owned())),
        (.., content) => content.map(|content| Source::Text(content.replace("$$", "$"))),
    }
}

/// Returns everything that a service only reads.
fn sources_of(file: &Value, service: &Value) -> Vec<Source> {
    let mut all: Vec<Source> = items(&service["volumes"]).filter_map(read_only).collect();
    all.extend(items(&service["security_opt"]).filter_map(seccomp_profile));
    for section in SECTIONS {
        let names = items(&service[section]).filter_map(|used| used["source"].as_str());
        all.extend(names.filter_map(|name| defined(&file[section][name])));
    }
    all
}

/// Returns the options of the bind mounts that lack `create_host_path`.
pub fn unstated_binds(file: &mut Value) -> impl Iterator<Item = &mut Value> {
    let services = file
        .get_mut("services")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten();
    let mounts = services.flat_map(|(_, service)| items_mut(service, "volumes"));
    mounts
        .filter_map(|mount| mount.get_mut("bind"))
        .filter(|bind| bind["create_host_path"].is_null())
}

/// Returns a service of a rewritten file that uses `${PWD}` for more than to find a file.
pub fn misuse_of_pwd(file: &Value) -> Option<&String> {
    let mut services = entries(&file["services"]);
    let found = services.find(|(_, service)| {
        let mut targets = items(&service["volumes"]).filter_map(|mount| mount["target"].as_str());
        service.to_string().contains(PWD_MARK) || targets.any(|target| target.starts_with('.'))
    });
    found.map(|(name, _)| name)
}

impl Paths {
    pub fn of(file: &Value, find: impl Fn(&Path) -> Found) -> Self {
        let mounts = entries(&file["services"]).flat_map(|(_, service)| items(&service["volumes"]));
        let written = mounts
            .filter(|mount| mount["read_only"] != true)
            .filter_map(bound);
        let options = entries(&file["volumes"]).map(|(_, volume)| &volume["driver_opts"]);
        let devices = options
            .filter(|options| options["o"] == "bind")
            .filter_map(|options| relative(options["device"].as_str()?));
        let mut paths = Self {
            writable: written.chain(devices).collect(),
            ..Self::default()
        };
        paths.initial = paths.writable.clone();
        paths.initial.retain(|path| find(path) == Found::File);

        for (name, service) in entries(&file["services"]) {
            for source in sources_of(file, service) {
                let Source::Path(path) = source else {
                    paths.sent.insert(source);
                    continue;
                };
                match (paths.is_writable(&path), find(&path)) {
                    (true, Found::Nothing) => false,
                    (true, _) => !paths.writable.contains(&path) && paths.withheld.insert(path),
                    (false, Found::Nothing) => {
                        paths.needed.entry(path).or_default().insert(name.clone())
                    }
                    (false, _) => paths.sent.insert(Source::Path(path)),
                };
            }
        }
        paths
    }

    /// A writable mount of the whole project does not make each of its files data.
    fn is_writable(&self, path: &Path) -> bool {
        self.writable
            .iter()
            .any(|outer| outer == path || (outer.file_name().is_some() && path.starts_with(outer)))
    }

    /// Returns the writable paths in a directory, relative to it. Its copy has them empty.
    pub fn holes(&self, directory: &Path) -> BTreeSet<PathBuf> {
        let inner = self
            .writable
            .iter()
            .filter_map(|path| below(path, directory));
        inner.map(Path::to_owned).collect()
    }

    /// Points the file at the copies, which have these names. `find` is that of [`Self::of`].
    pub fn rewrite(
        &self,
        file: &mut Value,
        names: &BTreeMap<Source, String>,
        find: impl Fn(&Path) -> Found,
    ) {
        let original = file.clone();
        let store = store_of(original["name"].as_str().unwrap_or_default()).join("files");
        let copy =
            |source: Option<Source>| Some(store.join(names.get(&source?)?).display().to_string());

        for (name, before) in entries(&original["services"]) {
            let service = &mut file["services"][name];
            let sources = sources_of(&original, before);
            let used: Vec<&String> = sources.iter().filter_map(|one| names.get(one)).collect();
            if !used.is_empty() {
                service["labels"][FILES_LABEL] = hash(&json!(used).to_string())[..12].into();
            }

            for option in items_mut(service, "security_opt") {
                if let Some(path) = copy(seccomp_profile(option)) {
                    *option = format!("{SECCOMP}={path}").into();
                }
            }
            let mut added = Vec::new();
            for mount in items_mut(service, "volumes") {
                if let Some(path) = bound(mount) {
                    mount["source"] = dotted(&path).replace('$', "$$").into();
                }
                if let Some(path) = copy(read_only(mount)) {
                    added.extend(self.mounts_for_holes(mount, before, &find));
                    mount["source"] = path.into();
                }
            }
            if let Some(mounts) = service.get_mut("volumes").and_then(Value::as_array_mut) {
                mounts.extend(added);
            }
        }

        for section in SECTIONS {
            // Secrets that only a build uses stay here.
            let used = entries(&original["services"]).flat_map(|(_, one)| items(&one[section]));
            let definitions = used.filter_map(|one| one["source"].as_str()).map(|name| {
                let definition = &original[section][name];
                let copied = copy(defined(definition)).map(|path| json!({"file": path}));
                (
                    name.to_owned(),
                    copied.unwrap_or_else(|| definition.clone()),
                )
            });
            file[section] = definitions.collect::<Map<_, _>>().into();
        }
    }

    /// Returns the mounts that show the host's data in the copy of a directory, as a backup needs.
    fn mounts_for_holes(
        &self,
        mount: &Value,
        service: &Value,
        find: impl Fn(&Path) -> Found,
    ) -> Vec<Value> {
        let outer = bound(mount).unwrap_or_default();
        let mut added = Vec::new();
        for hole in self.holes(&outer) {
            let escaped = |path: &Path| path.display().to_string().replace('$', "$$");
            let target =
                Path::new(mount["target"].as_str().unwrap_or_default()).join(escaped(&hole));
            let is_mounted = items(&service["volumes"]).any(|other| {
                other["target"]
                    .as_str()
                    .is_some_and(|path| Path::new(path) == target)
            });
            if !is_mounted {
                let source = outer.join(&hole);
                added.push(json!({
                    "type": "bind",
                    "source": dotted(escaped(&source).as_ref()),
                    "target": target,
                    "read_only": true,
                    "bind": {"create_host_path": find(&source) != Found::File},
                }));
            }
        }
        added
    }
}

#[cfg(test)]
mod tests;
