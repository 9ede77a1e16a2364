//! The key `x-weft` of a Compose file, and the hosts of a deployment.

use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// As `--on` takes them.
    pub hosts: Vec<String>,
    /// The project's directory on each host.
    pub directory: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("x-weft is not valid: {0}; write it as: x-weft: {{ hosts: [root@h1, root@h2] }}")]
    Invalid(serde_json::Error),
    #[error(
        "weft deploy wrote this file; deploy from the project's own files, or run here: weft \
         compose up -d"
    )]
    Deployed,
    #[error("x-weft.directory must be an absolute path, such as /srv/shop")]
    RelativeDirectory,
    #[error(
        "no hosts are given; use --on, or add to the Compose file: x-weft: {{ hosts: [root@h1, \
         root@h2] }}"
    )]
    NoHosts,
    #[error("--without leaves no host to deploy to")]
    NoHostsLeft,
}

/// The hosts that a command deploys to, and those that the user has left out.
#[derive(Debug, PartialEq, Eq)]
pub struct Targets {
    pub hosts: Vec<String>,
    pub left_out: Vec<String>,
    /// The hosts of `left_out` that neither the file nor `--on` has.
    pub unknown: Vec<String>,
}

/// Whether `name` is this destination of ssh, or its host.
fn refers_to(name: &str, destination: &str) -> bool {
    name == destination
        || destination
            .rsplit_once('@')
            .is_some_and(|(_, host)| host == name)
}

impl Settings {
    /// `file` is the output of `docker compose config`.
    pub fn of(file: &Value) -> Result<Self, SettingsError> {
        let key = &file["x-weft"];
        if key.is_null() {
            return Ok(Self::default());
        }
        if key["deployed"] == true {
            return Err(SettingsError::Deployed);
        }

        let settings = Self::deserialize(key).map_err(SettingsError::Invalid)?;
        match &settings.directory {
            Some(directory) if directory.is_relative() => Err(SettingsError::RelativeDirectory),
            _ => Ok(settings),
        }
    }

    /// A host of the file that `on` lacks counts as left out.
    pub fn targets(&self, on: &[String], without: &[String]) -> Result<Targets, SettingsError> {
        let named = if on.is_empty() { &self.hosts } else { on };
        if named.is_empty() {
            return Err(SettingsError::NoHosts);
        }

        let mut hosts: Vec<String> = named.iter().map(|host| host.trim().to_owned()).collect();
        let mut left_out = self.hosts.clone();
        left_out.retain(|host| {
            !hosts.iter().any(|one| refers_to(one, host.trim()))
                && !without.iter().any(|one| refers_to(one, host))
        });
        left_out.extend_from_slice(without);
        let mut unknown = without.to_vec();
        unknown.retain(|one| {
            !self
                .hosts
                .iter()
                .chain(&hosts)
                .any(|host| refers_to(one, host))
        });
        hosts.retain(|host| !without.iter().any(|one| refers_to(one, host)));
        match hosts.is_empty() {
            true => Err(SettingsError::NoHostsLeft),
            false => Ok(Targets {
                hosts,
                left_out,
                unknown,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn hosts_of_the_file_that_are_not_used_count_as_left_out() {
        let file = json!({"x-weft": {"hosts": ["root@h1", "root@h2", "h3"]}});
        let settings = Settings::of(&file).unwrap();
        for (on, without, hosts, left_out) in [
            ("", "", "root@h1 root@h2 h3", ""),
            ("", "h2", "root@h1 h3", "h2"),
            ("h1", "", "h1", "root@h2 h3"),
            ("root@h1", "h3 h9", "root@h1", "root@h2 h3 h9"),
        ] {
            let targets = settings.targets(&words(on), &words(without)).unwrap();
            assert_eq!(
                (targets.hosts, targets.left_out),
                (words(hosts), words(left_out))
            );
        }
    }

    #[test]
    fn mistakes_in_the_key_are_named() {
        for (key, text) in [
            (json!({"host": ["h1"]}), "unknown field `host`"),
            (json!({"hosts": "h1,h2"}), "expected a sequence"),
            (json!({"directory": "shop"}), "absolute path"),
            (json!({"deployed": true}), "weft deploy wrote this file"),
        ] {
            let error = Settings::of(&json!({"x-weft": key}))
                .unwrap_err()
                .to_string();
            assert!(error.contains(text), "{error}");
        }
    }
}
