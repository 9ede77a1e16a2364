//! A version of a project, and the Compose file that the hosts get for it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::hash;
use crate::images::Pin;

const HEADER: &str = "# weft deploy wrote this file, with all variables resolved. Checksum: ";
/// Characters that JSON may contain unescaped, but YAML refuses or takes for line ends.
const NOT_IN_YAML: [char; 3] = ['\u{2028}', '\u{2029}', '\u{feff}'];

/// It contains the project's passwords, so only root may read it on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    pub number: u64,
    /// The resolved file, which points at the copies of the project's files. It has no profiles.
    pub file: Value,
    /// Names of these copies.
    pub copies: BTreeSet<String>,
    /// By service.
    pub pins: BTreeMap<String, Pin>,
    /// Variables that the file uses, and that had no value.
    pub unset: BTreeSet<String>,
    /// The Compose files and variable files that the command has selected, apart from those that
    /// Compose reads by default. Relative to the project's directory, if they are in it.
    pub selected: BTreeSet<PathBuf>,
    /// The project's directory on the deploying machine.
    pub source: PathBuf,
    /// As [`Paths::needed`](crate::paths::Paths::needed).
    pub needed: BTreeMap<PathBuf, BTreeSet<String>>,
}

/// Removes what only the deploying machine needs from the output of `docker compose config`.
pub fn for_hosts(file: &mut Value) {
    let project = file["name"].as_str().unwrap_or_default().to_owned();
    if let Some(keys) = file.as_object_mut() {
        keys.retain(|key, _| !key.starts_with("x-"));
    }
    file["x-weft"] = json!({"deployed": true});

    for (name, service) in file["services"].as_object_mut().into_iter().flatten() {
        let Some(keys) = service.as_object_mut() else {
            continue;
        };
        keys.retain(|key, _| !["develop", "label_file", "profiles"].contains(&key.as_str()));
        if keys.remove("build").is_some() {
            keys.entry("image")
                .or_insert(format!("{project}-{name}").into());
            keys.insert("pull_policy".to_owned(), "never".into());
        }
    }
}

/// Adds the selected services that a file lacks, and the networks, volumes, secrets and configs that
/// they may use.
pub fn add_missing(file: &mut Value, other: &Value, is_selected: impl Fn(&str) -> bool) {
    let services = other["services"].as_object().into_iter().flatten();
    for (name, service) in services.filter(|(name, _)| is_selected(name)) {
        if !file["services"][name].is_null() {
            continue;
        }
        file["services"][name] = service.clone();
        for section in ["networks", "volumes", "secrets", "configs"] {
            let used = service[section].to_string();
            for (key, definition) in other[section].as_object().into_iter().flatten() {
                if file[section][key].is_null() && used.contains(&json!(key).to_string()) {
                    file[section][key] = definition.clone();
                }
            }
        }
    }
}

/// Returns JSON that means the same to a reader of YAML.
pub fn yaml(file: &Value) -> String {
    let mut text = String::new();
    for c in format!("{file:#}\n").chars() {
        match NOT_IN_YAML.contains(&c) || (c.is_control() && c != '\n') {
            true => text += &format!("\\u{:04x}", u32::from(c)),
            false => text.push(c),
        }
    }
    text
}

/// Whether a host's file is an unchanged result of [`Version::text`].
pub fn is_own_text(text: &str) -> bool {
    split_text(text).is_some_and(|(checksum, body)| checksum == hash(body))
}

/// Returns the project of a result of [`Version::text`].
pub fn project_of_text(text: &str) -> Option<String> {
    let file: Value = serde_json::from_str(split_text(text)?.1).ok()?;
    file["name"].as_str().map(str::to_owned)
}

/// Returns the checksum and the body.
fn split_text(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix(HEADER)?.split_once('\n')
}

impl Version {
    /// Gives a service that the deployment leaves alone the definition that it has in `other`. So a
    /// version describes what runs, and neither `up` on a host nor `--back` changes that service.
    pub fn carry_over(&mut self, name: &str, other: &Self) {
        if let Some(services) = self.file["services"].as_object_mut() {
            services.remove(name);
        }
        add_missing(&mut self.file, &other.file, |one| one == name);
        self.pins.remove(name);
        self.pins.extend(
            other
                .pins
                .get_key_value(name)
                .map(|(name, pin)| (name.clone(), pin.clone())),
        );
        self.copies.extend(other.copies.iter().cloned());
    }

    /// Drops the references to services and copies that the file no longer has, after [`Self::carry_over`].
    pub fn tidy(&mut self) {
        let before = self.file["services"].clone();
        for (_, service) in self.file["services"].as_object_mut().into_iter().flatten() {
            if let Some(needed) = service.get_mut("depends_on").and_then(Value::as_object_mut) {
                needed.retain(|name, _| !before[name].is_null());
            }
        }
        let text = self.file.to_string();
        self.copies.retain(|name| text.contains(name));
    }

    /// Returns the file with the images of this version.
    pub fn pinned(&self) -> Value {
        let mut file = self.file.clone();
        for (name, pin) in &self.pins {
            if let Some(service) = file["services"].get_mut(name) {
                service["image"] = pin.name.clone().into();
                service["pull_policy"] = "never".into();
            }
        }
        file
    }

    /// Returns the hosts' `compose.yaml`.
    pub fn text(&self) -> String {
        let body = yaml(&self.pinned());
        format!("{HEADER}{}\n{body}", hash(&body))
    }

    /// Returns a hash of each service's definition.
    pub fn definitions(&self) -> BTreeMap<String, String> {
        let file = self.pinned();
        let services = file["services"].as_object().into_iter().flatten();
        services
            .map(|(name, one)| (name.clone(), hash(&one.to_string())))
            .collect()
    }

    pub fn has_service(&self, name: &str) -> bool {
        !self.file["services"][name].is_null()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_that_is_left_alone_keeps_its_definition_and_its_files() {
        let version = |file: Value, copies: [&str; 2]| Version {
            file,
            copies: copies.map(str::to_owned).into(),
            ..Version::default()
        };
        let db =
            json!({"image": "db:17", "secrets": [{"source": "key"}], "depends_on": {"gone": {}}});
        let secrets = json!({"key": {"file": "/k1"}, "other": {"file": "/o1"}});
        let old = version(
            json!({"services": {"db": db}, "secrets": secrets}),
            ["k1", "o1"],
        );
        let mut new = version(
            json!({"services": {"db": {"image": "db:18"}, "web": {"volumes": ["/w2"]}}}),
            ["k2", "w2"],
        );

        new.carry_over("db", &old);
        new.tidy();
        assert_eq!(new.file["services"]["db"]["image"], "db:17");
        assert_eq!(new.file["services"]["db"]["depends_on"], json!({}));
        assert_eq!(new.copies, ["k1", "w2"].map(str::to_owned).into());
    }

    #[test]
    fn edited_file_is_no_longer_wefts_own() {
        let file = json!({"name": "shop", "services": {"web": {"command": "a\u{85}b"}}});
        let text = Version {
            file,
            ..Version::default()
        }
        .text();
        assert!(is_own_text(&text) && text.contains(r"a\u0085b"));
        assert!(!is_own_text(&text.replace("web", "api")));
        assert!(!is_own_text("services: {}"));
        assert_eq!(project_of_text(&text).as_deref(), Some("shop"));
    }
}
