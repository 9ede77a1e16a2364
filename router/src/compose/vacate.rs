//! The forms of `down` and `rm` that end homes.

use std::process::ExitCode;

use anyhow::Result;
use weft_client::{Client, routes};
use weft_compose::arguments::Arguments;
use weft_model::command;
use weft_model::compose::{ProjectState, VacateRequest};
use weft_model::objects::CopyState;

use super::list::project_state;
use super::program::Compose;

/// Returns `None` if the command ends no home, and so is left to Compose.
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
    match client.post(&routes::COMPOSE_VACATE, &request) {
        Ok(kept) => {
            if let Ok(state) = project_state(client, &request.project) {
                report_second_copies(&request, &state);
            }
            for service in kept {
                eprintln!(
                    "weft: note: {service} keeps its home here, because Compose deletes neither \
                     directories nor external volumes; to end it: weft compose release"
                );
            }
        }
        Err(error) => {
            eprintln!("weft: warning: can't end the homes here, so repeat the command: {error}")
        }
    }
    Ok(Some(ExitCode::SUCCESS))
}

/// Says whether the named copies with data are retired, if their service has another copy.
fn report_second_copies(request: &VacateRequest, state: &ProjectState) {
    for (service, copies) in &state.homes.copies {
        let Some(own) = copies.own().map(|own| own.copy) else {
            continue;
        };
        let is_removed = request.services.contains(service) && own.state == CopyState::Removed;
        if !is_removed
            || copies
                .other_primaries()
                .all(|one| one.copy.group != own.group)
        {
            continue;
        }

        if own.is_primary() {
            eprintln!(
                "weft: note: {service} keeps its home here, because no copy with other data runs"
            );
        } else {
            eprintln!(
                "weft: note: the copy of {service} here is retired; to give it clients again: {}",
                command!("weft compose up -d").operand(service)
            );
        }
    }
}
