//! `weft compose release`: takes a project on this host back to bridges.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Result, bail};
use weft_client::{Client, routes};
use weft_compose::arguments::Arguments;
use weft_compose::networks::bridge;
use weft_model::compose::{LeaveRequest, Left};

use super::list::project_state;
use super::program::Compose;
use super::start::request_move;
use super::vips;
use crate::show;

const HELP: &str = "\
Takes the project on this host back to bridges. Its running containers restart.

Usage: weft compose [--move-all] [-p NAME] release [--json]";

pub(super) fn release(
    arguments: &Arguments,
    move_all: bool,
    compose: &Compose,
    client: &Client,
) -> Result<ExitCode> {
    if arguments.has(&["-h", "--help"]) {
        show::line(HELP);
        return Ok(ExitCode::SUCCESS);
    }
    if !arguments.has_only(&["--json"]) || !arguments.operands.is_empty() || arguments.is_dry_run()
    {
        bail!(
            "release takes the whole project on this host back to bridges; its only flag is --json"
        );
    }

    let request = match (compose.model(&[])?, arguments.project_name()) {
        (Ok(model), _) => {
            let own = model
                .networks
                .iter()
                .filter(|(_, network)| !network.is_external());
            let bridges =
                own.map(|(key, network)| (network.name.clone(), bridge(&model, key, network)));
            LeaveRequest {
                bridges: bridges.collect(),
                dependencies: model.all_dependencies(),
                project: model.name,
                move_all,
            }
        }
        // The file may be deleted already.
        (Err(_), Some(name)) => LeaveRequest {
            project: name.to_owned(),
            bridges: BTreeMap::new(),
            dependencies: BTreeMap::new(),
            move_all,
        },
        (Err(refused), None) => {
            let code = refused.report();
            eprintln!("weft: for a project without a file: weft compose -p NAME release");
            return Ok(code);
        }
    };

    let project = &request.project;
    let state = project_state(client, project)?;
    let is_held = state.is_held;
    let services = &state.services;
    if is_held
        && services
            .iter()
            .any(|row| row.local && row.state.is_running())
    {
        eprintln!("weft: moving project {project} to bridges; its running containers restart");
    }
    if is_held && services.iter().any(|row| row.local) && services.iter().any(|row| !row.local) {
        eprintln!(
            "weft: warning: the project's containers on this host and those on other hosts will \
             no longer reach each other. `weft compose up` on another host can then start this \
             host's services on that host, without their data"
        );
    }
    let left: Left = request_move(client, &routes::COMPOSE_RELEASE, &request)?;
    vips::remove_with_last_host(client, project, &state);

    show::data(arguments.has(&["--json"]), &left, |left| {
        let mut text = if is_held {
            format!("released project {project} on this host\n")
        } else {
            format!("weft keeps no networks for project {project} on this host\n")
        };
        for network in &left.freed {
            text += &format!("removed network {network} from the cluster\n");
        }
        for (network, why) in &left.kept {
            text += &format!("{network} stays in the cluster: {why}\n");
        }
        text
    });
    Ok(ExitCode::SUCCESS)
}
