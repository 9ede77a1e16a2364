//! The forms of `down` and `rm` that end homes.

use std::process::ExitCode;

use anyhow::Result;
use serde_json::Value;
use weft_model::compose::VacateRequest;

use super::arguments::Arguments;
use super::program::Compose;
use crate::client::Client;

/// Returns `None` if the command ends no home, and so is left to Compose.
pub(super) fn run(
    project: String,
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
) -> Result<Option<ExitCode>> {
    let verb = &arguments.command[0];
    // `rm -v` deletes only anonymous volumes.
    let with_data = verb == "down" && arguments.has(&["-v", "--volumes", "--volume"]);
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
    if let Err(error) = client.post::<Value>("/v1/compose/vacate", &request)
        && !error.is_unknown_path()
    {
        eprintln!(
            "weft: warning: the services still belong to this host, so repeat the command later: {error}"
        );
    }
    Ok(Some(ExitCode::SUCCESS))
}
