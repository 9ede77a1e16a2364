//! `--remove-orphans` on a host that starts no service, so that Compose's own `up` does not run.

use std::process::ExitCode;

use anyhow::Result;
use weft_compose::arguments::Arguments;
use weft_compose::model::Model;
use weft_model::command;
use weft_model::compose::ProjectState;
use weft_model::objects::ServiceState;

use super::program::Compose;

/// Removes the containers of services that the file lacks, or says how to do that.
pub(super) fn remove(
    arguments: &Arguments,
    compose: &Compose,
    model: &Model,
    state: &ProjectState,
) -> Result<ExitCode> {
    let rows = state.services.iter().filter(|row| {
        let has_containers = !matches!(row.state, ServiceState::Planned | ServiceState::Removed);
        row.local && has_containers && !model.services.contains_key(&row.service)
    });
    let orphans: Vec<&str> = rows.map(|row| row.service.as_str()).collect();
    if orphans.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }

    let is_set = std::env::var("COMPOSE_REMOVE_ORPHANS")
        .is_ok_and(|value| ["1", "t", "true", "y"].contains(&value.to_lowercase().as_str()));
    let is_wanted = is_set || arguments.has(&["--remove-orphans"]);
    // Otherwise they can belong to a profile that Compose could not read.
    if !is_wanted || !compose.has_read_all_profiles() {
        eprintln!(
            "weft: warning: this host has containers of services that the file lacks; to remove \
             them: {}",
            command!("docker compose -p {} rm --stop", model.name).args(&orphans)
        );
        return Ok(ExitCode::SUCCESS);
    }

    eprintln!("weft: removing orphans: {}", orphans.join(", "));
    if arguments.is_dry_run() {
        return Ok(ExitCode::SUCCESS);
    }
    Ok(compose
        .remove(&model.name, &orphans)?
        .unwrap_or(ExitCode::SUCCESS))
}
