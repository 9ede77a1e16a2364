//! Notices when a second directory of this host, such as that of staging, has the project's name.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use weft_compose::arguments::Arguments;
use weft_compose::plan::{Refusal, Risk};
use weft_model::compose::ProjectState;
use weft_model::placement::Layout;

use super::docker;
use super::rollback::is_restoring;
use super::search::nearest_directory;
use crate::consent::accept;

/// Refuses `down` and `rm` in a second directory. The planner refuses the commands that start containers.
pub(super) fn check_removal(
    project: &str,
    state: Option<&ProjectState>,
    arguments: &Arguments,
    accepted: &[Risk],
) -> Result<()> {
    let removes = arguments.command[0] == "down" || arguments.command[0] == "rm";
    if removes
        && !accepted.contains(&Risk::OtherDirectory)
        && let Some(directory) = with_other_variables(project, state, arguments)?
    {
        let refusal = Refusal::of_directory(&directory);
        accept(&[refusal], "weft compose", arguments.is_dry_run())?;
    }
    Ok(())
}

/// Returns the directory that has the project's containers or data, if it is not the command's and has
/// another `.env`. A directory for each release keeps that file.
pub(super) fn with_other_variables(
    project: &str,
    state: Option<&ProjectState>,
    arguments: &Arguments,
) -> Result<Option<String>> {
    let Some(own) = of_command(arguments) else {
        return Ok(None);
    };

    let variables = |directory: &Path| fs::read(directory.join(".env")).unwrap_or_default();
    // A file below the project's directory belongs to that project.
    let is_other = |directory: &String| {
        fs::canonicalize(directory)
            .is_ok_and(|other| !own.starts_with(&other) && variables(&other) != variables(&own))
    };
    let mut all = docker::project_directories(project)?;
    if all.is_empty() {
        all.extend(state.and_then(with_data));
    }
    Ok(all.first().filter(|_| all.iter().all(is_other)).cloned())
}

/// Returns the last command's directory, while the layout has this host and the project has data.
fn with_data(state: &ProjectState) -> Option<String> {
    let mut layouts = state.layout.services.values();
    let mut sites = layouts.clone().flat_map(Layout::listed);
    let is_in_use = sites.any(|site| site.local) && layouts.any(Layout::has_data);
    state.directory.clone().filter(|_| is_in_use)
}

/// Returns `None` if a variable selects the file, if there is no file, or during a rollback.
pub(super) fn of_command(arguments: &Arguments) -> Option<PathBuf> {
    let directory = match (arguments.project_directory(), arguments.files().next()) {
        (Some(directory), _) => PathBuf::from(directory),
        (None, Some(file)) => std::path::absolute(file).ok()?.parent()?.to_owned(),
        (None, None) if std::env::var_os("COMPOSE_FILE").is_some() => return None,
        (None, None) => nearest_directory()?,
    };
    // `weft deploy` asks before it creates its directory.
    let whole = fs::canonicalize(&directory).or_else(|_| std::path::absolute(&directory));
    whole.ok().filter(|_| !is_restoring())
}
