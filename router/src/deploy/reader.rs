//! Finds a project's directory on this machine, and runs Compose there. Compose resolves all of the
//! files but their paths.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::Write;
use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use weft_compose::arguments::Arguments;
use weft_deploy::paths::{PWD_MARK, relative};

use crate::compose::Compose;
use crate::compose::search::{DEFAULT_FILES, nearest_directory};

/// The files that Compose adds to its default file.
pub(super) const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
pub(super) const DOT_ENV: &str = ".env";
pub(super) const TOO_OLD: &str = "weft deploy needs Docker Compose 2.26 or later on this machine";
const CONFIG: [&str; 3] = ["config", "--format=json", "--no-path-resolution"];

/// The flags that select a project.
#[derive(Clone, Default)]
pub(super) struct Location {
    pub(super) files: Vec<PathBuf>,
    pub(super) env_files: Vec<PathBuf>,
    pub(super) directory: Option<PathBuf>,
    pub(super) name: Option<String>,
}

/// Compose in the project's directory.
pub(super) struct Reader {
    pub(super) directory: PathBuf,
    /// With absolute paths.
    pub(super) location: Location,
    compose: Compose,
}

/// Returns whether a file has the key `x-weft`, in any style of YAML. That includes JSON.
fn has_settings(text: &str) -> bool {
    let lines = text.lines().filter(|line| !line.trim().starts_with('#'));
    let mut entries = lines.flat_map(|line| line.split(['{', ',']));
    entries.any(|entry| {
        let (key, _) = entry.split_once(':').unwrap_or_default();
        key.trim().trim_matches(['"', '\'', '\u{feff}']) == "x-weft"
    })
}

/// Newer versions of Compose join the lists of several files, so a file for staging would add its
/// hosts to those of production. Older ones replace the list.
fn one_file_has_settings(directory: &Path, stated: &[PathBuf]) -> Result<()> {
    let implied = [DEFAULT_FILES, OVERRIDE_FILES]
        .into_iter()
        .filter_map(|names| {
            let mut paths = names.into_iter().map(|name| directory.join(name));
            paths.find(|path| path.exists())
        });
    let mut files = match stated {
        [] => implied.collect(),
        _ => stated.to_vec(),
    };
    files.dedup();

    // A pipe can be read only once.
    files.retain(|path| {
        path.is_file() && std::fs::read_to_string(path).is_ok_and(|text| has_settings(&text))
    });
    if let [first, second, ..] = &files[..] {
        bail!(
            "both {} and {} have x-weft, and versions of Compose merge it differently. Keep it in \
             one file for each environment, or name the hosts by --on",
            first.display(),
            second.display()
        );
    }
    Ok(())
}

impl Location {
    fn words(&self) -> Vec<OsString> {
        let flags = [
            ("--file", &self.files[..]),
            ("--env-file", &self.env_files),
            ("--project-directory", self.directory.as_slice()),
        ];
        let pairs = flags.into_iter().flat_map(|(flag, paths)| {
            paths
                .iter()
                .flat_map(move |path| [flag.into(), path.into()])
        });
        pairs
            .chain(
                self.name
                    .iter()
                    .map(|name| format!("--project-name={name}").into()),
            )
            .collect()
    }

    /// Returns a service as Compose resolves it with the project's variables.
    pub(super) fn probe(&self, directory: &Path, mut service: Value) -> Result<Value> {
        service["image"] = "none".into();
        let mut file = tempfile::NamedTempFile::new()?;
        write!(file, "{}", json!({"services": {"probe": service}}))?;

        let probe = Self {
            files: vec![file.path().to_owned()],
            env_files: self.env_files.clone(),
            directory: Some(directory.to_owned()),
            name: Some("probe".to_owned()),
        };
        let (mut file, _) = Reader::at(directory.to_owned(), probe, &[])?.file(&[])?;
        Ok(file["services"]["probe"].take())
    }

    /// Returns the values that the Compose file would get for these variables.
    pub(super) fn variables(
        &self,
        directory: &Path,
        names: &[&str],
    ) -> Result<BTreeMap<String, Option<String>>> {
        let pairs = names.iter().map(|name| ((*name).to_owned(), Value::Null));
        let service = self.probe(
            directory,
            json!({"environment": pairs.collect::<serde_json::Map<_, _>>()}),
        )?;
        let value = |name: &str| Some(service["environment"][name].as_str()?.replace("$$", "$"));
        Ok(names
            .iter()
            .map(|name| ((*name).to_owned(), value(name)))
            .collect())
    }
}

impl Reader {
    pub(super) fn new(location: &Location, profiles: &[String]) -> Result<Self> {
        let start = std::env::current_dir().context("can't read the working directory")?;
        let absolute = |paths: &[PathBuf]| -> Vec<PathBuf> {
            let all = paths.iter().map(|path| {
                if path == Path::new("-") {
                    path.clone()
                } else {
                    start.join(path)
                }
            });
            all.collect()
        };
        let mut location = Location {
            files: absolute(&location.files),
            env_files: absolute(&location.env_files),
            directory: location
                .directory
                .as_ref()
                .map(path::absolute)
                .transpose()?,
            name: location.name.clone(),
        };

        let is_implied = location.files.is_empty();
        let first = location.directory.clone().unwrap_or_else(|| start.clone());
        let may_be_set = std::env::var_os("COMPOSE_FILE").is_some()
            || first.join(DOT_ENV).exists()
            || !location.env_files.is_empty();
        if is_implied && may_be_set {
            let values = location.variables(&first, &["COMPOSE_FILE", "COMPOSE_PATH_SEPARATOR"])?;
            let separator = values["COMPOSE_PATH_SEPARATOR"].as_deref().unwrap_or(":");
            let names = values["COMPOSE_FILE"]
                .iter()
                .flat_map(|list| list.split(separator));
            location.files = names
                .filter(|name| !name.is_empty())
                .map(|name| start.join(name))
                .collect();
        }

        let of_file = location
            .files
            .iter()
            .find(|path| path.is_absolute())
            .and_then(|path| path.parent());
        let directory = match (&location.directory, of_file) {
            (Some(directory), _) => directory.clone(),
            (None, Some(directory)) => directory.to_owned(),
            (None, None) if !is_implied => start.clone(),
            (None, None) => nearest_directory().context(
                "there is no compose.yaml in this directory or above it; name the file by -f",
            )?,
        };
        if let Some(file) = location
            .files
            .iter()
            .find(|path| path.is_absolute() && !path.exists())
        {
            bail!("there is no file {}", file.display());
        }
        // Compose would also have read the `.env` of the directory that it no longer starts in.
        if is_implied && location.env_files.is_empty() && directory != first {
            location.env_files = [&directory, &first].map(|one| one.join(DOT_ENV)).into();
            location.env_files.retain(|path| path.exists());
        }
        one_file_has_settings(&directory, &location.files)?;
        Self::at(directory, location, profiles)
    }

    fn at(directory: PathBuf, location: Location, profiles: &[String]) -> Result<Self> {
        let mut words = location.words();
        words.extend(
            profiles
                .iter()
                .map(|name| format!("--profile={name}").into()),
        );
        let compose = Compose::find(&Arguments::read(&words))?;
        Ok(Self {
            directory,
            location,
            compose,
        })
    }

    /// Without resolved paths, Compose reads `env_file` from its working directory.
    pub(super) fn command(&self, words: &[&str]) -> Result<Command> {
        let mut command = self.compose.command(words, Stdio::null())?;
        command.current_dir(&self.directory);
        Ok(command)
    }

    /// Returns a value for `${PWD}` that is relative, so that its files count as the project's.
    fn relative_pwd(&self) -> Result<String> {
        let start = std::env::current_dir()?;
        let directory = self.directory.canonicalize()?;
        let shared = directory
            .ancestors()
            .position(|above| start.starts_with(above))
            .unwrap_or(0);
        let above = directory.ancestors().nth(shared).unwrap_or(&directory);
        let way: PathBuf = std::iter::repeat_n(Path::new(".."), shared)
            .chain(start.strip_prefix(above))
            .collect();

        Ok(format!("{PWD_MARK}/{}", way.display())
            .trim_end_matches('/')
            .to_owned())
    }

    /// Returns the standard output and the warnings.
    fn output(&self, words: &[&str]) -> Result<(String, String)> {
        let output = self
            .command(words)?
            .env("PWD", self.relative_pwd()?)
            .output();
        let output = output.context("can't run Compose")?;
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        if !output.status.success() {
            bail!(
                "Compose can't read the project: {}",
                errors
                    .trim()
                    .lines()
                    .filter(|line| !line.contains("level=warning"))
                    .collect::<Vec<_>>()
                    .join(" ")
            );
        }
        Ok((String::from_utf8_lossy(&output.stdout).into_owned(), errors))
    }

    /// Returns the file with the enabled services, or with those that `words` name, and the warnings.
    pub(super) fn file(&self, words: &[&str]) -> Result<(Value, String)> {
        let (text, warnings) = self.output(&[&CONFIG[..], words].concat())?;
        Ok((serde_json::from_str(&text).context(TOO_OLD)?, warnings))
    }

    /// Returns the services of all profiles.
    pub(super) fn all_services(&self) -> Result<BTreeSet<String>> {
        let (text, _) = self.output(&["--profile=*", "config", "--services"])?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    /// Returns the files of `env_file` whose paths have no variables. Only an unresolved file names them.
    pub(super) fn service_env_files(&self) -> BTreeSet<PathBuf> {
        let (file, _) = self.file(&["--no-interpolate"]).unwrap_or_default();
        let services = file["services"].as_object().into_iter().flatten();
        let entries =
            services.flat_map(|(_, one)| one["env_file"].as_array().into_iter().flatten());
        entries
            .filter_map(|entry| relative(entry["path"].as_str().or(entry.as_str())?))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_found_in_every_style() {
        for text in [
            "name: a\nx-weft:\n  hosts: [h1]",
            "\u{feff}'x-weft' : {}\r\n",
            "  name: a\n  x-weft: {}",
            "{name: a, x-weft: {hosts: [h1]}}",
            "{\n\t\"x-weft\": {}\n}",
        ] {
            assert!(has_settings(text), "{text}");
        }
        for text in ["# for staging, x-weft: {}", "name: x-weft", "x-weft-old: 1"] {
            assert!(!has_settings(text), "{text}");
        }
    }
}
