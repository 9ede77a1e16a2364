//! The forms of `down` and `rm` that end homes.

use std::process::ExitCode;

use anyhow::Result;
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
    match client.post::<Vec<String>>("/v1/compose/vacate", &request) {
        Ok(kept) => {
            for service in kept {
                eprintln!(
                    "weft: note: {service} keeps its home here, because Compose deletes neither \
                     directories nor external volumes; to end it: weft compose release"
                );
            }
        }
        Err(error) if error.is_unknown_path() => {}
        Err(error) => {
            eprintln!("weft: warning: can't end the homes here, so repeat the command: {error}")
        }
    }
    Ok(Some(ExitCode::SUCCESS))
}
