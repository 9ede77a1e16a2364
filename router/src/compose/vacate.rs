//! The forms of `down` and `rm` that take this host off the lists of services.

use std::process::ExitCode;

use anyhow::{Context, Result};
use weft_client::{Client, routes};
use weft_compose::arguments::Arguments;
use weft_model::compose::VacateRequest;

use super::program::Compose;

/// Returns `None` if the command changes no list, and so is left to Compose.
pub(super) fn run(
    project: String,
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
) -> Result<Option<ExitCode>> {
    let verb = &arguments.command[0];
    let with_data = arguments.deletes_volumes();
    let removes_named = (verb == "down" || verb == "rm") && !arguments.operands.is_empty();
    if arguments.is_dry_run() || !(with_data || removes_named) {
        return Ok(None);
    }

    if let Some(code) = compose.run(&arguments.command)? {
        return Ok(Some(code));
    }
    let request = VacateRequest {
        project,
        services: arguments.operands.iter().cloned().collect(),
        with_data,
    };
    let kept = client.post(&routes::COMPOSE_VACATE, &request);
    let kept = kept.context("the containers are removed, but the layout still has this host")?;
    for service in kept {
        let why = match with_data {
            true => "Compose deletes neither directories nor external volumes",
            false => "its data is here",
        };
        eprintln!(
            "weft: note: {service} stays on this host in the project's layout, because {why}. To \
             take this host out for all services of the project, which restarts its remaining \
             containers on Docker's bridges, run: weft compose release"
        );
    }
    Ok(Some(ExitCode::SUCCESS))
}
