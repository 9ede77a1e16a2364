//! The project on this machine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use weft_compose::model::Model;
use weft_deploy::paths::unstated_binds;
use weft_deploy::settings::Settings;
use weft_deploy::version::add_missing;

use super::reader::{DOT_ENV, Location, OVERRIDE_FILES, Reader, TOO_OLD};
use crate::compose::search::DEFAULT_FILES;

pub(super) struct Project {
    /// The enabled and the named services, as Compose has printed them.
    pub(super) file: Value,
    pub(super) model: Model,
    pub(super) settings: Settings,
    /// Variables that the file uses, and that have no value.
    pub(super) unset: BTreeSet<String>,
    /// Relative to the directory.
    pub(super) compose_files: BTreeSet<PathBuf>,
    /// As [`Version::selected`](weft_deploy::version::Version::selected).
    pub(super) selected: BTreeSet<PathBuf>,
    /// The files of `env_file`, relative to the directory.
    pub(super) service_env_files: BTreeSet<PathBuf>,
    pub(super) reader: Reader,
}

/// Prints Compose's warnings, except those about unset variables, whose names it returns.
fn unset_variables(warnings: &str) -> BTreeSet<String> {
    let mut unset = BTreeSet::new();
    for line in warnings.lines().collect::<BTreeSet<_>>() {
        let start = line.split_once(r#"\" variable is not set"#);
        match start.and_then(|(start, _)| start.rsplit('"').next()) {
            Some(name) => _ = unset.insert(name.to_owned()),
            None => eprintln!("{line}"),
        }
    }
    unset
}

/// Compose leaves `create_host_path` out if it has its default. That is false up to version 2, and
/// true in version 5, and the hosts may have another version.
fn state_create_host_path(file: &mut Value, reader: &Reader) -> Result<()> {
    if unstated_binds(file).next().is_some() {
        let short = reader
            .location
            .probe(&reader.directory, json!({"volumes": ["/from:/to"]}))?;
        let default = short["volumes"][0]["bind"]["create_host_path"].is_null();
        for bind in unstated_binds(file) {
            bind["create_host_path"] = default.into();
        }
    }
    Ok(())
}

fn selected_files(reader: &Reader) -> BTreeSet<PathBuf> {
    let all = reader
        .location
        .files
        .iter()
        .chain(&reader.location.env_files);
    let relative = all.map(|path| path.strip_prefix(&reader.directory).unwrap_or(path));
    let is_default = |path: &Path| {
        let mut defaults = DEFAULT_FILES
            .iter()
            .chain(&OVERRIDE_FILES)
            .chain([&DOT_ENV]);
        defaults.any(|name| path == Path::new(name))
    };
    let selected = relative.filter(|path| !is_default(path));
    selected.map(Path::to_owned).collect()
}

impl Project {
    /// A service in `named` enables its profile.
    pub(super) fn read(location: &Location, profiles: &[String], named: &[String]) -> Result<Self> {
        let reader = Reader::new(location, profiles)?;
        let (mut file, warnings) = reader.file(&[])?;
        for name in named {
            if file["services"][name].is_null() {
                add_missing(&mut file, &reader.file(&["--", name])?.0, |_| true);
            }
        }
        state_create_host_path(&mut file, &reader)?;

        let model = Model::parse(file.to_string().as_bytes())?;
        let mut services = model.services.values();
        ensure!(
            services.all(|one| one.source["env_file"].is_null()),
            TOO_OLD
        );

        let files = reader.location.files.iter();
        let given = files.filter_map(|path| path.strip_prefix(&reader.directory).ok());
        let defaults = DEFAULT_FILES.iter().chain(&OVERRIDE_FILES).map(Path::new);
        Ok(Self {
            settings: Settings::of(&file)?,
            unset: unset_variables(&warnings),
            compose_files: given.chain(defaults).map(Path::to_owned).collect(),
            selected: selected_files(&reader),
            service_env_files: reader.service_env_files(),
            file,
            model,
            reader,
        })
    }
}
