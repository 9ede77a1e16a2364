//! Stores the versions that have worked on this host, and restores them after a failed `up`.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, bail};
use weft_compose::arguments::Arguments;
use weft_compose::model::Model;
use weft_compose::rollback::{Containers, Version, Versions, is_requested, pinned_file};

use super::docker;
use super::program::{Compose, docker_config};
use super::update::ComposeFailed;
use super::waiting::Deferred;
use crate::remote::{
    MAY_DEFER_VARIABLE, ROLLBACK_STATUS, ROLLBACK_VARIABLE, ROLLOUT_VARIABLE, SELECTION_VARIABLE,
    STAGE_VARIABLE, selected_services,
};

/// Set for the command that restores a version. Its file names the image by id, and so looks new.
const RESTORING_VARIABLE: &str = "WEFT_RESTORING";

pub(super) fn is_restoring() -> bool {
    std::env::var_os(RESTORING_VARIABLE).is_some()
}

/// Runs a detached `up`. If it fails, restores the services that ask for that.
pub(super) fn guard(
    arguments: &Arguments,
    compose: &Compose,
    up: impl FnOnce() -> Result<ExitCode>,
) -> Result<ExitCode> {
    let Ok(model) = compose.model(&arguments.operands)? else {
        return up();
    };
    let services = guarded(arguments, compose, &model)?;
    let shared = std::env::var(ROLLOUT_VARIABLE).ok();
    let rollout = shared
        .clone()
        .unwrap_or_else(|| rand::random::<u64>().to_string());
    if std::env::var_os(ROLLBACK_VARIABLE).is_some() {
        return restore(&model.name, &services, &rollout).map(|()| ExitCode::SUCCESS);
    }
    if services.is_empty() {
        return up();
    }

    let mut versions = read(&model.name)?;
    let before = containers(&model.name, &services)?;
    let unknown = versions.begin(&rollout, &before);
    for name in unknown.iter().filter(|_| !is_restoring()) {
        eprintln!(
            "weft: note: this update of {name} can't be rolled back, because weft has not stored \
             the version that runs"
        );
    }
    write(&model.name, &versions)?;

    match up() {
        Ok(code) if code == ExitCode::SUCCESS => {
            store(&model, &services, versions)?;
            return Ok(code);
        }
        Err(error) if error.is::<Deferred>() => return Err(error),
        Err(error) if !error.is::<ComposeFailed>() => eprintln!("weft: {error:#}"),
        _ => {}
    }
    // The other hosts keep the new version if this one can't serve the old one.
    restore(&model.name, &services, &rollout)?;
    Ok(shared.map_or(ExitCode::FAILURE, |_| ROLLBACK_STATUS.into()))
}

/// Removes a project's versions, which have its passwords.
pub(super) fn forget(project: &str) {
    let path = path(project);
    if let Err(error) = fs::remove_file(&path)
        && error.kind() != ErrorKind::NotFound
    {
        eprintln!("weft: warning: can't remove {}: {error}", path.display());
    }
}

/// Returns the services that ask for a rollback, among those that the command brings up to date.
fn guarded(arguments: &Arguments, compose: &Compose, model: &Model) -> Result<Vec<String>> {
    let is_inert = arguments.is_dry_run() || arguments.has(&["--no-start", "--no-recreate"]);
    if is_inert || !model.services.values().any(is_requested) {
        return Ok(Vec::new());
    }

    let named = match &arguments.operands[..] {
        [] => compose.enabled_services(model)?.unwrap_or_default(),
        operands => operands.to_vec(),
    };
    let named = selected_services().unwrap_or(named);
    let is_alone = arguments.has(&["--no-deps"]);
    let all = model.closure(&named, &|name| {
        is_alone && !named.iter().any(|one| one == name)
    });
    let requested = all
        .into_iter()
        .filter(|name| model.services.get(*name).is_some_and(is_requested));
    Ok(requested.cloned().collect())
}

fn containers(project: &str, services: &[String]) -> Result<Containers> {
    let all = services.iter().map(|name| {
        let ids = docker::containers(project, name)?;
        Ok((name.clone(), ids.into_iter().collect()))
    });
    all.collect()
}

fn store(model: &Model, services: &[String], mut versions: Versions) -> Result<()> {
    for name in services {
        let ids = docker::containers(&model.name, name)?;
        if let Some(container) = docker::inspect(&ids)?.first() {
            let version = Version {
                containers: ids.into_iter().collect(),
                directory: container.project_directory().to_owned(),
                file: pinned_file(model, name, &container.image),
            };
            versions.current.insert(name.clone(), version);
        }
    }
    write(&model.name, &versions)
}

/// Runs `weft compose up` with each previous file, so that the way back has a drain and a watch too.
fn restore(project: &str, services: &[String], rollout: &str) -> Result<()> {
    let versions = read(project)?;
    let now = containers(project, services)?;
    for (name, version) in versions.replaced(rollout, &now) {
        eprintln!("weft: restoring the previous version of {name}");
        let mut command = Command::new(std::env::current_exe()?);
        command.args(
            std::env::args_os()
                .skip(1)
                .take_while(|word| word != "compose"),
        );
        command.args(["compose", "--file=-", "--project-name", project]);
        command.args(["--project-directory", &version.directory]);
        command.args(["up", "--detach", "--no-deps", name]);
        command.arg(format!("--scale={name}={}", version.containers.len()));
        command.env(RESTORING_VARIABLE, "1");
        for variable in [
            MAY_DEFER_VARIABLE,
            ROLLBACK_VARIABLE,
            ROLLOUT_VARIABLE,
            SELECTION_VARIABLE,
            STAGE_VARIABLE,
        ] {
            command.env_remove(variable);
        }

        let mut child = command.stdin(Stdio::piped()).spawn()?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(version.file.to_string().as_bytes())?;
        }
        if !child.wait()?.success() {
            bail!(
                "can't restore the previous version of {name}; repair the file, and repeat the command"
            );
        }
        eprintln!("weft: {name} runs its previous version again on this host");
    }
    Ok(())
}

fn directory() -> PathBuf {
    docker_config().join("weft-rollback")
}

fn path(project: &str) -> PathBuf {
    directory().join(format!("{}.json", project.replace('/', "_")))
}

fn read(project: &str) -> Result<Versions> {
    let path = path(project);
    let failure = || {
        format!(
            "can't read {}; to go on without a rollback, remove it",
            path.display()
        )
    };
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Versions::default()),
        bytes => serde_json::from_slice(&bytes.with_context(failure)?).with_context(failure),
    }
}

fn write(project: &str, versions: &Versions) -> Result<()> {
    let path = path(project);
    let draft = path.with_extension("new");
    let replace = || {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory())?;
        let mut options = OpenOptions::new();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&draft)?;
        file.write_all(&serde_json::to_vec(versions)?)?;
        file.sync_all()?;
        fs::rename(&draft, &path)
    };
    replace().with_context(|| format!("can't write {}", path.display()))
}
